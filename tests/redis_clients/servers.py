"""Real processes on loopback: a raftkv cluster, and a redis-server to compare it with."""

import fcntl
import http.client
import json
import os
import shutil
import socket
import ssl
import subprocess
import tempfile
import time
from pathlib import Path

from wire import HOST, PATIENCE, Connection

TESTS = Path(__file__).resolve().parent
INSTALLED = TESTS.parents[1] / "target/redis-clients"
OFFSETS = {"client": 0, "peer": 1, "admin": 2, "plain": 3, "sentinel": 3, "cluster": 4}
# Keeps a busy machine from causing elections or timeouts that no test asked for.
PATIENT = ["--election-timeout", "4s", "--redis-leader-wait", "20s"]
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("RAFTKV_")}


def wait_for(what, probe):
    """Polls until `probe` returns something true. A failed connection means "not yet"."""
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            if last := probe():
                return last
        except OSError as error:
            last = error
        assert time.monotonic() < deadline, f"waited {PATIENCE} s for {what}; last result: {last}"
        time.sleep(0.02)


def take_ports():
    """The first of 100 ports, and the lock that reserves them. The slots are those of tests/support."""
    for slot in reversed(range(120)):
        lock = open(Path(tempfile.gettempdir()) / f"raftkv-test-ports-{slot}", "a")
        base = 20_000 + slot * 100
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            for port in range(base, base + 100):
                socket.create_server((HOST, port)).close()
            return base, lock
        except OSError:
            lock.close()
    raise RuntimeError("no free range of ports")


class Processes:
    """Children with ports and a directory of their own. After a failure the directory stays and the last log lines are printed."""

    def __enter__(self):
        self.base, self.lock = take_ports()
        self.dir = Path(tempfile.mkdtemp(prefix="run-", dir=INSTALLED))
        self.children = {}
        try:
            self.start()
        except BaseException:
            self.__exit__(True)
            raise
        return self

    def __exit__(self, failed, *_):
        crashed = [name for name, child in self.children.items() if child.poll() is not None]
        for name in list(self.children):
            self.kill(name)
        self.lock.close()
        if failed or crashed:
            for log in sorted(self.dir.glob("*.log")):
                print(f"--- {log}", *log.read_text().splitlines()[-6:], sep="\n")
        else:
            shutil.rmtree(self.dir)
        assert not crashed, f"servers ended by themselves: {crashed}"

    def spawn(self, name, command):
        with open(self.dir / f"{name}.log", "a") as log:
            self.children[name] = subprocess.Popen(list(map(str, command)), stdout=log, stderr=log, cwd=self.dir, env=ENVIRONMENT)

    def kill(self, name):
        child = self.children.pop(name)
        child.kill()
        child.wait()


class Redis(Processes):
    def __init__(self, flags=()):
        self.flags = flags

    def start(self):
        self.spawn("redis", ["redis-server", "--bind", HOST, "--port", self.base, "--save", "", *self.flags])
        wait_for("redis-server", lambda: answers(self.base))


class Cluster(Processes):
    def __init__(self, binary, flags=PATIENT, size=3, tls=False):
        self.binary, self.flags, self.size, self.tls = binary, list(flags), size, tls
        self.ca = None

    def start(self):
        if self.tls:
            self.command("certificate", "new-authority", "--dir", ".")
            self.command("certificate", "new", "node", "--node", "--host", HOST, "--dir", ".")
            self.ca = str(self.dir / "ca.crt")
            self.flags += ["--tls-ca", self.ca, "--tls-cert", "node.crt", "--tls-key", "node.key", "--tls-client-certs", "optional"]
        for node in range(self.size):
            self.start_node(node)
        self.leader()

    def start_node(self, node):
        peers = ",".join(f"{n}={self.address(n, 'client')}/{self.address(n, 'peer')}" for n in range(self.size))
        listen = ["--listen-redis", self.address(node, "plain"), "--listen-redis-cluster", self.address(node, "cluster")]
        self.spawn(node, [self.binary, "serve", "--id", node, "--data", f"data-{node}", "--peers", peers, *listen, *self.flags])

    def port(self, node, kind="plain"):
        return self.base + 10 * node + OFFSETS[kind]

    def address(self, node, kind):
        return f"{HOST}:{self.port(node, kind)}"

    def command(self, *words, stdin=""):
        environment = {**ENVIRONMENT, "RAFTKV_ENDPOINTS": ",".join(self.address(node, "client") for node in range(self.size))}
        environment |= {"RAFTKV_TIMEOUT": "30s", "RAFTKV_TLS_CA": self.ca or ""}
        done = subprocess.run([self.binary, *map(str, words)], input=stdin, capture_output=True, text=True, cwd=self.dir, env=environment)
        assert done.returncode == 0, f"raftkv {words}: {done.stdout}{done.stderr}"

    def leader(self):
        """Waits until all running nodes name the same running leader."""

        def agreed():
            named = {self.status(node)["leader"] for node in self.children}
            return len(named) == 1 and named & self.children.keys()

        return wait_for("a leader", agreed).pop()

    def follower(self):
        return min(self.children.keys() - {self.leader()})

    def verify(self):
        committed = self.status(self.leader())["commit_index"]
        wait_for("all nodes to catch up", lambda: all(self.status(node)["applied_index"] >= committed for node in self.children))
        self.command("verify")

    def status(self, node):
        assert self.children[node].poll() is None, f"node {node} has ended"
        address = self.address(node, "admin")
        if self.ca:
            admin = http.client.HTTPSConnection(address, timeout=PATIENCE, context=ssl.create_default_context(cafile=self.ca))
        else:
            admin = http.client.HTTPConnection(address, timeout=PATIENCE)
        try:
            admin.request("GET", "/status")
            response = admin.getresponse()
            if response.status != 200:
                raise ConnectionError(f"/status of node {node}: {response.status}")
            return json.load(response)
        finally:
            admin.close()


def answers(port):
    with Connection(port) as connection:
        return connection.call("PING").value == b"PONG"
