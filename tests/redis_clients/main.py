"""Tests of the Redis port with unmodified clients. Run them through .ci/redis, which installs the clients."""

import argparse
import shlex
import signal
import sys
import time

import benchmark
import differential
import failover
import matrix
import outage
import programs
import report
from libraries import LIBRARIES

TESTS = {
    "open": matrix.run_open,
    "password": matrix.run_password,
    "tls": matrix.run_tls,
    "failover": failover.run,
    "outage": outage.run,
    "programs": programs.run,
    "differential": differential.run,
}
PARTS = {**TESTS, "benchmark": benchmark.run}


def parse():
    parser = argparse.ArgumentParser(prog=".ci/redis", description=__doc__, allow_abbrev=False)
    parser.add_argument("raftkv")
    parser.add_argument("parts", nargs="*", help=f"of {', '.join(PARTS)}; default: all but benchmark")
    parser.add_argument("--full", action="store_true", help="all libraries, and 100,000 sequences")
    parser.add_argument("--library", action="append", choices=[library.name for library in LIBRARIES], help="only this one; may be repeated")
    parser.add_argument("--seed", type=int, default=0, help="differential: seed of the first sequence")
    parser.add_argument("--sequences", type=int, help="differential: number of sequences")
    parser.add_argument("--turns", type=int, default=3, help="benchmark: runs per server")
    parser.add_argument("--requests", type=int, default=100_000, help="benchmark: requests per test without pipelining")
    parser.add_argument("--serve-flags", type=shlex.split, default=[], help="benchmark: flags for `raftkv serve`, as --serve-flags='...'")
    options = parser.parse_intermixed_args()
    if unknown := set(options.parts) - PARTS.keys():
        parser.error(f"no part {', '.join(unknown)}; there are {', '.join(PARTS)}")
    names = options.library or [library.name for library in LIBRARIES if library.in_gate or options.full]
    options.libraries = [library for library in LIBRARIES if library.name in names]
    options.sequences = options.sequences or (100_000 if options.full else 2_000)
    return options


def main():
    options = parse()
    # Unwinding stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    for part in options.parts or TESTS:
        start = time.monotonic()
        PARTS[part](options)
        print(f"--- {part}: {time.monotonic() - start:.0f} s")
    if report.failed:
        sys.exit("\n  ".join([f"{len(report.failed)} checks failed:", *report.failed]))


if __name__ == "__main__":
    main()
