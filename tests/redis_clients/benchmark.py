"""redis-benchmark against raftkv and a redis-server that syncs every write, in turns, on the disk of target/. Prints a Markdown table."""

import csv
from collections import defaultdict
from contextlib import contextmanager
from statistics import median

from programs import output
from servers import Cluster, Redis
from wire import HOST

# Nodes of raftkv; None is redis-server.
SERVERS = {"Redis": None, "raftkv, 1 node": 1, "raftkv, 3 nodes": 3}
FLAGS = ["-t", "ping,set,get,incr,mset", "-c", "50", "-r", "100000"]
# Pipeline depths, each with a factor for the number of requests that makes runs about equally long.
DEPTHS = {1: 1, 16: 4}


def run(options):
    rates = defaultdict(lambda: defaultdict(list))
    names = list(SERVERS)
    for turn in range(options.turns):
        # The order rotates, so that no server always runs behind the same one.
        for name in names[turn % 3 :] + names[: turn % 3]:
            print(f"turn {turn + 1} of {options.turns}: {name}")
            with fresh_server(options, SERVERS[name]) as port:
                for depth, factor in DEPTHS.items():
                    printed = output("redis-benchmark", "-h", HOST, "-p", port, *FLAGS, "-P", depth, "-n", options.requests * factor, "--csv")
                    for row in csv.DictReader(printed.splitlines()):
                        rates[row["test"], depth][name].append(float(row["rps"]))
    print(f"\nredis-benchmark {' '.join(FLAGS)}: thousands of requests per second, median (range) of {options.turns} turns, and ratio to Redis\n")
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
    rates = measured[name]
    text = f"{median(rates) / 1000:.1f} ({min(rates) / 1000:.1f}-{max(rates) / 1000:.1f})"
    return text if name == "Redis" else f"{text}, {median(rates) / median(measured['Redis']):.2f}"
