#!/usr/bin/env python3
"""Run two Patroni nodes with PostgreSQL on an etcd v3 JSON gateway. Exit 0 = right.

    patroni_cluster.py 127.0.0.1:21100 [--user NAME:PASSWORD] [--patroni PROGRAM] [--port 21110] [--keep DIR]

Checks bootstrap, replication, a change of configuration, a switchover, and a failover by lease expiry.
Needs Debian's patroni, python3-etcd and postgresql; as root it runs the nodes as the user postgres.
Uses four loopback ports from --port on. Patroni follows the client URLs of the member list.
"""
import argparse, os, shutil, signal, sys, time

from patroni_nodes import Nodes

ap = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
ap.add_argument("endpoint")
ap.add_argument("--user")
ap.add_argument("--patroni", default="patroni")
ap.add_argument("--port", type=int, default=21110)
ap.add_argument("--keep", metavar="DIR", help="copy the logs here")
A = ap.parse_args()
if not A.endpoint.startswith("127."):
    ap.error("the endpoint must be on loopback")
TTL = 20
login = dict(zip(("username", "password"), A.user.split(":", 1))) if A.user else {}
nodes = Nodes(A.port, {"hosts": [A.endpoint], **login}, {"ttl": TTL, "loop_wait": 2, "retry_timeout": 8}, A.patroni)
passed = 0


def step(what, probe, seconds=90):
    global passed
    began = time.time()
    while not probe():
        assert time.time() - began < seconds, what
        time.sleep(1)
    passed += 1
    print(f"ok {what} ({time.time() - began:.0f} s)", flush=True)


signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
failed = 1
try:
    nodes.start(0)
    step("n0 takes the leader key", lambda: nodes.rest(0, "/primary"))
    nodes.sql(0, "create table t as select 1 as x")
    nodes.start(1)
    step("n1 joins and has the row", lambda: nodes.rest(1, "/replica") and nodes.sql(1, "select count(*) from t") == "1")
    assert nodes.rest(0, "/config", "PATCH", {"postgresql": {"parameters": {"work_mem": "7MB"}}}), "PATCH /config"
    step("n1 sees a change of configuration through its watch", lambda: nodes.sql(1, "show work_mem") == "7MB", 30)
    # The row may have come with the base backup. A switchover before the stream begins would fork the timelines.
    step("n1 streams", lambda: nodes.sql(0, "select state from pg_stat_replication") == "streaming")
    step("switchover", lambda: nodes.rest(1, "/primary") or nodes.rest(0, "/switchover", "POST", {"leader": "n0", "candidate": "n1"}))
    step("roles are swapped", lambda: nodes.rest(1, "/primary") and nodes.rest(0, "/replica"))
    step("n1 accepts a write", lambda: nodes.sql(1, "insert into t values (2) returning x") == "2")  # its promotion may still run
    step("n0 follows n1", lambda: nodes.sql(0, "select count(*) from t") == "2")
    time.sleep(TTL + 2)
    step("keep-alives hold the leader key past one TTL", lambda: nodes.rest(1, "/primary") and nodes.rest(0, "/replica"), 0)
    nodes.crash(1)
    crashed = time.time()
    step("n0 takes over when the lease runs out", lambda: nodes.rest(0, "/primary"), TTL + 30)
    assert time.time() - crashed > TTL - 8, "the leader key vanished early"
    for i in (0, 1):
        assert "watchprefix failed" not in nodes.log(i).read_text(), f"the watch stream of n{i} broke"
    failed = 0
except AssertionError as e:
    print("FAIL", e)
finally:
    nodes.close()
    if A.keep:
        os.makedirs(A.keep, exist_ok=True)
        for log in nodes.directory.glob("*.log"):
            shutil.copy(log, A.keep)
    if failed:
        print("logs:", nodes.directory, file=sys.stderr)
    else:
        shutil.rmtree(nodes.directory)
print(f"{passed} passed, {failed} failed")
sys.exit(failed)
