//! Detection of a log that has lost entries (C-38, C-78, C-284). The Raft core only collects the evidence, and the
//! replica acts on it.
//!
//! Elections guarantee that a leader has all committed entries only while no voter forgets any. A majority that was
//! rolled back elects a leader by itself, so followers check the guarantee, against the part of their log that is
//! settled (C-284):
//!
//! ```text
//! index        5    6    7    8    9
//! node 2      t1   t1   t1   t1         has committed up to 8
//! nodes 0, 1  t1   t2   t2   t2   t2    were rolled back to 5, and have elected node 0
//! ```
//!
//! Any of the leader's entries from 6 to 8 shows node 2 that the histories differ. A snapshot at 9 does not, so the
//! leader first names the entry 6, with which a term began. A later leader may not know that entry any more. Node 2
//! therefore stores that it has refused a leader, and then takes no snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::time::{Span, Time};
use protocol::configuration::{Configuration, RemovedDisk};
use protocol::message::{AppendEntries, AppendReply, Attachment, Envelope, Message};
use protocol::{Chain, EntryId, Index, NodeId, Term};

use super::pair::may_have_demoted;
use crate::progress::Progress;
use crate::{Raft, Role, limits};

/// A node's record of the leaders that lack its settled entries (C-284).
#[derive(Clone, Debug)]
pub(crate) struct RefusedLeaders {
    /// The last such leader.
    refuted: Option<Reign>,
    /// For each peer, this node's last committed entry when their connection began.
    committed_before: BTreeMap<NodeId, EntryId>,
    doubt: Option<Doubt>,
    /// No leader has shown since that it has those entries.
    is_in_force: bool,
    /// The value of `is_in_force` that the log writer has.
    was_in_force: bool,
}

/// A leader with its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reign {
    leader: NodeId,
    term: Term,
}

/// A leader whose last appends had too low a commit index.
#[derive(Clone, Copy, Debug)]
struct Doubt {
    reign: Reign,
    /// When the first of those appends arrived.
    since: Time,
}

impl RefusedLeaders {
    pub(crate) fn new(is_stored: bool) -> RefusedLeaders {
        RefusedLeaders {
            refuted: None,
            committed_before: BTreeMap::new(),
            doubt: None,
            is_in_force: is_stored,
            was_in_force: is_stored,
        }
    }

    /// The value to store, if it has changed since the last call.
    pub(crate) fn take_change(&mut self) -> Option<bool> {
        if self.was_in_force == self.is_in_force {
            return None;
        }
        self.was_in_force = self.is_in_force;
        Some(self.is_in_force)
    }
}

