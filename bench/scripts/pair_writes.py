#!/usr/bin/env -S python3 -B
"""Measures the puts of a pair with a witness and of three nodes in turns. Prints medians and ratios, and checks none.

Usage: bench/scripts/pair_writes.py PROGRAM

Each run has a new cluster on loopback. The witness is MinIO, at 50 ms for a request, and needs micromamba.
ROUNDS is the number of rounds (7), and DURATION the seconds of each load (3). The data is in TMPDIR.
"""
import contextlib
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import bucket

ROUNDS = int(os.environ.get("ROUNDS", "7"))
DURATION = os.environ.get("DURATION", "3")
LOADS = {"one at a time": [], "64 x 16": ["--connections=64", "--depth=16"]}
PAIR = 2
THREE = 3
START_S_MAX = 30
# The caller's RAFTKV_ and AWS_ variables, and its profiles, must not reach these clusters.
ENVIRONMENT = {"PATH": os.environ["PATH"], "HOME": "/nonexistent"}

# The results of one run by name.
Figures = dict[str, float]


def free_addresses(count: int) -> list[str]:
    with contextlib.ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


def ask(client: list[str], *arguments: str) -> Any:
    command = [*client, *arguments, "--output=json"]
    ended = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True)
    if ended.returncode != 0:
        sys.exit(f"{' '.join(command)} failed:\n{ended.stdout}{ended.stderr}")
    return json.loads(ended.stdout)


def await_leader(client: list[str]) -> None:
    deadline = time.monotonic() + START_S_MAX
    while subprocess.run([*client, "update", "ready", "yes"], env=ENVIRONMENT, capture_output=True).returncode != 0:
        if time.monotonic() > deadline:
            sys.exit(f"the cluster does not serve after {START_S_MAX} s")
        time.sleep(0.2)


@contextlib.contextmanager
def cluster(program: str, minio: str, size: int) -> Iterator[list[str]]:
    """Yields the beginning of a client's command."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        stack.enter_context(contextlib.chdir(directory))
        flags = ["--data=node-{id}", "--listen-admin=off"]
        witness = None
        if size == PAIR:
            witness = stack.enter_context(contextlib.closing(bucket.Bucket(minio, directory, "127.0.0.1")))
            flags.append(f"--witness-credentials={witness.credentials}")
        addresses = free_addresses(2 * size)
        peers = ",".join(f"{node}={addresses[node]}/{addresses[size + node]}" for node in range(size))
        for node in range(size):
            command = [program, "serve", f"--id={node}", f"--peers={peers}", *flags]
            process = stack.enter_context(subprocess.Popen(command, env=ENVIRONMENT, stderr=subprocess.DEVNULL))
            stack.callback(process.kill)
        client = [program, f"--endpoints={','.join(addresses[:size])}"]
        await_leader(client)
        if witness:
            if not ask(client, *witness.witness_set())["fails_over"]:
                sys.exit("the pair cannot fail over")
            witness.latency_s = bucket.LATENCY_S
        yield client


def measure(client: list[str]) -> Figures:
    figures = {}
    for load, flags in LOADS.items():
        report = ask(client, "bench", "put", *flags, f"--duration={DURATION}", "--warm-up=0.5")
        if not report["ok"]:
            sys.exit(f"requests have failed: {report['failures']}")
        figures[f"{load}, /s"] = report["per_second"]
        figures[f"{load}, p50 us"] = report["latency_us"]["p50"]
        figures[f"{load}, p99 us"] = report["latency_us"]["p99"]
    return figures


def main() -> None:
    if len(sys.argv) != 2 or not os.path.isfile(sys.argv[1]):
        sys.exit(__doc__)
    program = os.path.abspath(sys.argv[1])
    minio = bucket.install_minio()
    if minio is None:
        return print("SKIPPED writes of a pair: MinIO needs micromamba")
    runs: dict[int, list[Figures]] = {PAIR: [], THREE: []}
    for number in range(ROUNDS):
        for size in (PAIR, THREE) if number % 2 == 0 else (THREE, PAIR):
            print(f"{size} nodes, {number + 1} of {ROUNDS}", file=sys.stderr)
            with cluster(program, minio, size) as client:
                runs[size].append(measure(client))
    print(f"{'puts':<24}{'pair':>10}{'three':>10}  ratio [min-max]")
    for name in runs[PAIR][0]:
        medians = "".join(f"{statistics.median(run[name] for run in runs[size]):>10.0f}" for size in runs)
        ratios = [pair[name] / three[name] for pair, three in zip(runs[PAIR], runs[THREE], strict=True)]
        print(f"{name:<24}{medians}  {statistics.median(ratios):.2f} [{min(ratios):.2f}-{max(ratios):.2f}]")


if __name__ == "__main__":
    main()
