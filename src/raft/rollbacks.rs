//! Detection of a log that has lost entries (C-38, C-78). The Raft core only collects the evidence, and the replica
//! acts on it.
//!
//! Elections guarantee that a leader has all committed entries only while no voter forgets any. A node that was rolled
//! back to when it was the only voter needs no other vote, so followers check the guarantee themselves, against the
//! part of their log that is settled. The commit index is not stored, but the log shows enough: a sole voter's copy
//! lacks at least the entry that added the second voter, and that entry is settled wherever it is found.

use std::sync::Arc;

use base::sabotage;
use base::time::Time;
use protocol::configuration::RemovedDisk;
use protocol::message::{AppendReply, Envelope, Message};
use protocol::pair::Composition;
use protocol::{Chain, EntryId, Index, NodeId, Round, Term};

use super::pair::may_have_demoted;
use super::progress::Progress;
use super::{Raft, Role};
use crate::limits;

/// The round of the reply to a leader that lacks settled entries. Earlier versions ignore a round that they never
/// began. The reply's field `digest` has the sender's epoch (C-387).
pub const REFUTED: Round = Round(u64::MAX);

/// Whether the configuration `later` can have come from `settled` by membership changes. Entries cannot be compared
/// with a snapshot, but its members can: a voter loses its vote only by a removal or a demotion, and a final removal
/// stays on record.
pub fn can_follow(settled: &Composition, later: &Composition) -> bool {
    let was_known = |disk: &RemovedDisk| {
        settled.removed.iter().any(|known| (known.node, known.incarnation) == (disk.node, disk.incarnation))
    };
    let is_partial = may_lack_removals(later);
    let may_have_left = |id| later.removed.iter().any(|disk| !was_known(disk) && (disk.node == id || is_partial));
    let may_be_demoted = |id| later.member(id).is_some() && may_have_demoted(settled, later);
    let keeps_voters = settled
        .voters
        .iter()
        .all(|voter| later.is_voter(voter.id) || may_have_left(voter.id) || may_be_demoted(voter.id));
    let keeps_removals = settled.removed.iter().all(|disk| !disk.is_final || later.removed.contains(disk));
    keeps_voters && (keeps_removals || is_partial)
}

/// Whether old removals may have been dropped from the configuration. A disk that returns leaves a full list one short.
pub fn may_lack_removals(members: &Composition) -> bool {
    members.removed.len() + 1 >= limits::REMOVED_DISKS_KEPT
}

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

    /// The index up to which this node's log is *settled*: every leader of this or a later term has those entries.
    pub fn settled_index(&self) -> Index {
        self.commit.max(self.membership.settled_index())
    }

    /// The configuration at the settled index.
    pub fn settled_configuration(&self) -> &Arc<Composition> {
        self.membership.committed(self.settled_index())
    }

    /// Whether the message comes from a leader that has shown, now or earlier in its term, that it lacks settled
    /// entries.
    pub fn refutes(&self, Envelope { from, term, message, .. }: &Envelope) -> bool {
        let differs = |id: EntryId, chain: Chain| match self.log.term_at(id.index) {
            Some(own) if own == id.term => self.log.chain_at(id.index).is_some_and(|own| own != chain),
            Some(_) => id.index <= self.settled_index(),
            None => false,
        };
        let contradicts = match message {
            Message::AppendEntries(append) => {
                let headers = append.entries.iter().map(|entry| &entry.header);
                let mut overlap = headers.take_while(|header| header.id.index <= self.log.last().index);
                !append.heartbeat && differs(append.previous, append.previous_chain)
                    || overlap.any(|header| differs(header.id, header.chain))
            }
            Message::InstallSnapshot(offer) => differs(offer.last, offer.chain),
            _ => return false,
        };
        self.refuted == Some((*from, *term)) || contradicts && *term >= self.term()
    }

    /// Stops following the leader of `term`, and reports to it that it lacks settled entries.
    pub fn refute(&mut self, now: Time, leader: NodeId, term: Term) {
        self.refuted = Some((leader, term));
        if self.leader() == Some(leader) {
            self.follow(now, self.hard_state.term, None);
        }
        let epoch = self.configuration().pairing.epoch;
        self.send(
            leader,
            Message::AppendReply(AppendReply { round: REFUTED, digest: epoch, ..AppendReply::default() }),
        );
    }

    /// Leader: whether an entry that adds or demotes the second voter is not durable yet. No entries are sent until it
    /// is, so that a node which holds that entry knows that no crash can take it back (C-38, C-384).
    pub(super) fn withholds_entries(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.withheld > self.log.durable())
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
