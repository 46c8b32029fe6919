//! The core's part in detecting that this node is stalled (C-175). The replica makes that judgement.

use base::time::Time;
use protocol::NodeId;
use protocol::disk::DiskReport;

use super::{Raft, Role};

#[derive(Clone, Debug, Default)]
pub(super) struct Stalls {
    /// The next `ready` must have an append, even an empty one.
    pub(super) wants_probe: bool,
    /// The reports of this node and of the connected members.
    pub(super) reports: Vec<(NodeId, DiskReport)>,
    /// The members whose disks hang while a majority's do not. They still answer, but their free space is of no use
    /// (C-41).
    pub(super) hung: Vec<NodeId>,
}

impl Raft {
    /// The time since which appends have waited and none has completed, or `None` if none is in flight.
    pub fn waiting_since(&self) -> Option<Time> {
        self.log.waiting_since()
    }

    /// Makes the next `ready` return an append even if there is nothing to store. See [`super::Append::is_probe`].
    pub fn probe_disk(&mut self) {
        self.stalls.wants_probe = true;
    }

    /// Whether this node can complete a linearizable read before any further sync of its own completes.
    pub fn reads_without_sync(&self) -> bool {
        match &self.role {
            Role::Leader(_) => self.has_committed_in_own_term(),
            Role::Follower(follower) => {
                // A request for a read index waits until its term is durable.
                let can_ask = follower.leader.is_some() && self.durable_hard_state.term == self.hard_state.term;
                // The leader stops sending entries once too many are unacknowledged.
                can_ask && self.commit >= follower.leader_commit
            }
            Role::PreCandidate(_) | Role::Candidate(_) => false,
        }
    }
}
