//! Decides when a leader yields to a voter that outranks it. `succession` has the ranks.
//!
//! A voter must have been a contender for ten election timeouts within the leader's term, and the disks are checked
//! first. That wait doubles whenever a hand-over may have been in vain, so that no fault makes the role flap:
//!
//! - For priority, the doubt falls on the preferred node. Any node may be the next leader, so each one counts how often
//!   that node has not kept the role.
//! - For a fault of the leader, the doubt falls on the fault, which may follow the role. Each node counts how often it
//!   has yielded for one.
//!
//! An urgent hand-over skips the first ten timeouts of its wait, which is thus 0, then 10, 30, 70 and so on. No leader
//! yields while it stops, or while a change of members is uncommitted.

use std::collections::BTreeMap;

use base::time::{Span, Time};
use protocol::{NodeId, Term};
use raft::Raft;

use super::Leadership;
use super::succession::{Contender, LeaderFault, Succession};
use crate::replica::appender::Appender;
use crate::replica::disks::Disks;
use crate::replica::published::{Awaited, PreferredVoter};
use crate::replica::{Effects, Settings};

/// A voter must have been a contender for this many election timeouts.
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
    tenure: Option<Tenure>,
    /// The failed hand-overs to each preferred node, and its short tenures, since it has last kept the role.
    setbacks: BTreeMap<NodeId, u32>,
    /// How often this node has lately yielded for a fault.
    reliefs: u32,
    /// When it last did.
    relieved_at: Time,
    /// Leader only: the reasons that have held at each review since this time, which is in this term.
    held_since: BTreeMap<(NodeId, HandOverReason), Time>,
    /// Leader only: the voters of higher priority, as of the last review.
    preferred: Vec<PreferredVoter>,
    next_review: Time,
}

/// A reason to yield to a contender. Each has a wait of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HandOverReason {
    Fault,
    Priority,
}

#[derive(Clone, Copy, Debug)]
struct Tenure {
    leader: NodeId,
    term: Term,
    since: Time,
    /// As last known. A node that is gone has no report.
    priority: u8,
}

impl Leadership {
    /// Begins a transfer if a voter has outranked this leader for long enough. Returns whether
    /// [`Leadership::preferred_voters`] has changed.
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
        self.yielding.observe(now, appender, disks, timeout);
        if !appender.raft.is_leader() || disks.condition().own.is_stopping {
            let had_preferred = !self.yielding.preferred.is_empty();
            self.yielding.preferred.clear();
            return had_preferred;
        }
        if now < self.yielding.next_review || self.is_handing_over() {
            return false;
        }
        self.yielding.next_review = now + REVIEW_INTERVAL;
        let succession = Succession::new(now, appender, settings);
        let contenders = succession.contenders();
        let steady = self.yielding.review(now, &contenders, appender.raft, timeout);
        let preferred = self.yielding.list_preferred(&succession, &contenders, timeout);
        if let Some((contender, reason)) = steady {
            // An idle disk shows that it is slow or stalled only when it is probed.
            let must_wait = disks.must_await_check(now, appender.raft);
            if !must_wait {
                self.yield_to(now, contender, reason, appender, settings, effects);
            }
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
        Contender { node, relieves, .. }: Contender,
        reason: HandOverReason,
        appender: &mut Appender<'_>,
        settings: &Settings,
        effects: &mut Effects,
    ) {
        let has_begun = self.hand_over_to_contender(now, node, reason, appender, settings);
        if !has_begun {
            return;
        }
        // If the transfer fails, another contender has then waited longer.
        self.yielding.held_since.retain(|(contender, _), _| *contender != node);
        let mut fault = None;
        if reason == HandOverReason::Fault {
            fault = relieves;
            self.yielding.reliefs = doubled(self.yielding.reliefs);
            self.yielding.relieved_at = now;
        }
        let why = match fault {
            None => "which has a higher leader-priority",
            Some(LeaderFault::ReadOnly) => "because this node is frozen, and a majority is not",
            Some(LeaderFault::Unreachable) => "because this node does not listen at its client address",
            Some(LeaderFault::CutLink) => "which reaches a running voter that this node does not",
        };
        effects.notices.push(format!("handing over leadership to node {node}, {why}"));
        if fault == Some(LeaderFault::ReadOnly) {
            effects.warnings.push(health::WRITABLE_AGAIN.to_owned());
        }
        effects.more = true;
    }
}

impl Yielding {
    pub(super) fn add_setback(&mut self, node: NodeId) {
        let setbacks = self.setbacks.entry(node).or_default();
        *setbacks = doubled(*setbacks);
    }

