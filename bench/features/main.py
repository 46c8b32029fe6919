#!/usr/bin/env -S python3 -B
"""Times raftkv's features through each interface, at a usual size N and at ten times that, beside etcd or Redis.

Fails if an answer is wrong, or if a row's CPU time grows more than twentyfold and exceeds 0.1 s. A missed goal is
only reported. The data is in TMPDIR. bench/README.md explains the columns.
"""
import argparse
import dataclasses
import json
import os
import resource
import shutil
import signal
import sys

import command_rows  # noqa: F401
import native_rows  # noqa: F401
import redis_rows  # noqa: F401
from limits import LIMITS
from measuring import STOP_SIGNALS, WAIT_GOAL_MS, Cost, measure
from ports import Refused
from rows import ROWS, Row

INTERFACES = "gRPC", "JSON", "native", "Redis", "command"
CPU_RATIO_GOALS = {"etcd": 0.5, "Redis": 2}
# A cost may grow by this factor more than its job, which allows for caches and logarithms.
GROWTH_ALLOWANCE = 2
GROWTH_MAX = 20
# Below this, a growth may be noise, and fails no run.
STEEP_MS_MIN = 100
ROW_TIMEOUT_S = 300
WORST = 10
COLUMNS = "{:8}{:37}{:>8}{:>9}{:>6}{:>6}{:>9}{:>6}{:>6}{:>7}{:>6}{:>6}{:>5}{:>6}{:>6}{:>6}  {}"
GROUPS = f"{'':55}{'CPU time':^21}{'lone call':^21}{'':6}{'MiB at 10 N':^17}{'longest wait, ms':^18}".rstrip()
NAMES = "through,row,N,ms,ratio,10 N,ms,ratio,10 N,growth,node,other,cmd,read,write,other,misses"
HEADING = f"{GROUPS}\n{COLUMNS.format(*NAMES.split(','))}"


@dataclasses.dataclass
class Result:
    row: Row
    # The costs at both sizes. A row without a counterpart has no `others`.
    ours: list[Cost]
    others: list[Cost]

    @property
    def cpu_ratios(self) -> list[float]:
        return [ours.cpu_ms / other.cpu_ms for ours, other in zip(self.ours, self.others, strict=False)]

    @property
    def latency_ratios(self) -> list[float]:
        return [ours.latency_ms / other.latency_ms for ours, other in zip(self.ours, self.others, strict=False)]

    @property
    def growth(self) -> float:
        return self.ours[1].cpu_ms / self.ours[0].cpu_ms

    @property
    def is_steep(self) -> bool:
        return self.growth > GROWTH_MAX and self.ours[1].cpu_ms > STEEP_MS_MIN

    @property
    def misses(self) -> dict[str, float]:
        """Returns the factor by which each goal is missed. A request at its limit has only the goal of growth."""
        factors = {"growth": self.growth / (GROWTH_ALLOWANCE * self.row.growth)}
        if not self.row.runs_once:
            factors["wait"] = longest_wait_ms(self.ours) / WAIT_GOAL_MS
        if self.row.other:
            factors["CPU"] = max(self.cpu_ratios) / CPU_RATIO_GOALS[self.row.other]
        if self.row.other == "etcd":
            factors["lone"] = max(self.latency_ratios)
        return {goal: factor for goal, factor in factors.items() if factor > 1}

    def text(self) -> str:
        usual, large = self.ours
        no_ratios = None, None
        figures: list[float | None] = [
            *(usual.cpu_ms, *(self.cpu_ratios or no_ratios)),
            *(usual.latency_ms, *(self.latency_ratios or no_ratios)),
            self.growth,
            *(large.server_mib, self.others[1].server_mib if self.others else None, large.command_mib),
            max(cost.read_wait_ms for cost in self.ours),
            max(cost.write_wait_ms for cost in self.ours),
            longest_wait_ms(self.others) if self.others else None,
        ]
        misses = ", ".join(f"{goal} {factor:.1f}x" for goal, factor in self.misses.items())
        cells = self.row.interface, self.row.name, f"{self.row.sizes[0]:,}", *map(rounded, figures)
        return COLUMNS.format(*cells, misses + " TOO STEEP" * self.is_steep).rstrip()

    def json(self) -> str:
        derived = {name: getattr(self, name) for name in ("cpu_ratios", "latency_ratios", "growth", "misses")}
        costs = {"raftkv": self.ours, "other": self.others}
        return json.dumps(names_of(self.row) | derived | costs, default=dataclasses.asdict)


