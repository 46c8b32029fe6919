//! Judges the disk of the other member of a pair. Safety does not depend on any of this.
//!
//! Each write of a pair waits for both disks. A member is therefore given up once it has been stalled for as long as a
//! sync takes to hang, whether in one sync or in many, and only if this node would serve better alone. It gets its vote
//! back once it has not been stalled for a longer time, which grows with its probation.

use base::time::{Span, Time};
use protocol::NodeId;
use protocol::disk::DiskReport;
use raft::Raft;

use crate::limits;
use crate::replica::states::MemberStates;

#[derive(Debug, Default)]
pub struct Stalls {
    /// The beginning of the other member's present stall.
    other_since: Option<Time>,
    /// When the other member was last stalled while this node was not.
    other_worse_at: Option<Time>,
    /// When this node's own disk was last slow, stalled or short of space.
    own_troubled_at: Time,
}

impl Stalls {
    /// Follows the reports of this node, and of the other voter or the demoted member.
    pub fn watch(&mut self, now: Time, own: DiskReport, partner: Option<NodeId>, raft: &Raft, states: &MemberStates) {
        let other = partner.or(raft.configuration().pairing.demoted);
        let report = other.and_then(|node| states.report_of(node)).copied().unwrap_or_default();
        // A full disk is no reason to go on alone, because the pair still serves the removals that free it.
        let is_other_stalled = report.is_stalled && !report.is_short_of_space;
        if is_other_stalled {
            self.other_since.get_or_insert(now);
        } else {
            self.other_since = None;
        }
        if is_other_stalled && !own.is_stalled {
            self.other_worse_at = Some(now);
        }
        let is_own_slow = own.fitness.is_some_and(|fitness| fitness.was_last_sync_slow);
        if is_own_slow || own.is_stalled || own.is_short_of_space {
            self.own_troubled_at = now;
        }
    }

    /// The time from which the other member counts as failed for its disk. `stores_nothing` is its report of a hang.
    pub fn other_fails_at(&self, stores_nothing: bool) -> Time {
        let Some(stalled) = self.other_since else { return Time::NEVER };
        // Any disk that passes the claim's probe is better than one that hangs. Otherwise, this one must be normal.
        let worse_since = if stores_nothing { stalled } else { stalled.max(self.own_troubled_at) };
        worse_since + Span::millis(limits::PARTNER_STALLED_MS)
    }

    /// Whether the demoted member's disk has kept up with this node's for long enough.
    pub fn has_other_recovered(&self, now: Time, probation: Span) -> bool {
        let wait = Span::millis(limits::PARTNER_RECOVERED_MS) + probation;
        self.other_worse_at.is_none_or(|worse_at| now.since(worse_at) >= wait)
    }
}
