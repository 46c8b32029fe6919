"""A control-plane host, with the commands that an operator runs on it."""

import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

from api import Administrator, Api
from kubelet import MANIFESTS, Kubelet, Pod
from machine import SUBNET, Machine
from support import CheckError, eventually, expect, run, write

PKI = "/etc/kubernetes/pki"
# No container runtime listens there. The phases that need one are left out.
RUNTIME = "unix:///run/no-runtime.sock"
FIRST_IP = f"{SUBNET}.11"
SHARED_KEYS = (
    "ca.crt",
    "ca.key",
    "sa.key",
    "sa.pub",
    "front-proxy-ca.crt",
    "front-proxy-ca.key",
    "etcd/ca.crt",
    "etcd/ca.key",
)
JOIN_ETCD = "join phase etcd-join --config /etc/join.yaml"


class Host(Machine):
    def __init__(self, work: Path, number: int, administrator: Administrator) -> None:
        super().__init__(work, number)
        self.peer_url = f"https://{self.ip}:2380"
        self.client_url = f"https://{self.ip}:2379"
        self.data = self.path("/var/lib/etcd")
        self.api = Api(self.ip, administrator)
        self.path(MANIFESTS).mkdir(parents=True)
        self._configure()
        self.kubelet = Kubelet(self, Api(FIRST_IP, administrator))

    @property
    def etcd(self) -> Pod:
        return self.kubelet.pod("etcd")

    def wait_until_ready(self, pod: str = "etcd", seconds: float = 60) -> None:
        eventually(lambda: self.kubelet.check_ready(pod), seconds)

    def start_kubeadm(self, command: str) -> subprocess.Popen[bytes]:
        return self.spawn(["kubeadm", *command.split(), "--v=5"])

    def finish_kubeadm(self, kubeadm: subprocess.Popen[bytes]) -> None:
        expect(kubeadm.wait(180), 0, f"the exit code of kubeadm on {self.name}")

    def kubeadm(self, command: str) -> None:
        self.finish_kubeadm(self.start_kubeadm(command))

    def prepare_join(self, first: "Host") -> None:
        for name in SHARED_KEYS:
            write(self.path(f"{PKI}/{name}"), first.path(f"{PKI}/{name}").read_text())
        shutil.copy(first.path("/etc/kubernetes/admin.conf"), self.path("/etc/discovery.conf"))
        self.kubeadm("join phase control-plane-prepare all --config /etc/join.yaml")
        # A real kubelet would request the certificate in this file.
        self.kubeadm("init phase kubeconfig kubelet --config /etc/init.yaml")

    def etcdctl(self, *words: str) -> str:
        client = f"{PKI}/etcd/healthcheck-client"
        tls = [f"--cacert={PKI}/etcd/ca.crt", f"--cert={client}.crt", f"--key={client}.key"]
        return self.run(["etcdctl", "--endpoints=https://127.0.0.1:2379", *tls, *words])

    def members(self) -> list[dict[str, Any]]:
        members: list[dict[str, Any]] = json.loads(self.etcdctl("member", "list", "-w", "json"))["members"]
        return members

    def member(self, other: "Host") -> dict[str, Any]:
        """The entry of `other` in this host's member list."""
        for member in self.members():
            if member["peerURLs"] == [other.peer_url]:
                return member
        raise CheckError(f"{self.name} does not list {other.name}")

    def status(self) -> dict[str, Any]:
        status: dict[str, Any] = json.loads(self.etcdctl("endpoint", "status", "-w", "json"))[0]["Status"]
        return status

    def leads(self) -> bool:
        status = self.status()
        return bool(status.get("leader") == status["header"]["member_id"])

    def _configure(self) -> None:
        common = {
            "apiVersion": "kubeadm.k8s.io/v1beta4",
            "nodeRegistration": {"name": self.name, "criSocket": RUNTIME},
            "timeouts": {"etcdAPICall": "60s", "kubernetesAPICall": "60s", "discovery": "60s"},
        }
        endpoint = {"localAPIEndpoint": {"advertiseAddress": self.ip}}
        cluster = {
            "apiVersion": common["apiVersion"],
            "kind": "ClusterConfiguration",
            # Without a version, kubeadm would look the newest one up.
            "kubernetesVersion": run(["kubeadm", "version", "-o", "short"]).strip(),
            "controlPlaneEndpoint": f"{FIRST_IP}:6443",
            "controllerManager": {"extraArgs": [{"name": "flex-volume-plugin-dir", "value": "/var/lib/flex-volumes"}]},
        }
        discovery = {"file": {"kubeConfigPath": "/etc/discovery.conf"}}
        kubelet = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": RUNTIME,
        }
        files: dict[str, list[object]] = {
            "/etc/init.yaml": [{**common, "kind": "InitConfiguration", **endpoint}, cluster],
            "/etc/join.yaml": [
                {**common, "kind": "JoinConfiguration", "controlPlane": endpoint, "discovery": discovery}
            ],
            "/var/lib/kubelet/instance-config.yaml": [kubelet],
        }
        for name, documents in files.items():
            write(self.path(name), "\n---\n".join(map(json.dumps, documents)))
