"""Compares the history of raftkv with that of etcd after `move back`, under random loads (C-340).

    history.py RAFTKV BASE_PORT FIRST_SEED SEEDS

Each seed moves one member in and back twice. A watch from every kept revision, and a range at each, must be the same on
both sides of a move.
"""

import base64
import http.client
import json
import os
import random
import signal
import socket
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from etcd_members import Members, call
from support import check, run, same, until

Json = dict[str, Any]
ALL = {"key": "AA==", "range_end": "AA=="}
KEYS = [f"key{number}" for number in range(8)]
OPERATIONS = 60


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Load:
    """Random changes of a few keys. All but the expiries that `finish` awaits are an hour away."""

    def __init__(self, members: Members, redis_port: int, seed: int) -> None:
        self.endpoint = members.endpoints[0]
        self.native = [members.raftkv, "--endpoints", self.endpoint, "--timeout=60s"]
        self.redis_port = redis_port
        self.random = random.Random(seed)
        self.named_leases: list[str] = []
        self.native_leases: list[int] = []
        # The file's history begins with the last revision that creates a key anew, so the load ends without any.
        self.may_recreate = True

    def call(self, path: str, request: Json) -> Json:
        reply = call(self.endpoint, path, request)
        assert reply, f"{path} has failed for {request}"
        return reply

    def value(self) -> str:
        return str(self.random.randrange(1000)) * self.random.choice([1, 1, 1, 700])

    def of_etcd(self) -> None:
        one, other, third = map(b64, self.random.sample(KEYS, 3))
        put = {"key": one, "value": b64(self.value()), "lease": self.random.choice(["0", *self.named_leases])}
        match self.random.randrange(8):
            case 0:
                self.named_leases.append(self.call("lease/grant", {"TTL": 3600})["ID"])
            case 1 if self.named_leases:
                self.call("lease/revoke", {"ID": self.named_leases.pop(0)})
            case 2:
                self.call("kv/deleterange", {"key": one, "range_end": other})
            case 3 | 4:
                removal = {"request_delete_range": {"key": other}}
                steps = [{"request_put": put}, removal, {"request_put": {"key": third}}]
                self.call("kv/txn", {"success": self.random.sample(steps, 3)})
            case _:
                self.call("kv/put", put)

    def of_native(self) -> None:
        key = self.random.choice(KEYS)
        match self.random.randrange(5):
            case 0:
                lease = json.loads(run(*self.native, "lease", "open", "--ttl=1h", "--output=json"))
                self.native_leases.append(lease["session"])
            case 1 if self.native_leases:
                run(*self.native, "lease", "close", self.native_leases.pop(0))
            case 2 | 3 if self.native_leases:
                if not self.may_recreate:
                    self.call("kv/deleterange", {"key": b64(key)})
                run(*self.native, "update", key, self.value(), "--lease", self.native_leases[-1])
            case _:
                run(*self.native, "update", key, self.value(), "--ttl=1h")

    def of_redis(self) -> None:
        def command() -> str:
            key, other = self.random.sample(KEYS, 2)
            changes = [f"SET {key} {self.value()}", f"SET {key} 1 EX 3600", f"APPEND {key} 1"]
            expiries = [f"EXPIRE {key} 7200", f"PERSIST {key}", f"SET short/{self.random.getrandbits(64)} 1 PX 20"]
            removals = [f"DEL {key} {other}", f"SET short/{key} 1 PX 20", *[f"RENAME {key} {other}"] * 3]
            return self.random.choice([*changes, *expiries, *(removals if self.may_recreate else [])])

        # A transaction may change one key several times in a revision, which etcd itself never does.
        several = ["MULTI", *(command() for _ in range(5)), "EXEC"]
        lines = self.random.choice([several, [command()], [command()]])
        with socket.create_connection(("127.0.0.1", self.redis_port), timeout=60) as connection:
            connection.sendall("".join(f"{line}\r\n" for line in [*lines, "QUIT"]).encode())
            replies = connection.makefile().read()
        errors = [line for line in replies.splitlines() if line.startswith("-") and "no such key" not in line]
        same(errors, [])

    def finish(self) -> None:
        short = {"key": b64("short/"), "range_end": b64("short0")}
        until("the short TTLs have ended", lambda: "kvs" not in self.call("kv/range", short))
        # A leader may still have to remove keys that no read shows.
        self.call("kv/txn", {"success": [{"request_delete_range": short}, {"request_put": {"key": b64("last")}}]})

    def compact(self, revision: int) -> None:
        self.call("kv/compaction", {"revision": revision, "physical": True})

    def keys(self) -> dict[str, Json]:
        return {item["key"]: item for item in self.call("kv/range", ALL)["kvs"]}

    def revision(self) -> int:
        return int(self.call("kv/range", {"key": "AA=="})["header"]["revision"])


