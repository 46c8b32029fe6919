//! The restricted vote of a *short copy* (C-280).
//!
//! An election is safe because each voter refuses a log that is worse than its own, and so speaks for all entries that
//! it has acknowledged. A data directory that was copied file by file may have lost some of them, and know it: its
//! *mark* is the last entry that the original had. Such a node judges candidates by the mark instead of by its log.
//!
//! If no log reaches the mark, that rule alone would block every election. A node that knows the last entries of all
//! voters therefore accepts the best of them, because no voter has anything more to lose.

use protocol::format::HardState;
use protocol::{EntryId, Incarnation, NodeId};

use super::Raft;

/// The state of a node whose log does not reach its mark.
#[derive(Clone, Debug)]
pub(super) struct ShortCopy {
    mark: EntryId,
    /// The last entries of other voters, from their requests for votes.
    heard: Vec<(NodeId, EntryId)>,
}

/// The reason why a short copy withholds its vote, for status reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WithheldVote {
    pub mark: EntryId,
    /// The voters whose last entries are unknown, or the learners that a sole voter with a witness waits for (C-388).
    pub awaited: Vec<NodeId>,
}

/// The worst log for which a node votes, if its own log ends at `own`. `mark` is the mark of a copy, and `best` the
/// best log among all voters, if each of them is known. Logs are ordered by term and then by index (paper section
/// 5.4.1), which is the order of [`EntryId`].
pub fn worst_electable(own: EntryId, mark: Option<EntryId>, best: Option<EntryId>) -> EntryId {
    mark.map_or(own, |mark| own.max(best.map_or(mark, |best| best.min(mark))))
}

impl ShortCopy {
    /// Returns `None` if a log that ends at `last` reaches the mark.
    pub(super) fn new(mark: Option<EntryId>, last: EntryId) -> Option<ShortCopy> {
        mark.filter(|mark| *mark > last).map(|mark| ShortCopy { mark, heard: Vec::new() })
    }

    /// Raises the term to the mark's, so that every later leader's log passes the mark. The node also gives up its vote
    /// in that term, which has had a leader, because the copied meta files may be older than the original's vote.
    pub(super) fn raise(&self, hard_state: HardState, own: NodeId) -> HardState {
        let has_voted = hard_state.term == self.mark.term && hard_state.vote.is_some();
        if hard_state.term > self.mark.term || has_voted {
            return hard_state;
        }
        HardState { term: self.mark.term, vote: Some(own), ..hard_state }
    }

    fn last_of(&self, voter: NodeId) -> Option<EntryId> {
        self.heard.iter().find(|(node, _)| *node == voter).map(|(_, last)| *last)
    }
}

impl Raft {
    /// Returns `None` unless this node is a short copy.
    pub fn withheld_vote(&self) -> Option<WithheldVote> {
        let copy = self.short_copy.as_ref()?;
        let voters = self.other_voters().into_iter().filter(|voter| copy.last_of(*voter).is_none());
        Some(WithheldVote { mark: copy.mark, awaited: voters.chain(self.awaited_learners()).collect() })
    }

    /// The worst log for which this node votes.
    pub(super) fn worst_electable(&self) -> EntryId {
        let own = self.log.last();
        let Some(copy) = &self.short_copy else { return own };
        let best = self.other_voters().into_iter().try_fold(own, |best, voter| Some(best.max(copy.last_of(voter)?)));
        worst_electable(own, Some(copy.mark), best)
    }

    /// Records the last entry that a candidate's request names.
    pub(super) fn note_last_entry(&mut self, from: NodeId, incarnation: Incarnation, last: EntryId) {
        let Some(mut copy) = self.short_copy.take() else { return };
        // Another disk with a voter's id says nothing about the entries which that voter has acknowledged.
        if self.configuration().is_voter(from) && self.configuration().names(from, incarnation) {
            copy.heard.retain(|(node, _)| *node != from);
            copy.heard.push((from, last));
        }
        self.short_copy = Some(copy);
    }

    /// Forgets the voters' last entries, because `peer` leads, or may have been restarted or rolled back. Any of the
    /// logs may have changed then. Voters without a leader repeat theirs within two election timeouts.
    pub(super) fn forget_last_entries(&mut self, peer: NodeId) {
        if self.short_copy.is_some() && self.configuration().is_voter(peer) {
            self.short_copy.iter_mut().for_each(|copy| copy.heard.clear());
        }
    }

    /// Ends the restriction once the durable log has reached the mark.
    pub(super) fn end_restriction_if_reached(&mut self) {
        let log = &self.log;
        if self.short_copy.take_if(|copy| log.id_at(log.durable()) >= Some(copy.mark)).is_some() {
            base::mark!("raft: a short copy has reached its mark");
        }
    }
}
