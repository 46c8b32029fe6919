"""The faults. Each is a context: it stands once the context is entered, and its cause is gone after the exit.

An error ends the trial together with its namespaces, so no fault has to be undone then.
"""
import contextlib
import enum
import functools
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass

from bucket import Bucket
from cluster import ETCD_PORT, NATIVE_PORT, REDIS_PORT, Cluster, Failure, Raftkv
from hosts import ROOT, SWITCH_ADDRESS, switch_port, volume
from record import Target

Inject = Callable[[Cluster, Target], AbstractContextManager[None]]
# The setting `witness-claim-after` of the member that returns after a power cut.
CLAIM_AFTER_S = 5


@contextlib.contextmanager
def ended_by(number: signal.Signals, cluster: Cluster, target: Target) -> Iterator[None]:
    member = cluster.members[target.victim]
    member.send_signal(number)
    yield
    member.wait(30)
    cluster.start(target.victim)


@contextlib.contextmanager
def hung(cluster: Cluster, target: Target) -> Iterator[None]:
    member = cluster.members[target.victim]
    member.send_signal(signal.SIGSTOP)
    yield
    member.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def in_turns(inject: Inject, on_s: float, off_s: float, cluster: Cluster, target: Target) -> Iterator[None]:
    is_over = threading.Event()

    def alternate() -> None:
        while not is_over.is_set():
            with inject(cluster, target):
                is_over.wait(on_s)
            is_over.wait(off_s)

    thread = threading.Thread(target=alternate, daemon=True)
    thread.start()
    yield
    if not thread.is_alive():
        raise Failure("the fault has ended early")
    is_over.set()
    thread.join()


def dropping(*matches: str) -> Inject:
    """In these expressions of nft, {victim} and {neighbour} stand for those members' ports at the switch."""

    def inject(cluster: Cluster, target: Target) -> AbstractContextManager[None]:
        names = {"victim": switch_port(target.victim), "neighbour": switch_port(target.neighbour)}
        return cluster.network.dropping(*(match.format(**names) for match in matches))

    return inject


@contextlib.contextmanager
def delayed_syncs(seconds: float, cluster: Cluster, target: Target) -> Iterator[None]:
    calls = "fsync,fdatasync"
    options = f"-f -o /dev/null -e trace={calls} -e inject={calls}:delay_enter={int(seconds * 1e6)}"
    command = ["strace", *options.split(), "-p", str(cluster.members[target.victim].pid)]
    tracer = subprocess.Popen(command, stderr=subprocess.PIPE)
    assert tracer.stderr
    if b"attached" not in tracer.stderr.readline():
        raise Failure("strace cannot attach")
    yield
    tracer.kill()
    tracer.wait()


@contextlib.contextmanager
def full_disk(cluster: Cluster, target: Target) -> Iterator[None]:
    """Another program takes all free space, and soon also whatever the member frees."""
    filler = volume(target.victim) / "filler"

    @contextlib.contextmanager
    def fill(_cluster: Cluster, _target: Target) -> Iterator[None]:
        space = os.statvfs(filler.parent)
        # The call fails if nothing is free, or if the member has just taken some of it.
        with filler.open("ab") as file, contextlib.suppress(OSError):
            os.posix_fallocate(file.fileno(), file.tell(), space.f_bavail * space.f_frsize)
        yield

    with in_turns(fill, 0, 0.2, cluster, target):
        yield
    filler.unlink()


@contextlib.contextmanager
def new_address(cluster: Cluster, target: Target) -> Iterator[None]:
    cluster.network.renumber(target.victim)
    yield


@contextlib.contextmanager
def left_frozen(cluster: Cluster, target: Target) -> Iterator[None]:
    """`move back` freezes the cluster, and the neighbour cannot pass `move cancel` on to the victim."""
    assert isinstance(cluster, Raftkv)
    flags = cluster.etcdctl_flags(target.neighbour)
    cluster.administer("move", "back", f"{ROOT}/restore-{time.monotonic_ns()}.db", "--yes", *flags)
    with cluster.network.refusing(target.victim, f"ip saddr {cluster.network.addresses[target.neighbour]}"):
        cluster.administer("move", "cancel", *flags, may_fail=True)
    if not (volume(target.victim) / "data/FROZEN").exists():
        raise Failure("`move cancel` has reached the victim")
    yield
    cluster.administer("move", "cancel", *flags)


