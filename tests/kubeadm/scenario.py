"""The life of a control plane whose etcd is raftkv. Each step builds on the one before."""

import json
import shutil
import signal
from collections.abc import Callable
from pathlib import Path

from api import Administrator
from host import JOIN_ETCD, Host
from kubelet import MANIFESTS
from support import CheckError, eventually, expect, write

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"


class Scenario:
    def __init__(self, work: Path) -> None:
        self.administrator = Administrator()
        self.hosts = [Host(work, number, self.administrator) for number in (1, 2, 3)]
        self.cp1, self.cp2, self.cp3 = self.hosts
        self.written: set[str] = set()
        self.ids_of_removed: set[int] = set()

    def steps(self) -> list[Callable[[], None]]:
        return [
            self.init_founds_a_cluster_of_one,
            self.init_starts_the_control_plane,
            self.join_adds_a_learner_and_promotes_it,
            self.a_third_host_joins,
            self.every_api_server_writes,
            self.the_leader_is_killed_and_returns,
            self.a_member_without_a_majority_is_live_but_not_ready,
            self.upgrade_restarts_a_member_with_flags_that_name_only_itself,
            self.the_copy_that_upgrade_made_is_put_back,
            self.the_upgraded_member_loses_its_data,
            self.reset_removes_the_leader,
            self.the_same_host_joins_as_a_new_member,
            self.one_host_is_forced_into_a_new_cluster,
        ]

    def check_no_incidents(self) -> None:
        for host in self.hosts:
            expect(host.kubelet.incidents, [], f"the incidents on {host.name}")

    def init_founds_a_cluster_of_one(self) -> None:
        for phase in ("certs all", "kubeconfig all", "etcd local"):
            self.cp1.kubeadm(f"init phase {phase} --config /etc/init.yaml")
        self.cp1.wait_until_ready()
        self._check_voters(self.cp1)

    def init_starts_the_control_plane(self) -> None:
        self.cp1.kubeadm("init phase control-plane all --config /etc/init.yaml")
        self.cp1.wait_until_ready("kube-apiserver", 120)
        self.administrator.load(self.cp1.path("/etc/kubernetes"))
        eventually(lambda: expect(self.cp1.etcd.is_mirrored, True, "the mirror pod of etcd"))
        for phase in ("upload-config all", "bootstrap-token --skip-token-print"):
            self.cp1.kubeadm(f"init phase {phase} --config /etc/init.yaml")
        self._write(self.cp1)

    def join_adds_a_learner_and_promotes_it(self) -> None:
        cp1, cp2 = self.cp1, self.cp2
        cp2.kubelet.held |= {"etcd", "kube-apiserver"}
        cp2.prepare_join(cp1)
        kubeadm = cp2.start_kubeadm(JOIN_ETCD)
        eventually(lambda: cp2.etcd)
        # kubeadm would promote the learner as soon as it can.
        kubeadm.send_signal(signal.SIGSTOP)
        added = cp1.member(cp2)
        expect(added, {"ID": added["ID"], "peerURLs": [cp2.peer_url], "isLearner": True}, "the added member")
        self._write(cp1)

        cp2.kubelet.held.discard("etcd")
        started = {**added, "name": cp2.name, "clientURLs": [cp2.client_url]}
        eventually(lambda: expect(cp1.member(cp2), started, "the started member"))
        eventually(lambda: self._check_has_all_writes(cp2, "--consistency=s"))
        expect([cp2.etcd.passes("liveness"), cp2.etcd.passes("readiness")], [True, False], "the probes of a learner")
        expect(cp2.status().get("isLearner"), True, "the status of a learner")

        kubeadm.send_signal(signal.SIGCONT)
        cp2.finish_kubeadm(kubeadm)
        cp2.kubelet.held.clear()
        cp2.wait_until_ready()
        self._check_voters(cp1, cp2)

    def a_third_host_joins(self) -> None:
        self.cp3.prepare_join(self.cp1)
        self.cp3.kubeadm(JOIN_ETCD)
        self.cp3.wait_until_ready()
        self._check_voters(*self.hosts)

    def every_api_server_writes(self) -> None:
        for host in self.hosts:
            host.wait_until_ready("kube-apiserver", 120)
            self._write(host)
        for host in self.hosts:
            self._check_lists_all_writes(host)

    def the_leader_is_killed_and_returns(self) -> None:
        leader = eventually(self._leader)
        leader.kubelet.hold("etcd")
        for host in self.hosts:
            if host is not leader:
                self._write(host)
        self._resume(leader)

    def a_member_without_a_majority_is_live_but_not_ready(self) -> None:
        for host in (self.cp2, self.cp3):
            host.kubelet.hold("etcd")
        etcd = self.cp1.etcd
        eventually(lambda: expect([etcd.passes("liveness"), etcd.passes("readiness")], [True, False], "the probes"))
        self._resume(self.cp2, self.cp3)

    def upgrade_restarts_a_member_with_flags_that_name_only_itself(self) -> None:
        cp2 = self.cp2
        before = self.cp1.member(cp2)
        # No image changes here, so a patch gives kubeadm its reason to replace the pod.
        write(cp2.path("/etc/patches/etcd.json"), json.dumps({"metadata": {"annotations": {"upgraded": "yes"}}}))
        cp2.kubeadm("upgrade node phase control-plane --patches /etc/patches")
        cp2.wait_until_ready()
        flags = [cp2.etcd.flag("initial-cluster"), cp2.etcd.flag("initial-cluster-state")]
        expect(flags, [f"{cp2.name}={cp2.peer_url}", None], "the flags after the upgrade")
        expect(cp2.member(cp2), before, "the upgraded member")
        self._write(cp2)

    def the_copy_that_upgrade_made_is_put_back(self) -> None:
        """kubeadm does this if the upgraded member stays unhealthy."""
        self.cp2.kubelet.hold("etcd", signal.SIGTERM)
        (copy,) = self.cp2.path("/etc/kubernetes/tmp").glob("kubeadm-backup-etcd-*/etcd")
        shutil.rmtree(self.cp2.data / "member")
        shutil.copytree(copy / "member", self.cp2.data / "member", ignore=shutil.ignore_patterns("*.sock"))
        self._resume(self.cp2)
        expect("is an old copy" in self.cp2.log("etcd").read_text(), True, "the log's mention of the old copy")

    def the_upgraded_member_loses_its_data(self) -> None:
        before = self.cp1.member(self.cp2)
        self.cp2.kubelet.hold("etcd")
        shutil.rmtree(self.cp2.data / "member")
        self._write(self.cp1)
        self._resume(self.cp2)
        expect(self.cp2.member(self.cp2), before, "the member with new data")

    def reset_removes_the_leader(self) -> None:
        cp3 = self.cp3
        member_id = self.cp1.member(cp3)["ID"]
        eventually(self._leader).etcdctl("move-leader", f"{member_id:x}")
        expect(cp3.leads(), True, "the leadership of cp3")
        cp3.kubelet.held.add("etcd")
        process = cp3.etcd.process
        cp3.kubeadm("reset phase remove-etcd-member")
        self._check_voters(self.cp1, self.cp2)
        expect(process and process.wait(15), 0, "the exit code of the removed member")
        expect(list(cp3.data.iterdir()), [], "the data of the removed member")
        self.ids_of_removed.add(member_id)
        # This stands in for the phase cleanup-node.
        cp3.kubelet.forget_pods()
        shutil.rmtree(cp3.path("/etc/kubernetes"))
        cp3.path(MANIFESTS).mkdir(parents=True)
        self._write(self.cp1)

    def the_same_host_joins_as_a_new_member(self) -> None:
        self.a_third_host_joins()
        expect(self.cp1.member(self.cp3)["ID"] in self.ids_of_removed, False, "the reuse of an id")
        self._check_has_all_writes(self.cp3)

    def one_host_is_forced_into_a_new_cluster(self) -> None:
        """cp3 keeps running and dialling cp1, and the flag stays in the manifest."""
        cp1 = self.cp1
        self.cp2.kubelet.hold("etcd")
        old = cp1.etcd
        cluster = cp1.status()["header"]["cluster_id"]
        write(
            cp1.path(f"{MANIFESTS}/etcd.yaml"),
            old.text.replace("    - etcd\n", "    - etcd\n    - --force-new-cluster\n"),
        )
        eventually(lambda: expect(cp1.etcd is old, False, "the old pod"))
        cp1.wait_until_ready()
        self._check_voters(cp1)
        forced = cp1.status()["header"]["cluster_id"]
        expect(forced == cluster, False, "the old cluster id")
        self._write(cp1)
        cp1.kubelet.hold("etcd")
        self._resume(cp1)
        expect(cp1.status()["header"]["cluster_id"], forced, "the cluster id after a restart")
        eventually(lambda: self._check_lists_all_writes(cp1))

    def _leader(self) -> Host:
        for host in self.hosts:
            if host.leads():
                return host
        raise CheckError("there is no leader")

    def _resume(self, *hosts: Host) -> None:
        for host in hosts:
            host.kubelet.held.clear()
        for host in hosts:
            # The manifest's startup probe allows about this long.
            host.wait_until_ready("etcd", 240)
            self._check_has_all_writes(host)

    def _write(self, host: Host) -> None:
        """Creates an object through the host's API server, which uses only the host's own member."""
        created = eventually(lambda: host.api.call("POST", CONFIG_MAPS, {"metadata": {"generateName": "written-"}}))
        self.written.add(created["metadata"]["name"])

    def _check_voters(self, *hosts: Host) -> None:
        wanted = [{"name": host.name, "peerURLs": [host.peer_url], "clientURLs": [host.client_url]} for host in hosts]

        def check() -> None:
            for host in hosts:
                listed = [{key: value for key, value in member.items() if key != "ID"} for member in host.members()]
                expect(sorted(listed, key=str), wanted, f"the members at {host.name}")

        eventually(check, 10)

    def _check_has_all_writes(self, host: Host, *flags: str) -> None:
        keys = host.etcdctl("get", "--prefix", "--keys-only", *flags, "/registry/configmaps/default/written-").split()
        expect(self.written - {key.rpartition("/")[2] for key in keys}, set(), f"the keys that {host.name} lacks")

    def _check_lists_all_writes(self, host: Host) -> None:
        names = {item["metadata"]["name"] for item in host.api.call("GET", CONFIG_MAPS)["items"]}
        expect(self.written - names, set(), f"the objects that {host.name} lacks")