@dataclass
class History:
    """The events of a watch from each revision, and the keys at each."""

    watches: dict[int, list[Json]]
    ranges: dict[int, list[Json]]


Watch = Callable[[str, int, int], list[Json]]


def watch_etcd(endpoint: str, first: int, last: int) -> list[Json]:
    """etcd starts a watch before it notes the option `prev_kv`, so a busy one may send all events without it."""
    events = watch_once(endpoint, first, last)
    if any("prev_kv" in event for event in events):
        return events
    again = watch_once(endpoint, first, last)
    same([{name: value for name, value in event.items() if name != "prev_kv"} for event in again], events)
    return again


def watch_once(endpoint: str, first: int, last: int) -> list[Json]:
    events: list[Json] = []
    with closing(http.client.HTTPConnection(endpoint, timeout=60)) as connection:
        request = {"create_request": {**ALL, "start_revision": first, "prev_kv": True}}
        connection.request("POST", "/v3/watch", json.dumps(request))
        replies = connection.getresponse()
        while not events or int(events[-1]["kv"]["mod_revision"]) < last:
            reply = json.loads(replies.readline())["result"]
            assert "canceled" not in reply, f"the watch from revision {first} ends: {reply}"
            events += reply.get("events", [])
    return events


def observe(load: Load, watch: Watch, first: int, last: int, compacted: int | None = None) -> History:
    """Skips the inside of a jump, in which all revisions are alike. By default, the store is compacted at `first`."""
    compacted = compacted or first
    if compacted > 1:
        assert not call(load.endpoint, "kv/range", {**ALL, "revision": compacted - 1}), "it must be compacted"
    changed = {int(event["kv"]["mod_revision"]) for event in watch(load.endpoint, first, last)}
    near = {revision + step for revision in changed for step in (-1, 0, 1)}
    revisions = sorted(revision for revision in near | {first} if first <= revision <= last)
    with ThreadPoolExecutor(32) as threads:
        watches = dict(zip(revisions, threads.map(lambda at: watch(load.endpoint, at, last), revisions), strict=True))
    return History(watches, {at: load.call("kv/range", {**ALL, "revision": at}).get("kvs", []) for at in revisions})


def without_invented(item: Json, current: dict[str, Json], named: list[str]) -> Json:
    """Only a current version may have a lease that no client of etcd has granted."""
    is_invented = item == current.get(item["key"]) and item.get("lease") not in named
    return {name: value for name, value in item.items() if name != "lease" or not is_invented}


def compare(ours: History, theirs: History, current: dict[str, Json], named: list[str]) -> int:
    """Returns the number of removals that only etcd has."""

    def plain(item: Json | None) -> Json | None:
        return item and without_invented(item, current, named)

    def place(event: Json) -> tuple[str, str]:
        return event["kv"]["key"], event["kv"]["mod_revision"]

    same(sorted(ours.ranges), sorted(theirs.ranges))
    most_added = 0
    for revision, keys in ours.ranges.items():
        same([plain(item) for item in theirs.ranges[revision]], keys)
        events = iter(theirs.watches[revision])
        added = 0
        # etcd reads a previous value at the revision before, so all changes of a key in one revision have the first's.
        previous: dict[tuple[str, str], Json | None] = {}
        for wanted in ours.watches[revision]:
            event = next(events)
            previous.setdefault(place(wanted), wanted.get("prev_kv"))
            is_creation = wanted["kv"].get("version") == "1"
            if is_creation and event.get("type") == "DELETE":
                same((place(event), event.get("prev_kv")), (place(wanted), previous[place(wanted)]))
                event = next(events)
                added += 1
            same((event.get("type"), plain(event["kv"])), (wanted.get("type"), wanted["kv"]))
            # etcd gives no previous value in the revision that has created the key.
            is_new = wanted["kv"].get("create_revision") == wanted["kv"]["mod_revision"]
            same(event.get("prev_kv"), None if is_new else previous[place(wanted)])
        same(list(events), [])
        most_added = max(most_added, added)
    return most_added


