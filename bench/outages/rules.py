"""The pauses that a trial allows, and its other demands. While a majority is well, the cluster must serve."""
import math
from dataclasses import dataclass

from record import Client, Place, Record, Strike

PAUSE_S_MAX = 3.0
# This limit applies where service needs a hand-over, which waits for ten election timeouts, or a member's recovery.
LONG_PAUSE_S_MAX = 20.0


@dataclass(frozen=True)
class Allowance:
    pause_s_max: float
    reason: str


# These faults may pause every client for longer, but only if their victim leads.
ALLOWANCES = {
    "frozen": Allowance(LONG_PAUSE_S_MAX, "a frozen leader yields only after the wait of a hand-over"),
    "lossy": Allowance(LONG_PAUSE_S_MAX, "a leader is not replaced for slow links, and TCP backs off after each loss"),
}
# A follower with one of these faults must not get the role, whatever its priority.
BAR_FROM_LEADING = {"cut-link", "flapping", "slow-syncs", "hung-disk", "full-disk", "starved", "frozen"}


def allowance(record: Record, strike: Strike) -> Allowance | None:
    has_led = strike.target.victim in record.leaders_during(strike.began, strike.ended)
    return ALLOWANCES.get(strike.step.fault) if has_led else None


def is_spared(client: Client, strike: Strike) -> bool:
    """Whether the client has a member without the fault. A cut link is the fault of neither of its ends."""
    return client.member != strike.target.victim or strike.step.fault == "cut-link"


def pause_s_max(record: Record, strike: Strike, client: Client) -> float:
    fault = strike.step.fault
    if not is_spared(client, strike):
        # A member with a new address has no other fault, so it must serve again by itself.
        return LONG_PAUSE_S_MAX if fault == "new-address" else math.inf
    if fault == "cut-link" and client.member in (strike.target.victim, strike.target.neighbour):
        return LONG_PAUSE_S_MAX
    granted = allowance(record, strike)
    return granted.pause_s_max if granted else PAUSE_S_MAX


def periods(record: Record, client: Client) -> list[tuple[float, float, float]]:
    """Returns the beginning and the end of each period, and the longest pause that the client may have in it."""
    first, *others = record.strikes
    of_first = pause_s_max(record, first, client)
    if not others:
        return [(first.began, math.inf, of_first)]
    (second,) = others
    of_both = max(of_first, pause_s_max(record, second, client))
    alone = (first.began, second.began, of_first)
    if first.target.victim == second.target.victim:
        return [alone, (second.began, math.inf, of_both)]
    # Two faulty members leave no majority that is well, until the second one has recovered.
    return [alone, (second.ended, math.inf, max(of_first, LONG_PAUSE_S_MAX))]


def violations(record: Record) -> list[str]:
    if not record.strikes:
        return record.problems
    found = []
    for client in record.clients:
        for began, ended, limit in periods(record, client):
            if (pause := client.longest_pause(began, ended)) > limit:
                errors = [write.error for write in client.writes if write.error and began <= write.answered <= ended]
                cause = f" ({errors[-1][:200]})" if errors else ""
                found.append(f"{client} pauses for {pause:.1f} s, but may for {limit:.0f} s{cause}")
    first = record.strikes[0]
    is_barred = first.step.place == Place.PREFERRED_FOLLOWER and first.step.fault in BAR_FROM_LEADING
    if is_barred and first.target.victim in record.leaders_during(first.began, first.ended):
        found.append("the faulty follower has become the leader")
    return found + record.problems
