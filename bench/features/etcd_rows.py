"""The rows of etcd's API, as gRPC and as JSON."""
import itertools
import json
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from ports import Etcd, Gateway, base64_of, field, fields, integer, revision
from rows import ALL, END, PREFIX, Renewed, Work, expect, expect_in, filled, key, pair, row, value
from stores import Store

LOCK, ELECTION = "v3lockpb.Lock/", "v3electionpb.Election/"
PASSWORD = b"correct-horse-battery"
LOGIN = field(1, b"app") + field(2, PASSWORD)


def grant(etcd: Etcd, lease: int) -> int:
    expect(integer(etcd.call("Lease/LeaseGrant", field(1, 600) + field(2, lease)), 2), lease)
    return lease


def leased(store: Store, count: int) -> Etcd:
    """Grants the leases from 1 to `count`, and returns a connection."""
    etcd = store.grpc()
    for lease in range(1, count + 1):
        grant(etcd, lease)
    return etcd


def watching(store: Store, request: bytes) -> Etcd:
    etcd = store.grpc()
    etcd.open("Watch/Watch")
    etcd.send([field(1, request)])
    expect(integer(etcd.next(), 3), 1)
    return etcd


def require_logins(store: Store, permissions: int = 0) -> None:
    """Adds the user `app`, who may use the rows' keys and some others, and turns authentication on."""
    etcd = store.grpc()
    for name in b"root", b"app":
        etcd.call("Auth/UserAdd", field(1, name) + field(2, PASSWORD))
        etcd.call("Auth/RoleAdd", field(1, name))
        etcd.call("Auth/UserGrantRole", field(1, name) + field(2, name))
    for first, end in (PREFIX, END), *((b"%d/" % n, b"%d0" % n) for n in range(permissions)):
        permission = field(1, 2) + field(2, first) + field(3, end)
        etcd.call("Auth/RoleGrantPermission", field(1, b"app") + field(2, permission))
    etcd.call("Auth/AuthEnable")
    store.token = next(fields(etcd.call("Auth/Authenticate", field(1, b"root") + field(2, PASSWORD)), 2))


def at_once(clients: list[Etcd], method: str, request: Callable[[int], bytes]) -> list[bytes]:
    for number, client in enumerate(clients):
        client.begin(method, request(number))
    return [client.finish() for client in clients]


def gets_of(etcd: Etcd, size: int) -> Work:
    numbers = itertools.cycle(range(size))
    return lambda: expect_in(etcd.call("KV/Range", field(1, key(n := next(numbers)))), value(n))


@row("gRPC", "TLS: get among N keys", 1000, growth=1, has_tls=True)
@row("gRPC", "get among N keys", 1000, growth=1)
def get(store: Store, size: int) -> Work:
    return gets_of(filled(store, size), size)


@row("gRPC", "put among N keys", 1000, growth=1)
def put(store: Store, size: int) -> Work:
    etcd, numbers = filled(store, size), itertools.cycle(range(size))
    return lambda: expect(revision(etcd.call("KV/Put", pair(next(numbers)))) > 0, True)


@row("gRPC", "put and get of N kB", 100)
def large_value(store: Store, size: int) -> Work:
    etcd, data = store.grpc(), b"".join(map(value, range(4 * size)))[: 1000 * size]
    request = field(1, key(0)) + field(2, data)

    def work() -> None:
        etcd.call("KV/Put", request)
        expect(etcd.call("KV/Range", field(1, key(0))).rfind(data[-64:]) >= len(data) - 64, True)

    return work


@row("gRPC", "TLS: N clients put", 50, has_tls=True)
@row("gRPC", "N clients put", 50)
def many_put(store: Store, size: int) -> Work:
    clients = [store.grpc() for _ in range(size)]
    return lambda: expect(all(map(revision, at_once(clients, "KV/Put", pair))), True)


@row("gRPC", "N clients get", 50)
def many_get(store: Store, size: int) -> Work:
    clients = [filled(store, size), *(store.grpc() for _ in range(size - 1))]
    return lambda: expect_in(b"".join(at_once(clients, "KV/Range", lambda n: field(1, key(n)))), PREFIX, size)


@row("gRPC", "TLS: N clients connect and get", 5, has_tls=True)
def connections(store: Store, size: int) -> Work:
    filled(store, 1)
    return lambda: [gets_of(store.grpc(), 1)() for _ in range(size)]


def range_row(name: str, options: bytes, keys: int | None = None, has_tls: bool = False) -> None:
    """A range over all keys, whose reply has them all, or else `keys` of them."""

    # Even a page must count all keys of its range.
    @row("gRPC", name, 1000, has_tls=has_tls)
    def prepare(store: Store, size: int) -> Work:
        etcd = filled(store, size)

        def work() -> None:
            reply = etcd.call("KV/Range", ALL + options)
            expect_in(reply, PREFIX, size if keys is None else keys)
            # The count stands before or after the keys.
            expect(field(4, size) in reply[:64] + reply[-8:], True)

        return work


