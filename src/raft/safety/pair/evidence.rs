//! The evidence that a process's log is *current*, so that its data directory is no older copy (C-383, C-388).
//!
//! The member of a pair gets it from a commit, in which the other member has taken part. A sole voter has no such
//! partner, so it asks the witness or its learners whether the cluster has moved on.

use base::time::Time;
use protocol::message::AppendEntries;
use protocol::pair::Ticket;
use protocol::{EntryId, Incarnation, NodeId};

use super::claimable_ticket;
use crate::Raft;

/// Whether this process has evidence that its log is current.
pub fn is_current(raft: &Raft) -> bool {
    raft.pair.is_current
}

/// Leader: notes a commit in its term, which a copy could not have made without the member that knows better.
#[inline]
pub(crate) fn note_own_commit(raft: &mut Raft) {
    if has_witness(raft) {
        raft.pair.is_current = true;
    }
}

/// Follower: notes whether it has stored all that the leader has committed. A new leader's commit index may be too low,
/// and so may that of a heartbeat, so neither counts (C-383).
#[inline]
pub(crate) fn note_leader_commit(raft: &mut Raft, append: &AppendEntries) {
    if !has_witness(raft) || append.heartbeat {
        return;
    }
    // An entry of the leader's term is the leader's own, and vouches for all entries before it.
    let is_of_term = raft.log.term_at(append.commit) == Some(raft.term());
    if is_of_term && append.commit <= raft.log.durable() {
        raft.pair.is_current = true;
    }
}

/// Takes the word of an operator, or of the witness, that the log is current. A short copy knows better, and returns
/// false (C-280).
pub fn assume_current(raft: &mut Raft, now: Time) -> bool {
    if raft.short_copy.is_some() {
        return false;
    }
    become_current(raft, now);
    true
}

/// The ticket of the epoch whose notice this node may write (C-388). The arming must be committed, so that every later
/// sole voter has it. A notice would otherwise stop one that is no copy.
pub fn ticket_to_announce(raft: &Raft) -> Option<Ticket> {
    let ticket = claimable_ticket(raft)?;
    if raft.committed_configuration().pairing.ticket() != Some(ticket) {
        return None;
    }
    Some(ticket)
}

/// The ticket of the next epoch, if this node is a sole voter that must not lead yet. If that epoch has a notice or a
/// ticket, the cluster has moved on, and the data directory is a copy (C-388).
pub fn ticket_to_check(raft: &Raft) -> Option<Ticket> {
    let configuration = raft.configuration();
    let witness = configuration.pairing.witness.as_ref()?;
    let is_alone = configuration.voters.len() == 1 && raft.is_voter() && !configuration.learners.is_empty();
    if !is_alone || raft.pair.is_current {
        return None;
    }
    Some(Ticket { witness: witness.id, epoch: configuration.pairing.epoch.saturating_add(1) })
}

/// Whether this node is a sole voter that does not campaign, because it lacks evidence (C-388).
pub(crate) fn awaits_evidence(raft: &Raft) -> bool {
    ticket_to_check(raft).is_some()
}

/// Records where a learner's log ends. A promoted one would have an entry that this node lacks (C-388).
pub fn note_end_of_learner(raft: &mut Raft, now: Time, from: NodeId, incarnation: Incarnation, last: EntryId) {
    let is_ahead = last > raft.log.last();
    if !awaits_evidence(raft) || !raft.counts(from, incarnation) || is_ahead {
        return;
    }
    if !raft.pair.learners_behind.contains(&from) {
        raft.pair.learners_behind.push(from);
    }
    // This suffices for a short copy too, because no member has what it lacks (C-280).
    if awaited_learners(raft).is_empty() {
        become_current(raft, now);
    }
}

/// The learners that may have entries which this sole voter lacks, while it must not lead (C-388).
pub(crate) fn awaited_learners(raft: &Raft) -> Vec<NodeId> {
    if !awaits_evidence(raft) {
        return Vec::new();
    }
    let learners = raft.configuration().learners.iter().map(|learner| learner.member.id);
    learners.filter(|learner| !raft.pair.learners_behind.contains(learner)).collect()
}

fn become_current(raft: &mut Raft, now: Time) {
    let has_waited = awaits_evidence(raft);
    raft.pair.is_current = true;
    if has_waited {
        raft.start_early(now, None);
    }
}

#[inline]
fn has_witness(raft: &Raft) -> bool {
    raft.configuration().pairing.witness.is_some()
}
