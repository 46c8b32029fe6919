#!/usr/bin/env python3
"""Run two Patroni nodes with PostgreSQL on an etcd v3 JSON gateway. Exit 0 = right.

    patroni_cluster.py 127.0.0.1:21100 [--user NAME:PASSWORD] [--patroni PROGRAM] [--port 21110] [--keep DIR]

Checks bootstrap, replication, a change of configuration, a switchover, and a failover by lease expiry.
Needs Debian's patroni, python3-etcd and postgresql; as root it runs the nodes as the user postgres.
Uses four loopback ports from --port on. Patroni follows the client URLs of the member list.
"""
import argparse, glob, json, os, secrets, shutil, signal, subprocess, sys, tempfile, time, urllib.request

ap = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
ap.add_argument("endpoint")
ap.add_argument("--user")
ap.add_argument("--patroni", default="patroni")
ap.add_argument("--port", type=int, default=21110)
ap.add_argument("--keep", metavar="DIR", help="copy the logs here")
A = ap.parse_args()
if not A.endpoint.startswith("127."):
    ap.error("the endpoint must be on loopback")
PG = sorted(glob.glob("/usr/lib/postgresql/*/bin"))[-1]
DIR, SCOPE, TTL = tempfile.mkdtemp(prefix="patroni-scenario-"), "demo" + secrets.token_hex(3), 20
AS = {"user": "postgres", "group": "postgres", "extra_groups": []} if os.geteuid() == 0 else {}
if AS:
    shutil.chown(DIR, "postgres")
nodes, passed = {}, 0
web = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def start(i):
    etcd = {"hosts": [A.endpoint], **(dict(zip(("username", "password"), A.user.split(":", 1))) if A.user else {})}
    rest, pg = f"127.0.0.1:{A.port + i}", f"127.0.0.1:{A.port + 2 + i}"
    with open(f"{DIR}/n{i}.yml", "w") as f:
        json.dump({"scope": SCOPE, "name": f"n{i}", "etcd3": etcd, "restapi": {"listen": rest, "connect_address": rest},
                   "watchdog": {"mode": "off"},
                   "bootstrap": {"dcs": {"ttl": TTL, "loop_wait": 2, "retry_timeout": 8}, "initdb": ["no-sync", {"auth": "trust"}]},
                   "postgresql": {"listen": pg, "connect_address": pg, "data_dir": f"{DIR}/n{i}", "bin_dir": PG, "pgpass": f"{DIR}/pass{i}",
                                  "basebackup": ["no-sync", {"checkpoint": "fast"}],
                                  "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "copy", "password": "copy"}},
                                  "parameters": {"unix_socket_directories": DIR, "fsync": "off", "shared_buffers": "16MB"}}}, f)
    with open(f"{DIR}/n{i}.log", "ab") as log:
        nodes[i] = subprocess.Popen([A.patroni, f"{DIR}/n{i}.yml"], stdout=log, stderr=log, cwd=DIR, **AS)


def crash(i):
    p = nodes.pop(i)
    p.kill()
    p.wait()
    subprocess.run([f"{PG}/pg_ctl", "-D", f"{DIR}/n{i}", "stop", "-m", "immediate"], capture_output=True, cwd=DIR, **AS)


def rest(i, path, method="GET", body=None):
    try:
        request = urllib.request.Request(f"http://127.0.0.1:{A.port + i}{path}", body and json.dumps(body).encode(), method=method)
        return web.open(request, timeout=60).read() or b"ok"
    except OSError:
        return None


def sql(i, text):
    return subprocess.run([f"{PG}/psql", "-XAtq", "-h", "127.0.0.1", "-p", str(A.port + 2 + i), "-U", "postgres", "-c", text],
                          capture_output=True, text=True).stdout.strip()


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
    start(0)
    step("n0 takes the leader key", lambda: rest(0, "/primary"))
    sql(0, "create table t as select 1 as x")
    start(1)
    step("n1 joins and has the row", lambda: rest(1, "/replica") and sql(1, "select count(*) from t") == "1")
    assert rest(0, "/config", "PATCH", {"postgresql": {"parameters": {"work_mem": "7MB"}}}), "PATCH /config"
    step("n1 sees a change of configuration through its watch", lambda: sql(1, "show work_mem") == "7MB", 30)
    # The row may have come with the base backup. A switchover before the stream begins would fork the timelines.
    step("n1 streams", lambda: sql(0, "select state from pg_stat_replication") == "streaming")
    step("switchover", lambda: rest(1, "/primary") or rest(0, "/switchover", "POST", {"leader": "n0", "candidate": "n1"}))
    step("roles are swapped", lambda: rest(1, "/primary") and rest(0, "/replica"))
    step("n1 accepts a write", lambda: sql(1, "insert into t values (2) returning x") == "2")  # its promotion may still run
    step("n0 follows n1", lambda: sql(0, "select count(*) from t") == "2")
    time.sleep(TTL + 2)
    step("keep-alives hold the leader key past one TTL", lambda: rest(1, "/primary") and rest(0, "/replica"), 0)
    crash(1)
    crashed = time.time()
    step("n0 takes over when the lease runs out", lambda: rest(0, "/primary"), TTL + 30)
    assert time.time() - crashed > TTL - 8, "the leader key vanished early"
    for i in (0, 1):
        assert "watchprefix failed" not in open(f"{DIR}/n{i}.log").read(), f"the watch stream of n{i} broke"
    failed = 0
except AssertionError as e:
    print("FAIL", e)
finally:
    for i in list(nodes):
        crash(i)
    if A.keep:
        os.makedirs(A.keep, exist_ok=True)
        for log in glob.glob(f"{DIR}/*.log"):
            shutil.copy(log, A.keep)
    if failed:
        print("logs:", DIR, file=sys.stderr)
    else:
        shutil.rmtree(DIR)
print(f"{passed} passed, {failed} failed")
sys.exit(failed)
