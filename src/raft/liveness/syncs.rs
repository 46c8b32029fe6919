//! The facts about this node's own syncs, from which the replica judges whether it is stalled (C-175).

use base::time::Time;

use crate::{AppendSequence, Raft, Role};

/// The last append that has stored anything. Followers report its times to their leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct LastSync {
    pub sequence: AppendSequence,
    /// How long the append was queued, in microseconds.
    pub queue_us: u32,
    /// How long the sync took, in microseconds.
    pub sync_us: u32,
}

impl Raft {
    #[inline]
    pub fn last_sync(&self) -> LastSync {
        self.last_sync
    }

    /// The time since which appends have waited and none has completed, or `None` if none is in flight.
    pub fn waiting_since(&self) -> Option<Time> {
        self.log.waiting_since()
    }

    /// Whether this node's pending appends have made no progress for an election timeout.
    pub(crate) fn is_sync_overdue(&self, now: Time) -> bool {
        self.waiting_since().is_some_and(|since| now.since(since) >= self.settings.tuning.election_timeout_min)
    }

    /// Makes the next `ready` return an append even if there is nothing to store, and returns the number of that
    /// append. See [`Append::is_probe`](crate::Append::is_probe).
    pub fn probe_disk(&mut self) -> AppendSequence {
        self.wants_probe = true;
        AppendSequence(self.sequence.0 + 1)
    }

    /// Whether this node can complete a linearizable read before any further sync of its own completes.
    pub fn reads_without_sync(&self) -> bool {
        match &self.role {
            Role::Leader(_) => self.has_committed_in_own_term(),
            Role::Follower(follower) => {
                // A request for a read index waits until its term is durable.
                let can_ask = follower.leader.is_some() && self.is_term_durable();
                // The leader stops sending entries once too many are unacknowledged.
                can_ask && self.commit >= follower.leader_commit
            }
            Role::PreCandidate(_) | Role::Candidate(_) => false,
        }
    }
}
