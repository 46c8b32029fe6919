"""What a row is, and the keys and values that the rows share."""
import functools
import random
from collections.abc import Callable
from dataclasses import dataclass

from ports import Etcd, Refused, field
from stores import Setup, Store

# One call, or the few calls of one job. It raises `Refused` if an answer is wrong.
Work = Callable[[], object]
# Prepares a new store for one size, and returns the work that is measured.
Prepare = Callable[[Store, int], Work]


@dataclass
class Renewed:
    """Work that uses up what it works on. `renew` runs before each call and `check` after it, both unmeasured."""

    renew: Work
    work: Work
    check: Work = lambda: None

    def __call__(self) -> object:
        return self.work()


@dataclass
class Row:
    interface: str
    name: str
    sizes: tuple[int, int]
    prepare: Prepare
    # The same job for etcd or Redis.
    counterpart: Prepare | None
    setup: Setup
    # The factor by which the job itself grows from the first size to the second.
    growth: int = 10
    runs_once: bool = False

    @property
    def other(self) -> str | None:
        if self.counterpart is None:
            return None
        return "Redis" if self.interface == "Redis" else "etcd"


ROWS: list[Row] = []


def row(
    interface: str, name: str, size: int, beside: Prepare | bool = True, growth: int = 10, has_tls: bool = False
) -> Callable[[Prepare], Prepare]:
    """Adds a row, whose name has N for the size. The other system runs the same function, `beside`, or nothing."""
    # Redis has no replica, so one node of raftkv runs beside it.
    setup = Setup(1, ("redis",), has_tls) if interface == "Redis" else Setup(has_tls=has_tls)

    def register(prepare: Prepare) -> Prepare:
        counterpart = beside if callable(beside) else prepare if beside else None
        ROWS.append(Row(interface, name, (size, 10 * size), prepare, counterpart, setup, growth))
        return prepare

    return register


def expect(answer: object, wanted: object) -> None:
    if answer != wanted:
        raise Refused(f"the answer is {answer!r:.200} instead of {wanted!r:.200}")


def expect_in(answer: bytes, wanted: bytes, times: int = 1) -> None:
    if (found := answer.count(wanted)) != times:
        raise Refused(f"the answer has {wanted!r:.80} {found} times instead of {times}: {answer[:300]!r}")


# The length is a multiple of three, so every key begins with the same text in base64 too.
PREFIX = b"/tenants/eu-central/services/checkout/config/"
END = PREFIX[:-1] + b"0"
ALL = field(1, PREFIX) + field(2, END)
# The default limit of a transaction, in both etcd and raftkv.
OPERATIONS_MAX = 128


@functools.cache
def key(number: int) -> bytes:
    """Returns a key of 66 to 166 bytes. The keys are not in the order of their numbers."""
    source = random.Random(number)
    return PREFIX + b"%02x/%b" % (source.randrange(256), source.randbytes(source.randint(9, 59)).hex().encode())


@functools.cache
def value(number: int) -> bytes:
    """Returns 16 to 1,024 random bytes."""
    source = random.Random(-1 - number)
    return source.randbytes(source.randint(16, 1024))


@functools.cache
def pair(number: int) -> bytes:
    """Returns etcd's request to put this key."""
    return field(1, key(number)) + field(2, value(number))


def filled(store: Store, count: int, lease: int = 0) -> Etcd:
    """Writes the keys through the etcd port, and returns a connection."""
    etcd, attachment = store.grpc(), field(3, lease)
    for first in range(0, count, OPERATIONS_MAX):
        numbers = range(first, min(count, first + OPERATIONS_MAX))
        etcd.call("KV/Txn", b"".join(field(2, field(2, pair(n) + attachment)) for n in numbers))
    return etcd
