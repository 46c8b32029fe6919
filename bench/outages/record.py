"""The plan of a trial, and the record of what happened in it. Times are seconds of the monotonic clock."""
import enum
import math
import statistics
from dataclasses import dataclass, field


class System(enum.Enum):
    RAFTKV = "raftkv"
    ETCD = "etcd"
    PRODUCTION = "raftkv with TLS, users and an archive"


class Place(enum.Enum):
    """The member that a fault strikes. A preferred one gets the highest priority just before."""

    LEADER = "leader"
    FOLLOWER = "follower"
    PREFERRED_LEADER = "preferred-leader"
    PREFERRED_FOLLOWER = "preferred-follower"
    # This is the member that the first fault has struck, unless that fault excludes the second one.
    SAME = "same"
    # The fault strikes the bucket of a pair, and no member.
    BUCKET = "bucket"


@dataclass(frozen=True)
class Step:
    fault: str
    place: Place
    seconds: float

    def __str__(self) -> str:
        return f"{self.fault}/{self.place.value}"


@dataclass(frozen=True)
class Plan:
    system: System
    first: Step
    # The second fault begins and ends while the first one stands, this long after the first has begun.
    second: Step | None = None
    delay_s: float = 0
    priorities: tuple[int, ...] = (50, 50, 50)
    # The cluster is two voters and a witness, and not three voters.
    is_pair: bool = False

    @property
    def row(self) -> str:
        return f"pair/{self.first}" if self.is_pair else str(self.first)


@dataclass(frozen=True)
class Programs:
    raftkv: str
    writer: str
    # Only a pair needs this one.
    minio: str | None


@dataclass(frozen=True)
class Target:
    victim: int
    # This member is at the other end of a cut link. Among three, it is a follower.
    neighbour: int


@dataclass
class Strike:
    step: Step
    target: Target
    began: float
    ended: float = math.inf


@dataclass(frozen=True)
class Write:
    key: str
    sent: float
    answered: float
    error: str | None


@dataclass
class Client:
    kind: str
    # This is the only member that the client uses, or None if it knows them all.
    member: int | None
    writes: list[Write] = field(default_factory=list)

    def __str__(self) -> str:
        return self.kind if self.member is None else f"{self.kind}@{self.member}"

    def longest_pause(self, began: float, ended: float) -> float:
        """A pause lasts from sending a write until that or a later one succeeds. Only its part in the period counts."""
        longest = 0.0
        waiting_since = math.inf
        for write in self.writes:
            waiting_since = min(waiting_since, write.sent)
            longest = max(longest, min(write.answered, ended) - max(waiting_since, began))
            if write.error is None:
                waiting_since = math.inf
        return longest

    def errors(self, began: float) -> list[str]:
        return [write.error for write in self.writes if write.error is not None and write.sent >= began]

    def median_latency(self, began: float, ended: float) -> float | None:
        served = [write for write in self.writes if write.error is None and began <= write.answered <= ended]
        return statistics.median(write.answered - write.sent for write in served) if served else None


@dataclass
class Record:
    is_pair: bool = False
    strikes: list[Strike] = field(default_factory=list)
    clients: list[Client] = field(default_factory=list)
    # Each entry has the time at which a member was first seen to lead after another one, and that member.
    leaders: list[tuple[float, int]] = field(default_factory=list)
    # These are the failures other than pauses, such as a lost write.
    problems: list[str] = field(default_factory=list)

    def leaders_during(self, began: float, ended: float) -> list[int]:
        """Returns the leader at the beginning of the period, and then its successors."""
        before = [leader for since, leader in self.leaders if since <= began]
        return before[-1:] + [leader for since, leader in self.leaders if began < since <= ended]
