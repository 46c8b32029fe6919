#!/usr/bin/env python3
"""Sends the same random requests to etcd and to raftkv, and compares the replies. Exits with 0 if there is no difference.

    compare.py ETCD RAFTKV [--sequences N] [--seed N] [--auth]

Both are HOST:PORT of a gateway on loopback, and lose all their keys. etcd's revisions have no gaps, so raftkv's are mapped to them.
Watches of random ranges are open during each sequence, and one over all its changes follows it. Some sequences instead observe an
election, or sort thousands of keys. With --auth, the requests manage users and roles, log in, and try keys; both servers then lose
their users too.
"""
import argparse, base64, collections, http.client, json, random, sys

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("etcd")
parser.add_argument("raftkv")
parser.add_argument("--sequences", type=int, default=200)
parser.add_argument("--seed", type=int, default=1)
parser.add_argument("--auth", action="store_true")
arguments = parser.parse_args()
if not all(address.startswith("127.") for address in (arguments.etcd, arguments.raftkv)):
    parser.error("both must be on loopback")

REQUESTS_PER_SEQUENCE = 20
AUTH_REQUESTS_PER_SEQUENCE = 60
PASSWORDS = ["1", "2"]
KEYS = [b"a", b"a\0", b"ab", b"b", b"c", b"d", b"\xff"]
# Sorts compare the first 8 bytes of a value apart from the rest.
VALUES = [b"", b"1", b"1\0", b"2", b"3", b"12345678a", b"12345678b"]
LEASES = [1, 2, 3]
ALL = {"key": "AA==", "range_end": "AA=="}
REVISIONS = {"revision", "create_revision", "mod_revision", "start_revision", "min_mod_revision", "max_mod_revision",
             "min_create_revision", "max_create_revision"}
connections = [http.client.HTTPConnection(address, timeout=30) for address in (arguments.etcd, arguments.raftkv)]
to_raftkv, to_etcd = {0: 0}, {0: 0}
revisions = []  # etcd's, since the start of the sequence
answers = collections.Counter()  # the results of the requests of --auth
logins = {}  # the tokens of both servers, by user


def b64(data):
    return base64.b64encode(data).decode()


def mapped(value, table):
    """Maps the revisions in a request or reply, and drops what differs between any two clusters."""
    if isinstance(value, list):
        return [mapped(element, table) for element in value]
    if not isinstance(value, dict):
        return value
    # A nested transaction has an empty header in etcd.
    if "response_txn" in value:
        value["response_txn"].pop("header", None)
    return {name: table.get(int(field), f"unknown {field}") if name in REVISIONS else mapped(field, table)
            for name, field in value.items() if name not in ("cluster_id", "member_id", "raft_term", "error")}


def call(path, request, tokens=("", "")):
    replies = []
    for connection, own, token in zip(connections, (request, mapped(request, to_raftkv)), tokens):
        connection.request("POST", f"/v3/{path}", json.dumps(own), {"Authorization": token} if token else {})
        replies.append(json.load(connection.getresponse()))
    if all("token" in reply for reply in replies):
        logins[request["name"]] = [reply.pop("token") for reply in replies]
    if all("header" in reply for reply in replies):
        theirs, ours = (int(reply["header"]["revision"]) for reply in replies)
        if theirs not in to_raftkv and ours not in to_etcd:
            to_raftkv[theirs], to_etcd[ours] = ours, theirs
        if revisions[-1:] != [theirs]:
            revisions.append(theirs)
    return compared(path, request, *replies)


def compared(path, request, theirs, ours):
    theirs, ours = mapped(theirs, {revision: revision for revision in to_raftkv}), mapped(ours, to_etcd)
    # With several faults in one request, either may be reported.
    if theirs != ours and not (path == "kv/txn" and "code" in theirs and "code" in ours):
        sys.exit(f"sequence {number}: {path} {json.dumps(request)}\n  etcd:   {json.dumps(theirs)}\n  raftkv: {json.dumps(ours)}")
    return theirs


def some(chance, **fields):
    return fields if dice.random() < chance else {}


