"""The rows of the Redis port."""
import itertools
from collections.abc import Callable

from ports import Redis, resp
from rows import PREFIX, Renewed, Work, expect, key, row, value
from stores import Store

# Commands, and the reply to the last one.
Exchange = tuple[list[list[bytes]], object]
# The script with which redis-py releases a lock.
RELEASE = b"""
        local token = redis.call('get', KEYS[1])
        if not token or token ~= ARGV[1] then
            return 0
        end
        redis.call('del', KEYS[1])
        return 1
    """


def mset(numbers: range) -> list[bytes]:
    return [b"MSET", *(word for n in numbers for word in (key(n), value(n)))]


def filled(store: Store, count: int) -> Redis:
    redis = store.resp()
    for first in range(0, count, 1000):
        redis.call(mset(range(first, min(count, first + 1000))))
    return redis


def exchanging(redis: Redis, exchanges: list[Exchange]) -> Work:
    """Returns work that sends the next of these pipelines."""
    encoded = itertools.cycle([(resp(*commands), len(commands), wanted) for commands, wanted in exchanges])

    def work() -> None:
        request, count, wanted = next(encoded)
        redis.socket.sendall(request)
        expect([redis.reply() for _ in range(count)][-1], wanted)

    return work


def one_key(name: str, exchange: Callable[[int], Exchange], has_tls: bool = False) -> None:
    @row("Redis", f"{name} among N keys", 1000, growth=1, has_tls=has_tls)
    def prepare(store: Store, size: int) -> Work:
        return exchanging(filled(store, size), [exchange(n) for n in range(size)])


def all_keys(name: str, size: int, exchange: Callable[[range], Exchange]) -> None:
    @row("Redis", name, size)
    def prepare(store: Store, size: int) -> Work:
        return exchanging(filled(store, size), [exchange(range(size))])


def sets(numbers: range) -> list[list[bytes]]:
    return [[b"SET", key(n), value(n)] for n in numbers]


def watched(numbers: range) -> Exchange:
    return [[b"WATCH", *map(key, numbers)], [b"MULTI"], *sets(numbers), [b"EXEC"]], [b"OK"] * len(numbers)


one_key("GET", lambda n: ([[b"GET", key(n)]], value(n)))
one_key("TLS: GET", lambda n: ([[b"GET", key(n)]], value(n)), has_tls=True)
one_key("SET with a TTL", lambda n: ([[b"SET", key(n), value(n), b"EX", b"600"]], b"OK"))
one_key("INCR and EXPIRE", lambda n: ([[b"INCR", b"hits:%d" % n], [b"EXPIRE", b"hits:%d" % n, b"600"]], 1))
all_keys("MGET of N keys", 100, lambda numbers: ([[b"MGET", *map(key, numbers)]], list(map(value, numbers))))
all_keys("MSET of N keys", 100, lambda numbers: ([mset(numbers)], b"OK"))
all_keys("pipeline of N GET", 100, lambda numbers: ([[b"GET", key(n)] for n in numbers], value(numbers[-1])))
all_keys("pipeline of N SET", 100, lambda numbers: (sets(numbers), b"OK"))
all_keys("transaction: WATCH and SET N keys", 10, watched)


def many_clients(name: str, command: Callable[[int], list[bytes]], wanted: Callable[[int], bytes]) -> None:
    @row("Redis", name, 50)
    def prepare(store: Store, size: int) -> Work:
        filled(store, size)
        clients, replies = {store.resp(): resp(command(n)) for n in range(size)}, list(map(wanted, range(size)))

        def work() -> None:
            for client, request in clients.items():
                client.socket.sendall(request)
            expect([client.reply() for client in clients], replies)

        return work


many_clients("N clients GET", lambda n: [b"GET", key(n)], value)
many_clients("N clients SET", lambda n: [b"SET", key(n), value(n)], lambda _: b"OK")


@row("Redis", "range: SCAN of N keys", 1000)
def scan(store: Store, size: int) -> Work:
    redis = filled(store, size)

    def work() -> None:
        cursor, keys = b"", set()
        while cursor != b"0":
            page = redis.call([b"SCAN", cursor or b"0", b"MATCH", PREFIX + b"*", b"COUNT", b"100"])
            assert isinstance(page, list)
            cursor = page[0]
            keys.update(page[1])
        expect(len(keys), size)

    return work


@row("Redis", "DEL of N keys", 1000)
def delete(store: Store, size: int) -> Work:
    return Renewed(lambda: filled(store, size), exchanging(store.resp(), [([[b"DEL", *map(key, range(size))]], size)]))


@row("Redis", "lock and unlock among N keys", 1000, growth=1)
def lock(store: Store, size: int) -> Work:
    redis = filled(store, size)
    script = redis.call([b"SCRIPT", b"LOAD", RELEASE])
    assert isinstance(script, bytes)
    acquire = exchanging(redis, [([[b"SET", b"job", b"token", b"NX", b"PX", b"10000"]], b"OK")])
    release = exchanging(redis, [([[b"EVALSHA", script, b"1", b"job", b"token"]], 1)])
    return lambda: (acquire(), release())


@row("Redis", "TLS: N clients connect and GET", 5, has_tls=True)
def connections(store: Store, size: int) -> Work:
    filled(store, 1)
    return lambda: expect([store.resp().call([b"GET", key(0)]) for _ in range(size)], [value(0)] * size)


@row("Redis", "login: N clients connect and AUTH", 5)
def logins(store: Store, size: int) -> Work:
    if store.system == "Redis":
        store.resp().call([b"ACL", b"SETUSER", b"app", b"on", b">correct-horse"])
    else:
        store.run("user add app --new-password-file -", b"correct-horse")
    return lambda: expect([store.resp().call([b"AUTH", b"app", b"correct-horse"]) for _ in range(size)], [b"OK"] * size)


@row("Redis", "inspect: INFO with N keys", 1000, growth=1)
def info(store: Store, size: int) -> Work:
    redis = filled(store, size)
    return lambda: expect(f"db0:keys={size + 1}," in str(redis.call([b"INFO"])), True)
