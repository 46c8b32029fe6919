"""Long pipelines meet an outage that outlasts `redis-leader-wait`. No reply makes a library repeat one that is partly executed."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

from libraries import ClientError, Driver
from report import check
from servers import Cluster, wait_for
from wire import Connection

# Increments per pipeline: many read buffers, each of which waits for a leader by itself.
DEPTH = 2_000


def run(options):
    for begins in "before", "during":
        with ExitStack() as stack:
            # Left last: a driver that is closed ends its thread's wait.
            pool = stack.enter_context(ThreadPoolExecutor(len(options.libraries)))
            cluster = stack.enter_context(Cluster(options.raftkv, ["--redis-leader-wait", "200ms"]))
            clients = {f"{library.name}, a pipeline begins {begins} an outage": stack.enter_context(Driver(library)) for library in options.libraries}
            interrupt(cluster, clients, pool, begins)


def interrupt(cluster, clients, pool, begins):
    """The clients' node survives, so they lose no connection."""
    survivor = cluster.follower()
    others = cluster.children.keys() - {survivor}
    for client in clients.values():
        client.connect(cluster, [survivor], "plain", client.library.protocols[0])

    def start():
        return [pool.submit(increment, client, key) for key, client in clients.items()]

    with Connection(cluster.port(survivor)) as probe:

        def await_refusal():
            wait_for("LOADING", lambda: says_loading(probe.call("DEL", "probe")))

        if begins == "before":
            pipelines = start()
            wait_for("the first increments", lambda: all(stored(probe, key) for key in clients))
        for node in others:
            cluster.kill(node)
        await_refusal()
        if begins == "during":
            pipelines = start()
        # The wait of the pipelines' commands ends meanwhile.
        await_refusal()
        await_refusal()
        for node in others:
            cluster.start_node(node)
        for pipeline in pipelines:
            pipeline.result()
        for key in clients:
            with check(key):
                (count,) = wait_for("a leader", lambda: (count := stored(probe, key)) is not None and [count])
                assert count <= DEPTH, f"{DEPTH} increments were sent, {count} executed"


def increment(client, key):
    with suppress(ClientError):
        client("pipeline", key, DEPTH)


def says_loading(reply):
    return reply.kind == "-" and reply.value.startswith(b"LOADING")


def stored(probe, key):
    """None without a leader."""
    reply = probe.call("GET", key)
    return None if reply.kind == "-" else int(reply.value or 0)
