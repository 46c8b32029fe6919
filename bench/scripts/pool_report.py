"""Summarises the runs of bench/scripts/pool. Each input line is `ALLOCATOR|LOAD|the JSON report of raftkv bench`."""

import json
import sys
from statistics import median

Report = dict[str, float]
Runs = list[tuple[str, Report]]

# The first round has one run with new keys, and one for each range of value sizes.
RUNS_IN_FIRST_ROUND = 4


def figures(runs: Runs, load: str, name: str) -> list[float]:
    return [report[name] for own_load, report in runs if own_load == load]


def summarise(runs: Runs, runs_of_pool: Runs) -> None:
    for load in dict.fromkeys(load for load, _ in runs):
        rates = figures(runs, load, "per_second")
        ratios = [own / pool for own, pool in zip(rates, figures(runs_of_pool, load, "per_second"), strict=True)]
        cpu = median(figures(runs, load, "server_cpu_us_per_op"))
        spread = f"{median(ratios):.2f} [{min(ratios):.2f}-{max(ratios):.2f}]"
        print(f"  {load:<22} {median(rates):>9,.0f} /s, {spread} of pool, {cpu:5.1f} us/op")
    resident = [report["server_resident_bytes"] / 2**20 for _, report in runs]
    first = resident[RUNS_IN_FIRST_ROUND - 1]
    print(f"  resident: {first:.0f} MiB after a round, {resident[-1]:.0f} at the end, {max(resident):.0f} at most")
    print(f"  failed operations: {sum(report['failed'] for _, report in runs)}")


def main() -> None:
    allocators: dict[str, Runs] = {}
    for line in sys.stdin:
        allocator, load, report = line.split("|", 2)
        allocators.setdefault(allocator, []).append((load, json.loads(report)))
    for allocator, runs in allocators.items():
        print(allocator)
        summarise(runs, allocators["pool"])


if __name__ == "__main__":
    main()
