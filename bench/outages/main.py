#!/usr/bin/env -S python3 -B
"""Measures how long clients pause while one of three members has a fault, for raftkv and for etcd.

Each row is a fault and the member that it strikes, such as hung/leader. A row fails if a client of raftkv with a
member without the fault pauses for over 3 s, or for over 20 s behind a cut link. rules.py has the other demands, and
the exceptions. Needs root, etcd, ip, nft and strace.
"""
import argparse
import fnmatch
import os
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import report
import rules
import trial
from faults import FAULTS
from record import Place, Plan, Programs, Record, Step, System

# A fault stands for the longer time where a hand-over may follow: that outlasts the longer limit, and a doubled wait.
SHORT_S = 10
LONG_S = 25
NATIVE_CLIENTS = ["cli", "rust", "rust-0.5"]
PLAIN_PLACES = [Place.LEADER, Place.FOLLOWER]


def all_rows() -> list[Step]:
    rows = []
    for place in *PLAIN_PLACES, Place.PREFERRED_LEADER, Place.PREFERRED_FOLLOWER:
        for name, fault in FAULTS.items():
            if place != Place.PREFERRED_FOLLOWER or fault.is_partial:
                rows.append(Step(name, place, LONG_S if fault.is_partial else SHORT_S))
    return rows


def plans_of(row: Step, with_etcd: bool) -> list[Plan]:
    has_etcd = with_etcd and FAULTS[row.fault].applies_to_etcd and row.place in PLAIN_PLACES
    return [Plan(System.RAFTKV, row), *[Plan(System.ETCD, row)] * has_etcd]


def logs_of(plan: Plan) -> Path:
    return trial.LOGS / f"{plan.first.fault}-{plan.first.place.value}-{plan.system.value}"


def print_trial(plan: Plan, record: Record) -> None:
    # etcd's pauses are only there for comparison.
    remarks = rules.violations(record) if plan.system == System.RAFTKV else record.problems
    if remarks:
        remarks = [*remarks, f"the logs are in {logs_of(plan)}"]
    else:
        shutil.rmtree(logs_of(plan))
    print(f"{plan.first}, {plan.system.value}", *report.details(record), *remarks, sep="\n    ", flush=True)


def print_table(rows: list[Step], records: dict[Plan, Record]) -> None:
    print("\nThese are the worst figures of the clients at members without the fault, and the changes of leader.\n")
    width = len(report.SUMMARY_HEADING)
    print(f"{'':31}{'etcd':^{width}}{'raftkv, etcd and Redis ports':>{width}}{'raftkv, pause s':>27}")
    print(f"{'row':31}{report.SUMMARY_HEADING * 2}" + "".join(f"{kind:>9}" for kind in NATIVE_CLIENTS))
    reasons = []
    for row in rows:
        ours = records[Plan(System.RAFTKV, row)]
        figures = report.summary(records.get(Plan(System.ETCD, row)), "etcd") + report.summary(ours, "etcd", "redis")
        figures += "".join(f"{report.longest_pause(ours, kind):>9}" for kind in NATIVE_CLIENTS)
        print(f"{row!s:31}{figures}{'  FAILED' * bool(rules.violations(ours))}")
        if ours.strikes and (allowance := rules.allowance(ours, ours.strikes[0])):
            reasons.append(f"{row} may pause for {allowance.pause_s_max:.0f} s: {allowance.reason}.")
    print("", *reasons, sep="\n")


def main() -> int:
    faults = "the faults of a member:\n" + "\n".join(f"  {name:13}{one.description}" for name, one in FAULTS.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=faults, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("raftkv", help="the program")
    parser.add_argument("rows", nargs="*", help="rows or patterns, such as 'hung/*' or '*/leader' (default: all)")
    parser.add_argument("--jobs", type=int, default=3 * len(os.sched_getaffinity(0)), help="trials at a time")
    parser.add_argument("--without-etcd", action="store_true")
    parser.add_argument("--writer", help="a build of bench/examples/outage-writer.rs (default: cargo builds it)")
    arguments = parser.parse_intermixed_args()
    for pattern in arguments.rows:
        if not fnmatch.filter(map(str, all_rows()), pattern):
            parser.error(f"no row matches {pattern!r}; the rows are {', '.join(map(str, all_rows()))}")
    rows = [row for row in all_rows() if any(fnmatch.fnmatch(str(row), one) for one in arguments.rows or ["*"])]
    if not trial.can_run(*[] if arguments.without_etcd else ["etcd"]):
        return 0
    writer = arguments.writer or trial.build_writer()
    programs = Programs(os.path.abspath(arguments.raftkv), os.path.abspath(writer))

    plans = [plan for row in rows for plan in plans_of(row, not arguments.without_etcd)]
    records = {}
    with ThreadPoolExecutor(arguments.jobs) as pool:
        results = pool.map(lambda plan: trial.run(plan, programs, logs_of(plan)), plans)
        for plan, record in zip(plans, results, strict=True):
            print_trial(plan, record)
            records[plan] = record
    print_table(rows, records)
    return int(any(rules.violations(records[Plan(System.RAFTKV, row)]) for row in rows))


if __name__ == "__main__":
    sys.exit(main())
