#!/usr/bin/env -S python3 -B
"""Runs two random faults at once on clusters with TLS, users, priorities and an archive.

A second fault comes and goes while the first one stands. If both strike one member, the limits of main.py apply
throughout. Otherwise the cluster must serve again within 20 s of the second fault's end. No acknowledged write may be
lost, no member may exit, and the archive must go on and be intact. A seed determines the plan, but not the timing.
Needs root, ip, nft and strace.
"""
import argparse
import itertools
import os
import random
import shutil
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import report
import rules
import trial
from faults import FAULTS, Layer
from hosts import HOSTS
from record import Place, Plan, Programs, Step, System

# The first fault outlasts the second one by more than the longest pause that is allowed.
LAST_S = rules.LONG_PAUSE_S_MAX + 5


def draw(seed: int) -> Plan:
    chance = random.Random(seed)
    first = Step(chance.choice(list(FAULTS)), chance.choice([Place.LEADER, Place.FOLLOWER]), LAST_S)
    # A freeze needs every member, so it can only come first.
    fault = chance.choice([name for name, one in FAULTS.items() if one.layer != Layer.FREEZE])
    places = [Place.LEADER, Place.FOLLOWER, Place.SAME, Place.SAME]
    second = Step(fault, chance.choice(places), round(chance.uniform(1, 12), 1))
    priorities = tuple(chance.choice([0, 50, 90]) for _ in HOSTS)
    return Plan(System.PRODUCTION, first, second, round(chance.uniform(0, 12), 1), priorities)


def passes(seed: int, programs: Programs) -> bool:
    plan = draw(seed)
    logs = trial.LOGS / f"seed-{seed}"
    record = trial.run(plan, programs, logs)
    violations = rules.violations(record)
    lines = [f"seed {seed}: {plan.first}, {plan.second} after {plan.delay_s} s, priorities {plan.priorities}"]
    lines += report.details(record)
    if violations:
        again = f"bench/outages/search.py {programs.raftkv} --seed {seed}"
        lines += [*violations, f"FAILED; the logs are in {logs}; repeat it with `{again}`"]
    else:
        shutil.rmtree(logs)
    print("\n    ".join(lines) + "\n", end="", flush=True)
    return not violations


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("raftkv", help="the program")
    parser.add_argument("--seed", type=int, required=True, help="the first seed")
    parser.add_argument("--minutes", type=float, default=0, help="begin further seeds for this long (default: 0)")
    parser.add_argument("--jobs", type=int, default=2 * len(os.sched_getaffinity(0)), help="trials at a time")
    parser.add_argument("--writer", help="a build of bench/examples/outage-writer.rs (default: cargo builds it)")
    arguments = parser.parse_args()
    if not trial.can_run():
        return 0
    writer = arguments.writer or trial.build_writer()
    programs = Programs(os.path.abspath(arguments.raftkv), os.path.abspath(writer))
    deadline = time.monotonic() + 60 * arguments.minutes
    seeds = itertools.count(arguments.seed)

    def search(_job: int) -> list[bool]:
        results = []
        while (seed := next(seeds)) == arguments.seed or time.monotonic() < deadline:
            results.append(passes(seed, programs))
        return results

    with ThreadPoolExecutor(arguments.jobs) as pool:
        results = [result for of_job in pool.map(search, range(arguments.jobs)) for result in of_job]
    print(f"{results.count(False)} of {len(results)} seeds have failed")
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
