"""redis-benchmark against raftkv and a redis-server that syncs every write, alternately, on the disk of target/. Prints Markdown."""

import csv
from collections import defaultdict
from contextlib import ExitStack, contextmanager
from itertools import product
from statistics import median

from programs import output
from servers import Cluster, Redis
from wire import HOST

# The number of raftkv nodes; None means redis-server.
SERVERS = {"Redis": None, "raftkv, 1 node": 1, "raftkv, 3 nodes": 3}
TESTS = ["ping_inline", "ping_mbulk", "set", "get", "incr", "mset"]
FLAGS = ["-c", "50", "-r", "100000"]
# Pipeline depths, each with a factor for the number of requests that makes runs about equally long.
DEPTHS = {1: 1, 16: 4}


def run(options):
    rates = defaultdict(lambda: defaultdict(list))
    names = list(SERVERS)
    for turn in range(options.turns):
        print(f"turn {turn + 1} of {options.turns}")
        with ExitStack() as stack:
            ports = {name: stack.enter_context(fresh_server(options, nodes)) for name, nodes in SERVERS.items()}
            # A shared machine changes its speed within seconds, so the servers take turns at each test. The order rotates.
            for (depth, factor), test, name in product(DEPTHS.items(), TESTS, names[turn % 3 :] + names[: turn % 3]):
                load = ["-t", test, *FLAGS, "-P", depth, "-n", options.requests * factor]
                (row,) = csv.DictReader(output("redis-benchmark", "-h", HOST, "-p", ports[name], *load, "--csv").splitlines())
                rates[row["test"], depth][name].append(float(row["rps"]))
    print(f"\nredis-benchmark {' '.join(FLAGS)}, medians of {options.turns} turns: thousands of requests per second, and the ratio to Redis (range)\n")
    print(f"| test | -P | {' | '.join(names)} |\n|---|---|---|---|---|")
    for (test, depth), measured in rates.items():
        print(f"| {test} | {depth} | {' | '.join(cell(name, measured) for name in names)} |")


@contextmanager
def fresh_server(options, nodes):
    if nodes:
        with Cluster(options.raftkv, options.serve_flags, nodes) as cluster:
            yield cluster.port(cluster.leader())
    else:
        with Redis(["--appendonly", "yes", "--appendfsync", "always"]) as redis:
            yield redis.base


def cell(name, measured):
    rate = f"{median(measured[name]) / 1000:.1f}"
    ratios = [own / redis for own, redis in zip(measured[name], measured["Redis"])]
    return rate if name == "Redis" else f"{rate}, {median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f})"