def bucket_of(cluster: Cluster) -> Bucket:
    assert isinstance(cluster, Raftkv) and cluster.bucket
    return cluster.bucket


@contextlib.contextmanager
def slow_bucket(latency_s: float, cluster: Cluster, _target: Target) -> Iterator[None]:
    bucket = bucket_of(cluster)
    before = bucket.latency_s
    bucket.latency_s = latency_s
    yield
    bucket.latency_s = before


def refusing_bucket(cluster: Cluster, _target: Target) -> AbstractContextManager[None]:
    return cluster.network.refusing(None, f"tcp dport {bucket_of(cluster).port}")


def silent_bucket(requests: str, replies: str, cluster: Cluster, target: Target) -> AbstractContextManager[None]:
    """Drops those packets to the bucket and from it that match the two expressions of `dropping`."""
    port = bucket_of(cluster).port
    to_bucket = f"{requests} ip daddr {SWITCH_ADDRESS} tcp dport {port}"
    from_bucket = f"{replies} ip saddr {SWITCH_ADDRESS} tcp sport {port}"
    return dropping(to_bucket, from_bucket)(cluster, target)


@contextlib.contextmanager
def stopped_without_bucket(cluster: Cluster, target: Target) -> Iterator[None]:
    with silent_bucket("", "", cluster, target), ended_by(signal.SIGTERM, cluster, target):
        yield


@contextlib.contextmanager
def power_cut(cluster: Cluster, target: Target) -> Iterator[None]:
    """Both members of a pair are killed, and only the victim's neighbour starts again."""
    assert isinstance(cluster, Raftkv)
    # Each member is halted first, so that neither notices the end of the other.
    for number in signal.SIGSTOP, signal.SIGKILL:
        for member in cluster.members.values():
            member.send_signal(number)
    for member in cluster.members.values():
        member.wait(30)
    cluster.claim_after = f"{CLAIM_AFTER_S}s"
    cluster.start(target.neighbour)
    yield
    cluster.start(target.victim)


@contextlib.contextmanager
def cut_link_and_slow_third(cluster: Cluster, target: Target) -> Iterator[None]:
    (third,) = set(cluster.hosts) - {target.victim, target.neighbour}
    slow_syncs = functools.partial(delayed_syncs, 0.5)
    with cut_link(cluster, target), in_turns(slow_syncs, 1, 7, cluster, Target(third, target.victim)):
        yield


class Layer(enum.Enum):
    PROCESS = enum.auto()
    NETWORK = enum.auto()
    DISK = enum.auto()
    FREEZE = enum.auto()
    WITNESS = enum.auto()


@dataclass(frozen=True)
class Fault:
    description: str
    layer: Layer
    inject: Inject
    # The victim still exchanges messages with the leader, so its priority could get it the role.
    is_partial: bool = False
    applies_to_etcd: bool = True
    # strace keeps a thread in a delayed call even after SIGKILL, so the process cannot end.
    holds_process: bool = False
    # The fault is the same for both members of a pair, so its place is the bucket.
    strikes_bucket: bool = False

    def admits(self, second: "Fault") -> bool:
        """Whether the same member can get a second fault. That needs a running process, which has only one tracer."""
        if second.layer == Layer.WITNESS:
            return True
        if self.holds_process and second.layer == Layer.PROCESS:
            return False
        return self.layer != Layer.PROCESS and not self.layer == second.layer == Layer.DISK


INCOMING = "oifname {victim}"
OUTGOING = "iifname {victim}"
AT_RANDOM = "numgen random mod 100 < 30"
isolated = dropping(INCOMING, OUTGOING)
cut_link = dropping(f"{OUTGOING} oifname {{neighbour}}", f"{INCOMING} iifname {{neighbour}}")
lossy = dropping(f"{INCOMING} {AT_RANDOM}", f"{OUTGOING} {AT_RANDOM}")
flapping = functools.partial(in_turns, isolated, 2, 2)
starved = functools.partial(in_turns, hung, 0.4, 0.1)

