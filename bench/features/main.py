#!/usr/bin/env python3
"""Measures how the cost of each request grows with its size. Fails if one grows much faster than that.

Usage: bench/features/main.py PATH-TO-RAFTKV [WORD]      all cases, or those with this word in their port or name

Each case runs on a new single node with one io thread, at a tenth of its limit and at its limit. Meanwhile two
bystanders read a key locally, and write one. The data is in TMPDIR. The node needs about 2 GiB of memory.
"""
import contextlib
import multiprocessing
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path

from limits import CASES, ETCD_OPERATIONS, Node, Prepare, update
from ports import GET, Native, Refused, sized

RATIO_MAX = 20
# Below this, the ratio is mostly noise.
SECONDS_MIN = 0.1
BYSTANDER_PAUSE_S = 0.005
BYSTANDER_KEY = b"bystander"


@dataclass
class Cost:
    cpu_s: float
    read_wait_s: float
    write_wait_s: float


@contextlib.contextmanager
def started(program: str) -> Iterator[tuple[Node, int]]:
    """Runs a node, and yields its ports and its process id."""
    with contextlib.ExitStack() as stack:
        ports = [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(5)]
    native, etcd, redis, peer, admin = (f"127.0.0.1:{port}" for port in ports)
    with tempfile.TemporaryDirectory() as directory, open(f"{directory}/log", "w+") as log:
        settings = {
            "data": f"{directory}/data",
            "id": 0,
            "peers": f"0={native}/{peer}",
            "listen-etcd": etcd,
            "listen-redis": redis,
            "listen-admin": admin,
            "io-threads": 1,
            "etcd-operations-max": ETCD_OPERATIONS,
            "history-bytes-max": "1GiB",
            "client-bytes": "2GiB",
            "redis-flush-db0": "true",
            # No snapshot may add to the CPU time.
            "snapshot-log-bytes": "4GiB",
        }
        command = [program, "serve", *(f"--{name}={value}" for name, value in settings.items())]
        environment = {name: value for name, value in os.environ.items() if not name.startswith("RAFTKV_")}
        with subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log) as process:
            try:
                deadline = time.monotonic() + 30
                while not takes_writes(ports[0]):
                    if process.poll() is not None or time.monotonic() > deadline:
                        sys.exit(f"{program} does not serve:\n{Path(log.name).read_text()[-2000:]}")
                    time.sleep(0.02)
                yield Node(*ports[:3]), process.pid
            finally:
                process.kill()


def takes_writes(port: int) -> bool:
    try:
        Native(port).write(update(BYSTANDER_KEY))
    except (OSError, IndexError, Refused):
        return False
    return True


def cpu_seconds(pid: int) -> float:
    return sum(int(task.read_text().split()[0]) for task in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9


def stand_by(port: int, is_writer: bool, parent: Connection) -> None:
    """Makes small requests until the parent asks for the longest wait."""
    native, longest = Native(port), 0.0
    parent.send("ready")
    while True:
        began = time.monotonic()
        # FLUSHDB removes the key.
        with contextlib.suppress(Refused):
            native.write(update(BYSTANDER_KEY)) if is_writer else native.call(GET, sized(BYSTANDER_KEY), is_local=True)
        longest = max(longest, time.monotonic() - began)
        if parent.poll(BYSTANDER_PAUSE_S * (10 if is_writer else 1)):
            return parent.send(longest)


def measure(program: str, prepare: Prepare, size: int) -> Cost:
    with started(program) as (node, pid):
        work = prepare(node, size)
        bystanders = []
        for is_writer in False, True:
            own, theirs = multiprocessing.Pipe()
            multiprocessing.Process(target=stand_by, args=(node.native, is_writer, theirs), daemon=True).start()
            own.recv()
            bystanders.append(own)
        before = cpu_seconds(pid)
        try:
            work()
        finally:
            used = cpu_seconds(pid) - before
            for bystander in bystanders:
                bystander.send("stop")
            waits = [bystander.recv() for bystander in bystanders]
        return Cost(used, *waits)


def main() -> int:
    if not 2 <= len(sys.argv) <= 3 or not os.path.isfile(sys.argv[1]):
        sys.exit(__doc__)
    chosen = {names: case for names, case in CASES.items() if "".join(sys.argv[2:]) in " ".join(names)}
    if not chosen:
        sys.exit(f"no case has {sys.argv[2]!r} in its port or name")
    print(f"{'':53}{'CPU ms':^16}{'':7}{'longest wait, ms':>18}")
    print(f"{'port':8}{'request':34}{'limit':>11}{'a tenth':>8}{'all':>8}{'ratio':>7}{'read':>10}{'write':>8}")
    failures = 0
    for (port, name), (limit, prepare) in chosen.items():
        print(f"{port:8}{name:34}{limit:>11,}", end="", flush=True)
        try:
            small, large = (measure(os.path.abspath(sys.argv[1]), prepare, size) for size in (limit // 10, limit))
        except (Refused, OSError) as error:
            failures += 1
            print(f"  FAILED: {error}")
            continue
        ratio = large.cpu_s / small.cpu_s
        is_steep = ratio > RATIO_MAX and large.cpu_s > SECONDS_MIN
        failures += is_steep
        times = f"{1000 * small.cpu_s:8.1f}{1000 * large.cpu_s:8.1f}{ratio:7.1f}"
        print(f"{times}{1000 * large.read_wait_s:10.0f}{1000 * large.write_wait_s:8.0f}{'  TOO STEEP' * is_steep}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
