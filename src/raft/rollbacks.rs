//! Detection of a log that has lost entries (C-38, C-78, C-284). The Raft core only collects the evidence, and the replica
//! acts on it.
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
use super::progress::Progress;
use super::{Raft, Role};
use crate::limits;

/// What a node knows of leaders that lack its settled entries (C-284).
#[derive(Clone, Debug)]
pub(super) struct Refusal {
    /// The last such leader, and its term.
    refuted: Option<(NodeId, Term)>,
    /// For each peer, this node's last committed entry when their connection began.
    committed_before: BTreeMap<NodeId, EntryId>,
    /// A leader and term whose last appends had too low a commit index, and the time of the first of them.
    doubted: Option<((NodeId, Term), Time)>,
    /// No leader has shown since that it has those entries.
    is_in_force: bool,
    /// The value of `is_in_force` that the log writer has.
    was_in_force: bool,
}

impl Refusal {
    pub(super) fn new(is_stored: bool) -> Refusal {
        Refusal {
            refuted: None,
            committed_before: BTreeMap::new(),
            doubted: None,
            is_in_force: is_stored,
            was_in_force: is_stored,
        }
    }

    pub(super) fn end(&mut self) {
        self.is_in_force = false;
    }

    /// The value to store, if it has changed since the last call.
    pub(super) fn take_change(&mut self) -> Option<bool> {
        let before = std::mem::replace(&mut self.was_in_force, self.is_in_force);
        (before != self.is_in_force).then_some(self.is_in_force)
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

impl Progress {
    /// Whether the reply proves that the follower has lost an entry that it acknowledged. The reply must belong to a round that began after the
    /// acknowledgement. Otherwise it could be an old rejection that arrived late.
    pub(super) fn is_rollback(&self, reply: &AppendReply) -> bool {
        let lacks = reply.reject.is_some_and(|reject| reject.rejected <= self.matched);
        lacks && reply.round > self.matched_in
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
    pub fn settled_configuration(&self) -> &Arc<Configuration> {
        self.membership.committed(self.settled_index())
    }

    /// The commit index that a start may trust, or 0. A start also needs the entries, and the term from which on all
    /// leaders have them.
    pub fn durable_commit(&self) -> Index {
        let is_term_durable = self.durable_hard_state.term == self.hard_state.term;
        if is_term_durable { self.commit.min(self.log.durable()) } else { Index(0) }
    }

    /// Whether this node has refused a leader that lacks settled entries, and has found none since that has them.
    pub fn is_refusing(&self) -> bool {
        self.refusal.is_in_force
    }

    /// Whether the message comes from a leader that this node must not follow: it has shown, now or earlier in its
    /// term, that it lacks settled entries, or it offers a snapshot that may lack them.
    pub fn refutes(&self, Envelope { from, term, message, .. }: &Envelope) -> bool {
        // A deposed leader may have entries that were replaced, but it cannot have committed them.
        let is_current = *term >= self.term();
        let contradicts = match message {
            Message::AppendEntries(append) if append.heartbeat => self.excludes(append.previous, None),
            Message::AppendEntries(append) => {
                let headers = append.entries.iter().map(|entry| (entry.header.id, entry.header.chain));
                let overlap = headers.take_while(|(id, _)| id.index <= self.log.last().index);
                let mut named = std::iter::once((append.previous, append.previous_chain)).chain(overlap);
                named.any(|(id, chain)| (is_current || id.index <= append.commit) && self.excludes(id, Some(chain)))
            }
            Message::InstallSnapshot(offer) => {
                let is_barred = self.is_refusing() && is_current;
                is_barred || self.excludes(offer.last, Some(offer.chain))
            }
            _ => return false,
        };
        contradicts || self.refusal.refuted == Some((*from, *term))
    }

    /// Whether the message must be ignored, because its leader knows of less than its own term had committed before
    /// their connection began. The term may have had two leaders, whose entries have the same ids, and differ only in
    /// chains that are not in memory. The message may also be late, so the leader is refuted only if that lasts.
    pub fn doubts(&mut self, now: Time, Envelope { from, term, message, .. }: &Envelope) -> bool {
        let leader = (*from, *term);
        let is_current = *term == self.term();
        let Refusal { doubted, committed_before, refuted, .. } = &mut self.refusal;
        let since = doubted.filter(|(known, _)| *known == leader).map(|(_, since)| since);
        let has_forgotten = match message {
            Message::AppendEntries(append) if append.heartbeat => return since.is_some(),
            Message::AppendEntries(append) => {
                let before = committed_before.get(from);
                is_current && before.is_some_and(|before| before.term == *term && before.index > append.commit)
            }
            _ => false,
        };
        *doubted = has_forgotten.then_some((leader, since.unwrap_or(now)));
        let has_lasted = since.is_some_and(|since| now.since(since) >= Span::millis(limits::DOUBT_MS));
        if has_forgotten && has_lasted {
            *refuted = Some(leader);
        }
        has_forgotten
    }

    /// Notes what is committed when a connection begins.
    pub(super) fn note_commit_for(&mut self, peer: NodeId) {
        self.refusal.committed_before.extend(self.log.id_at(self.commit).map(|entry| (peer, entry)));
    }

    /// Whether a log with the entry `id` cannot have this node's settled entries. Terms never fall along a log, so an
    /// entry can show that even from outside this node's log.
    fn excludes(&self, id: EntryId, chain: Option<Chain>) -> bool {
        let settled = self.settled_index();
        match self.log.term_at(id.index) {
            Some(own) if own == id.term => chain.is_some_and(|chain| self.log.has_other_chain(id.index, chain)),
            _ if id.index > settled => self.log.term_at(settled) > Some(id.term),
            Some(_) => true,
            None => !self.log.may_have_had(id),
        }
    }

    /// Leader: sends a heartbeat with the first and the last entry of each compacted term, ahead of a snapshot's offer.
    pub(super) fn name_compacted_terms(&mut self, follower: NodeId) {
        for previous in Vec::from_iter(self.log.compacted_terms()) {
            let heartbeat = AppendEntries { heartbeat: true, previous, commit: Index(0), ..self.empty_append() };
            self.send(follower, Message::AppendEntries(heartbeat));
        }
    }

    /// Follower: ends the refusal if `append`, which it has accepted, shows that the leader has the settled entries.
    pub(super) fn end_refusal_if_shared(&mut self, append: &AppendEntries) {
        let last = append.entries.last().map_or(append.previous, |entry| entry.header.id);
        if self.is_refusing() && last.index >= self.settled_index() && self.log.id_at(last.index) == Some(last) {
            self.refusal.end();
        }
    }

    /// Stops following the leader of `term`, and reports to it that it lacks settled entries.
    pub fn refute(&mut self, now: Time, leader: NodeId, term: Term) {
        self.refusal.refuted = Some((leader, term));
        if self.leader() == Some(leader) {
            self.follow(now, self.hard_state.term, None);
        }
        // A node that has another leader is in no danger from the next snapshot.
        self.refusal.is_in_force |= self.leader().is_none();
        let attachment = Attachment::Refutation { epoch: self.configuration().pairing.epoch };
        self.send(leader, Message::AppendReply(AppendReply { attachment, ..AppendReply::default() }));
    }

    /// Leader: records that `follower` has refuted it. The follower then calls other voters although its link works.
    pub fn note_refutation(&mut self, follower: NodeId) {
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(progress) = leader.progress(follower) {
            progress.has_refuted = true;
        }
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