def key_range():
    return {"key": b64(dice.choice(KEYS)), **some(0.6, range_end=b64(dice.choice(KEYS + [b"\0"] * 4)))}


def revision():
    return dice.choice(revisions)


def range_request():
    request = {**key_range(), **some(0.3, limit=dice.randint(1, 3)), **some(0.2, revision=revision()), **some(0.2, keys_only=True),
               **some(0.1, count_only=True), **some(0.3, sort_order=dice.randint(0, 2), sort_target=dice.randint(0, 4))}
    for bound in ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"):
        request.update(some(0.08, **{bound: revision()}))
    return request


def put_request():
    value = some(0.1, ignore_value=True) or {"value": b64(dice.choice(VALUES))}
    return {"key": b64(dice.choice(KEYS)), **value, **(some(0.1, ignore_lease=True) or some(0.2, lease=dice.choice(LEASES))), **some(0.4, prev_kv=True)}


def delete_request():
    return {**key_range(), **some(0.5, prev_kv=True)}


def comparison():
    target, field, operand = dice.choice([
        ("VERSION", "version", dice.randint(-1, 2)), ("CREATE", "create_revision", dice.choice([0, revision()])),
        ("MOD", "mod_revision", dice.choice([0, revision()])), ("VALUE", "value", b64(dice.choice([b"", b"2"]))),
        ("LEASE", "lease", dice.randint(0, 2))])
    return {**key_range(), "result": dice.randint(0, 3), "target": target, field: operand}


def transaction(depth=0):
    kinds = [("request_range", range_request)] * 3 + [("request_put", put_request)] * 2 + [("request_delete_range", delete_request)]
    request = {"compare": [comparison() for _ in range(dice.randint(0, 2))]}
    for branch in ("success", "failure"):
        request[branch] = [{name: make()} for name, make in dice.choices(kinds, k=dice.randint(0, 3))]
        if depth < 2 and dice.random() < 0.25:
            request[branch].insert(dice.randint(0, len(request[branch])), {"request_txn": transaction(depth + 1)})
    return request


def interleaved_transaction():
    """Writes most keys once, in any order, and reads between the writes."""
    operations = []
    for key in dice.sample(KEYS, dice.randint(2, len(KEYS))):
        put = {"request_put": {"key": b64(key), "value": b64(dice.choice(VALUES))}}
        operations += [dice.choice([put, put, {"request_delete_range": {"key": b64(key)}}]), {"request_range": {**range_request(), **some(0.5, **ALL)}}]
    cut = dice.randint(0, len(operations))
    return {"success": operations[:cut] + [{"request_txn": {"success": operations[cut:]}}]}


def is_comparable(request):
    """etcd 3.4 misses a put that a range without an end covers, when it looks for keys that are written twice."""
    text = json.dumps(request)
    return "request_put" not in text or not any('"range_end": "AA=="' in part.split("}")[0] for part in text.split("request_delete_range")[1:])


class Streams:
    """The same streaming call at both servers."""

    def __init__(self, path, request):
        self.connections = [http.client.HTTPConnection(address, timeout=30) for address in (arguments.etcd, arguments.raftkv)]
        for connection, own in zip(self.connections, (request, mapped(request, to_raftkv))):
            connection.request("POST", f"/v3/{path}", json.dumps(own))
        self.responses = [connection.getresponse() for connection in self.connections]

    def result(self, server):
        return json.loads(self.responses[server].readline())["result"]

    def close(self):
        for connection in self.connections:
            connection.close()


def watch(request):
    streams = Streams("watch", {"create_request": {**request, "prev_kv": True}})
    for server in (0, 1):
        created = streams.result(server)
        assert created.get("created") and not created.get("canceled"), created
    return request, streams


def compare_events(request, streams, last):
    """Reads a watch up to the revision `last`, closes it, and returns its events."""
    seen = [], []
    for server, own_last in enumerate((last, to_raftkv[last])):
        while last and (not seen[server] or int(seen[server][-1]["kv"]["mod_revision"]) < own_last):
            seen[server].extend(streams.result(server).get("events", []))
    streams.close()
    return compared("watch", request, *seen)


