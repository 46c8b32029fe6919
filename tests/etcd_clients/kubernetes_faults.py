#!/usr/bin/env python3
"""Moves Kubernetes from etcd to raftkv, and then kills the leader and restarts all nodes under API load. Exits with 0 if all holds.

    kubernetes_faults.py RAFTKV ETCD DIR BASE_PORT

ETCD is HOST:PORT of an empty etcd on loopback. A local cluster is made in DIR, with the ports from BASE_PORT on; the caller wipes it.
Needs etcdctl, openssl, and kube-apiserver in the folder KUBE_BIN.

There is one API server for each node. No request may fail at an API server whose node stays up, no acknowledged object may be lost, and
a watcher at each API server must see every object once.
"""
import http.client, itertools, json, os, signal, ssl, subprocess, sys, tempfile, threading, time

RAFTKV, ETCD, DIR, BASE = sys.argv[1:4] + [int(sys.argv[4])]
assert ETCD.startswith("127."), "etcd must be on loopback"
KILLS, NODES, PATH = 10, range(3), "/api/v1/namespaces/default/configmaps"
work, children = tempfile.TemporaryDirectory(prefix="kubernetes-faults-"), []


def run(*command):
    return subprocess.run([str(word) for word in command], check=True, capture_output=True, text=True).stdout


def dev(*words):
    return run(RAFTKV, "dev", *words, "--dir", DIR)


def until(what, probe, seconds=120):
    end = time.monotonic() + seconds
    while not probe():
        assert time.monotonic() < end, f"not within {seconds} s: {what}"
        time.sleep(0.1)


def request(server, method, path, body=None):
    connection = http.client.HTTPSConnection("127.0.0.1", BASE + 80 + server, context=ssl._create_unverified_context(), timeout=90)
    connection.request(method, path, body and json.dumps(body), {"Authorization": "Bearer token", "Content-Type": "application/json"})
    return connection.getresponse()


def is_ready(server):
    try:
        return request(server, "GET", "/readyz").status == 200
    except OSError:
        return False


def start_server(server, endpoint):
    flags = {"etcd-servers": f"http://{endpoint}", "bind-address": "127.0.0.1", "advertise-address": "127.0.0.1", "secure-port": BASE + 80 + server,
             "endpoint-reconciler-type": "none", "cert-dir": f"{work.name}/{server}", "token-auth-file": f"{work.name}/tokens",
             "service-cluster-ip-range": "10.0.0.0/24", "service-account-issuer": "https://127.0.0.1",
             "service-account-key-file": f"{work.name}/key", "service-account-signing-key-file": f"{work.name}/key"}
    command = [os.environ["KUBE_BIN"] + "/kube-apiserver", *(f"--{name}={value}" for name, value in flags.items())]
    children.append(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
    until("the API server is ready", lambda: is_ready(server))


def stop_servers():
    stopped, children[:] = children[:], []
    for child in stopped:
        child.kill()
        child.wait()


def objects(server, path=PATH):
    listing = json.load(request(server, "GET", path))
    return {item["metadata"]["name"]: item["metadata"]["resourceVersion"] for item in listing["items"]}, listing["metadata"]["resourceVersion"]


def create(server, name):
    """Returns the resource version, or None if the request has failed."""
    response = request(server, "POST", PATH, {"metadata": {"name": name}, "data": {"value": "v" * 2000}})
    return json.load(response)["metadata"]["resourceVersion"] if response.status == 201 else None


def migrate():
    start_server(0, ETCD)
    assert all(create(0, f"old-{number}") for number in range(200))
    paths = [PATH, "/api/v1/namespaces", "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas"]
    before = [objects(0, path)[0] for path in paths]
    stop_servers()
    run("etcdctl", "--endpoints", ETCD, "snapshot", "save", f"{work.name}/etcd.db")
    peers = ",".join(f"{node}=127.0.0.1:{BASE + 10 * node}/127.0.0.1:{BASE + 10 * node + 1}" for node in NODES)
    for node in NODES:
        run(RAFTKV, "snapshot", "restore", f"{work.name}/etcd.db", "--id", node, "--peers", peers, "--data", f"{DIR}/node-{node}")
    dev("start", "--etcd", "--base-port", BASE)
    for node in NODES:
        start_server(node, f"127.0.0.1:{BASE + 10 * node + 5}")
    assert all([objects(node, path)[0] for path in paths] == before for node in NODES), "the objects differ after the migration"
    print(f"ok migration: {sum(map(len, before))} objects have their resource versions", flush=True)


acknowledged, seen, failures, down, is_done = {}, [[] for _ in NODES], [], [0] * len(NODES), False


def write(server):
    for number in itertools.takewhile(lambda _: not is_done, itertools.count()):
        # The counter is odd while the node is down, and tells whether the node was up for the whole request.
        name, outages = f"new-{server}-{number}", down[server]
        if version := create(server, name):
            acknowledged[name] = version
        elif outages == down[server] and outages % 2 == 0:
            failures.append(name)


def watch(server, version):
    while children:
        for line in request(server, "GET", f"{PATH}?watch=1&resourceVersion={version}&timeoutSeconds=60"):
            event = json.loads(line)
            if event["type"] != "ADDED":
                return failures.append(event)
            version = event["object"]["metadata"]["resourceVersion"]
            seen[server].append(event["object"]["metadata"]["name"])


def wait_for_writes(servers):
    count = lambda server: sum(name.startswith(f"new-{server}-") for name in list(acknowledged))
    wanted = {server: count(server) + 20 for server in servers}
    until("writes go on", lambda: all(count(server) >= least for server, least in wanted.items()))


def interrupt(node, stop):
    down[node] += 1
    stop()
    wait_for_writes(set(NODES) - {node})
    dev("restart", node)
    wait_for_writes([node])
    down[node] += 1


def stop_cleanly(node):
    pid = next(process["pid"] for process in json.load(open(f"{DIR}/cluster.json"))["processes"] if process["id"] == node)
    os.kill(pid, signal.SIGTERM)
    until("the node exits", lambda: f"127.0.0.1:{BASE + 10 * node} " not in run("ss", "-Hltn"))


def faults():
    global is_done
    old, version = objects(0)
    writers = [threading.Thread(target=write, args=(server,), daemon=True) for server in NODES]
    for thread in writers + [threading.Thread(target=watch, args=(server, version), daemon=True) for server in NODES]:
        thread.start()
    for _ in range(KILLS):
        status = json.loads(run("etcdctl", "--endpoints", f"127.0.0.1:{BASE + 5}", "endpoint", "status", "--write-out", "json"))
        leader = status[0]["Status"]["leader"] - 1
        interrupt(leader, lambda: dev("kill", leader))
    for node in NODES:
        interrupt(node, lambda: stop_cleanly(node))
    assert all(writer.is_alive() for writer in writers), "a writer has failed"
    is_done = True
    for writer in writers:
        writer.join()
    stored = objects(0)[0]
    assert not failures, f"failed at a node that was up: {failures[:5]}"
    assert acknowledged.items() <= stored.items(), "an acknowledged object is lost"
    until("every watcher has seen every object once", lambda: all(sorted(names) == sorted(stored.keys() - old.keys()) for names in seen))
    print(f"ok faults: {len(acknowledged)} objects created across {KILLS} kills of the leader and a rolling restart", flush=True)


try:
    run("openssl", "genrsa", "-out", f"{work.name}/key", 2048)
    with open(f"{work.name}/tokens", "w") as file:
        file.write("token,admin,1,system:masters\n")
    migrate()
    faults()
finally:
    stop_servers()
    sys.stdout.flush()
