//! Decides when a leader yields to a voter that outranks it (C-313). `raft/succession.rs` has the ranks.
//!
//! A claim must last for ten election timeouts. That wait doubles whenever a hand-over may have been in vain, so that
//! no fault makes the role flap:
//!
//! - For priority, the doubt falls on the preferred node. Any node may be the next leader, so each one counts how often
//!   that node has not kept the role.
//! - For a fault of the leader, the doubt falls on the fault, which may follow the role. Each node counts how often it
//!   has yielded for one.
//!
//! An urgent claim skips the first ten timeouts of its wait, so its first hand-over begins at once.

use std::collections::BTreeMap;

use base::time::{Span, Time};
use protocol::{NodeId, Term};
use raft::{Claim, LeaderFault, Raft};

use super::Members;
use crate::replica::appender::Appender;
use crate::replica::disks::Disks;
use crate::replica::published::{Awaited, PreferredVoter};
use crate::replica::{Effects, Settings};

/// A claim must have lasted for this many election timeouts.
const STEADY_TIMEOUTS: u64 = 10;
/// That wait grows to 2,560 election timeouts.
const DOUBLINGS_MAX: u32 = 8;
/// A node that has led for this many election timeouts has kept the role.
const KEPT_TIMEOUTS: u64 = 600;
/// A node forgets that it has yielded for faults after this many of its waits, but not before [`KEPT_TIMEOUTS`]. A
/// fault that follows the role comes back sooner, after the wait of one other node.
const QUIET_WAITS: u64 = 4;
const REVIEW_INTERVAL: Span = Span::millis(100);

#[derive(Debug, Default)]
pub(super) struct Yielding {
    /// The newest leader that this node has known.
    reign: Option<Reign>,
    /// The failed hand-overs to each preferred node, and its short reigns, since it has last kept the role.
    setbacks: BTreeMap<NodeId, u32>,
    /// How often this node has lately yielded for a fault, and when it last did.
    reliefs: (u32, Time),
    /// Leader only: the claims that have held at each review since this time, which is in this term.
    claimed: BTreeMap<(NodeId, Ground), Time>,
    /// Leader only: the voters of higher priority, as of the last review.
    preferred: Vec<PreferredVoter>,
    next_review: Time,
}

/// The part of a claim that has a wait of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ground {
    Fault,
    Priority,
}

#[derive(Clone, Copy, Debug)]
struct Reign {
    leader: NodeId,
    term: Term,
    since: Time,
    /// As last known. A node that is gone has no report.
    priority: u8,
}

impl Yielding {
    pub(super) fn add_setback(&mut self, node: NodeId) {
        let setbacks = self.setbacks.entry(node).or_default();
        *setbacks = doubled(*setbacks);
    }

    /// Follows the leaders. One that is soon succeeded by a node of lower priority has a setback, unless it was
    /// stopped.
    fn observe(&mut self, now: Time, raft: &Raft, disks: &Disks, timeout: Span) {
        let Some(leader) = raft.leader() else { return };
        let mut reign = Reign { leader, term: raft.term(), since: now, priority: raft.suitability_of(leader).priority };
        match self.reign {
            Some(known) if known.term == reign.term => {
                reign.since = known.since;
                reign.priority = reign.priority.max(known.priority);
            }
            Some(ended) => {
                self.claimed.clear();
                if now.since(ended.since) >= timeout.times(KEPT_TIMEOUTS) {
                    self.setbacks.remove(&ended.leader);
                } else if ended.priority > reign.priority && !disks.has_announced_stop(ended.leader, ended.since) {
                    self.add_setback(ended.leader);
                }
            }
            None => {}
        }
        self.reign = Some(reign);
    }

    /// Leader only: renews the claims, and returns the best one that has lasted for long enough.
    fn review(&mut self, now: Time, raft: &Raft, timeout: Span) -> Option<(Claim, Ground)> {
        let (reliefs, relieved_at) = self.reliefs;
        if now.since(relieved_at) >= timeout.times(KEPT_TIMEOUTS.max(QUIET_WAITS * (STEADY_TIMEOUTS << reliefs))) {
            self.reliefs.0 = 0;
        }
        let before = std::mem::take(&mut self.claimed);
        let mut steady = None;
        for claim in raft.claims(now) {
            for ground in grounds(&claim, raft) {
                let since = before.get(&(claim.node, ground)).copied().unwrap_or(now);
                self.claimed.insert((claim.node, ground), since);
                let has_lasted = now >= since + self.wait(&claim, ground, timeout);
                steady = steady.or(has_lasted.then_some((claim, ground)));
            }
        }
        steady
    }