MEMBER_FAULTS = {
    "killed": Fault("SIGKILL", Layer.PROCESS, functools.partial(ended_by, signal.SIGKILL)),
    "stopped": Fault("SIGTERM", Layer.PROCESS, functools.partial(ended_by, signal.SIGTERM)),
    "hung": Fault("SIGSTOP", Layer.PROCESS, hung),
    "isolated": Fault("all its packets are dropped", Layer.NETWORK, isolated),
    "no-incoming": Fault("the packets to it are dropped", Layer.NETWORK, dropping(INCOMING)),
    "no-outgoing": Fault("the packets from it are dropped", Layer.NETWORK, dropping(OUTGOING)),
    "cut-link": Fault("the packets between it and one follower are dropped", Layer.NETWORK, cut_link, is_partial=True),
    "flapping": Fault("its link is down for 2 s and up for 2 s", Layer.NETWORK, flapping, is_partial=True),
    "lossy": Fault("30 % of its packets are dropped, in each direction", Layer.NETWORK, lossy, is_partial=True),
    "slow-syncs": Fault("each sync takes 0.5 s", Layer.DISK, functools.partial(delayed_syncs, 0.5), is_partial=True),
    "hung-disk": Fault(
        "no sync returns", Layer.DISK, functools.partial(delayed_syncs, 1000), is_partial=True, holds_process=True
    ),
    "full-disk": Fault("its volume has no free space", Layer.DISK, full_disk, is_partial=True),
    "starved": Fault("it runs for 0.1 s in every 0.5 s", Layer.PROCESS, starved, is_partial=True),
    "new-address": Fault(
        "its host gets another address, and its name follows",
        Layer.NETWORK,
        new_address,
        is_partial=True,
        applies_to_etcd=False,
    ),
    "frozen": Fault("it has missed `move cancel`", Layer.FREEZE, left_frozen, is_partial=True, applies_to_etcd=False),
}


def of_bucket(description: str, inject: Inject) -> Fault:
    return Fault(description, Layer.WITNESS, inject, strikes_bucket=True)


WITNESS_FAULTS = {
    "slow": of_bucket("each request to the bucket takes 0.8 s", functools.partial(slow_bucket, 0.8)),
    "late": of_bucket("each takes 5 s, so it lands after its timeout", functools.partial(slow_bucket, 5)),
    "refusing": of_bucket("the bucket resets all connections", refusing_bucket),
    "silent": of_bucket("all packets of the bucket are dropped", functools.partial(silent_bucket, "", "")),
    "no-bucket": Fault(
        "the packets between one member and the bucket are dropped",
        Layer.WITNESS,
        functools.partial(silent_bucket, OUTGOING, INCOMING),
    ),
}
# These faults have rows of their own, and the search adds no second fault to them.
PAIR_FAULTS = {
    "stalled": Fault("each sync takes 2.3 s", Layer.DISK, functools.partial(delayed_syncs, 2.3), is_partial=True),
    "power-cut": Fault("both members are killed, and only the other one returns", Layer.PROCESS, power_cut),
    "stopped-offline": Fault("SIGTERM, while the bucket is silent", Layer.PROCESS, stopped_without_bucket),
}
LEADER_FAULTS = {
    "no-client-port": Fault(
        "the packets to its client ports are dropped, and it goes on leading",
        Layer.NETWORK,
        dropping(*(f"{INCOMING} tcp dport {port}" for port in (NATIVE_PORT, ETCD_PORT, REDIS_PORT))),
    ),
    "cut-and-slow": Fault(
        "as cut-link, and the other follower's syncs take 0.5 s for one second in eight",
        Layer.NETWORK,
        cut_link_and_slow_third,
        is_partial=True,
    ),
}
FAULTS = MEMBER_FAULTS | WITNESS_FAULTS | PAIR_FAULTS | LEADER_FAULTS
