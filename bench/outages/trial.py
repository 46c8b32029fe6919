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

from clients import ERRORS, Load, Observer, stored_keys
from cluster import Cluster, Etcd, Failure, Production, Raftkv
from faults import FAULTS
from hosts import HOSTS, Network, name
from record import Place, Plan, Programs, Record, Step, Strike, System, Target

REPOSITORY = Path(__file__).resolve().parents[2]
LOGS = REPOSITORY / "target/checks/outages"
TOOLS = ["ip", "nft", "strace", "setpriv"]
TRIAL_S_MAX = 300
PREFERRED = 90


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
        self.cluster = self._new_cluster(programs.raftkv)
        for host in HOSTS:
            self.cluster.start(host)
        self.observer = Observer(self.cluster, record.leaders)
        if isinstance(self.cluster, Production):
            self.cluster.add_users()
            self.cluster.start_archiver()
        self.load = Load(self.cluster, programs.writer, self._choose(plan.first).victim)
        record.clients = self.load.clients

    def _new_cluster(self, program: str) -> Cluster:
        if self.plan.system == System.ETCD:
            return Etcd(Network())
        cluster = (Production if self.plan.system == System.PRODUCTION else Raftkv)(Network(), program)
        cluster.priorities = list(self.plan.priorities)
        return cluster

    def _choose(self, step: Step) -> Target:
        leader = self.observer.leader
        struck = self.record.strikes[0].target.victim if self.record.strikes else None
        followers = sorted(set(HOSTS) - {leader}, key=lambda host: host == struck)
        victim = leader if step.place in (Place.LEADER, Place.PREFERRED_LEADER) else followers[0]
        if struck is not None and (step.place == Place.SAME or victim == struck):
            victim = struck if FAULTS[self.plan.first.fault].admits(FAULTS[step.fault]) else followers[0]
        return Target(victim, next(host for host in followers if host != victim))

    @contextlib.contextmanager
    def _struck(self, step: Step, target: Target) -> Iterator[None]:
        if step.place in (Place.PREFERRED_LEADER, Place.PREFERRED_FOLLOWER):
            assert isinstance(self.cluster, Raftkv)
            self.cluster.set_priority(target.victim, PREFERRED)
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
        self._check_writes()
        if isinstance(self.cluster, Production):
            self.cluster.check_archive()

    def _restart_ended_members(self) -> None:
        for host, member in self.cluster.members.items():
            if member.poll() is not None:
                self.record.problems.append(f"{name(host)} has exited with {member.returncode}")
                self.cluster.start(host)

    def _check_writes(self) -> None:
        acknowledged = {write.key for client in self.load.clients for write in client.writes if write.error is None}
        for host in HOSTS:
            if lost := acknowledged - stored_keys(self.cluster, host):
                self.record.problems.append(f"{name(host)} lacks {len(lost)} acknowledged writes, such as {min(lost)}")


def main() -> None:
    plan, programs = pickle.load(sys.stdin.buffer)
    record = Record()
    try:
        Trial(plan, programs, record).run()
    except (Failure, subprocess.SubprocessError, *ERRORS) as error:
        record.problems.append(str(error))
    sys.stdout.buffer.write(pickle.dumps(record))


if __name__ == "__main__":
    main()