    fn wait(&self, claim: &Claim, ground: Ground, timeout: Span) -> Span {
        timeout.times(match ground {
            Ground::Fault if claim.is_urgent => (STEADY_TIMEOUTS << self.reliefs.0) - STEADY_TIMEOUTS,
            Ground::Fault => STEADY_TIMEOUTS << self.reliefs.0,
            Ground::Priority => STEADY_TIMEOUTS << self.setbacks.get(&claim.node).copied().unwrap_or(0),
        })
    }

    /// Leader only: what each voter of higher priority waits for. Call this after a review.
    fn list_preferred(&self, now: Time, raft: &Raft, timeout: Span) -> Vec<PreferredVoter> {
        let claimant = |claim @ Claim { node, .. }| {
            let due = |since: &Time| Awaited::Time {
                due: *since + self.wait(&claim, Ground::Priority, timeout),
                is_doubled: self.setbacks.get(&node).is_some_and(|setbacks| *setbacks > 0),
            };
            let awaits = self.claimed.get(&(node, Ground::Priority)).map_or(Awaited::ChangeOfMembers, due);
            PreferredVoter { node, awaits }
        };
        // Only the best claim is listed, because the role does not stay with another.
        let best = raft.claims(now).find(|claim| claim.has_higher_priority).map(claimant);
        let barred = raft.obstacles(now).map(|(node, why)| PreferredVoter { node, awaits: Awaited::EndOf(why) });
        barred.chain(best).collect()
    }
}

impl Members {
    /// Begins a transfer if a voter has outranked this leader for long enough. Returns whether
    /// [`Members::preferred_voters`] has changed.
    #[inline]
    pub fn yield_if_outranked(
        &mut self,
        now: Time,
        appender: &mut Appender<'_>,
        disks: &mut Disks,
        settings: &Settings,
        effects: &mut Effects,
    ) -> bool {
        let timeout = settings.tuning.election_timeout_min;
        self.yielding.observe(now, appender.raft, disks, timeout);
        if !appender.raft.is_leader() || disks.condition().own.is_stopping {
            return !std::mem::take(&mut self.yielding.preferred).is_empty();
        }
        if now < self.yielding.next_review || self.is_handing_over() {
            return false;
        }
        self.yielding.next_review = now + REVIEW_INTERVAL;
        let steady = self.yielding.review(now, appender.raft, timeout);
        let preferred = self.yielding.list_preferred(now, appender.raft, timeout);
        // An idle disk shows that it is slow or stalled only when it is probed.
        if let Some((claim, ground)) = steady.filter(|_| !disks.must_await_check(now, appender.raft)) {
            self.yield_to(now, claim, ground, appender, effects);
        }
        let has_changed = preferred != self.yielding.preferred;
        self.yielding.preferred = preferred;
        has_changed
    }

    pub fn preferred_voters(&self) -> &[PreferredVoter] {
        &self.yielding.preferred
    }

    fn yield_to(
        &mut self,
        now: Time,
        claim: Claim,
        ground: Ground,
        appender: &mut Appender<'_>,
        effects: &mut Effects,
    ) {
        let Claim { node, relieves, .. } = claim;
        if !self.hand_over_for_claim(now, node, ground, appender) {
            return;
        }
        // If the transfer fails, another voter's claim is then the older one.
        self.yielding.claimed.retain(|(claimant, _), _| *claimant != node);
        if ground == Ground::Fault {
            self.yielding.reliefs = (doubled(self.yielding.reliefs.0), now);
        }
        let why = match relieves.filter(|_| ground == Ground::Fault) {
            None => "which has a higher leader-priority",
            Some(LeaderFault::Frozen) => "because this node is frozen, and a majority is not",
            Some(LeaderFault::Unreachable) => "because this node does not listen at its client address",
            Some(LeaderFault::CutLink) => "which reaches a running voter that this node does not",
        };
        effects.notices.push(format!("handing over leadership to node {node}, {why}"));
        if ground == Ground::Fault && relieves == Some(LeaderFault::Frozen) {
            let text = "writes will be accepted again, so a file from `raftkv move back` is outdated. Run `raftkv move \
                        cancel` to end the freeze on this node too";
            effects.warnings.push(text.to_owned());
        }
        effects.more = true;
    }
}

/// The grounds of a claim that count now. None does during a change of the members, because the reports name voters
/// by their positions. Priority also waits for a new voter, whose catching up would begin again under another leader.
fn grounds(claim: &Claim, raft: &Raft) -> impl Iterator<Item = Ground> {
    let is_settled = raft.is_configuration_committed();
    let awaits_voter = raft.configuration().learners.iter().any(|learner| learner.is_to_vote);
    let fault = (is_settled && claim.relieves.is_some()).then_some(Ground::Fault);
    let priority = (is_settled && claim.has_higher_priority && !awaits_voter).then_some(Ground::Priority);
    fault.into_iter().chain(priority)
}

fn doubled(doublings: u32) -> u32 {
    DOUBLINGS_MAX.min(doublings + 1)
}
