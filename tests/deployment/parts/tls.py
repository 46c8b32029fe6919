"""Runs the chart with TLS and users, renews the certificate, and enables TLS on a running cluster."""

import socket
import ssl

from clients import Client, http_get, redis
from release import BACKUPS, Release
from support import PROGRAM, check, run, same, until


def create_secret(release, name, pki, certificate):
    manifest = release.kubectl(
        "create",
        "secret",
        "generic",
        name,
        f"--from-file=ca.crt={pki}/ca.crt",
        f"--from-file=tls.crt={pki}/{certificate}.crt",
        f"--from-file=tls.key={pki}/{certificate}.key",
        "--dry-run=client",
        "--output=json",
    )
    release.kubectl("apply", "--filename=-", stdin=manifest)


def create_certificates(work, release):
    pki = work / f"pki-{release.namespace}"
    run(PROGRAM, "certificate", "new-authority", "--dir", pki)
    run(
        PROGRAM,
        "certificate",
        "new",
        "raftkv",
        "--node",
        "--dir",
        pki,
        "--host",
        f"*.{release.domain},raftkv.{release.namespace}.svc,{release.service}",
    )
    run(PROGRAM, "certificate", "new", "admin", "--dir", pki)
    create_secret(release, "raftkv-tls", pki, "raftkv")
    create_secret(release, "raftkv-admin", pki, "admin")
    return pki


def served_certificate(host, context):
    with context.wrap_socket(socket.create_connection((host, 7400), timeout=10), server_hostname=host) as connection:
        return connection.getpeercert(binary_form=True)


def test(work):
    release = Release("tls")
    pki = create_certificates(work, release)
    plain = release.client
    client = release.client = Client(
        endpoints=f"{release.service}:7400", tls_ca=pki / "ca.crt", tls_cert=pki / "admin.crt"
    )
    context = ssl.create_default_context(cafile=pki / "ca.crt")
    context.load_cert_chain(pki / "admin.crt", pki / "admin.key")
    release.create_claim("backups")

    with check("first start with TLS"):
        release.install(
            "tls.secretName=raftkv-tls",
            "client.tlsSecretName=raftkv-admin",
            "redis.enabled=true",
            "etcd.enabled=true",
            *BACKUPS,
        )
        release.await_healthy(3)
        release.helm("test", "raftkv")
        release.execute("status")
        same(plain.attempt("get", "hello").returncode, 7)

    with check("the Redis, etcd and admin ports with TLS"):
        same(redis(release.service, 7403, "SET", "redis", "1", tls=context), "OK")
        run(
            "etcdctl",
            f"--endpoints=https://{release.service}:7405",
            f"--cacert={pki}/ca.crt",
            f"--cert={pki}/admin.crt",
            f"--key={pki}/admin.key",
            "endpoint",
            "health",
            "--cluster",
        )
        same(http_get(f"https://raftkv-0.{release.domain}:7402/metrics", tls=context)[0], 200)
        same(http_get(f"http://raftkv-0.{release.domain}:7402/metrics")[0], 403)

    with check("a renewed secret takes effect without a restart"), client.writing():
        run(PROGRAM, "certificate", "new", "raftkv", "--node", "--force", "--dir", pki)
        create_secret(release, "raftkv-tls", pki, "raftkv")
        renewed = ssl.PEM_cert_to_DER_cert((pki / "raftkv.crt").read_text())
        hosts = [f"{pod.name}.{release.domain}" for pod in release.pods().values()]
        until(
            "the new certificate", lambda: all(served_certificate(host, context) == renewed for host in hosts), 240, 1
        )

    with check("3 to 5 nodes with TLS and users"), client.writing():
        (pki / "password").write_text("a-long-enough-password")
        for user in "admin", "backup":
            client.run("user", "add", user, "--new-password-file", pki / "password")
            client.run("user", "grant", user, "admin", "")
        client.run("user", "revoke", "default", "read,write", "")
        release.upgrade("replicas=5")
        release.await_healthy(5)
        same(len(release.history()), 5)

    with check("kubectl exec needs a login once `default` is restricted"):
        same(release.attempt("member", "remove", "4", "--dry-run").returncode, 7)
        release.execute(
            "member",
            "remove",
            "4",
            "--dry-run",
            "--user",
            "admin",
            "--password-file=/dev/stdin",
            stdin="a-long-enough-password",
        )
        assert "backup" in release.execute("--endpoints=unix:/var/lib/raftkv/node", "user", "list")

    with check("backups with a certificate, and with a password"):
        release.back_up()
        run(PROGRAM, "certificate", "new", "nobody", "--dir", pki)
        create_secret(release, "raftkv-nobody", pki, "nobody")
        release.kubectl(
            "create",
            "secret",
            "generic",
            "login",
            "--from-literal=username=backup",
            f"--from-file=password={pki}/password",
        )
        release.upgrade("client.tlsSecretName=raftkv-nobody", "client.loginSecretName=login")
        release.back_up()
        same(len(list(release.directory_of("backups").glob("*.snap"))), 2)
    release.assert_no_crashes()
    release.uninstall()

    with check("TLS is enabled on a running cluster"):
        release = Release("enable")
        pki = create_certificates(work, release)
        release.install("insecure=true")
        release.await_healthy(3)
        with release.client.writing():
            for mode in "accept", "prefer":
                release.upgrade("tls.secretName=raftkv-tls", f"tls.mode={mode}")
                release.await_healthy(3)
        release.client.env |= {"RAFTKV_TLS_CA": f"{pki}/ca.crt", "RAFTKV_TLS_CERT": f"{pki}/admin.crt"}
        with release.client.writing():
            release.upgrade("tls.mode=require", "insecure=false")
            release.await_healthy(3)
        release.assert_no_crashes()
    release.uninstall()
