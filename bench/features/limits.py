"""The requests that have a size, each at a tenth of its limit and at its limit."""
import struct
from collections.abc import Callable, Iterable

from ports import SCAN, WATCH, Etcd, Native, Redis, arguments, command, field, fields, revision, sized, step, update
from rows import Prepare, Row, Work
from stores import Setup, Store

# The sizes of whatever has no limit.
KEYS = 1_000_000
OTHERS = 10_000
ETCD_OPERATIONS = REDIS_KEYS = 16_384
NATIVE_STEPS = 4_096
ALL = field(1, b"k") + field(2, b"l")
SETUP = Setup(
    nodes=1,
    ports=("etcd", "redis"),
    settings=(
        "--io-threads=1",
        f"--etcd-operations-max={ETCD_OPERATIONS}",
        "--history-bytes-max=1GiB",
        "--client-bytes=2GiB",
        "--redis-flush-db0=true",
        # No snapshot may add to the CPU time.
        "--snapshot-log-bytes=4GiB",
    ),
)
LIMITS: list[Row] = []


def case(port: str, name: str, limit: int) -> Callable[[Prepare], Prepare]:
    def register(prepare: Prepare) -> Prepare:
        LIMITS.append(Row(port, name, (limit // 10, limit), prepare, None, SETUP, runs_once=True))
        return prepare

    return register


def key(number: int) -> bytes:
    return b"k%07d" % number


def bounds(number: int) -> tuple[bytes, bytes]:
    """The range of the prefix that is this key."""
    prefix = key(number)
    return prefix, prefix[:-1] + bytes([prefix[-1] + 1])


def etcd_range(number: int) -> bytes:
    first, end = bounds(number)
    return field(1, first) + field(2, end)


def put(number: int, more: bytes = b"") -> bytes:
    return field(2, field(1, key(number)) + field(2, b"v") + more)


def transaction(operations: Iterable[bytes]) -> bytes:
    return b"".join(field(2, operation) for operation in operations)


def filled(node: Store, count: int, lease: int = 0) -> Etcd:
    """Writes the keys, and returns a connection."""
    etcd = Etcd(node.etcd)
    if lease:
        grant(etcd, [lease])
    for first in range(0, count, OTHERS):
        numbers = range(first, min(count, first + OTHERS))
        etcd.call("KV/Txn", transaction(put(number, field(3, lease)) for number in numbers))
    return etcd


def grant(etcd: Etcd, leases: Iterable[int]) -> None:
    for lease in leases:
        etcd.call("Lease/LeaseGrant", field(1, 3600) + field(2, lease))


def etcd_call(name: str, limit: int, method: str, request: Callable[[int], bytes], lease: int = 0) -> None:
    """A call to a node that has as many keys as the size."""

    @case("gRPC", name, limit)
    def prepare(node: Store, size: int) -> Work:
        etcd, message = filled(node, size, lease), request(size)
        return lambda: etcd.call(method, message)


def etcd_transaction(name: str, operation: Callable[[int], bytes], limit: int = ETCD_OPERATIONS) -> None:
    etcd_call(name, limit, "KV/Txn", lambda size: transaction(map(operation, range(size))))


def etcd_conditions(name: str, condition: Callable[[int], bytes], then: bytes) -> None:
    etcd_call(name, ETCD_OPERATIONS, "KV/Txn", lambda size: b"".join(map(condition, range(size))) + then)


def exists(number: int, end: bytes = b"") -> bytes:
    return field(1, field(1, 1) + field(3, key(number)) + field(4, 0) + field(64, end))


etcd_transaction("puts", put)
etcd_transaction("puts with previous values", lambda n: put(n, field(4, 1)))
etcd_transaction("puts that keep their values", lambda n: field(2, field(1, key(n)) + field(5, 1)))
etcd_transaction("gets", lambda n: field(1, field(1, key(n))))
etcd_transaction("reads of prefixes", lambda n: field(1, etcd_range(n)))
etcd_transaction("removals with previous values", lambda n: field(3, field(1, key(n)) + field(3, 1)))
etcd_transaction("removals of prefixes", lambda n: field(3, etcd_range(n)))
etcd_transaction("the same, listing their keys", lambda n: field(3, etcd_range(n) + field(3, 1)))
etcd_transaction("reads and removals of prefixes", lambda n: field(3 if n % 2 else 1, etcd_range(n // 2)))
etcd_transaction("puts and removals of prefixes", lambda n: field(3, etcd_range(n)) if n % 2 else put(n))
etcd_transaction("nested transactions", lambda n: field(4, exists(n) + transaction([put(n)])), ETCD_OPERATIONS // 2)
etcd_conditions("conditions", exists, transaction([put(0)]))
etcd_conditions("conditions on prefixes", lambda n: exists(n, key(n + 1)), transaction([put(0)]))
etcd_conditions("the same without a write", lambda n: exists(n, key(n + 1)), b"")
etcd_call("keys of a listing", KEYS, "KV/Range", lambda _: ALL)
etcd_call("keys of a count", KEYS, "KV/Range", lambda _: ALL + field(9, 1))
etcd_call("keys of a sorted listing", KEYS, "KV/Range", lambda _: ALL + field(5, 2) + field(6, 3))
etcd_call("keys of a removal", KEYS, "KV/DeleteRange", lambda _: ALL)
etcd_call("the same with previous values", KEYS, "KV/DeleteRange", lambda _: ALL + field(3, 1))
etcd_call("keys of a revoked lease", KEYS, "Lease/LeaseRevoke", lambda _: field(1, 7), lease=7)
etcd_call("keys of a listed lease", KEYS, "Lease/LeaseTimeToLive", lambda _: field(1, 7) + field(2, 1), lease=7)


@case("gRPC", "puts with a lease each", OTHERS)
def leased_puts(node: Store, size: int) -> Work:
    etcd, request = Etcd(node.etcd), transaction(put(n, field(3, n + 1)) for n in range(size))
    grant(etcd, range(1, size + 1))
    return lambda: etcd.call("KV/Txn", request)


@case("gRPC", "leases listed and renewed", OTHERS)
def renewals(node: Store, size: int) -> Work:
    etcd = Etcd(node.etcd)
    grant(etcd, range(1, size + 1))

    def work() -> object:
        etcd.call("Lease/LeaseLeases", b"")
        etcd.open("Lease/LeaseKeepAlive")
        etcd.send(field(1, lease + 1) for lease in range(size))
        return [etcd.next() for _ in range(size)]

    return work


def watching(node: Store, requests: list[bytes]) -> Etcd:
    """Opens a stream with these watches."""
    etcd = Etcd(node.etcd)
    etcd.open("Watch/Watch")
    etcd.send(field(1, request) for request in requests)
    for _ in requests:
        etcd.next()
    return etcd


@case("gRPC", "watches opened and cancelled", OTHERS)
def watches(node: Store, size: int) -> Work:
    def work() -> object:
        etcd = watching(node, [etcd_range(n) + field(7, n + 1) for n in range(size)])
        etcd.send(field(2, field(1, n + 1)) for n in range(size))
        return [etcd.next() for _ in range(size)]

    return work


def etcd_events(name: str, watch: Callable[[int], bytes], writes: Callable[[int], int]) -> None:
    """One transaction gives each watch one event."""

    @case("gRPC", name, OTHERS)
    def prepare(node: Store, size: int) -> Work:
        writer, request = filled(node, 1), transaction(map(put, range(writes(size))))
        watcher = watching(node, [watch(n) for n in range(size)])

        def work() -> None:
            writer.call("KV/Txn", request)
            watcher.await_events(size)

        return work


etcd_events("watches of one key", lambda _: field(1, key(0)), lambda _: 1)
etcd_events("watches of a key each", lambda n: field(1, key(n)), lambda size: size)
etcd_events("watches of a prefix each", etcd_range, lambda size: size)
etcd_events("watches of another range each", lambda n: field(1, key(n)) + field(2, key(n) + b"x"), lambda size: size)


@case("gRPC", "watches of a removed range", OTHERS)
def removal_events(node: Store, size: int) -> Work:
    writer, watcher = filled(node, size), watching(node, [etcd_range(n) for n in range(size)])

    def work() -> None:
        writer.call("KV/DeleteRange", ALL)
        watcher.await_events(size)

    return work


@case("gRPC", "changes that a watch replays", KEYS)
def replay(node: Store, size: int) -> Work:
    after = revision(Etcd(node.etcd).call("KV/Put", field(1, b"first")))
    filled(node, size)
    return lambda: watching(node, [ALL + field(3, after + 1)]).await_events(size)


@case("gRPC", "puts with a permission each", OTHERS)
def permissions(node: Store, size: int) -> Work:
    etcd = filled(node, 1)
    for name in b"root", b"app":
        etcd.call("Auth/UserAdd", field(1, name) + field(2, b"password"))
        etcd.call("Auth/RoleAdd", field(1, name))
        etcd.call("Auth/UserGrantRole", field(1, name) + field(2, name))
    for n in range(size):
        permission = field(1, 2) + field(2, key(2 * n)) + field(3, key(2 * n + 1))
        etcd.call("Auth/RoleGrantPermission", field(1, b"app") + field(2, permission))
    # The bystanders keep their access, because `default` does. Only the user of a token is restricted.
    etcd.token = next(fields(etcd.call("Auth/Authenticate", field(1, b"app") + field(2, b"password")), 2))
    request = transaction(put(2 * n) for n in range(size))
    return lambda: etcd.call("KV/Txn", request)


def native_exists(number: int, is_range: bool = False) -> bytes:
    head = struct.pack("<BBBxI12x", 3, 4, is_range, len(key(number))) + key(number)
    return head + sized(key(number + 1)) if is_range else head


def native_write(name: str, limit: int, write: Callable[[int], bytes]) -> None:
    @case("native", name, limit)
    def prepare(node: Store, size: int) -> Work:
        filled(node, size)
        native, request = Native(node.native), write(size)
        return lambda: native.write(request)


def native_steps(name: str, kind: int, one: Callable[[int], bytes], limit: int = NATIVE_STEPS) -> None:
    native_write(name, limit, lambda size: command(kind, [], [one(n) for n in range(size)]))


def native_conditions(name: str, kind: int) -> None:
    then = [step(2, key(0), b"v")]
    native_write(name, NATIVE_STEPS, lambda n: command(kind, [native_exists(i, kind == 22) for i in range(n)], then))


def batch(size: int) -> bytes:
    return struct.pack("<B3xI4x", 6, size) + b"".join(update(key(n)) for n in range(size))


native_write("updates of a batch", 128, batch)
native_steps("updates", 11, lambda n: step(2, key(n), b"v"))
native_steps("updates of one key", 11, lambda _: step(2, key(0), b"v"))
native_steps("gets", 11, lambda n: step(64, key(n)))
native_steps("reads of prefixes", 22, lambda n: step(66, *bounds(n)))
native_steps("removals of prefixes", 22, lambda n: step(67, *bounds(n)))
native_steps("nested transactions", 22, lambda n: step(68, b"", arguments([], [step(2, key(n), b"v")])), 2_048)
native_conditions("conditions", 11)
native_conditions("conditions on prefixes", 22)
native_write("keys of a removal", KEYS, lambda _: command(22, [], [step(67, b"k", b"l")]))


def open_lease(native: Native) -> bytes:
    return native.write(struct.pack("<B11xQ", 12, 3_600_000))[:8]


@case("native", "keys of a closed lease", 1_024)
def close_lease(node: Store, size: int) -> Work:
    native = Native(node.native)
    lease = open_lease(native)
    native.write(command(11, [], [step(2, key(n), b"v", int.from_bytes(lease, "little")) for n in range(size)]))
    return lambda: native.write(struct.pack("<B11x", 15) + lease)


@case("native", "leases renewed", 1_024)
def keep_leases(node: Store, size: int) -> Work:
    native = Native(node.native)
    request = struct.pack("<B3xI4x", 14, size) + b"".join(open_lease(native) for _ in range(size))
    return lambda: native.write(request)


@case("native", "keys of a scan", KEYS)
def scan(node: Store, size: int) -> Work:
    filled(node, size)
    native = Native(node.native)

    def work() -> None:
        page = native.call(SCAN, bytes(32) + sized(b"k") + sized(b"l"))
        while page[0] & 1:
            resume = page[page.rindex(b"k") :]
            page = native.call(SCAN, b"\x01" + bytes(7) + page[4:28] + sized(resume) + sized(b"l"))

    return work


@case("native", "watches of a prefix each", 1_024)
def native_watches(node: Store, size: int) -> Work:
    writer, watcher = Native(node.native), Native(node.native)
    for n in range(size):
        watcher.send(WATCH, bytes(20) + b"".join(map(sized, bounds(n))))
    watcher.await_events(size, counts_frames=True)
    request = command(11, [], [step(2, key(n), b"v") for n in range(size)])

    def work() -> None:
        writer.write(request)
        watcher.await_events(size)

    return work


def redis_call(name: str, commands: Callable[[list[bytes]], list[list[bytes]]], limit: int = REDIS_KEYS) -> None:
    @case("Redis", name, limit)
    def prepare(node: Store, size: int) -> Work:
        filled(node, size)
        redis, request = Redis(node.redis), commands([key(n) for n in range(size)])
        return lambda: redis.call(*request)


def multi(commands: Iterable[list[bytes]]) -> list[list[bytes]]:
    return [[b"MULTI"], *commands, [b"EXEC"]]


redis_call("MSET", lambda keys: [[b"MSET", *(word for name in keys for word in (name, b"v"))]])
redis_call("MSETNX", lambda keys: [[b"MSETNX", *(w for name in keys for w in (b"n" + name, b"v"))]], REDIS_KEYS // 2)
redis_call("MGET", lambda keys: [[b"MGET", *keys]])
redis_call("EXISTS", lambda keys: [[b"EXISTS", *keys]])
redis_call("DEL", lambda keys: [[b"DEL", *keys]])
redis_call("MULTI of SET", lambda keys: multi([b"SET", name, b"v"] for name in keys))
redis_call("MULTI of GET", lambda keys: multi([b"GET", name] for name in keys))
redis_call("MULTI of INCR on one key", lambda keys: multi([b"INCR", b"n"] for _ in keys))
redis_call("WATCH", lambda keys: [[b"WATCH", *keys], *multi([[b"SET", b"n", b"v"]])], 8_000)
redis_call("KEYS", lambda _: [[b"KEYS", b"*"]], KEYS)
redis_call("DBSIZE", lambda _: [[b"DBSIZE"]], KEYS)
redis_call("FLUSHDB", lambda _: [[b"FLUSHDB"]], KEYS)
