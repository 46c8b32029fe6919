#!/usr/bin/env python3
"""Moves a store from etcd to raftkv and back. Keys, revisions, leases, users and logins must survive both ways.

    round_trip.py RAFTKV PORT

The servers run one after the other, on loopback at PORT and the two ports above it.
"""

import base64
import contextlib
import http.client
import json
import os
import subprocess
import sys
import tempfile
import time

RAFTKV, PORT = os.path.abspath(sys.argv[1]), int(sys.argv[2])
CLIENT, PEER, NATIVE = (f"127.0.0.1:{PORT + offset}" for offset in range(3))
ALL = {"key": "AA==", "range_end": "AA=="}
TRIED = ["cache:a", "flag", "flags", "shard/3", "shard/9", "own/1"]
ROOT = "--user root:pw-root"
ETCD_MEMBER = f"--name e --initial-cluster e=http://{PEER} --initial-advertise-peer-urls http://{PEER}"
RAFTKV_NODE = f"--id 0 --data raftkv --peers 0={NATIVE}/{PEER}"


def run(line):
    done = subprocess.run(line.split(), capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{line}: {done.stderr}"
    return done.stdout


def etcdctl(line):
    return run(f"etcdctl --endpoints {CLIENT} --command-timeout 60s {line}")


def raftkv(line):
    return run(f"{RAFTKV} --endpoints {NATIVE} --user root --password-file password {line}")


def b64(text):
    return base64.b64encode(text.encode()).decode()


def call(path, request, token=None):
    connection = http.client.HTTPConnection(CLIENT, timeout=60)
    connection.request("POST", f"/v3/{path}", json.dumps(request), {"Authorization": token} if token else {})
    return json.loads(connection.getresponse().readline())


def log_in(user, password=None):
    return call("auth/authenticate", {"name": user, "password": password or f"pw-{user}"}).get("token")


@contextlib.contextmanager
def server(line):
    with open("server.log", "w") as log, subprocess.Popen(line.split(), stderr=log) as process:
        try:
            deadline = time.monotonic() + 60
            while not is_healthy():
                assert process.poll() is None and time.monotonic() < deadline, run("tail server.log")
                time.sleep(0.1)
            yield
        finally:
            process.terminate()


def is_healthy():
    with contextlib.suppress(OSError):
        connection = http.client.HTTPConnection(CLIENT, timeout=60)
        connection.request("GET", "/health")
        return connection.getresponse().status == 200
    return False


def etcd(data):
    urls = (
        f"--listen-client-urls http://{CLIENT} --advertise-client-urls http://{CLIENT} --listen-peer-urls http://{PEER}"
    )
    return server(f"etcd --data-dir {data} {ETCD_MEMBER} {urls}")


def fill():
    """Writes keys of many sizes, in several versions and with shared revisions, and sets up users."""
    call("lease/grant", {"ID": 4660, "TTL": 3600})
    for batch in range(120):
        keys = {f"key/{(batch * 100 + number) * 7 % 9000}" for number in range(100)}
        puts = [{"request_put": {"key": b64(key), "value": b64("v" * [1, 700, 5000][batch % 3])}} for key in keys]
        assert "header" in call("kv/txn", {"success": puts})
    call("kv/put", {"key": b64("large"), "value": b64("v" * 1_000_000)})
    for line in [
        "put leased yes --lease 1234",
        "role add cache",
        "role grant-permission cache readwrite cache: --prefix",
        "role add reader",
        "role grant-permission reader read flag",
        "role grant-permission reader read shard/0 shard/8",
        *(f"user add {user} --new-user-password pw-{user}" for user in ["root", "app", "system:web"]),
        "user add cert --no-password",
        "user grant-role root root",
        "user grant-role app cache",
        "user grant-role system:web cache",
        "user grant-role system:web reader",
        "auth enable",
    ]:
        etcdctl(line)


def permitted(token):
    """The keys that a client may read, and those that it may write. Nothing is written."""
    reads = [key for key in TRIED if "header" in call("kv/range", {"key": b64(key)}, token)]
    writes = [
        key for key in TRIED if "header" in call("kv/txn", {"failure": [{"request_put": {"key": b64(key)}}]}, token)
    ]
    return reads, writes


def observe(users):
    """Returns all that a move must keep, and the revision."""
    root = log_in("root")
    everything = call("kv/range", ALL, root)
    lease = call("lease/timetolive", {"ID": 4660, "keys": True}, root)
    state = {
        "keys": {key["key"]: key for key in everything["kvs"]},
        "lease": (lease["grantedTTL"], lease["keys"]),
        "anonymous": permitted(None),
        "certificate": (call("auth/user/get", {"name": "cert"}, root).keys(), log_in("cert")),
    }
    for user in users:
        assert log_in(user) and not log_in(user, "another"), user
        state[f"user {user}"] = call("auth/user/get", {"name": user}, root)["roles"], permitted(log_in(user))
    for role in ["cache", "reader"]:
        state[f"role {role}"] = call("auth/role/get", {"role": role}, root)["perm"]
    return state, int(everything["header"]["revision"])


def check_move(before, after):
    (old, old_revision), (new, new_revision) = before, after
    assert [part for part in old if old[part] != new[part]] == [], "these parts differ"
    assert new_revision >= old_revision + 10**9, (old_revision, new_revision)
    past = call("kv/range", {"key": b64("leased"), "revision": old_revision}, log_in("root"))
    assert "compacted" in past["message"], past


def use_raftkv():
    """Adds what only raftkv has. Returns the keys that must expire."""
    for line in [
        "user add late --new-user-password pw-late",
        "user grant-role late reader",
        "put key/0 changed",
        "del key/7",
    ]:
        etcdctl(f"{ROOT} {line}")
    raftkv("user add native --new-password-file password")
    raftkv("user grant native read,write own/")
    raftkv("put timed yes --ttl 1h")
    lease = json.loads(raftkv("lease open --ttl 1h -o json"))["session"]
    raftkv(f"put owned yes --lease {lease}")
    return [b64("timed"), b64("owned")]


def use_etcd(count):
    """Makes etcd rewrite and check most pages of the converted file."""
    root = log_in("root")
    assert not log_in("native", "pw-root")
    call("auth/user/changepw", {"name": "native", "password": "pw-native"}, root)
    assert permitted(log_in("native")) == (["own/1"], ["own/1"])
    removed = call("kv/deleterange", {"key": b64("key/"), "range_end": b64("key/9")}, root)
    etcdctl(f"{ROOT} compaction --physical {removed['header']['revision']}")
    etcdctl(f"{ROOT} snapshot save used.db")
    etcdctl("snapshot status used.db")
    etcdctl(f"{ROOT} defrag")
    call("lease/revoke", {"ID": 4660}, root)
    assert int(call("kv/range", {**ALL, "count_only": True}, root)["count"]) == count - int(removed["deleted"]) - 1


def main():
    users = ["root", "app", "system:web"]
    with open("password", "w") as file:
        file.write("pw-root")
    with etcd("first"):
        fill()
        first = observe(users)
        etcdctl(f"{ROOT} snapshot save etcd.db")
    assert first[0]["user system:web"][1] == (["cache:a", "flag", "shard/3"], ["cache:a"])

    print(run(f"{RAFTKV} snapshot restore etcd.db {RAFTKV_NODE}"))
    with server(f"{RAFTKV} serve {RAFTKV_NODE} --listen-etcd {CLIENT} --listen-admin off"):
        check_move(first, observe(users))
        expiring = use_raftkv()
        second = observe([*users, "late"])
        etcdctl(f"{ROOT} snapshot save backup.snap")

    print(run(f"{RAFTKV} snapshot convert --to etcd backup.snap back.db"))
    # This also checks the structure of the file.
    print(etcdctl("snapshot status back.db --write-out table"))
    etcdctl(f"snapshot restore back.db --data-dir second {ETCD_MEMBER}")
    with etcd("second"):
        third = observe([*users, "late"])
        for key in expiring:
            lease = call("lease/timetolive", {"ID": third[0]["keys"][key].pop("lease")}, log_in("root"))
            assert 3000 < int(lease["TTL"]) <= 3600, lease
        check_move(second, third)
        use_etcd(len(third[0]["keys"]))
    print(f"{len(third[0]['keys'])} keys, their leases and the users have survived both moves")


with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
    os.environ["ETCDCTL_API"] = "3"
    main()
