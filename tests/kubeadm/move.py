"""Moves a control plane from etcd to raftkv and back, with the commands of the manual's page."""

import json
import re
import shutil
import textwrap
from collections.abc import Callable
from pathlib import Path
from typing import Any

from host import JOIN_ETCD, Host
from kubelet import MANIFESTS
from scenario import CONFIG_MAPS, Scenario
from support import CheckError, eventually, expect, write

PAGE = Path(__file__).parents[2] / "docs/operating/in-place-of-etcd.md"
REGISTRY = "registry.example"
EVENTS = "/api/v1/namespaces/default/events"
LISTS = (CONFIG_MAPS, EVENTS, "/api/v1/namespaces", "/apis/rbac.authorization.k8s.io/v1/clusterroles")
# This stands in for the container runtime: the manifest's image decides which program runs.
RUN_IMAGE = """#!/bin/bash
grep -q 'image: .*raftkv' {manifests}/etcd.yaml && exec -a etcd raftkv "$@"
# etcd 3.4 lacks two of kubeadm's flags.
for flag; do [[ $flag == --feature-gates=* || $flag == --watch-progress-* ]] || kept+=("$flag"); done
exec {etcd} "${{kept[@]}}"
"""


class Move(Scenario):
    def __init__(self, work: Path) -> None:
        programs = work / "bin"
        (programs / "etcd").rename(programs / "raftkv")
        scripts = {
            "etcd": RUN_IMAGE.format(manifests=MANIFESTS, etcd=shutil.which("etcd")),
            "etcdutl": '#!/bin/sh\nexec etcdctl "$@"\n',
        }
        for name, text in scripts.items():
            write(programs / name, text)
            (programs / name).chmod(0o755)
        super().__init__(work)
        page = PAGE.read_text()
        self.blocks = [textwrap.dedent(block) for block in re.findall(r"```sh\n(.*?) *```", page, re.DOTALL)]
        self.tag = re.findall(r"IMAGE=REGISTRY/etcd:(\S+)", page)[0]
        self.image_of_etcd = ""

    def steps(self) -> list[Callable[[], None]]:
        return [self.kubeadm_installs_etcd, self.move_to_raftkv, self.kubeadm_upgrades_raftkv, self.move_back]

    def kubeadm_installs_etcd(self) -> None:
        # The controllers would change objects while they are compared.
        for host in self.hosts:
            host.kubelet.held |= {"kube-controller-manager", "kube-scheduler"}
        for phase in ("certs all", "kubeconfig all", "etcd local"):
            self.cp1.kubeadm(f"init phase {phase} --config /etc/init.yaml")
        eventually(lambda: self.cp1.etcdctl("endpoint", "health"))
        self.init_starts_the_control_plane()
        for host in (self.cp2, self.cp3):
            host.prepare_join(self.cp1)
            host.kubeadm(JOIN_ETCD)
        self.every_api_server_writes()
        self.image_of_etcd = self.cp1.etcd.container["image"]

    def move_to_raftkv(self) -> None:
        self._move(self.blocks[3], f"{REGISTRY}/etcd:{self.tag}", "3.6.0")
        self._check_voters(*self.hosts)

    def kubeadm_upgrades_raftkv(self) -> None:
        """kubeadm replaces the pod only if it finds the new tag higher than the old one."""
        newer = f"{self.tag}.1"
        path = "/api/v1/namespaces/kube-system/configmaps/kubeadm-config"
        settings = self.cp1.api.call("GET", path)["data"]["ClusterConfiguration"]
        settings = settings.replace("  local:\n", f"  local:\n    imageRepository: {REGISTRY}\n    imageTag: {newer}\n")
        self.cp1.api.call("PATCH", path, {"data": {"ClusterConfiguration": settings}})
        held = set(self.cp2.kubelet.held)
        self.cp2.kubelet.held.clear()
        self.cp2.kubeadm("upgrade node phase control-plane")
        self.cp2.wait_until_ready()
        expect(self.cp2.etcd.container["image"], f"{REGISTRY}/etcd:{newer}", "the image after the upgrade")
        for name in held:
            self.cp2.kubelet.hold(name)

    def move_back(self) -> None:
        self._move(self.blocks[5], self.image_of_etcd, "3.4.")

    def _move(self, choose_program: str, image: str, version: str) -> None:
        stop_api_server, save, stop_member, _, restore, _ = self.blocks
        # The API server stores each event with a lease.
        event = {"metadata": {"generateName": "moved-"}, "involvedObject": {"namespace": "default"}}
        self.cp1.api.call("POST", EVENTS, event)
        objects, leases, manifests = self._objects(self.cp1), self._leases(self.cp1), self._manifests()
        self._stop_everywhere(stop_api_server, "kube-apiserver")
        self._shell(self.cp1, save)
        for host in (self.cp2, self.cp3):
            shutil.copy(self.cp1.path("/run/move.db"), host.path("/run/move.db"))
        self._stop_everywhere(stop_member, "etcd")
        for host in self.hosts:
            self._shell(host, f"IMAGE={image}\n{choose_program}{restore}")
        for host in self.hosts:
            host.wait_until_ready("kube-apiserver", 240)
            expect(host.status()["version"].startswith(version), True, f"the program on {host.name}")
            expect(self._objects(host), objects, f"the objects at {host.name}")
            expect(self._leases(host), leases, f"the leases at {host.name}")
        expect(self._manifests(), manifests, "the manifests of the API servers")
        self.every_api_server_writes()
        versions = {name: int(item["metadata"]["resourceVersion"]) for name, item in self._objects(self.cp1).items()}
        oldest_new = min(version for name, version in versions.items() if name not in objects)
        expect(oldest_new > max(versions[name] for name in objects), True, "the rise of resource versions")
        print(f"   {len(objects)} objects and {len(set(leases.values()))} leases survived", flush=True)

    def _shell(self, host: Host, commands: str) -> None:
        members = ",".join(f"{member.name}={member.peer_url}" for member in self.hosts)
        host.run(["bash", "-euc", f"cd /run; NAME={host.name} IP={host.ip} MEMBERS={members}\n{commands}"])

    def _stop_everywhere(self, commands: str, pod: str) -> None:
        for host in self.hosts:
            self._shell(host, commands)

        def check() -> None:
            expect([host.name for host in self.hosts if pod in host.kubelet.pods], [], f"the hosts that run {pod}")

        eventually(check, 120)

    def _manifests(self) -> list[str]:
        return [(host.path(MANIFESTS) / "kube-apiserver.yaml").read_text() for host in self.hosts]

    def _objects(self, host: Host) -> dict[str, dict[str, Any]]:
        return {item["metadata"]["uid"]: item for path in LISTS for item in host.api.call("GET", path)["items"]}

    def _leases(self, host: Host) -> dict[str, int]:
        """The lease of each event. Each must still be running."""
        pairs = json.loads(host.etcdctl("get", "--prefix", "/registry/events/default/", "-w", "json"))["kvs"]
        leases = {pair["key"]: pair["lease"] for pair in pairs}
        for lease in set(leases.values()):
            if json.loads(host.etcdctl("lease", "timetolive", f"{lease:x}", "-w", "json"))["ttl"] <= 0:
                raise CheckError(f"the lease {lease:x} has ended at {host.name}")
        return leases
