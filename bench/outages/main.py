#!/usr/bin/env -S python3 -B
"""Measures how long clients pause while one of three members has a fault, for raftkv and for etcd, or one of a pair.

Each row is a fault and the member that it strikes, such as hung/leader. A row fails if a client of raftkv with a
member without the fault pauses for over 3 s, or for over 20 s behind a cut link. rules.py has the other demands, and
the exceptions. A row such as pair/hung/leader has two voters and a witness in MinIO. Needs root, etcd, ip, nft, strace
and micromamba.
"""
import argparse
import dataclasses
import fnmatch
import math
import os
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import report
import rules
import trial
from faults import FAULTS, LEADER_FAULTS, MEMBER_FAULTS, PAIR_FAULTS, WITNESS_FAULTS, Fault, Layer
from record import Place, Plan, Programs, Record, Step, System

# A fault stands for the longer time where a hand-over may follow: that outlasts the longer limit, and a doubled wait.
# So does one of the witness, which the members inspect only every 10 s.
SHORT_S = 10
LONG_S = 25
NATIVE_CLIENTS = ["cli", "rust", "rust-0.5"]
PLAIN_PLACES = [Place.LEADER, Place.FOLLOWER]


def seconds_of(fault: Fault) -> float:
    return LONG_S if fault.is_partial or fault.layer == Layer.WITNESS else SHORT_S


def all_rows() -> list[Plan]:
    """Returns raftkv's plan of each row."""
    rows = []
    for place in *PLAIN_PLACES, Place.PREFERRED_LEADER, Place.PREFERRED_FOLLOWER:
        for name, fault in MEMBER_FAULTS.items():
            if place != Place.PREFERRED_FOLLOWER or fault.is_partial:
                rows.append(Plan(System.RAFTKV, Step(name, place, seconds_of(fault))))
    for name, fault in LEADER_FAULTS.items():
        rows.append(Plan(System.RAFTKV, Step(name, Place.LEADER, seconds_of(fault))))
    of_pair = [(name, place) for place in (*PLAIN_PLACES, Place.PREFERRED_LEADER) for name in MEMBER_FAULTS]
    of_pair += [(name, place) for place in PLAIN_PLACES for name in PAIR_FAULTS]
    for name, fault in WITNESS_FAULTS.items():
        of_pair += [(name, place) for place in ([Place.BUCKET] if fault.strikes_bucket else PLAIN_PLACES)]
    for name, place in of_pair:
        step = Step(name, place, seconds_of(FAULTS[name]))
        rows.append(Plan(System.RAFTKV, step, priorities=(50, 50), is_pair=True))
    return rows


def of_etcd(row: Plan) -> Plan:
    return dataclasses.replace(row, system=System.ETCD)


def plans_of(row: Plan, with_etcd: bool) -> list[Plan]:
    applies = not row.is_pair and FAULTS[row.first.fault].applies_to_etcd and row.first.place in PLAIN_PLACES
    return [row, of_etcd(row)] if with_etcd and applies else [row]


def logs_of(plan: Plan) -> Path:
    return trial.LOGS / f"{plan.row.replace('/', '-')}-{plan.system.value}"


def print_trial(plan: Plan, record: Record) -> None:
    # etcd's pauses are only there for comparison.
    remarks = rules.violations(record) if plan.system == System.RAFTKV else record.problems
    if remarks:
        remarks = [*remarks, f"the logs are in {logs_of(plan)}"]
    else:
        shutil.rmtree(logs_of(plan))
    print(f"{plan.row}, {plan.system.value}", *report.details(record), *remarks, sep="\n    ", flush=True)


def print_table(rows: list[Plan], records: dict[Plan, Record]) -> None:
    print("\nThese are the worst figures of the clients at members without the fault, and the changes of leader.\n")
    width = len(report.SUMMARY_HEADING)
    print(f"{'':36}{'etcd':^{width}}{'raftkv, etcd and Redis ports':>{width}}{'raftkv, pause s':>27}")
    print(f"{'row':36}{report.SUMMARY_HEADING * 2}" + "".join(f"{kind:>9}" for kind in NATIVE_CLIENTS))
    reasons = []
    for row in rows:
        ours = records[row]
        figures = report.summary(records.get(of_etcd(row)), "etcd") + report.summary(ours, "etcd", "redis")
        figures += "".join(f"{report.longest_pause(ours, kind):>9}" for kind in NATIVE_CLIENTS)
        print(f"{row.row:36}{figures}{'  FAILED' * bool(rules.violations(ours))}")
        if ours.strikes and (allowance := rules.allowance(ours, ours.strikes[0])):
            limit = "while it stands" if allowance.pause_s_max == math.inf else f"for {allowance.pause_s_max:.0f} s"
            reasons.append(f"{row.row} may pause {limit}: {allowance.reason}.")
    print("", *reasons, sep="\n")


def described(title: str, faults: dict[str, Fault]) -> str:
    return f"the faults of {title}:\n" + "".join(f"  {name:17}{one.description}\n" for name, one in faults.items())


def main() -> int:
    groups = {
        "a member": MEMBER_FAULTS,
        "the leader of three": LEADER_FAULTS,
        "the member of a pair": PAIR_FAULTS,
        "a witness": WITNESS_FAULTS,
    }
    faults = "\n".join(described(title, group) for title, group in groups.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=faults, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("raftkv", help="the program")
    parser.add_argument("rows", nargs="*", help="rows or patterns, such as 'hung/*' or 'pair/*' (default: all)")
    parser.add_argument("--jobs", type=int, default=3 * len(os.sched_getaffinity(0)), help="trials at a time")
    parser.add_argument("--without-etcd", action="store_true")
    parser.add_argument("--writer", help="a build of bench/examples/outage-writer.rs (default: cargo builds it)")
    arguments = parser.parse_intermixed_args()
    names = [row.row for row in all_rows()]
    for pattern in arguments.rows:
        if not fnmatch.filter(names, pattern):
            parser.error(f"no row matches {pattern!r}; the rows are {', '.join(names)}")
    rows = [row for row in all_rows() if any(fnmatch.fnmatch(row.row, one) for one in arguments.rows or ["*"])]
    if not trial.can_run(*[] if arguments.without_etcd else ["etcd"]):
        return 0
    writer = arguments.writer or trial.build_writer()
    minio = trial.provide_minio() if any(row.is_pair for row in rows) else None
    programs = Programs(os.path.abspath(arguments.raftkv), os.path.abspath(writer), minio)
    rows = [row for row in rows if minio or not row.is_pair]

    plans = [plan for row in rows for plan in plans_of(row, not arguments.without_etcd)]
    records = {}
    with ThreadPoolExecutor(arguments.jobs) as pool:
        results = pool.map(lambda plan: trial.run(plan, programs, logs_of(plan)), plans)
        for plan, record in zip(plans, results, strict=True):
            print_trial(plan, record)
            records[plan] = record
    print_table(rows, records)
    return int(any(rules.violations(records[row]) for row in rows))


if __name__ == "__main__":
    sys.exit(main())