def put_every_key(load: Load) -> None:
    before = load.keys()
    for key in before:
        load.call("kv/put", {"key": key, "ignore_lease": True})
    wanted = {key: (item["create_revision"], int(item["version"]) + 1) for key, item in before.items()}
    same({key: (item["create_revision"], int(item["version"])) for key, item in load.keys().items()}, wanted)


def compact_at_each(load: Load, history: History) -> None:
    """A compaction must leave the keys of its own revision, which etcd forgets if that has created one anew."""
    for revision, keys in sorted(history.ranges.items())[1:]:
        load.compact(revision)
        same(load.call("kv/range", {**ALL, "revision": revision}).get("kvs", []), keys)


def move_back(members: Members, load: Load, earliest: int) -> History:
    """Returns the history of etcd. That of raftkv has begun at the revision `earliest`."""
    compacts_at = load.random.choice([None, load.random.randrange(OPERATIONS)])
    recreations = load.random.choice([0, load.random.randrange(OPERATIONS // 2), OPERATIONS // 2])
    compacted = recreated = 0
    for number in range(OPERATIONS):
        load.may_recreate = number < recreations
        load.random.choice([load.of_etcd, load.of_native, load.of_redis, load.of_redis])()
        compacted = load.revision() if number == compacts_at else compacted
        recreated = load.revision() if load.may_recreate else recreated
    load.finish()
    if compacted:
        load.compact(compacted)
    first = members.freeze_raftkv()["history"]["first_revision"]
    last = load.revision()
    assert compacted <= first <= max(compacted, recreated, earliest), (first, compacted, recreated, earliest)
    if first > max(compacted, earliest):
        load.compact(first)
    ours = observe(load, watch_once, first, last)
    members.swap_back()
    load.native_leases.clear()
    theirs = observe(load, watch_etcd, first, last)
    added = compare(ours, theirs, load.keys(), load.named_leases)
    print(f"from revision {first}: {len(ours.watches[first])} events, and {added} more removals in etcd", flush=True)
    return theirs


def check_seed(raftkv: str, work: Path, port: int, seed: int) -> None:
    with Members(raftkv, work, port, size=1) as members:
        load = Load(members, port + 6, seed)

        def compact_and_restart() -> None:
            load.compact(load.revision())
            members.kill()
            members.start_etcd()

        members.start_etcd()
        for _ in range(OPERATIONS // 3):
            load.of_etcd()
        load.finish()
        members.move_in()
        returned = move_back(members, load, 1)
        compacted = min(returned.ranges)

        same([warning["kind"] for warning in members.move("check")["warnings"]].count("no_write_since_restore"), 1)
        put_every_key(load)
        first, last = members.move("check")["history"]["first_revision"], load.revision()
        # The compaction revision moves only if it has left a key (C-215).
        has_left_key = any(int(item["mod_revision"]) == compacted for item in returned.ranges[compacted])
        same(first, compacted if has_left_key or compacted == 1 else compacted + 1)
        theirs = observe(load, watch_etcd, first, last, compacted)
        members.move_in()
        # A takeover leaves out the removals of the compaction revision (C-215).
        for history in (ours := observe(load, watch_once, first, last), theirs):
            del history.watches[first], history.ranges[first]
        same(compare(ours, theirs, {}, []), 0)

        compact_at_each(load, move_back(members, load, first))
        for step in load.random.sample([lambda: put_every_key(load), compact_and_restart], 2):
            step()
        put_every_key(load)


def main(raftkv: str, port: int, first_seed: int, seeds: int) -> None:
    os.environ["RAFTKV_LISTEN_REDIS"] = f"127.0.0.1:{port + 6}"
    for seed in range(first_seed, first_seed + seeds):
        with tempfile.TemporaryDirectory() as directory, check(f"seed {seed}"):
            check_seed(raftkv, Path(directory), port, seed)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    main(sys.argv[1], *map(int, sys.argv[2:]))
