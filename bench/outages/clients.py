"""The clients that write during a trial, and the observer of its leaders. Each has a thread."""
import contextlib
import functools
import itertools
import subprocess
import threading
import time
from collections.abc import Callable
from typing import Generic, TypeVar

import ports
from cluster import ERRORS, ETCD_PORT, REDIS_PORT, Cluster, Raftkv, await_that
from record import Client, Write

# This is the timeout of the etcd and Redis clients. The manual asks for more than `redis-leader-wait`.
TIMEOUT_S = 2
# A client rests this long between two writes. Starting the command line costs far more than a write.
REST_S = 0.2
COMMAND_LINE_REST_S = 1
OBSERVER_REST_S = 0.5
PREFIX = "outages/"

Port = TypeVar("Port", ports.Etcd, ports.Redis)
Reply = TypeVar("Reply")
# Writes a key, or raises one of ERRORS.
Put = Callable[[str], object]


class Connection(Generic[Port]):
    """A connection to one member, which is made again after any error."""

    def __init__(self, connect: Callable[[], Port]) -> None:
        self._connect: Callable[[], Port] = connect
        self._port: Port | None = None

    def use(self, call: Callable[[Port], Reply]) -> Reply:
        port = self._port or self._connect()
        self._port = None
        reply = call(port)
        self._port = port
        return reply


def number_in(message: bytes, wanted: int) -> int:
    return next((value for field, value in ports.decode(message) if field == wanted and isinstance(value, int)), 0)


def etcd_connection(cluster: Cluster, host: int, user: str) -> Connection[ports.Etcd]:
    return Connection(lambda: ports.Etcd(cluster.connect(host, ETCD_PORT, user, TIMEOUT_S)))


def etcd_client(cluster: Cluster, host: int) -> Put:
    connection = etcd_connection(cluster, host, "app")
    value = ports.field(2, b"value")
    return lambda key: connection.use(lambda etcd: etcd.call("KV/Put", ports.field(1, key.encode()) + value))


def redis_client(cluster: Cluster, host: int) -> Put:
    connection = Connection(lambda: ports.Redis(cluster.connect(host, REDIS_PORT, "app", TIMEOUT_S)))
    return lambda key: connection.use(lambda redis: redis.call([b"SET", key.encode(), b"value"]))


def command_line(program: str, environment: dict[str, str]) -> Put:
    def put(key: str) -> None:
        done = subprocess.run([program, "update", key, "value"], env=environment, capture_output=True, text=True)
        if done.returncode != 0:
            raise ports.Refused(" ".join(done.stderr.split()))

    return put


def rust_client(command: list[str], environment: dict[str, str]) -> Put:
    process = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def put(key: str) -> None:
        assert process.stdin and process.stdout
        print(key, file=process.stdin, flush=True)
        if (answer := process.stdout.readline().strip()) != "ok":
            raise ports.Refused(answer or "the program has ended")

    return put


def stored_keys(cluster: Cluster, host: int) -> set[str]:
    everything = ports.field(1, PREFIX.encode()) + ports.field(2, PREFIX.encode() + b"\xff")
    reply = etcd_connection(cluster, host, "app").use(lambda etcd: etcd.call("KV/Range", everything))
    return {key.decode() for pair in ports.fields(reply, 2) for key in ports.fields(pair, 1)}


class Load:
    """Every client writes new keys, one at a time."""

    def __init__(self, cluster: Cluster, writer: str, first_host: int) -> None:
        self.clients: list[Client] = []
        self._threads: list[threading.Thread] = []
        self._rest = threading.Condition()
        self._is_over = False
        # The clients that know all members try the faulty one first, which is their worst case.
        hosts = sorted(cluster.hosts, key=lambda host: host != first_host)
        for host in cluster.hosts:
            self._add(Client("etcd", host), etcd_client(cluster, host))
        if isinstance(cluster, Raftkv):
            for host in cluster.hosts:
                self._add(Client("redis", host), redis_client(cluster, host))
            environment = cluster.environment("app", hosts)
            self._add(Client("cli", None), command_line(cluster.program, environment), COMMAND_LINE_REST_S)
            self._add(Client("rust", None), rust_client([writer], environment))
            self._add(Client("rust-0.5", None), rust_client([writer, "500"], environment))

    def _add(self, client: Client, put: Put, rest_s: float = REST_S) -> None:
        self.clients.append(client)
        self._threads.append(threading.Thread(target=self._write, args=(client, put, rest_s), daemon=True))
        self._threads[-1].start()

    def _write(self, client: Client, put: Put, rest_s: float) -> None:
        for number in itertools.count():
            key = f"{PREFIX}{client}/{number}"
            sent = time.monotonic()
            error = None
            try:
                put(key)
            except ERRORS as cause:
                error = str(cause)
            client.writes.append(Write(key, sent, time.monotonic(), error))
            if self._is_over:
                return
            with self._rest:
                self._rest.wait(rest_s)

    def wake(self) -> None:
        """Ends the clients' rest, so that they meet a fault from its beginning."""
        with self._rest:
            self._rest.notify_all()

    def await_service(self) -> None:
        """Waits until a new write of every client has succeeded."""
        now = time.monotonic()

        def is_served(client: Client) -> bool:
            return any(write.sent >= now and write.error is None for write in client.writes)

        for client in self.clients:
            await_that(functools.partial(is_served, client), f"{client} is served")

    def stop(self) -> None:
        self._is_over = True
        self.wake()
        for thread in self._threads:
            thread.join()


class Observer:
    """Asks each member for its status, and notes those that lead in a term later than any before."""

    def __init__(self, cluster: Cluster, leaders: list[tuple[float, int]]) -> None:
        self._leaders = leaders
        self._term = 0
        self._hosts_by_id: dict[int, int] = {}
        self._lock = threading.Lock()
        for host in cluster.hosts:
            connection = etcd_connection(cluster, host, "admin")
            threading.Thread(target=self._observe, args=(host, connection), daemon=True).start()
        await_that(lambda: leaders and len(self._hosts_by_id) == len(cluster.hosts), "the cluster has formed")

    @property
    def leader(self) -> int:
        return self._leaders[-1][1]

    def _observe(self, host: int, connection: Connection[ports.Etcd]) -> None:
        while True:
            with contextlib.suppress(*ERRORS):
                self._note(host, connection.use(lambda etcd: etcd.call("Maintenance/Status", b"")))
            time.sleep(OBSERVER_REST_S)

    def _note(self, host: int, status: bytes) -> None:
        own_id = number_in(next(ports.fields(status, 1)), 2)
        leader_id = number_in(status, 4)
        term = number_in(status, 6)
        if leader_id == 0:
            return
        with self._lock:
            self._hosts_by_id[own_id] = host
            leader = self._hosts_by_id.get(leader_id)
            if leader is not None and term > self._term:
                self._term = term
                if not self._leaders or leader != self.leader:
                    self._leaders.append((time.monotonic(), leader))