def key_sequence():
    ranges = [(first, dice.choice(ends_for(first)[1:])) for first in dice.choices(KEYS, k=3)]
    watches = [watch({"key": b64(first), "range_end": b64(end)}) for first, end in ranges]
    for _ in range(REQUESTS_PER_SEQUENCE):
        path, make = dice.choice([("kv/put", put_request)] * 6 + [("kv/txn", transaction)] * 6 + [("kv/range", range_request)] * 4 + [
            ("kv/txn", interleaved_transaction), ("kv/deleterange", delete_request), ("lease/grant", lambda: {"ID": dice.choice(LEASES), "TTL": 3600}),
            ("lease/grant", lambda: {"ID": 1, "TTL": 3600}), ("lease/revoke", lambda: {"ID": dice.choice(LEASES)})])
        request = make()
        if is_comparable(request):
            call(path, request)
    events = compare_events(*watch({**ALL, "start_revision": revisions[1]}), revisions[-1]) if len(revisions) > 1 else []
    changes = [(base64.b64decode(event["kv"]["key"]), event["kv"]["mod_revision"]) for event in events]
    for (first, end), opened in zip(ranges, watches):
        compare_events(*opened, max((at for key, at in changes if first <= key and (key < end or end == b"\0")), default=0))


def election_sequence():
    """etcd may skip a leader that is replaced at once, so the observers are read after each change of the leader."""
    name = {"name": b64(b"e")}
    oldest_first = {"key": b64(b"e/"), "range_end": b64(b"e0"), "sort_target": "CREATE", "sort_order": "ASCEND"}
    call("kv/put", {"key": b64(b"e/0")})
    leader = call("election/leader", name)["kv"]
    observers, unread = Streams("election/observe", name), []
    compared("election/observe", name, *(observers.result(server)["kv"] for server in (0, 1)))
    for left in reversed(range(REQUESTS_PER_SEQUENCE)):
        key = dice.choice([leader.get("key", b64(b"e/0")), b64(b"e/%d" % dice.randrange(4))])
        call(*dice.choice([("kv/put", {"key": key, "value": b64(dice.choice(VALUES))})] * 2 + [("kv/deleterange", {"key": key})]))
        before, leader = leader, call("kv/range", oldest_first).get("kvs", [{}])[0]
        if leader and leader != before:
            unread.append(leader)
        while unread and (left == 0 or leader.get("create_revision") != before.get("create_revision")):
            observed = compared("election/observe", name, *(observers.result(server)["kv"] for server in (0, 1)))
            assert observed == unread.pop(0), f"sequence {number}: both servers report {observed}"
    observers.close()


def sorting_sequence():
    """Sorts keys in several runs, and converts them in several steps. etcd's sort is not stable, so no values are equal."""
    keys, start = dice.sample(range(10**6), 6_000), b"v" * dice.choice([0, 6, 100])
    for first in range(0, len(keys), 125):
        puts = [{"key": b64(b"%d" % key), "value": b64(start + dice.randbytes(100))} for key in keys[first:first + 125]]
        call("kv/txn", {"success": [{"request_put": put} for put in puts]})
    for target in ("KEY", "VALUE", "VALUE"):
        options = {**some(0.5, limit=dice.randint(1, len(keys))), **some(0.3, keys_only=True)}
        call("kv/range", {**ALL, "sort_target": target, "sort_order": dice.randint(1, 2), **options})


