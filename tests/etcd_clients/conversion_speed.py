#!/usr/bin/env python3
"""Measures the conversion of a file of etcd. `bench/scripts/conversion` runs it, and explains the figures."""

import argparse
import os
import random
import shutil
import signal
import statistics
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from etcd_members import ETCD, call, wait_until
from move_speed import encode, peak_mib

TRANSACTION_BYTES = 1 << 20
PUTS_PER_TRANSACTION_MAX = 1000
ETCD_FLAGS = (f"--quota-backend-bytes={8 << 30}", f"--max-txn-ops={PUTS_PER_TRANSACTION_MAX}", "--snapshot-count=100")
DATABASE = "member/snap/db"


class Shape(NamedTuple):
    keys: int
    value_bytes: int


class Figures(NamedTuple):
    convert_seconds: float
    serve_seconds: float
    peak_mib: float


SHAPES = (Shape(2_000_000, 16), Shape(51_200, 8192))


@contextmanager
def member(program: str, data: Path, port: int, log: int, *flags: str) -> Iterator["subprocess.Popen[str]"]:
    """Runs a sole member, whose clients use `port`."""
    client = f"http://127.0.0.1:{port}"
    peer = f"http://127.0.0.1:{port + 1}"
    command = [
        "etcd",
        f"--data-dir={data}",
        f"--listen-client-urls={client}",
        f"--advertise-client-urls={client}",
        f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}",
        f"--initial-cluster=default={peer}",
        *flags,
    ]
    with subprocess.Popen(command, executable=program, stdout=log, stderr=subprocess.STDOUT, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_until_serving(endpoint: str) -> None:
    wait_until("the member serves", lambda: call(endpoint, "kv/range", {"key": "AA=="}))


def write_frozen(raftkv: str, data: Path, port: int, shape: Shape) -> None:
    """Has etcd store the keys in random order, so that the order of its file is not that of the keys."""
    endpoint = f"127.0.0.1:{port}"
    numbers = random.Random(0).sample(range(shape.keys), shape.keys)
    step = min(PUTS_PER_TRANSACTION_MAX, TRANSACTION_BYTES // shape.value_bytes)
    with member(ETCD, data, port, subprocess.DEVNULL, *ETCD_FLAGS):
        wait_until_serving(endpoint)
        for first in range(0, shape.keys, step):
            keys = [encode(b"/data/items/%09d" % number) for number in numbers[first : first + step]]
            puts = [{"request_put": {"key": key, "value": encode(os.urandom(shape.value_bytes))}} for key in keys]
            reply = call(endpoint, "kv/txn", {"success": puts})
            assert reply, "etcd has refused a write"
        compaction = {"revision": reply["header"]["revision"], "physical": True}
        assert call(endpoint, "kv/compaction", compaction, 600), "etcd has refused the compaction"
        command = [raftkv, "move", "freeze", "--yes", "--endpoints", endpoint]
        frozen = subprocess.run(command, capture_output=True, text=True, check=False)
        assert frozen.returncode == 0, frozen.stdout + frozen.stderr


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(program: str, frozen: Path, port: int, shape: Shape) -> Figures:
    endpoint = f"127.0.0.1:{port}"
    data = frozen.with_name("run")
    (data / DATABASE).parent.mkdir(parents=True)
    # A takeover never writes to etcd's file.
    os.link(frozen / DATABASE, data / DATABASE)
    with member(program, data, port, subprocess.PIPE) as process:
        log = ""
        for line in process.stdout or ():
            log += line
            if "converted etcd's data" in line:
                break
        assert "converted etcd's data" in log, log
        converted = cpu_seconds(process.pid)
        wait_until_serving(endpoint)
        figures = Figures(converted, cpu_seconds(process.pid), peak_mib(process.pid))
        counted = call(endpoint, "kv/range", {"key": "AA==", "range_end": "AA==", "count_only": True})
        assert int(counted["count"]) == shape.keys, f"{program} has {counted['count']} of {shape.keys} keys"
    shutil.rmtree(data)
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("port", type=int)
    parser.add_argument("percent", type=float)
    parser.add_argument("runs", type=int)
    parser.add_argument("programs", nargs="+")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    frozen = options.directory / "frozen"
    for keys, value_bytes in SHAPES:
        shape = Shape(max(1, round(keys * options.percent / 100)), value_bytes)
        write_frozen(options.programs[0], frozen, options.port, shape)
        runs = [
            [measure(program, frozen, options.port, shape) for program in options.programs] for _ in range(options.runs)
        ]
        shutil.rmtree(frozen)
        print(f"{shape.keys:,} keys with values of {shape.value_bytes:,} bytes; medians of {options.runs} runs")
        print("convert s   serve s  peak MiB  program")
        for program, figures in zip(options.programs, zip(*runs, strict=True), strict=True):
            medians = map(statistics.median, zip(*figures, strict=True))
            print(*(f"{median:9.2f}" for median in medians), f" {program}", flush=True)


if __name__ == "__main__":
    main()
