#!/usr/bin/env python3
"""Measures a move of three members from etcd to raftkv. `bench/scripts/move` runs it, and explains the figures."""

import argparse
import base64
import itertools
import os
import re
import shutil
import signal
import statistics
import sys
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event
from typing import NamedTuple

from etcd_members import Members, call, wait_until

VALUE_BYTES = 2000
# This is etcd's default limit.
PUTS_PER_TRANSACTION = 128
# Frequent snapshots keep the log short that etcd reads at a start.
FLAGS = (f"--quota-backend-bytes={8 << 30}", "--snapshot-count=100")
COLUMNS = ("check s", "pause s", "freeze s", "swap s", "m0 MiB", "m1 MiB", "m2 MiB")


class Write(NamedTuple):
    key: str
    revision: int
    acknowledged_at: float


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


def store_keys(endpoint: str, keys: int) -> None:
    def put_from(first: int) -> None:
        numbers = range(first, min(first + PUTS_PER_TRANSACTION, keys))
        puts = [{"key": encode(b"data/%09d" % number), "value": encode(os.urandom(VALUE_BYTES))} for number in numbers]
        request = {"success": [{"request_put": put} for put in puts]}
        wait_until("etcd stores the keys", lambda: call(endpoint, "kv/txn", request))

    for first in range(0, keys, PUTS_PER_TRANSACTION):
        put_from(first)


def fill(members: Members, keys: int) -> None:
    members.start_etcd()
    store_keys(members.endpoints[0], keys)
    members.wait_until_serving()


def keep_writing(endpoints: list[str], writes: list[Write], stopped: Event) -> None:
    for number, endpoint in enumerate(itertools.cycle(endpoints)):
        key = encode(b"writer/%d" % number)
        if reply := call(endpoint, "kv/put", {"key": key}, 1):
            writes.append(Write(key, int(reply["header"]["revision"]), time.monotonic()))
        if stopped.wait(0.01):
            return


def verify(endpoint: str, keys: int, writes: list[Write]) -> None:
    own = call(endpoint, "kv/range", {"key": encode(b"writer/"), "range_end": encode(b"writer0")})["kvs"]
    revisions = {pair["key"]: int(pair["mod_revision"]) for pair in own}
    lost = [write for write in writes if revisions.get(write.key) != write.revision]
    assert not lost, f"{endpoint} lacks {len(lost)} acknowledged writes"
    counted = call(endpoint, "kv/range", {"key": encode(b"data/"), "range_end": encode(b"data0"), "count_only": True})
    assert int(counted["count"]) == keys, f"{endpoint} has {counted['count']} of {keys} keys"


def pause_around(revision: int, writes: list[Write]) -> tuple[float, float]:
    """Returns the times of the last write up to this revision, and of the first one after it."""
    last = max(write.acknowledged_at for write in writes if write.revision <= revision)
    first = min(write.acknowledged_at for write in writes if write.revision > revision)
    return last, first


def peak_mib(pid: int) -> float:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1024


def measure(members: Members, keys: int) -> list[float]:
    """Returns a figure for each of COLUMNS."""
    members.start_etcd()
    writes: list[Write] = []
    stopped = Event()
    with ThreadPoolExecutor() as threads:
        writer = threads.submit(keep_writing, members.endpoints, writes, stopped)
        try:
            wait_until("etcd acknowledges a write", lambda: writes)
            began = time.monotonic()
            members.move("check")
            check = time.monotonic() - began
            revision = members.move("freeze", "--yes")["revision"]
            frozen_at = time.monotonic()
            members.kill()
            members.start_raftkv()
            members.wait_until_serving()
            wait_until("raftkv acknowledges a write", lambda: writes[-1].revision > revision)
        finally:
            stopped.set()
        writer.result()
    for endpoint in members.endpoints:
        verify(endpoint, keys, writes)
    last, first = pause_around(revision, writes)
    peaks = [peak_mib(process.pid) for process in members.processes]
    return [check, first - last, frozen_at - last, first - frozen_at, *peaks]


def print_row(label: str, figures: Iterable[float]) -> None:
    print(f"{label:6}", *(f"{figure:9.2f}" for figure in figures), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("raftkv")
    parser.add_argument("directory", type=Path)
    parser.add_argument("port", type=int)
    parser.add_argument("keys", type=lambda text: (2 << 30) // VALUE_BYTES if text == "2gib" else int(text))
    parser.add_argument("runs", type=int)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    filled = options.directory / "filled"
    copy = options.directory / "copy"
    with Members(options.raftkv, filled, options.port, *FLAGS) as members:
        fill(members, options.keys)
        version = call(members.endpoints[0], "maintenance/status", {})["version"]
    print(f"etcd {version} with {options.keys:,} keys of {VALUE_BYTES:,} bytes")
    print("run   ", *(f"{column:>9}" for column in COLUMNS), flush=True)
    rows = []
    for run in range(1, options.runs + 1):
        if run < options.runs:
            shutil.copytree(filled, copy)
        else:
            filled.rename(copy)
        # Otherwise the members' syncs would wait for the copy.
        os.sync()
        with Members(options.raftkv, copy, options.port, *FLAGS) as members:
            rows.append(measure(members, options.keys))
        shutil.rmtree(copy)
        print_row(str(run), rows[-1])
    print_row("median", map(statistics.median, zip(*rows, strict=True)))


if __name__ == "__main__":
    main()