    /// Follows the leaders. One that is soon succeeded by a node of lower priority has a setback, unless it was
    /// stopped.
    fn observe(&mut self, now: Time, Appender { raft, states, .. }: &Appender<'_>, disks: &Disks, timeout: Span) {
        let Some(leader) = raft.leader() else { return };
        let priority = states.fitness_report_of(leader).priority;
        let mut tenure = Tenure { leader, term: raft.term(), since: now, priority };
        match self.tenure {
            Some(known) if known.term == tenure.term => {
                tenure.since = known.since;
                tenure.priority = priority.max(known.priority);
            }
            Some(ended) => {
                self.held_since.clear();
                if now.since(ended.since) >= timeout.times(KEPT_TIMEOUTS) {
                    self.setbacks.remove(&ended.leader);
                } else if ended.priority > priority && !disks.has_announced_stop(ended.leader, ended.since) {
                    self.add_setback(ended.leader);
                }
            }
            None => {}
        }
        self.tenure = Some(tenure);
    }

    /// Leader only: notes the reasons that still hold, and returns the best contender whose wait is over.
    fn review(
        &mut self,
        now: Time,
        contenders: &[Contender],
        raft: &Raft,
        timeout: Span,
    ) -> Option<(Contender, HandOverReason)> {
        let quiet_timeouts = KEPT_TIMEOUTS.max(QUIET_WAITS * (STEADY_TIMEOUTS << self.reliefs));
        if now.since(self.relieved_at) >= timeout.times(quiet_timeouts) {
            self.reliefs = 0;
        }
        let before = std::mem::take(&mut self.held_since);
        let mut steady = None;
        for contender in contenders {
            for reason in [HandOverReason::Fault, HandOverReason::Priority] {
                if !holds(reason, contender, raft) {
                    continue;
                }
                let since = before.get(&(contender.node, reason)).copied().unwrap_or(now);
                self.held_since.insert((contender.node, reason), since);
                let has_lasted = now >= since + self.wait(contender, reason, timeout);
                if has_lasted && steady.is_none() {
                    steady = Some((*contender, reason));
                }
            }
        }
        steady
    }

    fn wait(&self, contender: &Contender, reason: HandOverReason, timeout: Span) -> Span {
        timeout.times(match reason {
            HandOverReason::Fault if contender.is_urgent => (STEADY_TIMEOUTS << self.reliefs) - STEADY_TIMEOUTS,
            HandOverReason::Fault => STEADY_TIMEOUTS << self.reliefs,
            HandOverReason::Priority => STEADY_TIMEOUTS << self.setbacks_of(contender.node),
        })
    }

    fn setbacks_of(&self, node: NodeId) -> u32 {
        self.setbacks.get(&node).copied().unwrap_or(0)
    }

    /// Leader only: what each voter of higher priority waits for. Call this after a review.
    fn list_preferred(
        &self,
        succession: &Succession<'_>,
        contenders: &[Contender],
        timeout: Span,
    ) -> Vec<PreferredVoter> {
        let barred = succession.obstacles().map(|(node, why)| PreferredVoter { node, awaits: Awaited::EndOf(why) });
        let mut preferred = Vec::from_iter(barred);
        // Only the best contender is listed, because the role does not stay with another.
        if let Some(best) = contenders.iter().find(|contender| contender.has_higher_priority) {
            let awaits = match self.held_since.get(&(best.node, HandOverReason::Priority)) {
                Some(since) => Awaited::Time {
                    due: *since + self.wait(best, HandOverReason::Priority, timeout),
                    is_doubled: self.setbacks_of(best.node) > 0,
                },
                None => Awaited::ChangeOfMembers,
            };
            preferred.push(PreferredVoter { node: best.node, awaits });
        }
        preferred
    }
}

/// Whether the contender has this reason, and it counts now.
fn holds(reason: HandOverReason, contender: &Contender, raft: &Raft) -> bool {
    // The reports name voters by their positions, so none counts during a change of the members.
    if !raft.is_configuration_committed() {
        return false;
    }
    // The catching up of a new voter would begin again under another leader.
    let awaits_voter = raft.configuration().learners.iter().any(|learner| learner.is_to_vote);
    match reason {
        HandOverReason::Fault => contender.relieves.is_some(),
        HandOverReason::Priority => contender.has_higher_priority && !awaits_voter,
    }
}

fn doubled(doublings: u32) -> u32 {
    DOUBLINGS_MAX.min(doublings + 1)
}
