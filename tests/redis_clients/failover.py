"""All libraries increment counters while the leader hands over or is killed. No increment is lost, and raftkv applies none twice."""

import threading
from contextlib import ExitStack, contextmanager

from libraries import ClientError, Driver
from report import check
from servers import Cluster, wait_for
from wire import Connection

# Increments per pipeline.
DEPTH = 4
# Libraries that subscribe to +switch-master. They drop their connection when that message arrives, and may repeat what was in flight.
SUBSCRIBERS = {"node-redis", "ioredis", "go-redis"}
# Libraries that repeat a whole pipeline when one of its commands gets MOVED.
REPEAT_PIPELINES = {("redis-rb-4", "cluster")}
# Libraries whose RESP3 parser does not know MOVED, so they do not follow a change of master.
IGNORE_MOVED = {("redis-py-5", "cluster", 3), ("valkey-py", "cluster", 3)}


class Writer(threading.Thread):
    """An application that continues after errors, and leaves reconnecting to its library."""

    def __init__(self, client, mode, key):
        super().__init__(daemon=True)
        self.client, self.mode, self.key = client, mode, key
        self.sent, self.replies, self.errors = 0, [], []
        self.stop = threading.Event()
        self.ended_well = False

    def run(self):
        while not self.stop.is_set():
            try:
                self.sent += 1
                self.replies.append(self.client("incr", self.key))
                self.sent += DEPTH
                self.replies += self.client("pipeline", self.key, DEPTH)[::2]
            except ClientError as error:
                self.errors.append(str(error))
                self.stop.wait(0.05)
        self.ended_well = True

    def await_progress(self, since):
        """Waits for a reply to a command that was sent after the reply count was `since`."""
        try:
            wait_for(f"replies to {self.key}", lambda: len(self.replies) > since + 3 * DEPTH)
        except AssertionError as error:
            error.add_note(f"last errors: {self.errors[-2:]}")
            raise

    def finish(self):
        self.stop.set()
        self.join()

    def is_at_leader(self):
        try:
            return self.client("role") == "master"
        except ClientError:
            return False


def run(options):
    for protocol in (2, 3) if options.full else (3,):
        with Cluster(options.raftkv) as cluster, ExitStack() as stack:
            cells = [(library, mode) for library in options.libraries for mode in library.modes if protocol in library.protocols]
            clients = [(stack.enter_context(Driver(library)), mode) for library, mode in cells if (library.name, mode, protocol) not in IGNORE_MOVED]
            hand_over(cluster, clients, protocol)
            for client, _ in clients:
                client("close")
            kill_leader(cluster, clients, protocol)


def hand_over(cluster, clients, protocol):
    with writing(cluster, clients, protocol, cluster.leader(), "leader hands over") as writers:
        cluster.command("member", "lead", cluster.follower())
        await_recovery(cluster, writers)
    for writer in writers:
        with check(writer.key):
            name = writer.client.library.name
            reconnects = writer.mode == "sentinel" and name in SUBSCRIBERS
            check_counter(cluster, writer, may_repeat=reconnects or (name, writer.mode) in REPEAT_PIPELINES)
            if reconnects:
                wait_for("a connection to the new leader", writer.is_at_leader)


def kill_leader(cluster, clients, protocol):
    leader = cluster.leader()
    with writing(cluster, clients, protocol, cluster.follower(), "leader killed") as writers:
        cluster.kill(leader)
        await_recovery(cluster, writers)
    for writer in writers:
        with check(writer.key):
            # A library whose connection broke may repeat commands, as it does with Redis.
            check_counter(cluster, writer, may_repeat=writer.mode != "plain")
            if writer.mode == "sentinel":
                wait_for("a connection to the new leader", writer.is_at_leader)
    with check("all nodes have the same state"):
        cluster.start_node(leader)
        cluster.verify()


@contextmanager
def writing(cluster, clients, protocol, plain_node, event):
    """Runs the writers. Plain clients know `plain_node`, the others know all nodes."""
    for client, mode in clients:
        client.connect(cluster, [plain_node] if mode == "plain" else range(cluster.size), mode, protocol)
    writers = [Writer(client, mode, f"{client.library.name}, {mode}, RESP{protocol}, {event}") for client, mode in clients]
    with ExitStack() as stack:
        for writer in writers:
            writer.start()
            stack.callback(writer.finish)
        for writer in writers:
            writer.await_progress(0)
        yield writers


def await_recovery(cluster, writers):
    cluster.leader()
    for writer, since in [(writer, len(writer.replies)) for writer in writers]:
        writer.await_progress(since)


def check_counter(cluster, writer, may_repeat):
    assert writer.ended_well, "the driver failed"
    with Connection(cluster.port(cluster.leader())) as direct:
        stored = int(direct.call("GET", writer.key).value)
    summary = f"{writer.sent} sent, {len(writer.replies)} acknowledged, {stored} stored; errors: {set(writer.errors)}"
    assert len(set(writer.replies)) == len(writer.replies) and stored >= max(writer.replies), f"an increment was lost: {summary}"
    assert may_repeat or stored <= writer.sent, f"an increment was doubled: {summary}"
    assert writer.mode != "plain" or writer.replies == sorted(writer.replies), f"increments changed places: {summary}"
