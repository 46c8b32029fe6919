//! Detection of a log that has lost entries (C-78). The Raft core only collects the evidence, and the replica acts on it.

use protocol::message::AppendReply;
use protocol::NodeId;

use super::progress::Progress;
use super::{Raft, Role};

impl Progress {
    /// Whether the reply proves that the follower has lost an entry that it acknowledged. The reply must belong to a round that began after the
    /// acknowledgement. Otherwise it could be an old rejection that arrived late.
    pub(super) fn is_rollback(&self, reply: &AppendReply) -> bool {
        let lacks = reply.reject.is_some_and(|reject| reject.rejected <= self.matched);
        sabotage!(RollbackIgnored, lacks && reply.round > self.matched_in, false)
    }
}

impl Raft {
    /// Leader: the followers that have lost entries which they acknowledged in this term. Each is listed until it connects again.
    pub fn rolled_back(&self) -> impl Iterator<Item = NodeId> + '_ {
        let peers = match &self.role {
            Role::Leader(leader) => leader.peers.as_slice(),
            _ => &[],
        };
        peers.iter().filter(|peer| peer.is_rolled_back).map(|peer| peer.id)
    }

    /// Leader: a follower that holds entries of this term which this node lacks. Such a follower proves that this node was rolled back.
    pub fn outrun_by(&self) -> Option<NodeId> {
        let Role::Leader(leader) = &self.role else { return None };
        leader.outrun_by
    }

    /// Whether this node is the leader and was elected without the vote of `node`.
    pub fn was_elected_without(&self, node: NodeId) -> bool {
        matches!(&self.role, Role::Leader(leader) if !leader.electors.contains(&node))
    }

    /// The nodes that have voted for this candidate.
    pub(super) fn electors(&self) -> Vec<NodeId> {
        let Role::Candidate(campaign) = &self.role else { return Vec::new() };
        campaign.answers.iter().filter(|(_, granted)| *granted).map(|(node, _)| *node).collect()
    }
}
