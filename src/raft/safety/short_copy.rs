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

use super::pair;
use crate::Raft;

/// The state of a node whose log does not reach its mark.
#[derive(Clone, Debug)]
pub(crate) struct ShortCopy {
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
    match (mark, best) {
        (None, _) => own,
        (Some(mark), None) => own.max(mark),
        (Some(mark), Some(best)) => own.max(mark.min(best)),
    }
}

impl ShortCopy {
    /// Returns `None` if a log that ends at `last` reaches the mark.
    pub(crate) fn new(mark: Option<EntryId>, last: EntryId) -> Option<ShortCopy> {
        let mark = mark?;
        if last >= mark {
            return None;
        }
        Some(ShortCopy { mark, heard: Vec::new() })
    }

    /// Raises the term to the mark's, so that every later leader's log passes the mark. The node also gives up its vote
    /// in that term, which has had a leader, because the copied meta files may be older than the original's vote.
    pub(crate) fn raise(&self, hard_state: HardState, own: NodeId) -> HardState {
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

/// Returns `None` unless this node is a short copy.
pub fn withheld_vote(raft: &Raft) -> Option<WithheldVote> {
    let copy = raft.short_copy.as_ref()?;
    let voters = raft.other_voters().into_iter().filter(|voter| copy.last_of(*voter).is_none());
    Some(WithheldVote { mark: copy.mark, awaited: voters.chain(pair::awaited_learners(raft)).collect() })
}

/// Whether this node may vote for a log that ends at `last`, and is no worse than its own.
pub(crate) fn accepts(raft: &Raft, last: EntryId) -> bool {
    let Some(copy) = &raft.short_copy else { return true };
    last >= worst_electable(raft.log.last(), Some(copy.mark), best_log(raft, copy))
}

/// The best last entry among all voters, or `None` if one of them is unknown.
fn best_log(raft: &Raft, copy: &ShortCopy) -> Option<EntryId> {
    let mut best = raft.log.last();
    for voter in raft.other_voters() {
        best = best.max(copy.last_of(voter)?);
    }
    Some(best)
}

/// Records the last entry that a candidate's request names.
pub(crate) fn note_last_entry(raft: &mut Raft, from: NodeId, incarnation: Incarnation, last: EntryId) {
    // Another disk with a voter's id says nothing about the entries which that voter has acknowledged.
    let is_voter = raft.configuration().is_voter(from) && raft.counts(from, incarnation);
    if is_voter && let Some(copy) = &mut raft.short_copy {
        copy.heard.retain(|(node, _)| *node != from);
        copy.heard.push((from, last));
    }
}

/// Forgets the voters' last entries, because `peer` leads, or may have been restarted or rolled back. Any of the
/// logs may have changed then. Voters without a leader repeat theirs within two election timeouts.
pub(crate) fn forget_last_entries(raft: &mut Raft, peer: NodeId) {
    let Some(copy) = &mut raft.short_copy else { return };
    if raft.membership.current().is_voter(peer) {
        copy.heard.clear();
    }
}

/// Ends the restriction once the durable log has reached the mark.
pub(crate) fn end_restriction_if_reached(raft: &mut Raft) {
    let Some(copy) = &raft.short_copy else { return };
    if raft.log.id_at(raft.log.durable()) >= Some(copy.mark) {
        base::mark!("raft: a short copy has reached its mark");
        raft.short_copy = None;
    }
}
