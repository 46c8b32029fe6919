"""A control-plane host, with the commands that an operator runs on it."""

import json
from typing import Any

from api import Administrator, Api
from machine import Machine
from static_pod import StaticPod
from support import CheckError, write

PKI = "/etc/kubernetes/pki"
PATCHES = "/etc/kubeadm-patches"


class Host(Machine):
    def __init__(self, number: int, administrator: Administrator) -> None:
        super().__init__(number)
        self.peer_url = f"https://{self.ip}:2380"
        self.client_url = f"https://{self.ip}:2379"
        self.data = self.path("/var/lib/etcd")
        self.api = Api(self.ip, administrator)
        self.etcd = StaticPod(self, "etcd")
        self.api_server = StaticPod(self, "kube-apiserver")

    def patch_etcd(self, patch: object) -> None:
        """Makes kubeadm apply this patch whenever it writes etcd's manifest."""
        write(self.path(f"{PATCHES}/etcd.json"), json.dumps(patch))

    def upgrade(self) -> None:
        self.etcd.allow_exit()
        self.complete(f"kubeadm upgrade node phase control-plane --patches {PATCHES}")
        self.etcd.wait_until_ready()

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
