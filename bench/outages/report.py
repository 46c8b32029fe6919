"""The figures of a trial as text."""
import math
from collections.abc import Callable

from record import Client, Place, Record, Strike
from rules import is_spared

# The latency afterwards is the median in this last part of the first fault, when the cluster has adapted to it.
AFTERWARDS_S = 4
SUMMARY_HEADING = f"{'pause s':>9}{'failed':>7}{'ms':>6}{'changes':>8}"


def latency_afterwards(record: Record, client: Client) -> float:
    """Returns milliseconds, or infinity if no write has succeeded."""
    ended = record.strikes[0].ended
    median = client.median_latency(ended - AFTERWARDS_S, ended)
    return math.inf if median is None else 1000 * median


def milliseconds(latency: float) -> str:
    return "never" if latency == math.inf else f"{latency:.0f}"


def place_of(strike: Strike) -> str:
    return "the bucket" if strike.step.place == Place.BUCKET else str(strike.target.victim)


def details(record: Record) -> list[str]:
    """Returns the figures of each client, from the first fault until all are served again."""
    if not record.strikes:
        return []
    began = record.strikes[0].began
    faults = ", ".join(f"{strike.step.fault} at {place_of(strike)}" for strike in record.strikes)
    leaders = ", then ".join(map(str, record.leaders_during(began, math.inf)))
    figures: dict[str, Callable[[Client], str]] = {
        "client@member": str,
        "longest pause s": lambda client: f"{client.longest_pause(began, math.inf):.2f}",
        "failed writes": lambda client: str(len(client.errors(began))),
        "afterwards ms": lambda client: milliseconds(latency_afterwards(record, client)),
    }
    lines = [f"{title:16}" + "".join(f"{of(one):>9}" for one in record.clients) for title, of in figures.items()]
    return [f"{faults}; the leader is {leaders}", *lines]


def summary(record: Record | None, *kinds: str) -> str:
    """Returns the worst figures of the clients of these kinds that have a member without the fault."""
    if record is None or not record.strikes:
        return f"{'-':>9}".ljust(len(SUMMARY_HEADING))
    strike = record.strikes[0]
    clients = [client for client in record.clients if client.kind in kinds and is_spared(record, client, strike)]
    pause = max(client.longest_pause(strike.began, math.inf) for client in clients)
    failed = max(len(client.errors(strike.began)) for client in clients)
    latency = max(latency_afterwards(record, client) for client in clients)
    changes = len(record.leaders_during(strike.began, math.inf)) - 1
    return f"{pause:9.2f}{failed:7}{milliseconds(latency):>6}{changes:8}"


def longest_pause(record: Record, kind: str) -> str:
    """Returns the pause of a client that knows all members."""
    if not record.strikes:
        return "-"
    client = next(client for client in record.clients if client.kind == kind)
    return f"{client.longest_pause(record.strikes[0].began, math.inf):.2f}"