def longest_wait_ms(costs: list[Cost]) -> float:
    return max(max(cost.read_wait_ms, cost.write_wait_ms) for cost in costs)


def rounded(figure: float | None) -> str:
    return "-" if figure is None else f"{figure:.{2 if figure < 1 else 1 if figure < 10 else 0}f}"


def names_of(row: Row) -> dict[str, object]:
    return {"interface": row.interface, "row": row.name, "sizes": row.sizes, "beside": row.other}


def parse_arguments() -> tuple[str, list[Row], bool]:
    """Returns the program, the chosen rows, and whether to print JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", metavar="PATH-TO-RAFTKV")
    parser.add_argument("words", metavar="WORD", nargs="*", help="only the rows that have all these words")
    parser.add_argument("--limits", action="store_true", help="instead, run each request at its limit; needs 2 GiB")
    parser.add_argument("-o", "--output", choices=("text", "json"), default="text", help="json: an object per line")
    arguments = parser.parse_intermixed_args()
    if not os.path.isfile(arguments.program) or not os.access(arguments.program, os.X_OK):
        parser.error(f"{arguments.program} is no program")
    rows = known = sorted(LIMITS if arguments.limits else ROWS, key=lambda row: INTERFACES.index(row.interface))
    for word in arguments.words:
        rows = [row for row in rows if word.lower() in f"{row.interface} {row.name}".lower()]
    if not rows:
        print("\n".join(f"{row.interface:8}{row.name}" for row in known), file=sys.stderr)
        parser.error(f"none of these rows has {' and '.join(map(repr, arguments.words))}")
    needs = {"etcd": ["etcd"], "Redis": ["redis-server"], "command": ["etcdctl", "time"]}
    programs = {name for row in rows for part in (row.other, row.interface) for name in needs.get(part or "", [])}
    if not arguments.limits and (missing := sorted(name for name in programs if not shutil.which(name))):
        parser.error(f"install {', '.join(missing)}: sudo .ci/setup etcd-server etcd-client redis-server time")
    return os.path.abspath(arguments.program), rows, arguments.output == "json"


def time_out(*_: object) -> None:
    raise Refused(f"the row has not ended within {ROW_TIMEOUT_S} s")


def show_progress(text: str) -> None:
    if sys.stderr.isatty():
        print(f"\r\033[K{text}", end="", file=sys.stderr, flush=True)


def run(program: str, row: Row, place: str) -> Result:
    show_progress(f"{place}: {row.interface} {row.name}")
    signal.alarm(ROW_TIMEOUT_S)
    try:
        costs = measure(program, row)
    finally:
        signal.alarm(0)
        show_progress("")
    return Result(row, [cost[0] for cost in costs], [other for cost in costs for other in cost[1:]])


def main() -> int:
    program, rows, prints_json = parse_arguments()
    signal.signal(signal.SIGALRM, time_out)
    # These signals end the run through the blocks that stop the servers.
    for stop in STOP_SIGNALS:
        signal.signal(stop, signal.default_int_handler)
    # Some rows have a thousand connections.
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    if not prints_json:
        print(HEADING, flush=True)
    results = []
    for number, row in enumerate(rows, 1):
        try:
            results.append(run(program, row, f"{number} of {len(rows)}"))
            line = results[-1].json() if prints_json else results[-1].text()
        except (Refused, OSError) as error:
            failure = f"{row.interface:8}{row.name:37}FAILED: {error}"
            line = json.dumps(names_of(row) | {"error": str(error)}) if prints_json else failure
        print(line, flush=True)
    missing = sorted((result for result in results if result.misses), key=lambda result: -max(result.misses.values()))
    if not prints_json and missing and len(rows) > WORST:
        print(f"\n{len(missing)} of {len(rows)} rows miss a goal. The worst are:\n{HEADING}")
        print("\n".join(result.text() for result in missing[:WORST]))
    return int(len(results) < len(rows) or any(result.is_steep for result in results))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
    except BrokenPipeError:
        # An ordinary exit would flush the output, and fail again.
        os._exit(141)
