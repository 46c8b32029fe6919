"""The life of a control plane whose etcd is raftkv."""

import json
import shutil
import signal
from collections.abc import Callable
from functools import partial

from host import PKI
from scenario import RAFTKV_TAG, Scenario
from support import eventually, expect, run, write


class Life(Scenario):
    def __init__(self) -> None:
        super().__init__()
        self.ids_of_removed: set[int] = set()

    def steps(self) -> list[Callable[[], None]]:
        return [
            self.init_founds_a_cluster_of_one,
            self.join_adds_a_learner_and_promotes_it,
            self.a_third_host_joins,
            self.every_api_server_writes,
            self.commands_work_in_every_pod,
            self.the_leader_is_killed_and_returns,
            self.a_member_without_a_majority_is_live_but_not_ready,
            self.upgrade_restarts_a_member_with_flags_that_name_only_itself,
            self.the_copy_that_upgrade_made_is_put_back,
            self.the_upgraded_member_loses_its_data,
            self.reset_removes_the_leader,
            self.the_same_host_joins_as_a_new_member,
            self.one_host_is_forced_into_a_new_cluster,
        ]

    def init_founds_a_cluster_of_one(self) -> None:
        self._init(RAFTKV_TAG)
        self._check_voters(self.cp1)

    def join_adds_a_learner_and_promotes_it(self) -> None:
        cp1, cp2 = self.cp1, self.cp2
        cp2.complete("kube-node stop_kubelet")
        kubeadm = cp2.start("kube-node join")
        # kubeadm would promote the learner as soon as it can, so it is stopped. It repeats a promotion that has timed
        # out meanwhile, but not the connection attempt before the first one.
        output = cp2.path("/var/log/commands")
        eventually(lambda: expect(b"Promoting the learner" in output.read_bytes(), True, "a refused promotion"), 300)
        pid = cp2.path("/run/kubeadm.pid").read_text().strip()
        cp2.run(["kill", "-STOP", pid])
        added = cp1.member(cp2)
        expect(added, {"ID": added["ID"], "peerURLs": [cp2.peer_url], "isLearner": True}, "the added member")
        self._write(cp1)

        cp2.complete("kube-node start_kubelet")
        started = {**added, "name": cp2.name, "clientURLs": [cp2.client_url]}
        eventually(lambda: expect(cp1.member(cp2), started, "the started member"))
        eventually(lambda: self._check_has_all_writes(cp2, "--consistency=s"))
        expect([cp2.etcd.passes("liveness"), cp2.etcd.passes("readiness")], [True, False], "the probes of a learner")
        expect(cp2.status().get("isLearner"), True, "the status of a learner")

        # nsenter has stopped together with its child, and passes this signal on.
        kubeadm.send_signal(signal.SIGCONT)
        cp2.finish(kubeadm)
        cp2.etcd.wait_until_ready()
        self._check_voters(cp1, cp2)

    def a_third_host_joins(self) -> None:
        self.cp3.complete("kube-node join")
        self.cp3.etcd.wait_until_ready()
        self._check_voters(*self.hosts)

    def commands_work_in_every_pod(self) -> None:
        """With the client's certificate, a command in a follower's pod can write at the leader."""
        access = [
            "--endpoints=127.0.0.1:2379",
            f"--tls-ca={PKI}/etcd/ca.crt",
            f"--tls-cert={PKI}/etcd/healthcheck-client.crt",
        ]
        self.cp1.etcdctl("put", "mistake", "undone")
        for host in self.hosts:
            raftkv = ["kubectl", "--namespace=kube-system", "exec", f"etcd-{host.name}", "--", "raftkv"]
            status = json.loads(eventually(partial(run, [*raftkv, "status", "-o", "json"])))
            expect(sorted(node["role"] for node in status["nodes"]), ["follower", "follower", "leader"], "the roles")
            revision = json.loads(host.etcdctl("del", "mistake", "-w", "json"))["header"]["revision"]
            run([*raftkv, *access, "undo", str(revision), "--yes"])
            expect(run([*raftkv, "get", "mistake"]).strip(), "undone", f"the key at {host.name}")
            for command in ("member list", "verify", "usage", "top --once", "clients", "snapshot save /tmp/backup"):
                eventually(partial(run, [*raftkv, *access, *command.split()]))

    def the_leader_is_killed_and_returns(self) -> None:
        leader = eventually(self._leader)
        leader.etcd.hold()
        for host in self.hosts:
            if host is not leader:
                self._write(host)
        self._resume(leader)

    def a_member_without_a_majority_is_live_but_not_ready(self) -> None:
        for host in (self.cp2, self.cp3):
            host.etcd.hold()
        etcd = self.cp1.etcd
        eventually(lambda: expect([etcd.passes("liveness"), etcd.passes("readiness")], [True, False], "the probes"))
        self._resume(self.cp2, self.cp3)

    def upgrade_restarts_a_member_with_flags_that_name_only_itself(self) -> None:
        cp2 = self.cp2
        before = self.cp1.member(cp2)
        # No image changes here, so a patch gives kubeadm its reason to replace the pod.
        cp2.patch_etcd({"metadata": {"annotations": {"upgraded": "yes"}}})
        cp2.upgrade()
        flags = [cp2.etcd.flag("initial-cluster"), cp2.etcd.flag("initial-cluster-state")]
        expect(flags, [f"{cp2.name}={cp2.peer_url}", None], "the flags after the upgrade")
        expect(cp2.member(cp2), before, "the upgraded member")
        self._write(cp2)

    def the_copy_that_upgrade_made_is_put_back(self) -> None:
        """kubeadm does this if the upgraded member stays unhealthy."""
        self.cp2.etcd.hold(kill=False)
        (copy,) = self.cp2.path("/etc/kubernetes/tmp").glob("kubeadm-backup-etcd-*/etcd")
        shutil.rmtree(self.cp2.data / "member")
        shutil.copytree(copy / "member", self.cp2.data / "member", ignore=shutil.ignore_patterns("*.sock"))
        self._resume(self.cp2)
        expect("is an old copy" in self.cp2.etcd.log(), True, "the log's mention of the old copy")

    def the_upgraded_member_loses_its_data(self) -> None:
        before = self.cp1.member(self.cp2)
        self.cp2.etcd.hold()
        shutil.rmtree(self.cp2.data / "member")
        self._write(self.cp1)
        self._resume(self.cp2)
        expect(self.cp2.member(self.cp2), before, "the member with new data")

    def reset_removes_the_leader(self) -> None:
        cp3 = self.cp3
        member_id = self.cp1.member(cp3)["ID"]
        eventually(self._leader).etcdctl("move-leader", f"{member_id:x}")
        expect(cp3.leads(), True, "the leadership of cp3")
        container = cp3.etcd.container()
        cp3.etcd.allow_exit()
        # kubeadm would stop the kubelet through systemd.
        cp3.complete("kube-node stop_kubelet")
        cp3.complete("kubeadm reset phase remove-etcd-member")
        cp3.etcd.wait_until_gone()
        self._check_voters(self.cp1, self.cp2)
        expect(cp3.etcd.exit_codes().get(container), 0, "the exit code of the removed member")
        expect(list(cp3.data.iterdir()), [], "the data of the removed member")
        self.ids_of_removed.add(member_id)
        cp3.complete("kubeadm reset phase cleanup-node")
        self.cp1.api.call("DELETE", f"/api/v1/nodes/{cp3.name}")
        cp3.complete("kube-node start_kubelet")
        self._write(self.cp1)

    def the_same_host_joins_as_a_new_member(self) -> None:
        self.a_third_host_joins()
        expect(self.cp1.member(self.cp3)["ID"] in self.ids_of_removed, False, "the reuse of an id")
        self._check_has_all_writes(self.cp3)

    def one_host_is_forced_into_a_new_cluster(self) -> None:
        """cp3 keeps running and dialling cp1, and the flag stays in the manifest."""
        cp1 = self.cp1
        self.cp2.etcd.hold()
        old = cp1.etcd.container()
        cp1.etcd.allow_exit()
        cluster = cp1.status()["header"]["cluster_id"]
        write(
            cp1.etcd.manifest,
            cp1.etcd.manifest.read_text().replace("    - etcd\n", "    - etcd\n    - --force-new-cluster\n"),
        )
        eventually(lambda: expect(cp1.etcd.container() == old, False, "the old pod"), 120)
        cp1.etcd.wait_until_ready()
        self._check_voters(cp1)
        forced = cp1.status()["header"]["cluster_id"]
        expect(forced == cluster, False, "the old cluster id")
        self._write(cp1)
        cp1.etcd.hold()
        self._resume(cp1)
        expect(cp1.status()["header"]["cluster_id"], forced, "the cluster id after a restart")
        eventually(lambda: self._check_lists_all_writes(cp1))