/// Whether the configuration `later` can have come from `settled` by membership changes. Entries cannot be compared
/// with a snapshot, but its members can: a voter loses its vote only by a removal or a demotion, and a final removal
/// stays on record.
pub fn can_follow(settled: &Configuration, later: &Configuration) -> bool {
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
pub fn may_lack_removals(members: &Configuration) -> bool {
    members.removed.len() + 1 >= limits::REMOVED_DISKS_KEPT
}

/// Leader: whether the reply proves that the follower has lost an entry that it acknowledged. The reply must belong to
/// a round that began after the acknowledgement. Otherwise it could be an old rejection that arrived late.
pub(crate) fn shows_rollback(peer: &Progress, reply: &AppendReply) -> bool {
    let Some(reject) = reply.reject else { return false };
    reject.rejected <= peer.matched && reply.round > peer.matched_in
}

/// Leader: a follower that holds entries of this term which this node lacks. Such a follower proves that this node was
/// rolled back.
pub fn outrun_by(raft: &Raft) -> Option<NodeId> {
    let Role::Leader(leader) = &raft.role else { return None };
    leader.outrun_by
}

/// The index up to which this node's log is *settled*: every leader of this or a later term has those entries.
pub fn settled_index(raft: &Raft) -> Index {
    raft.commit.max(raft.membership.settled_index())
}

/// The configuration at the settled index.
pub fn settled_configuration(raft: &Raft) -> &Arc<Configuration> {
    raft.membership.committed(settled_index(raft))
}

/// The commit index that a start may trust, or 0. A start also needs the entries, and the term from which on all
/// leaders have them.
pub fn durable_commit(raft: &Raft) -> Index {
    if raft.is_term_durable() { raft.commit.min(raft.log.durable()) } else { Index(0) }
}

/// Whether this node has refused a leader that lacks settled entries, and has found none since that has them.
pub fn is_refusing(raft: &Raft) -> bool {
    raft.refusal.is_in_force
}

/// Whether the message comes from a leader that this node must not follow: it has shown, now or earlier in its
/// term, that it lacks settled entries, or it offers a snapshot that may lack them.
pub fn refutes(raft: &Raft, Envelope { from, term, message, .. }: &Envelope) -> bool {
    // A deposed leader may have entries that were replaced, but it cannot have committed them.
    let is_deposed = *term < raft.term();
    let contradicts = match message {
        Message::AppendEntries(append) if append.heartbeat => excludes(raft, append.previous, None),
        Message::AppendEntries(append) => {
            let headers = append.entries.iter().map(|entry| (entry.header.id, entry.header.chain));
            let overlap = headers.take_while(|(id, _)| id.index <= raft.log.last().index);
            let mut named = std::iter::once((append.previous, append.previous_chain)).chain(overlap);
            named.any(|(id, chain)| (!is_deposed || id.index <= append.commit) && excludes(raft, id, Some(chain)))
        }
        Message::InstallSnapshot(offer) => {
            let is_barred = is_refusing(raft) && !is_deposed;
            is_barred || excludes(raft, offer.last, Some(offer.chain))
        }
        _ => return false,
    };
    contradicts || raft.refusal.refuted == Some(Reign { leader: *from, term: *term })
}

/// Notes whether the message's leader knows of less than its own term had committed before their connection began. The
/// term may then have had two leaders, whose entries have the same ids, and differ only in chains that are not in
/// memory. The message may also be late, so the leader is only *doubted*, and is refuted if that lasts.
pub fn update_doubt(raft: &mut Raft, now: Time, Envelope { from, term, message, .. }: &Envelope) {
    let reign = Reign { leader: *from, term: *term };
    let doubt = raft.refusal.doubt.filter(|doubt| doubt.reign == reign);
    let has_forgotten = match message {
        // A heartbeat may carry a lower commit index anyway (C-12), so it changes nothing.
        Message::AppendEntries(append) if append.heartbeat => return,
        Message::AppendEntries(append) if *term == raft.term() => {
            let before = raft.refusal.committed_before.get(from);
            before.is_some_and(|before| before.term == *term && before.index > append.commit)
        }
        _ => false,
    };
    if !has_forgotten {
        raft.refusal.doubt = None;
        return;
    }
    let doubt = doubt.unwrap_or(Doubt { reign, since: now });
    raft.refusal.doubt = Some(doubt);
    if now.since(doubt.since) >= Span::millis(limits::DOUBT_MS) {
        raft.refusal.refuted = Some(reign);
    }
}

/// Whether the message must be ignored, because its leader is doubted.
pub fn is_doubted(raft: &Raft, envelope: &Envelope) -> bool {
    raft.refusal.doubt.is_some_and(|doubt| doubt.reign == Reign { leader: envelope.from, term: envelope.term })
}

/// Notes what is committed when a connection begins.
pub(crate) fn note_commit_for(raft: &mut Raft, peer: NodeId) {
    if let Some(committed) = raft.log.id_at(raft.commit) {
        raft.refusal.committed_before.insert(peer, committed);
    }
}

/// Whether a log with the entry `id` cannot have this node's settled entries. Terms never fall along a log, so an
/// entry can show that even from outside this node's log.
fn excludes(raft: &Raft, id: EntryId, chain: Option<Chain>) -> bool {
    let settled = settled_index(raft);
    match raft.log.term_at(id.index) {
        Some(own) if own == id.term => chain.is_some_and(|chain| raft.log.has_other_chain(id.index, chain)),
        _ if id.index > settled => raft.log.term_at(settled) > Some(id.term),
        Some(_) => true,
        None => !raft.log.may_have_had(id),
    }
}

/// Leader: sends a heartbeat with the first and the last entry of each compacted term, ahead of a snapshot's offer.
pub(crate) fn name_compacted_terms(raft: &mut Raft, follower: NodeId) {
    for previous in Vec::from_iter(raft.log.compacted_terms()) {
        let heartbeat = AppendEntries { heartbeat: true, previous, commit: Index(0), ..raft.empty_append() };
        raft.send(follower, Message::AppendEntries(heartbeat));
    }
}

/// Follower: whether `append`, which it has accepted, shows that the leader has the settled entries. The matched index
/// does not, because it takes a leader's possession of committed entries for granted.
pub(crate) fn shows_settled_entries(raft: &Raft, append: &AppendEntries) -> bool {
    let last = append.entries.last().map_or(append.previous, |entry| entry.header.id);
    last.index >= settled_index(raft) && raft.log.id_at(last.index) == Some(last)
}

/// Ends the refusal, because a leader has the settled entries. That may be this node, once it has committed one.
#[inline]
pub(crate) fn end_refusal(raft: &mut Raft) {
    raft.refusal.is_in_force = false;
}

/// Stops following the leader of `term`, and reports to it that it lacks settled entries.
pub fn refute(raft: &mut Raft, now: Time, leader: NodeId, term: Term) {
    raft.refusal.refuted = Some(Reign { leader, term });
    if raft.leader() == Some(leader) {
        raft.step_down(now);
    }
    // A node that has another leader is in no danger from the next snapshot.
    if raft.leader().is_none() {
        raft.refusal.is_in_force = true;
    }
    let attachment = Attachment::Refutation { epoch: raft.configuration().pairing.epoch };
    raft.send(leader, Message::AppendReply(AppendReply { attachment, ..AppendReply::default() }));
}

/// Leader: records that `follower` has refuted it. The follower then calls other voters although its link works.
pub fn note_refutation(raft: &mut Raft, follower: NodeId) {
    let Role::Leader(leader) = &mut raft.role else { return };
    if let Some(progress) = leader.progress(follower) {
        progress.has_refuted = true;
    }
}

/// Leader: whether an entry that adds or demotes the second voter is not durable yet. No entries are sent until it
/// is, so that a node which holds that entry knows that no crash can take it back (C-38, C-384).
pub(crate) fn withholds_entries(raft: &Raft) -> bool {
    matches!(&raft.role, Role::Leader(leader) if leader.withheld > raft.log.durable())
}

/// Whether this node is the leader and was elected without the vote of `node`.
pub fn was_elected_without(raft: &Raft, node: NodeId) -> bool {
    matches!(&raft.role, Role::Leader(leader) if !leader.electors.contains(&node))
}

/// The nodes that have voted for this candidate.
pub(crate) fn electors(raft: &Raft) -> Vec<NodeId> {
    let Role::Candidate(campaign) = &raft.role else { return Vec::new() };
    campaign.answers.iter().filter(|answer| answer.is_granted).map(|answer| answer.from).collect()
}
