"""Long pipelines during an outage longer than `redis-leader-wait`. No reply makes a library repeat a partly executed pipeline."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from libraries import ClientError, Driver
from report import check
from servers import Cluster, wait_for
from wire import Connection

# Increments per pipeline: many read buffers.
DEPTH = 2_000
# If an outage misses a library's pipeline, the test is repeated with a longer outage, up to this many times.
OUTAGES_MAX = 6


def run(options):
    with ExitStack() as stack:
        # The pool is shut down last, because closing a driver is what unblocks its thread.
        pool = stack.enter_context(ThreadPoolExecutor(len(options.libraries)))
        cluster = stack.enter_context(Cluster(options.raftkv, ["--redis-leader-wait", "200ms"]))
        clients = [stack.enter_context(Driver(library)) for library in options.libraries]
        for begins in "before", "during":
            ends, missed = {}, clients
            for attempt in range(OUTAGES_MAX):
                keys = {client: f"{client.library.name}, a pipeline that begins {begins} outage {attempt}" for client in missed}
                ends |= interrupt(cluster, keys, pool, begins, waits=2 << attempt)
                if not (missed := [client for client in missed if ends[client][0] == DEPTH]):
                    break
            for client, (count, error) in ends.items():
                with check(f"{client.library.name}, a pipeline begins {begins} an outage"):
                    assert count <= DEPTH, f"{DEPTH} increments were sent, {count} executed"
                    assert count < DEPTH, "no outage has met the pipeline"
                    # Some libraries return errors among the results.
                    assert error is None or re.search("unavailable|outcome unknown", error), error


def interrupt(cluster, keys, pool, begins, waits):
    """Returns each client's executed increments and error. Their node survives, so they lose no connection."""
    survivor = cluster.follower()
    others = cluster.children.keys() - {survivor}
    for client in keys:
        client.connect(cluster, [survivor], "plain", client.library.protocols[0])

    def start():
        return {client: pool.submit(increment, client, key) for client, key in keys.items()}

    with Connection(cluster.port(survivor)) as probe:

        def await_refusal():
            wait_for("LOADING", lambda: says_loading(probe.call("DEL", "probe")))

        if begins == "before":
            pipelines = start()
            wait_for("the first increments", lambda: all(pipelines[client].done() or stored(probe, key) for client, key in keys.items()))
        for node in others:
            cluster.kill(node)
        await_refusal()
        if begins == "during":
            pipelines = start()
        for _ in range(waits):
            await_refusal()
        for node in others:
            cluster.start_node(node)
        errors = {client: pipeline.result() for client, pipeline in pipelines.items()}
        for client in keys:
            client("close")
        return {client: (stored(probe, key), errors[client]) for client, key in keys.items()}


def increment(client, key):
    try:
        client("pipeline", key, DEPTH)
    except ClientError as error:
        return str(error)


def says_loading(reply):
    return reply.kind == "-" and reply.value.startswith(b"LOADING")


def stored(probe, key):
    reply = wait_for("a leader", lambda: not says_loading(reply := probe.call("GET", key)) and reply)
    return int(reply.value or 0)