range_row("range of N keys", b"")
range_row("TLS: range of N keys", b"", has_tls=True)
range_row("range of N keys, sorted by revision", field(5, 2) + field(6, 3))
range_row("range: a page of 100 of N keys", field(3, 100), keys=100)
range_row("range: count of N keys", field(9, 1), keys=0)


@row("gRPC", "range of N keys in the past", 1000)
def past_range(store: Store, size: int) -> Work:
    etcd = filled(store, size)
    before = revision(etcd.call("KV/DeleteRange", ALL)) - 1
    return lambda: expect_in(etcd.call("KV/Range", ALL + field(4, before)), PREFIX, size)


@row("gRPC", "range: delete N keys", 1000)
def delete(store: Store, size: int) -> Work:
    etcd = store.grpc()
    return Renewed(lambda: filled(store, size), lambda: expect(integer(etcd.call("KV/DeleteRange", ALL), 2), size))


@row("gRPC", "transaction: compare and put N keys", 12)
def transaction(store: Store, size: int) -> Work:
    etcd = filled(store, size)
    compares = (field(1, field(2, 3) + field(3, key(n)) + field(7, value(n))) for n in range(size))
    request = b"".join(compares) + b"".join(field(2, field(2, pair(n))) for n in range(size))
    return lambda: expect(integer(etcd.call("KV/Txn", request), 2), 1)


@row("gRPC", "watch: a put reaches N clients", 50)
def watchers(store: Store, size: int) -> Work:
    writer, clients = store.grpc(), [watching(store, ALL) for _ in range(size)]

    def work() -> None:
        writer.call("KV/Put", pair(0))
        for client in clients:
            expect_in(client.next(), value(0))

    return work


@row("gRPC", "watch: replay N changes", 1000)
def replay(store: Store, size: int) -> Work:
    after = revision(store.grpc().call("KV/Put", field(1, b"first")))
    filled(store, size)

    def work() -> None:
        watcher, events = watching(store, ALL + field(3, after + 1)), 0
        while events < size:
            events += watcher.next().count(PREFIX)
        expect(events, size)

    return work


@row("gRPC", "lease: grant, put, revoke among N", 100, growth=1)
def lease_life(store: Store, size: int) -> Work:
    etcd, leases = leased(store, size), itertools.count(size + 1)

    def work() -> None:
        lease = grant(etcd, next(leases))
        etcd.call("KV/Put", pair(0) + field(3, lease))
        etcd.call("Lease/LeaseRevoke", field(1, lease))
        expect_in(etcd.call("KV/Range", ALL), PREFIX, 0)

    return work


@row("gRPC", "lease: renew one of N", 100, growth=1)
def renew_one(store: Store, size: int) -> Work:
    etcd, leases = leased(store, size), itertools.cycle(range(1, size + 1))
    return lambda: expect(integer(etcd.call("Lease/LeaseKeepAlive", field(1, next(leases))), 3), 600)


@row("gRPC", "lease: renew N on a stream", 100)
def renew_all(store: Store, size: int) -> Work:
    etcd, requests = leased(store, size), [field(1, n + 1) for n in range(size)]
    etcd.open("Lease/LeaseKeepAlive")

    def work() -> None:
        etcd.send(requests)
        expect([integer(etcd.next(), 3) for _ in requests], [600] * size)

    return work


@row("gRPC", "lease: time to live, with N keys", 100)
def time_to_live(store: Store, size: int) -> Work:
    etcd = filled(store, size, grant(store.grpc(), 1))
    return lambda: expect_in(etcd.call("Lease/LeaseTimeToLive", field(1, 1) + field(2, 1)), PREFIX, size)


@row("gRPC", "lock and unlock among N keys", 1000, growth=1)
def lock(store: Store, size: int) -> Work:
    etcd = filled(store, size)
    request = field(1, b"job") + field(2, grant(etcd, 1))

    def work() -> None:
        held = next(fields(etcd.call(LOCK + "Lock", request), 2))
        expect(held, b"job/1")
        etcd.call(LOCK + "Unlock", field(1, held))

    return work


@row("gRPC", "lock: N clients take turns", 10)
def contended_lock(store: Store, size: int) -> Work:
    clients = [leased(store, size), *(store.grpc() for _ in range(size - 1))]
    threads, holder = store.enter_context(ThreadPoolExecutor(size)), threading.Lock()

    def take_turn(etcd: Etcd, lease: int) -> None:
        held = next(fields(etcd.call(LOCK + "Lock", field(1, b"job") + field(2, lease)), 2))
        expect(holder.acquire(blocking=False), True)
        etcd.call("KV/Put", pair(0))
        holder.release()
        etcd.call(LOCK + "Unlock", field(1, held))

    return lambda: list(threads.map(take_turn, clients, itertools.count(1)))


def campaign(etcd: Etcd) -> bytes:
    """Wins the election with lease 1, and returns the leader's key."""
    return next(fields(etcd.call(ELECTION + "Campaign", field(1, b"main") + field(2, 1) + field(3, value(0))), 2))


@row("gRPC", "election: a term among N keys", 1000, growth=1)
def election(store: Store, size: int) -> Work:
    etcd = filled(store, size)
    grant(etcd, 1)

    def work() -> None:
        leader = campaign(etcd)
        expect_in(etcd.call(ELECTION + "Leader", field(1, b"main")), value(0))
        etcd.call(ELECTION + "Resign", field(1, leader))

    return work


