#!/usr/bin/env -S python3 -B
"""Runs two random faults at once on clusters with TLS, users, priorities and an archive.

A second fault comes and goes while the first one stands. If both strike one member, the limits of main.py apply
throughout. Otherwise the cluster must serve again within 20 s of the second fault's end. No acknowledged write may be
lost, no member may exit, and the archive must go on and be intact. A seed determines the plan, but not the timing.

An even seed has three voters. An odd one has a pair with a witness, and a third of its faults strike the witness. Where
docs/operating/pair.md says that a pair does not serve, it must only recover. In the end it must fail over again.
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
from faults import FAULTS, MEMBER_FAULTS, WITNESS_FAULTS, Layer
from record import Place, Plan, Programs, Step, System

# The first fault outlasts the second one by more than the longest pause that is allowed.
LAST_S = rules.LONG_PAUSE_S_MAX + 5


def is_of_pair(seed: int) -> bool:
    return seed % 2 == 1


def draw_step(chance: random.Random, is_pair: bool, places: list[Place], seconds: float) -> Step:
    faults = WITNESS_FAULTS if is_pair and chance.random() < 1 / 3 else MEMBER_FAULTS
    # A freeze needs every member, so it can only come first.
    is_first = Place.SAME not in places
    fault = chance.choice([name for name, one in faults.items() if is_first or one.layer != Layer.FREEZE])
    return Step(fault, Place.BUCKET if FAULTS[fault].strikes_bucket else chance.choice(places), seconds)


def draw(seed: int) -> Plan:
    chance = random.Random(seed)
    is_pair = is_of_pair(seed)
    first = draw_step(chance, is_pair, [Place.LEADER, Place.FOLLOWER], LAST_S)
    places = [Place.LEADER, Place.FOLLOWER, Place.SAME, Place.SAME]
    second = draw_step(chance, is_pair, places, round(chance.uniform(1, 12), 1))
    priorities = tuple(chance.choice([0, 50, 90]) for _ in range(2 if is_pair else 3))
    return Plan(System.PRODUCTION, first, second, round(chance.uniform(0, 12), 1), priorities, is_pair)


def passes(seed: int, programs: Programs) -> bool:
    plan = draw(seed)
    logs = trial.LOGS / f"seed-{seed}"
    record = trial.run(plan, programs, logs)
    violations = rules.violations(record)
    lines = [f"seed {seed}: {plan.row}, {plan.second} after {plan.delay_s} s, priorities {plan.priorities}"]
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
    parser.add_argument("--only-pairs", action="store_true", help="skip the even seeds")
    parser.add_argument("--writer", help="a build of bench/examples/outage-writer.rs (default: cargo builds it)")
    arguments = parser.parse_args()
    if not trial.can_run():
        return 0
    writer = arguments.writer or trial.build_writer()
    programs = Programs(os.path.abspath(arguments.raftkv), os.path.abspath(writer), trial.provide_minio())
    if programs.minio is None:
        return 0
    deadline = time.monotonic() + 60 * arguments.minutes
    first_seed = arguments.seed | 1 if arguments.only_pairs else arguments.seed
    seeds = itertools.count(first_seed, 2 if arguments.only_pairs else 1)

    def search(_job: int) -> list[bool]:
        results = []
        while (seed := next(seeds)) == first_seed or time.monotonic() < deadline:
            results.append(passes(seed, programs))
        return results

    with ThreadPoolExecutor(arguments.jobs) as pool:
        results = [result for of_job in pool.map(search, range(arguments.jobs)) for result in of_job]
    print(f"{results.count(False)} of {len(results)} seeds have failed")
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
