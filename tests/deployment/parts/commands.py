"""Runs the manual's commands through `kubectl exec`, in each kind of pod that keeps running."""

import subprocess
from pathlib import Path

from manual import Container
from release import Release
from support import PROGRAM, REPOSITORY, check, run, until

PKI = "/etc/kubernetes/pki/etcd"
CLIENT = f"{PKI}/healthcheck-client"
WITH_CERTIFICATE = f"--endpoints 127.0.0.1:2379 --tls-ca {PKI}/ca.crt --tls-cert {CLIENT}.crt"
ARCHIVER = Path("/etc/kubernetes/manifests/archive.yaml")


def inside(namespace, pod):
    return ["kubectl", "--namespace", namespace, "exec", "-i", pod, "--"]


def check_archiver(container, location, work, bench_options=""):
    until("the archiver has stored a base", lambda: container.run(f"archive status {location}"), interval=1)
    container.check_all_commands(work, bench_options)
    container.run(f"archive verify {location}")
    revision = container.revision_of("remove manual/a")
    until("an undo from the archive", lambda: container.run(f"undo {revision} --backup {location} --yes"), interval=1)
    container.run("get manual/a")


def test(work):
    release = Release("commands")
    release.create_claim("archive")
    release.install("insecure=true", "etcd.enabled=true", "archive.enabled=true", "archive.claimName=archive")
    release.await_healthy(3)
    node = Container(*inside(release.namespace, "raftkv-0"))

    with check("the chart's node, as a follower"):
        node.run("member lead 1")
        node.check_all_commands(work)

    with check("an undo from a backup outside Kubernetes, through a forwarded port"):
        node.run("remove manual/a")
        node.run("member lead 0")
        forward = ["kubectl", "--namespace", release.namespace, "port-forward", "raftkv-0", "7400"]
        with subprocess.Popen(forward, stdout=subprocess.DEVNULL) as tunnel:
            undo = ["undo", "--prefix=manual/", "--from", work / "streamed.snap", "--yes"]
            try:
                until("the undo", lambda: run(PROGRAM, "--endpoints=127.0.0.1:7400", *undo))
            finally:
                tunnel.terminate()
        node.run("get manual/a")

    with check("the chart's archiver"):
        check_archiver(Container(*inside(release.namespace, "deployment/raftkv-archive")), "/archive", work)

    with check("a node's pod uses the admin socket once the cluster asks for a login"):
        node.run("member lead 0")
        node.run("user add admin --new-password-file /dev/stdin < a-long-enough-password")
        node.run("user grant admin admin ''")
        node.run("user revoke default read,write '' --endpoints unix:/var/lib/raftkv/node")
        assert "through the node's socket" in node.run("user whoami")
        node.check_undo("{}")
    release.uninstall()

    etcd = inside("kube-system", "etcd-host1")
    with check("etcdctl and etcdutl in kubeadm's pod"):
        etcdctl = [*etcd, "etcdctl", f"--cacert={PKI}/ca.crt", f"--cert={CLIENT}.crt", f"--key={CLIENT}.key"]
        run(*etcdctl, "endpoint", "health", "--cluster")
        run(*etcdctl, "snapshot", "save", "/tmp/backup.db")
        run(*etcd, "etcdutl", "snapshot", "status", "/tmp/backup.db")
        run(*etcd, "etcdutl", "snapshot", "restore", "/tmp/backup.db", "--data-dir=/tmp/restored")

    with check("kubeadm's pod"):
        Container(*etcd).run("config etcd --name=a")
        Container(*etcd).check_all_commands(work, WITH_CERTIFICATE)

    with check("the archiver for kubeadm"):
        manifest = (REPOSITORY / "packaging/kubeadm/archive.yaml").read_text()
        manifest = manifest.replace("REGISTRY", "localhost").replace("VERSION", "test\n      imagePullPolicy: Never")
        Path("/etc/kubernetes/archive").mkdir(exist_ok=True)
        ARCHIVER.write_text(manifest.replace("s3://backups/prod, --recipient, age1...", "/tmp/archive"))
        archiver = Container(*inside("kube-system", "raftkv-archive-host1"))
        check_archiver(archiver, "/tmp/archive", work, WITH_CERTIFICATE)
        archiver.check_undo(f"{{}} {WITH_CERTIFICATE}")
        ARCHIVER.unlink()