@row("gRPC", "election: proclaim to N observers", 10)
def proclaim(store: Store, size: int) -> Work:
    etcd, observers, numbers = leased(store, 1), [store.grpc() for _ in range(size)], itertools.count(1)
    leader = campaign(etcd)
    for observer in observers:
        observer.begin(ELECTION + "Observe", field(1, b"main"))
        expect_in(observer.next(), value(0))

    def work() -> None:
        address = value(next(numbers))
        etcd.call(ELECTION + "Proclaim", field(1, leader) + field(2, address))
        for observer in observers:
            expect_in(observer.next(), address)

    return work


@row("gRPC", "login: N clients at once", 1)
def logins(store: Store, size: int) -> Work:
    require_logins(store)
    clients = [Etcd(store.etcd) for _ in range(size)]
    return lambda: expect(all(any(fields(r, 2)) for r in at_once(clients, "Auth/Authenticate", lambda _: LOGIN)), True)


@row("gRPC", "login: N clients, new password", 1)
def first_logins(store: Store, size: int) -> Work:
    """raftkv remembers a password that it has checked, so only this row has the cost of its hash."""
    work, root = logins(store, size), store.grpc()
    return Renewed(lambda: root.call("Auth/UserChangePassword", LOGIN), work)


@row("gRPC", "login: get with N permissions", 20, growth=1)
def permitted_get(store: Store, size: int) -> Work:
    etcd = filled(store, 100)
    require_logins(store, size)
    etcd.token = next(fields(etcd.call("Auth/Authenticate", LOGIN), 2))
    return gets_of(etcd, 100)


@row("gRPC", "compact N changes", 1000)
def compact(store: Store, size: int) -> Work:
    etcd = filled(store, size)

    def work() -> None:
        newest = revision(etcd.call("KV/Put", pair(0)))
        expect(revision(etcd.call("KV/Compact", field(1, newest) + field(2, 1))) >= newest, True)

    return Renewed(lambda: filled(store, size), work)


@row("gRPC", "inspect: status with N keys", 1000, growth=1)
def status(store: Store, size: int) -> Work:
    etcd = filled(store, size)
    return lambda: expect(integer(etcd.call("Maintenance/Status"), 3) > 0, True)


@row("gRPC", "inspect: hash of N keys", 1000)
def hash_of_keys(store: Store, size: int) -> Work:
    etcd = filled(store, size)

    def work() -> None:
        # A new revision keeps a server from answering with a hash that it has stored.
        etcd.call("KV/Put", pair(0))
        expect(integer(etcd.call("Maintenance/HashKV"), 2) > 0, True)

    return work


def json_row(name: str, size: int, path: str, request: Callable[[int], dict[str, object]], wanted: bytes) -> None:
    """A call to a store with N keys, whose reply has `wanted`: for each key, unless the name has "among"."""
    is_flat = "among" in name

    @row("JSON", name, size, growth=1 if is_flat else 10)
    def prepare(store: Store, size: int) -> Work:
        filled(store, size)
        gateway, message = Gateway(store.etcd), request(size)
        return lambda: expect_in(gateway.call(path, **message), wanted, 1 if is_flat else size)


def json_put(number: int) -> dict[str, object]:
    return {"key": key(number), "value": value(number)}


def json_puts(size: int) -> dict[str, object]:
    return {"success": [{"request_put": json_put(n)} for n in range(size)]}


JSON_PREFIX = base64_of(PREFIX).encode()
json_row("get among N keys", 1000, "kv/range", lambda _: {"key": key(0)}, base64_of(value(0)).encode())
json_row("put among N keys", 1000, "kv/put", lambda _: json_put(0), b'"revision"')
json_row("range of N keys", 1000, "kv/range", lambda _: {"key": PREFIX, "range_end": END}, JSON_PREFIX)
json_row("transaction: put N keys", 12, "kv/txn", json_puts, b'"response_put"')


@row("JSON", "watch: a put reaches N clients", 20)
def json_watchers(store: Store, size: int) -> Work:
    writer = Gateway(store.etcd)
    streams = [Gateway(store.etcd).open("watch", create_request={"key": key(0)}) for _ in range(size)]
    for stream in streams:
        expect_in(stream.readline(), b'"created":true')

    def work() -> None:
        writer.call("kv/put", **json_put(0))
        for stream in streams:
            expect_in(stream.readline(), JSON_PREFIX)

    return work


@row("JSON", "lease and lock among N keys", 1000, growth=1)
def json_lock(store: Store, size: int) -> Work:
    filled(store, size)
    gateway = Gateway(store.etcd)

    def work() -> None:
        lease = json.loads(gateway.call("lease/grant", TTL=600))["ID"]
        expect_in(gateway.call("lock/lock", name=b"job", lease=lease), b'"key"')
        expect_in(gateway.call("lease/keepalive", ID=lease), b'"TTL":"600"')
        gateway.call("lease/revoke", ID=lease)

    return work
