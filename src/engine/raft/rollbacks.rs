//! Detection of a log that has lost entries (C-78). The Raft core only collects the evidence, and the replica acts on it.

use protocol::message::{AppendEntries, AppendReply};
use protocol::{Chain, EntryId, NodeId, Term};

use super::progress::Progress;
use super::{Raft, Role};
use crate::time::Time;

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

    /// Whether `from` cannot be the rightful leader of `term`: the term has another leader, or the message contradicts
    /// what this node knows to be committed.
    pub fn refutes_leader(&self, from: NodeId, term: Term, append: &AppendEntries) -> bool {
        // After a start, the commit index is only that of the snapshot.
        let committed = self.commit.max(self.membership.superseded_index());
        let differs = |id: EntryId, chain: Chain| match self.log.term_at(id.index) {
            Some(own) if own == id.term => self.log.chain_at(id.index).is_some_and(|own| own != chain),
            Some(_) => id.index <= committed,
            None => false,
        };
        let headers = append.entries.iter().map(|entry| &entry.header);
        let mut overlap = headers.take_while(|header| header.id.index <= self.log.last().index);
        let contradicts = !append.heartbeat && differs(append.previous, append.previous_chain)
            || overlap.any(|header| differs(header.id, header.chain));
        let has_other_leader = term == self.term() && self.leader().is_some_and(|leader| leader != from);
        has_other_leader || term >= self.term() && contradicts
    }

    /// Stops following `node`, if it is this node's leader.
    pub fn forget_leader(&mut self, now: Time, node: NodeId) {
        if self.leader() == Some(node) {
            self.follow(now, self.hard_state.term, None);
        }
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
