"""Runs one plan on a new cluster, in namespaces that end with it.

`run` starts this file as the first process of new network, mount and PID namespaces. They have no names and no route
out, so trials can run side by side, and the kernel removes every process, link and mount when that process ends.
"""
import contextlib
import os
import pickle
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import bucket
from clients import Load, Observer, stored_keys
from cluster import ERRORS, Cluster, Etcd, Failure, Production, Raftkv
from faults import FAULTS
from hosts import ROOT, SWITCH_ADDRESS, Network, name
from locks import Contest
from record import Place, Plan, Programs, Record, Step, Strike, System, Target

REPOSITORY = Path(__file__).resolve().parents[2]
LOGS = REPOSITORY / "target/checks/outages"
TOOLS = ["ip", "nft", "strace", "setpriv", "curl"]
TRIAL_S_MAX = 300
PREFERRED = 90
# The members of a pair report their priorities to each other at every heartbeat.
PRIORITY_SPREADS_S = 0.5


def can_run(*more_tools: str) -> bool:
    tools = [*TOOLS, *more_tools]
    if os.geteuid() == 0 and all(map(shutil.which, tools)):
        return True
    print(f"SKIPPED outages: this needs root, {', '.join(tools)}")
    return False


def build_writer() -> str:
    """Builds the program with this checkout's Rust client. `--workspace` reuses the build of the tests."""
    command = "cargo build --quiet --locked --workspace --example outage-writer"
    subprocess.run(command.split(), cwd=REPOSITORY, check=True)
    return str(REPOSITORY / os.environ.get("CARGO_TARGET_DIR", "target") / "debug/examples/outage-writer")


def provide_minio() -> str | None:
    minio = bucket.install_minio()
    if minio is None:
        print("SKIPPED outages of a pair: MinIO needs micromamba")
    return minio


def run(plan: Plan, programs: Programs, logs: Path) -> Record:
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    isolated = "setpriv --pdeathsig KILL unshare --net --mount --pid --fork --mount-proc --kill-child".split()
    try:
        done = subprocess.run(
            [*isolated, sys.executable, "-B", __file__],
            input=pickle.dumps((plan, programs)),
            capture_output=True,
            cwd=logs,
            env={"PATH": os.environ["PATH"], "HOME": str(logs)},
            timeout=TRIAL_S_MAX,
        )
    except subprocess.TimeoutExpired:
        return Record(problems=[f"the trial has not ended after {TRIAL_S_MAX} s"])
    if done.returncode != 0:
        return Record(problems=[f"the trial has crashed: {done.stderr.decode()}"])
    record: Record = pickle.loads(done.stdout)
    return record


class Trial:
    def __init__(self, plan: Plan, programs: Programs, record: Record) -> None:
        self.plan = plan
        self.record = record
        self.cluster = self._new_cluster(programs)
        for host in self.cluster.hosts:
            self.cluster.start(host)
        self.observer = Observer(self.cluster, record.leaders)
        if isinstance(self.cluster, Production):
            self.cluster.add_users()
            self.cluster.start_archiver()
        if isinstance(self.cluster, Raftkv) and plan.is_pair:
            self.cluster.set_witness()
        victim = self._choose(plan.first).victim
        self.contest = Contest(self.cluster, victim) if isinstance(self.cluster, Raftkv) else None
        self.load = Load(self.cluster, programs.writer, victim)
        record.clients = self.load.clients

    def _new_cluster(self, programs: Programs) -> Cluster:
        network = Network(2 if self.plan.is_pair else 3)
        if self.plan.system == System.ETCD:
            return Etcd(network)
        witness = None
        if self.plan.is_pair:
            assert programs.minio
            witness = bucket.Bucket(programs.minio, ROOT, SWITCH_ADDRESS)
        cluster = (Production if self.plan.system == System.PRODUCTION else Raftkv)(network, programs.raftkv, witness)
        cluster.priorities = list(self.plan.priorities)
        return cluster

    def _choose(self, step: Step) -> Target:
        leader = self.observer.leader
        struck = self.record.strikes[0].target.victim if self.record.strikes else None
        followers = sorted(set(self.cluster.hosts) - {leader}, key=lambda host: host == struck)
        followers_first = [*followers, leader]
        victim = leader if step.place in (Place.LEADER, Place.PREFERRED_LEADER) else followers[0]
        if struck is not None and (step.place == Place.SAME or victim == struck):
            other = next(host for host in followers_first if host != struck)
            victim = struck if FAULTS[self.plan.first.fault].admits(FAULTS[step.fault]) else other
        return Target(victim, next(host for host in followers_first if host != victim))

    @contextlib.contextmanager
    def _struck(self, step: Step, target: Target) -> Iterator[None]:
        if step.place in (Place.PREFERRED_LEADER, Place.PREFERRED_FOLLOWER):
            assert isinstance(self.cluster, Raftkv)
            self.cluster.set_priority(target.victim, PREFERRED)
            if self.plan.is_pair:
                time.sleep(PRIORITY_SPREADS_S)
        with FAULTS[step.fault].inject(self.cluster, target):
            strike = Strike(step, target, time.monotonic())
            self.record.strikes.append(strike)
            self.load.wake()
            yield
            time.sleep(step.seconds)
            strike.ended = time.monotonic()

    def run(self) -> None:
        plan = self.plan
        try:
            self.load.await_service()
            with self._struck(plan.first, self._choose(plan.first)):
                if plan.second:
                    time.sleep(plan.delay_s)
                    with self._struck(plan.second, self._choose(plan.second)):
                        pass
            self._restart_ended_members()
            self.load.await_service()
        finally:
            self.load.stop()
            if self.contest:
                self.record.problems += self.contest.overlaps()
        self._check_writes(*self.cluster.hosts)
        if isinstance(self.cluster, Production):
            self.cluster.check_archive()
        if isinstance(self.cluster, Raftkv) and plan.is_pair:
            self._check_next_failover(self.cluster)

    def _check_next_failover(self, pair: Raftkv) -> None:
        """The healed pair must report that it can fail over, and must then survive the loss of its leader."""
        pair.await_armed()
        leader = self.observer.leader
        (follower,) = set(pair.hosts) - {leader}
        # This failover is no part of the figures.
        self.record.leaders = list(self.record.leaders)
        pair.members[leader].kill()
        pair.members[leader].wait()
        pair.administer("update", "after-the-next-failover", "value", "--timeout=10s")
        self._check_writes(follower)

    def _restart_ended_members(self) -> None:
        for host, member in self.cluster.members.items():
            if member.poll() is not None:
                self.record.problems.append(f"{name(host)} has exited with {member.returncode}")
                self.cluster.start(host)

    def _check_writes(self, *hosts: int) -> None:
        acknowledged = {write.key for client in self.load.clients for write in client.writes if write.error is None}
        for host in hosts:
            if lost := acknowledged - stored_keys(self.cluster, host):
                self.record.problems.append(f"{name(host)} lacks {len(lost)} acknowledged writes, such as {min(lost)}")


def main() -> None:
    plan, programs = pickle.load(sys.stdin.buffer)
    record = Record(plan.is_pair)
    try:
        Trial(plan, programs, record).run()
    except (Failure, subprocess.SubprocessError, *ERRORS) as error:
        record.problems.append(str(error))
    sys.stdout.buffer.write(pickle.dumps(record))


if __name__ == "__main__":
    main()
