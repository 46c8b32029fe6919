"""The pauses that a trial allows, and its other demands. While a majority is well, the cluster must serve."""
import math
from dataclasses import dataclass

from faults import CLAIM_AFTER_S, FAULTS, Layer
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
CUT_LINKS = {"cut-link", "cut-and-slow"}
# A follower with one of these faults must not get the role, whatever its priority.
BAR_FROM_LEADING = {"cut-link", "flapping", "slow-syncs", "hung-disk", "full-disk", "starved", "frozen"}

# A pair sees these faults at once, so it has less time for them.
PAIR_PAUSES_S_MAX = {"stopped": 0.5, "killed": 1.0}
# No write waits for the witness. This limit is below the latency of the slow bucket, and allows for a busy machine.
WITNESS_PAUSE_S_MAX = 0.5
# Each write of a pair needs both members, so these faults pause every client, whichever member leads.
PAIR_ALLOWANCES = {
    "lossy": Allowance(LONG_PAUSE_S_MAX, "a member is not demoted for slow links, and TCP backs off after each loss"),
    "hung-disk": Allowance(5 + PAUSE_S_MAX, "a disk counts as hung after 5 s"),
    "stalled": Allowance(8 + PAUSE_S_MAX, "a stall lasts from the second slow sync on, and is tolerated for 4 s"),
    "power-cut": Allowance(CLAIM_AFTER_S + PAUSE_S_MAX, "the survivor waits for `witness-claim-after`"),
    "full-disk": Allowance(math.inf, "a full disk is no reason to go on alone"),
}


def allowance(record: Record, strike: Strike) -> Allowance | None:
    if record.is_pair:
        return PAIR_ALLOWANCES.get(strike.step.fault)
    has_led = strike.target.victim in record.leaders_during(strike.began, strike.ended)
    return ALLOWANCES.get(strike.step.fault) if has_led else None


def strikes_witness(strike: Strike) -> bool:
    return FAULTS[strike.step.fault].layer == Layer.WITNESS


def is_spared(record: Record, client: Client, strike: Strike) -> bool:
    """Whether the client has a member without the fault."""
    if strike.step.fault in CUT_LINKS:
        # A cut link is the fault of neither of its ends, but only one member of a pair can go on.
        return not record.is_pair or client.member in (None, record.leaders_during(strike.began, strike.ended)[-1])
    return client.member != strike.target.victim or strikes_witness(strike)


def pause_s_max_of_pair(strike: Strike, client: Client) -> float:
    fault = strike.step.fault
    if strikes_witness(strike):
        return WITNESS_PAUSE_S_MAX
    if fault == "slow-syncs" and client.kind == "rust-0.5":
        # Each write waits for the slow member's sync, which alone takes this client's whole timeout.
        return math.inf
    return PAIR_PAUSES_S_MAX.get(fault, PAUSE_S_MAX)


def pause_s_max(record: Record, strike: Strike, client: Client) -> float:
    fault = strike.step.fault
    if not is_spared(record, client, strike):
        # A member with a new address has no other fault, so it must serve again by itself.
        return LONG_PAUSE_S_MAX if fault == "new-address" else math.inf
    if granted := allowance(record, strike):
        return granted.pause_s_max
    if record.is_pair:
        return pause_s_max_of_pair(strike, client)
    if fault in CUT_LINKS and client.member in (strike.target.victim, strike.target.neighbour):
        return LONG_PAUSE_S_MAX
    return PAUSE_S_MAX


def is_alone_before(first: Strike, second: Strike) -> bool:
    """Whether the first fault has made the other member of a pair the sole voter before the second one begins."""
    is_total = not strikes_witness(first) and not FAULTS[first.step.fault].is_partial
    return is_total and second.began - first.began > PAUSE_S_MAX


def pair_survives(record: Record, first: Strike, second: Strike) -> bool:
    """Whether a pair must serve during both faults, by the table of failures in docs/operating/pair.md."""
    if strikes_witness(second):
        return strikes_witness(first) or is_alone_before(first, second)
    if first.step.place == Place.BUCKET or first.target.victim != second.target.victim:
        return False
    # Both faults strike one member. After some faults of the network, that may be the one that is alone.
    may_win = FAULTS[first.step.fault].layer == Layer.NETWORK and FAULTS[first.step.fault].is_partial
    if may_win:
        return first.target.victim not in record.leaders_during(second.began, second.ended)
    return True


def pair_resumes(first: Strike, second: Strike) -> float:
    """Returns the time from which a pair must recover, if it does not survive both faults."""
    # A member that has just started does not claim. It leads only with the other one, or if it was alone before.
    has_restarted = second.step.fault in ("killed", "stopped")
    needs_other = has_restarted and not strikes_witness(first) and not is_alone_before(first, second)
    return first.ended if needs_other else second.ended


def periods(record: Record, client: Client) -> list[tuple[float, float, float]]:
    """Returns the beginning and the end of each period, and the longest pause that the client may have in it."""
    first, *others = record.strikes
    of_first = pause_s_max(record, first, client)
    if not others:
        return [(first.began, math.inf, of_first)]
    (second,) = others
    of_both = max(of_first, pause_s_max(record, second, client))
    alone = (first.began, second.began, of_first)
    if record.is_pair:
        if pair_survives(record, first, second):
            # A fault of a member can delay the report by which a stop or a kill is noticed at once.
            is_only_witness = strikes_witness(first) and strikes_witness(second)
            return [alone, (second.began, math.inf, of_both if is_only_witness else max(of_both, PAUSE_S_MAX))]
        # A pair that has lost its witness or its sole voter may stop.
        return [alone, (pair_resumes(first, second), math.inf, max(of_first, LONG_PAUSE_S_MAX))]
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
                found.append(f"{client} pauses for {pause:.2f} s, but may for {limit:g} s{cause}")
    first = record.strikes[0]
    is_barred = first.step.place == Place.PREFERRED_FOLLOWER and first.step.fault in BAR_FROM_LEADING
    if is_barred and first.target.victim in record.leaders_during(first.began, first.ended):
        found.append("the faulty follower has become the leader")
    return found + record.problems
