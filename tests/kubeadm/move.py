"""Moves a control plane from etcd to raftkv and back, with the commands of the manual's page."""

import json
import re
import shutil
import textwrap
from collections.abc import Callable
from pathlib import Path
from typing import Any

from host import Host
from machine import STATE
from scenario import CONFIG_MAPS, ETCD_TAG, RAFTKV_TAG, Scenario
from static_pod import CTR, StaticPod
from support import CheckError, expect, write

PAGE = Path(__file__).parents[2] / "docs/operating/in-place-of-etcd.md"
IMAGE = "localhost/etcd"
# Kubernetes itself writes no events in this namespace.
EVENTS = "/api/v1/namespaces/kube-public/events"
LISTS = (CONFIG_MAPS, EVENTS, "/api/v1/namespaces", "/apis/rbac.authorization.k8s.io/v1/clusterroles")


class Move(Scenario):
    def __init__(self) -> None:
        super().__init__()
        for host in self.hosts:
            host.path("/usr/bin/raftkv").unlink(missing_ok=True)
            host.path("/usr/bin/raftkv").symlink_to(STATE / "raftkv")
            write(host.path("/usr/bin/etcdutl"), '#!/bin/sh\nexec etcdctl "$@"\n')
            host.path("/usr/bin/etcdutl").chmod(0o755)
        blocks = re.findall(r"```sh\n(.*?) *```", PAGE.read_text(), re.DOTALL)
        self.blocks = [textwrap.dedent(block) for block in blocks]

    def steps(self) -> list[Callable[[], None]]:
        return [self.kubeadm_installs_etcd, self.move_to_raftkv, self.kubeadm_upgrades_raftkv, self.move_back]

    def move_to_raftkv(self) -> None:
        self._move(self.blocks[3], f"{IMAGE}:{RAFTKV_TAG}", "3.6.0")
        self._check_voters(*self.hosts)

    def kubeadm_upgrades_raftkv(self) -> None:
        """kubeadm replaces the pod only if it finds the new tag higher than the old one."""
        newer = f"{RAFTKV_TAG}.1"
        self.cp2.run([*CTR, "images", "tag", f"{IMAGE}:{RAFTKV_TAG}", f"{IMAGE}:{newer}"])
        path = "/api/v1/namespaces/kube-system/configmaps/kubeadm-config"
        settings = self.cp1.api.call("GET", path)["data"]["ClusterConfiguration"]
        settings = settings.replace(ETCD_TAG, newer)
        self.cp1.api.call("PATCH", path, {"data": {"ClusterConfiguration": settings}})
        before = self.cp2.etcd.container()
        self.cp2.upgrade()
        expect(self.cp2.etcd.container() != before, True, "the replacement of the container")
        expect(self.cp2.etcd.image(), f"{IMAGE}:{newer}", "the image after the upgrade")

    def move_back(self) -> None:
        self._move(self.blocks[5], f"{IMAGE}:{ETCD_TAG}", "3.4.")

    def _move(self, choose_program: str, image: str, version: str) -> None:
        stop_api_server, save, stop_member, _, restore, _ = self.blocks
        # The API server stores each event with a lease.
        event = {"metadata": {"generateName": "moved-"}, "involvedObject": {"namespace": "kube-public"}}
        self.cp1.api.call("POST", EVENTS, event)
        objects, leases, manifests = self._objects(self.cp1), self._leases(self.cp1), self._manifests()
        self._stop_everywhere(stop_api_server, [host.api_server for host in self.hosts])
        self._shell(self.cp1, save)
        for host in (self.cp2, self.cp3):
            shutil.copy(self.cp1.path("/run/move.db"), host.path("/run/move.db"))
        self._stop_everywhere(stop_member, [host.etcd for host in self.hosts])
        for host in self.hosts:
            self._shell(host, f"IMAGE={image}\n{choose_program}{restore}")
        for host in self.hosts:
            host.api_server.wait_until_ready()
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

    def _stop_everywhere(self, commands: str, pods: list[StaticPod]) -> None:
        for host, pod in zip(self.hosts, pods, strict=True):
            pod.allow_exit()
            self._shell(host, commands)
        for pod in pods:
            pod.wait_until_gone()

    def _manifests(self) -> list[str]:
        return [host.api_server.manifest.read_text() for host in self.hosts]

    def _objects(self, host: Host) -> dict[str, dict[str, Any]]:
        return {item["metadata"]["uid"]: item for path in LISTS for item in host.api.call("GET", path)["items"]}

    def _leases(self, host: Host) -> dict[str, int]:
        """The lease of each event. Each must still be running."""
        pairs = json.loads(host.etcdctl("get", "--prefix", "/registry/events/kube-public/", "-w", "json"))["kvs"]
        leases = {pair["key"]: pair["lease"] for pair in pairs}
        for lease in set(leases.values()):
            if json.loads(host.etcdctl("lease", "timetolive", f"{lease:x}", "-w", "json"))["ttl"] <= 0:
                raise CheckError(f"the lease {lease:x} has ended at {host.name}")
        return leases