def auth_request(is_enabled, ends):
    """Avoids the rows `logins` and `passwords` of "Differences", and what etcd 3.6 does differently from 3.4."""
    user, role = dice.choice(["root", "ann", "ann", "bob"]), dice.choice(["root", "one", "one", "two", "two"])
    any_user, any_role = dice.choice([user] * 8 + ["cert", "no body"]), dice.choice([role] * 8 + ["", "no role"])
    password, key = dice.choice(PASSWORDS), dice.choice(list(ends))
    # etcd adds a repeated grant instead of replacing it if the role has another range with that key. So each key has one end.
    keys = {"key": b64(key), "range_end": b64(ends[key])}
    tried = dice.choice([{"key": b64(first), "range_end": b64(end)} for first in KEYS for end in ends_for(first)])
    requests = [
        (3, "auth/user/add", {"name": dice.choice([user] * 8 + [""]), "password": password}),
        (1, "auth/user/add", {"name": "cert", "options": {"no_password": True}}),
        (1, "auth/user/delete", {"name": any_user}), (1, "auth/user/changepw", {"name": user, "password": password}),
        (4, "auth/user/grant", {"user": any_user, "role": any_role}), (1, "auth/user/revoke", {"name": any_user, "role": any_role}),
        (2, "auth/user/get", {"name": any_user}), (1, "auth/user/list", {}), (1, "auth/role/list", {}),
        (2, "auth/role/add", {"name": dice.choice([role] * 8 + [""])}), (1, "auth/role/delete", {"role": any_role}),
        (2 * (any_role != "root"), "auth/role/get", {"role": any_role}),
        (6, "auth/role/grant", {"name": any_role, "perm": {"permType": dice.choice([0, 1, 2, 2]), **keys}}),
        (2, "auth/role/revoke", {"role": any_role, **dice.choice([keys, keys, tried])}),
        (1 if is_enabled else 8, "auth/enable", {}), (0.3, "auth/disable", {}),
        (8 * is_enabled, "auth/authenticate", {"name": user, "password": password}),
        (8 * is_enabled, "kv/range", tried), (3 * is_enabled, "kv/put", {"key": tried["key"]}),
        (3 * is_enabled, "kv/deleterange", {**tried, **some(0.3, prev_kv=True)})]
    return dice.choices([request[1:] for request in requests], [request[0] for request in requests])[0]


def ends_for(key):
    return [b"", b"\0"] + [end for end in KEYS if end > key]


def log_in(user):
    any("header" in call("auth/authenticate", {"name": user, "password": password}) for password in PASSWORDS)


def auth_sequence():
    ends, is_enabled = {key: dice.choice(ends_for(key)) for key in [b"\0"] + KEYS}, False
    # Most sequences begin with users and roles, so that they soon reach permission checks.
    for user, role in [("root", "root"), ("ann", "one"), ("ann", "two")]:
        for path, request in [("user/add", {"name": user, "password": "1"}), ("role/add", {"name": role}), ("user/grant", {"user": user, "role": role})]:
            if dice.random() < 0.85:
                call(f"auth/{path}", request)
    for _ in range(AUTH_REQUESTS_PER_SEQUENCE):
        path, request = auth_request(is_enabled, ends)
        user = dice.choice(["ann"] * 6 + ["root", "bob", ""] if path.startswith("kv/") else ["root"] * 6 + ["ann", "bob", ""])
        if is_enabled and user and (user not in logins or dice.random() < 0.1):
            log_in(user)
        reply = call(path, request, logins.get(user, ("", "")) if path != "auth/authenticate" else ("", ""))
        answers[reply.get("message", "OK")] += 1
        if path in ("auth/enable", "auth/disable") and "header" in reply and is_enabled != (path == "auth/enable"):
            is_enabled = not is_enabled
            logins.clear()
    if is_enabled:
        log_in("root")
        call("auth/disable", {}, logins["root"])
        logins.clear()
    for user in call("auth/user/list", {}).get("users", []):
        call("auth/user/delete", {"name": user})
    for role in call("auth/role/list", {}).get("roles", []):
        call("auth/role/delete", {"role": role})


for number in range(arguments.seed, arguments.seed + arguments.sequences):
    dice, revisions = random.Random(number), []
    call("kv/deleterange", ALL)
    if arguments.auth:
        auth_sequence()
    elif number % 100 == 0:
        sorting_sequence()
    elif number % 10 == 0:
        election_sequence()
    else:
        key_sequence()
for answer, count in answers.most_common():
    print(f"{count:7} {answer}")
print(f"{arguments.sequences} sequences of {AUTH_REQUESTS_PER_SEQUENCE if arguments.auth else REQUESTS_PER_SEQUENCE} requests: no difference")
