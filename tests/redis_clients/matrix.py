"""Every library in every mode and protocol, given only the leader's address or only a follower's; open, with a password, and over TLS."""

import itertools
import re

from libraries import ClientError, Driver
from report import check, equal
from servers import Cluster

PASSWORD = "correct-horse-battery"
# Longer than a TLS record and a read buffer, with bytes that mean something in RESP.
VALUE = "$-1\r\n\0größe " * 8_000
numbers = itertools.count()


def run_open(options):
    with Cluster(options.raftkv) as cluster:
        run_cells(options, cluster, roles(cluster, both=True), "open")


def run_password(options):
    """`redis://:password@host`, which means the user `default`."""
    with Cluster(options.raftkv) as cluster:
        nodes = roles(cluster, both=options.full)
        add_user(cluster, "root", "admin", [""])
        cluster.command("user", "password", "default", "--new-password-file", "-", stdin=PASSWORD)
        run_cells(options, cluster, nodes, "password", password=PASSWORD)


def run_tls(options):
    """TLS, and a user who may touch one prefix only."""
    with Cluster(options.raftkv, tls=True) as cluster:
        nodes = roles(cluster, both=options.full)
        add_user(cluster, "root", "admin", [""])
        add_user(cluster, "app", "read,write", ["app/", "text:@db1/app/"])
        cluster.command("user", "revoke", "default", "read,write", "")
        run_cells(options, cluster, nodes, "TLS and user", user="app", password=PASSWORD)


def add_user(cluster, name, rights, prefixes):
    cluster.command("user", "add", name, "--new-password-file", "-", stdin=PASSWORD)
    for prefix in prefixes:
        cluster.command("user", "grant", name, rights, prefix)


def roles(cluster, both):
    """The nodes to connect clients to. Cluster and Sentinel clients move from a follower to the leader anyway."""
    return ({"leader": cluster.leader()} if both else {}) | {"follower": cluster.follower()}


def run_cells(options, cluster, nodes, access, **login):
    for library in options.libraries:
        with Driver(library) as client:
            for mode, protocol, role in itertools.product(library.modes, library.protocols, nodes):
                with check(f"{library.name}, {mode}, RESP{protocol}, {role}, {access}"):
                    # Cluster clients refuse several keys in one command unless they share a {tag}.
                    prefix = f"app/{{{next(numbers)}}}/"
                    client.connect(cluster, [nodes[role]], mode, protocol, **login)
                    check_strings(client, prefix)
                    check_batches(client, prefix, library.name, mode)
                    if "user" in login:
                        check_permissions(client)
                    client("close")
                    if mode != "cluster":
                        client.connect(cluster, [nodes[role]], mode, protocol, db=1, **login)
                        check_strings(client, prefix)
                        client("close")
            if login:
                with check(f"{library.name}, wrong password, {access}"):
                    check_wrong_password(client, cluster, nodes["follower"], login.get("user"))


def check_strings(client, prefix):
    """Checks string commands. It does not remove its keys, so a second run needs another database."""
    text, missing, counters = prefix + "text", prefix + "missing", [f"{prefix}n{n}" for n in range(5)]
    equal(client("get", text), None)
    equal(client("create", text, VALUE, 1000), True)
    equal(client("create", text, "second", 5000), False)
    equal(client("get", text), VALUE)
    assert 800 < client("ttl", text) <= 1000
    refused("not an integer", lambda: client("incr", text))
    equal([client("incr", key) for key in counters], [1] * 5)
    equal(client("mget", [counters[0], missing, text]), ["1", None, VALUE])
    equal(sorted(client("scan", prefix + "n*")), counters)
    equal(client("delete", [*counters, missing]), 5)
    equal(client("scan", prefix + "*"), [text])


def check_batches(client, prefix, library, mode):
    """Each GET sees the INCR before it and not the one after it."""
    equal(client("pipeline", prefix + "pipeline", 5), counted(5))
    # These two refuse transactions in cluster mode by themselves.
    if not (mode == "cluster" and library in ("redis-py-5", "valkey-py")):
        equal(client("transaction", prefix + "transaction", 500), counted(500))


def counted(times):
    return [reply for n in range(1, times + 1) for reply in (n, str(n))]


def check_permissions(client):
    for operation in "get", "incr":
        refused("NOPERM|NoPermission|PermissionDenied", lambda: client(operation, "other/key"))


def check_wrong_password(client, cluster, node, user):
    def attempt():
        client.connect(cluster, [node], "plain", client.library.protocols[-1], user, "wrong")
        client("get", "app/key")

    refused("WRONGPASS|Authentication", attempt)


def refused(pattern, action):
    try:
        result = action()
    except ClientError as error:
        assert re.search(pattern, str(error)), f"expected {pattern}, got {error}"
    else:
        raise AssertionError(f"expected {pattern}, got {result!r}")
