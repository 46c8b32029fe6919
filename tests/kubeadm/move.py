"""Moves a control plane from etcd to raftkv, restores a backup and moves back, with the commands of the manual."""

import json
import re
import shutil
import textwrap
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from host import Host
from machine import STATE
from scenario import CONFIG_MAPS, ETCD_TAG, RAFTKV_TAG, Scenario
from static_pod import CTR, StaticPod
from support import CheckError, eventually, expect
from writer import Writer

IMAGE = "localhost/etcd"
# Kubernetes itself writes no events in this namespace.
EVENTS = "/api/v1/namespaces/kube-public/events"
LISTS = (CONFIG_MAPS, EVENTS, "/api/v1/namespaces", "/apis/rbac.authorization.k8s.io/v1/clusterroles")


def text_of(page: str) -> str:
    return (Path(__file__).parents[2] / "docs/operating" / page).read_text()


def commands_under_kubeadm(page: str) -> list[str]:
    [section] = re.findall(r"(?s)\n### Under kubeadm\n(.*?)\n##", text_of(page))
    return [textwrap.dedent(block) for block in re.findall(r"```sh\n(.*?) *```", section, re.DOTALL)]


PREPARE, FREEZE, SWAP, REMOVE_UID = commands_under_kubeadm("move-from-etcd.md")
[MOVE_BACK] = re.findall(r"(?m)^ *\$ (raftkv move back .*)", text_of("move-from-etcd.md"))
STOP_API_SERVER, STOP_MEMBER, CHOOSE_RAFTKV, RESTORE = commands_under_kubeadm("recovery.md")
# The operator's shell keeps the variables of the first step.
CREDENTIALS = PREPARE.partition("cd ")[0]


class Move(Scenario):
    def __init__(self) -> None:
        super().__init__()
        for host in self.hosts:
            host.path("/usr/bin/raftkv").unlink(missing_ok=True)
            host.path("/usr/bin/raftkv").symlink_to(STATE / "raftkv")

    def steps(self) -> list[Callable[[], None]]:
        return [
            self.kubeadm_installs_etcd,
            self.move_to_raftkv,
            self.remove_uids,
            self.kubeadm_upgrades_raftkv,
            self.restore_backup,
            self.move_back,
        ]

    def move_to_raftkv(self) -> None:
        api_servers = [host.api_server.container() for host in self.hosts]
        for host in self.hosts:
            # The pod of the last host may not be in the API yet.
            eventually(partial(host.api.call, "GET", f"/api/v1/namespaces/kube-system/pods/etcd-{host.name}"), 120)
            self._shell(host, f"IMAGE={IMAGE}:{RAFTKV_TAG}\n{PREPARE}")
        with self._keeping_objects("3.6.0"), Writer(self.hosts) as writer:
            writer.wait_for_writes()
            self._shell(self.cp1, FREEZE)
            eventually(lambda: expect(writer.refused_by("corrupt cluster"), self.hosts, "the frozen hosts"))
            for host in self.hosts:
                expect(host.api_server.passes("liveness"), True, f"the API server of the frozen {host.name} is live")
                host.etcd.allow_exit()
            for host in self.hosts:
                self._shell(host, SWAP)
            writer.wait_for_writes()
        print(f"   {len(writer.created)} writes were acknowledged, with a pause of {writer.pause():.1f} s", flush=True)
        self.written.update(writer.created)
        for host in self.hosts:
            self._check_has_all_writes(host)
            self._check_lists_all_writes(host)
        self._check_voters(*self.hosts)
        expect([host.api_server.container() for host in self.hosts], api_servers, "the containers of the API servers")

    def remove_uids(self) -> None:
        for host in self.hosts:
            self._remove_uid(host)
        self.every_api_server_writes()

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

    def restore_backup(self) -> None:
        with self._keeping_objects("3.6.0"):
            self._shell(self.cp1, "etcdctl snapshot save restore.db")
            mistake = self.cp1.api.call("POST", CONFIG_MAPS, {"metadata": {"name": "mistake"}})
            self._stop_everywhere(STOP_API_SERVER, [host.api_server for host in self.hosts])
            self._restore(CHOOSE_RAFTKV, RAFTKV_TAG)
        expect(mistake["metadata"]["uid"] in self._objects(self.cp1), False, "the object from after the backup")

    def move_back(self) -> None:
        with self._keeping_objects("3.4."):
            self._shell(self.cp1, f"echo y | {MOVE_BACK}")
            self._stop_everywhere(STOP_API_SERVER, [host.api_server for host in self.hosts])
            self._restore("ETCDUTL=etcdctl", ETCD_TAG)

    def _remove_uid(self, host: Host) -> None:
        before = host.etcd.container()
        host.etcd.allow_exit()
        self._shell(host, REMOVE_UID)
        eventually(lambda: expect(host.etcd.container() != before, True, "the replacement of the pod"), 240)
        host.etcd.wait_until_ready()
        host.api_server.wait_until_ready()

    def _restore(self, choose_program: str, tag: str) -> None:
        for host in (self.cp2, self.cp3):
            shutil.copy(self.cp1.path("/run/restore.db"), host.path("/run/restore.db"))
        self._stop_everywhere(STOP_MEMBER, [host.etcd for host in self.hosts])
        for host in self.hosts:
            self._shell(host, f"IMAGE={IMAGE}:{tag}\n{choose_program}\n{RESTORE}")
            host.path("/run/restore.db").unlink()

    @contextmanager
    def _keeping_objects(self, version: str) -> Iterator[None]:
        """Checks that the block changes no object and no lease, and leaves members of this version."""
        # The API server stores each event with a lease.
        event = {"metadata": {"generateName": "moved-"}, "involvedObject": {"namespace": "kube-public"}}
        self.cp1.api.call("POST", EVENTS, event)
        objects = self._objects(self.cp1)
        leases = self._leases(self.cp1)
        manifests = self._manifests()
        yield
        for host in self.hosts:
            host.api_server.wait_until_ready()
            expect(host.status()["version"].startswith(version), True, f"the program on {host.name}")
            found = eventually(partial(self._objects, host))
            expect({uid: found.get(uid) for uid in objects}, objects, f"the objects at {host.name}")
            expect(self._leases(host), leases, f"the leases at {host.name}")
        expect(self._manifests(), manifests, "the manifests of the API servers")
        self.every_api_server_writes()
        versions = {name: int(item["metadata"]["resourceVersion"]) for name, item in self._objects(self.cp1).items()}
        oldest_new = min(version for name, version in versions.items() if name not in objects)
        expect(oldest_new > max(versions[name] for name in objects), True, "the rise of resource versions")
        print(f"   {len(objects)} objects and {len(set(leases.values()))} leases survived", flush=True)

    def _shell(self, host: Host, commands: str) -> None:
        members = ",".join(f"{member.name}={member.peer_url}" for member in self.hosts)
        variables = f"NAME={host.name} IP={host.ip} MEMBERS={members}\n{CREDENTIALS}"
        host.run(["bash", "-euc", f"cd /run\n{variables}{commands}"])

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
