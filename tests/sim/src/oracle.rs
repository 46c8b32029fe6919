//! The invariants that are checked after every step of every node, and the check of every answer against the committed log.
//!
//! The oracle sees all logs and all messages. It only observes and never passes information to the nodes.

use std::collections::{BTreeMap, BTreeSet};

use protocol::command::level_of;
use protocol::configuration::Configuration;
use protocol::format::{ClusterIdentity, Member};
use protocol::message::{Envelope, Message};
use protocol::{Entry, EntryId, EntryKind, Incarnation, Index, NodeId};
use raft::Raft;

use crate::linearizability::by_index::Log;
use crate::linearizability::history::Action;
use crate::model::Model;
use crate::node::listens_at;
use crate::promises::persisted_up_to;
use crate::recorder::{Recorder, executed};

/// Fails the run because an invariant is violated.
#[track_caller]
pub fn violated(invariant: &str, node: u32, text: impl std::fmt::Display) -> ! {
    panic!("invariant=\"{invariant}\" node={node}: {text}")
}

#[derive(Default)]
pub struct Oracle {
    /// The committed log. Index 1 is stored at position 0.
    committed: Vec<Committed>,
    pub model: Model,
    pub recorder: Recorder,
    /// The identity of the cluster, set at the first commit.
    pub formed: Option<ClusterIdentity>,
    /// The last committed configuration. `None` while the initial members still apply.
    pub changed: Option<Configuration>,
    /// The disks that have appeared in any committed configuration entry.
    admitted: BTreeSet<(u32, Incarnation)>,
    /// For each node whose disk was lost or rolled back, the last index that was durable on that disk.
    lost: BTreeMap<u32, u64>,
    leaders: BTreeMap<u64, u32>,
    votes: BTreeMap<(u32, u64), NodeId>,
    seen: BTreeMap<u32, Seen>,
    /// The highest index at which an answered operation was executed. Every later operation must see at least this index.
    answered: u64,
    /// Number of log suffixes that were replaced by another leader's entries.
    pub overwritten: u64,
    /// The highest revision up to which a node has discarded history for lack of memory (C-99).
    pub shed: u64,
    /// The values of writes that were reported as never executed.
    never: Vec<Vec<u8>>,
}

struct Committed {
    entry: Entry,
    /// The term in which the entry was first seen committed. Leaders of all later terms must hold it.
    seen_in: u64,
}

/// The oracle's record of a lost disk's log and votes, kept in case the disk comes back.
pub struct Memory {
    seen: Option<Seen>,
    votes: Vec<((u32, u64), NodeId)>,
}

/// The last observed state of one node.
#[derive(Clone, Default)]
struct Seen {
    /// The log as it was handed to the wal.
    log: Held,
    /// The commit index of the current process.
    commit: u64,
    applied: u64,
    term: u64,
    /// The highest term in any message from this node. The term had to be durable before the message was sent.
    promised: u64,
    led: u64,
    /// The index of the last entry known to be durable.
    durable: u64,
    /// The highest value of `durable` at which the disk was replaced by a copy, if it ever was.
    copied: Option<u64>,
}

/// A contiguous range of log entries.
#[derive(Clone, Default)]
pub struct Held {
    /// Index of the first entry.
    pub first: u64,
    pub entries: Vec<Entry>,
}

impl Held {
    fn end(&self) -> u64 {
        self.first.max(1) + self.entries.len() as u64
    }

    fn get(&self, index: u64) -> Option<&Entry> {
        self.entries.get(index.checked_sub(self.first.max(1))? as usize)
    }

    fn truncate(&mut self, end: u64) {
        self.entries.truncate(end.saturating_sub(self.first.max(1)) as usize);
    }
}

impl Oracle {
    pub fn commit_index(&self) -> u64 {
        self.committed.len() as u64
    }

    /// Returns the number of terms that had a leader.
    pub fn leaders(&self) -> u64 {
        self.leaders.len() as u64
    }

    pub fn committed(&self, index: u64) -> &Entry {
        &self.committed[index as usize - 1].entry
    }

    /// Checks and records the state that a new process recovered from its disk. `log` holds the entries after `base`.
    pub fn booted(&mut self, node: u32, term: u64, vote: Option<NodeId>, base: EntryId, log: Held, applied: Index) {
        let seen = self.seen.entry(node).or_default();
        if term < seen.promised {
            violated("terms are never forgotten", node, format!("recovered term {term}, promised {}", seen.promised));
        }
        if let (Some(promised), Some(vote)) = (self.votes.get(&(node, term)), vote) {
            // A short copy records a vote for itself in order to give no other.
            let abstains = seen.copied.is_some() && vote == NodeId(node);
            if *promised != vote && !abstains {
                violated(
                    "votes are never forgotten",
                    node,
                    format!("recovered a vote for {vote}, gave it to {promised}"),
                );
            }
        }
        // The process may have stopped after fetching a snapshot but before installing it. Recovery then discards a log that conflicts with
        // the snapshot (C-5). That log's entries after the snapshot's index were never committed.
        let is_replaced = seen.log.get(base.index.0).is_some_and(|entry| entry.header.id != base);
        if log.end() - 1 < seen.durable && applied.0 < seen.durable && !is_replaced {
            let text = format!("durable up to {}, found up to {}", seen.durable, log.end() - 1);
            violated("I-25: what was durable is found again", node, text);
        }
        let newest = log.entries.last().map_or(0, |entry| entry.header.id.term.0);
        if newest > term {
            violated("C-7: no entry is of a later term than its node", node, format!("one of {newest}, term {term}"));
        }
        let committed = self.committed.get(base.index.0.wrapping_sub(1) as usize).map(|entry| entry.entry.header.id);
        if applied.0 > self.committed.len() as u64 || base.index > Index(0) && committed != Some(base) {
            violated("snapshots hold what is committed", node, format!("one up to {applied}, a log behind {base:?}"));
        }
        (seen.commit, seen.applied, seen.term) = (applied.0, applied.0, term);
        (seen.durable, seen.led, seen.log) = (applied.0.max(log.end() - 1), 0, log);
    }

    /// Checks and records an append that a node hands to its wal.
    pub fn appended(&mut self, node: u32, append: &raft::Append) {
        let seen = self.seen.entry(node).or_default();
        if let Some(base) = append.base {
            base::mark!("simulation: log restarted behind a snapshot");
            seen.log = Held { first: base.id.index.0 + 1, entries: Vec::new() };
            seen.durable = seen.durable.min(base.id.index.0);
        }
        for entry in &append.entries {
            let index = entry.header.id.index.0;
            if index > seen.log.end() {
                violated("I-14: logs have no gaps", node, format!("entry {index} after {}", seen.log.end() - 1));
            }
            let held = seen.log.get(index);
            let committed = self.committed.get(index as usize - 1);
            // A node that has not seen the term in which the entry was committed may still follow a leader of an earlier term.
            let bound = |committed: &Committed| {
                index <= seen.commit || seen.term.max(entry.header.id.term.0) >= committed.seen_in
            };
            let stays = committed.filter(|committed| bound(committed)).map(|committed| &committed.entry);
            if held.is_some() && held == stays && held != Some(entry) {
                violated("committed entries are never rewritten", node, format!("{:?}", entry.header));
            }
            self.overwritten += u64::from(held.is_some());
            seen.durable = seen.durable.min(index - 1);
            seen.log.truncate(index);
            seen.log.entries.push(entry.clone());
        }
    }

    /// Records that an append has become durable on a node.
    pub fn persisted(&mut self, node: u32, append: &raft::Append) {
        let seen = self.seen.entry(node).or_default();
        let holds = |entry: &Entry| seen.log.get(entry.header.id.index.0) == Some(entry);
        seen.durable = seen.durable.max(persisted_up_to(append, holds));
    }

    /// Checks that a follower acknowledges only entries that are durable and that its leader also holds (I-23).
    pub fn acknowledged(&self, node: u32, leader: u32, term: u64, matched: u64) {
        let (Some(own), Some(other)) = (self.seen.get(&node), self.seen.get(&leader)) else { return };
        if matched > own.durable {
            violated(
                "I-23: what is acknowledged is durable",
                node,
                format!("{matched}, durable up to {}", own.durable),
            );
        }
        // Compare only while the receiver still leads this term, because a leader never removes its own entries.
        if (other.term, other.led) != (term, term) {
            return;
        }
        let id = |seen: &Seen| seen.log.get(matched).map(|entry| entry.header.id);
        if let (Some(own), Some(other)) = (id(own), id(other))
            && own != other
        {
            violated("I-23: what is acknowledged is the leader's", node, format!("{own:?}, the leader's is {other:?}"));
        }
    }

    /// Checks and records a message that a node sends.
    pub fn sent(&mut self, envelope: &Envelope) {
        let (node, term) = (envelope.from.0, envelope.term.0);
        if envelope.to == envelope.from {
            violated("I-22: a node says nothing to itself", node, format!("{envelope:?}"));
        }
        if self.formed.is_some() && !self.is_member(node, envelope.incarnation) {
            violated("I-19: who is no member says nothing", node, format!("{envelope:?}"));
        }
        let seen = self.seen.entry(node).or_default();
        match &envelope.message {
            Message::PreVote { .. } | Message::PreVoteReply { .. } | Message::Format(_) | Message::Watched => return,
            Message::Forward { .. } | Message::ForwardReply { .. } => return,
            Message::RequestVoteReply { granted: true } => Self::vote(&mut self.votes, node, term, envelope.to),
            Message::RequestVote { .. } => Self::vote(&mut self.votes, node, term, envelope.from),
            Message::AppendEntries(_) => Self::leads(&mut self.leaders, node, term),
            _ => {}
        }
        seen.promised = seen.promised.max(term);
    }

    /// Checks and records a node's state after a step.
    pub fn observe(&mut self, node: u32, raft: &Raft, applied: Index) {
        let (term, commit) = (raft.term().0, raft.commit_index().0);
        let seen = self.seen.entry(node).or_default();
        let was = (seen.term, seen.commit, seen.applied);
        let is = (term, commit, applied.0);
        if is.0 < was.0 || is.1 < was.1 || is.2 < was.2 || applied.0 > commit || commit > raft.last().index.0 {
            violated("term, commit, applied never fall; applied <= commit <= last", node, format!("{was:?} to {is:?}"));
        }
        let counted = raft.is_leader() && seen.led == term && commit > was.1;
        (seen.term, seen.commit, seen.applied) = is;
        if let Some(header) = seen.log.get(commit).map(|entry| &entry.header).filter(|_| counted)
            && header.id.term.0 != term
        {
            violated("a leader commits entries of its own term", node, format!("{header:?} in term {term}"));
        }
        for index in was.1 + 1..=commit {
            if index < seen.log.first && index <= self.committed.len() as u64 {
                continue; // The entry is covered by a snapshot.
            }
            let Some(entry) = seen.log.get(index) else {
                violated("what is committed is in the log", node, format!("entry {index} of {}", seen.log.end() - 1));
            };
            match self.committed.get(index as usize - 1) {
                Some(known) if known.entry == *entry => {}
                Some(known) => violated(
                    "the committed prefix is the same everywhere",
                    node,
                    format!("{:?} here, {:?} elsewhere", entry.header, known.entry.header),
                ),
                None => {
                    self.model.apply(entry);
                    note_members(&mut self.changed, &mut self.admitted, entry);
                    self.committed.push(Committed { entry: entry.clone(), seen_in: term });
                }
            }
        }
        if raft.is_leader() && seen.led < term {
            seen.led = term;
            Self::leads(&mut self.leaders, node, term);
            let must = self.committed.iter().take_while(|committed| committed.seen_in < term);
            for committed in must.skip(seen.log.first.max(1) as usize - 1) {
                if seen.log.get(committed.entry.header.id.index.0) != Some(&committed.entry) {
                    violated("a leader holds all that is committed", node, format!("{:?}", committed.entry.header));
                }
            }
        }
    }

    /// Returns the latest committed configuration.
    pub fn configuration(&self) -> Option<Configuration> {
        self.changed.clone().or_else(|| self.formed.as_ref().map(Configuration::of))
    }

    /// Whether this disk of a node is, or ever was, a member of the cluster.
    pub fn is_member(&self, node: u32, incarnation: Incarnation) -> bool {
        if self.admitted.contains(&(node, incarnation)) {
            return true;
        }
        let is = |member: &protocol::format::Member| (member.id.0, member.incarnation) == (node, incarnation);
        self.formed.as_ref().is_some_and(|identity| identity.members.iter().any(is))
    }

    /// Records that a node has a new, empty disk. Its earlier votes stay on record.
    pub fn wiped(&mut self, node: u32) {
        self.forgets(node);
        self.seen.remove(&node);
    }

    /// Forgets a node's votes, because its new disk counts as a different voter if it becomes a member.
    pub fn replaced(&mut self, node: u32) {
        self.votes.retain(|(voter, _), _| *voter != node);
    }

    /// Returns the oracle's record of a node's current disk.
    pub fn memory(&self, node: u32) -> Memory {
        let votes = self.votes.iter().filter(|((voter, _), _)| *voter == node);
        Memory { seen: self.seen.get(&node).cloned(), votes: votes.map(|(key, vote)| (*key, *vote)).collect() }
    }

    /// Restores the record of an earlier disk that a node uses again.
    pub fn remembers(&mut self, node: u32, memory: Memory) {
        self.wiped(node);
        self.replaced(node);
        self.votes.extend(memory.votes);
        self.seen.extend(memory.seen.map(|seen| (node, seen)));
    }

    /// Records that a node's disk has lost entries that were durable.
    pub fn forgets(&mut self, node: u32) {
        let seen = self.seen.entry(node).or_default();
        self.lost.insert(node, std::mem::take(&mut seen.durable));
    }

    /// Records that a node continues on a copy of its files, which may lack entries, and have an earlier term (C-280).
    pub fn copied(&mut self, node: u32) {
        let seen = self.seen.entry(node).or_default();
        seen.copied = seen.copied.max(Some(std::mem::take(&mut seen.durable)));
    }

    /// Whether a node has had this index on its disk before it was replaced by a copy.
    pub fn held_before_copy(&self, node: u32, index: u64) -> bool {
        self.seen.get(&node).is_some_and(|seen| Some(index) <= seen.copied)
    }

    /// Records that a node's disk has also lost the terms and votes that the node has sent.
    pub fn forgets_votes(&mut self, node: u32) {
        self.replaced(node);
        self.seen.remove(&node);
    }

    /// Returns the index of the last entry known to be durable on a node.
    pub fn durable(&self, node: u32) -> u64 {
        self.seen.get(&node).map_or(0, |seen| seen.durable)
    }

    /// Whether a node's disk holds a committed entry, or held it before the disk was lost.
    pub fn held(&self, node: u32, entry: &Entry) -> bool {
        let index = entry.header.id.index.0;
        let lost = self.lost.get(&node).is_some_and(|lost| index <= *lost);
        let holds = |seen: &Seen| index <= seen.durable && seen.log.get(index).is_none_or(|held| held == entry);
        lost || self.seen.get(&node).is_some_and(holds)
    }

    /// Returns the highest term in any message from a node.
    pub fn promised(&self, node: u32) -> u64 {
        self.seen.get(&node).map_or(0, |seen| seen.promised)
    }

    /// Whether this term and vote are consistent with all messages that the node has sent.
    pub fn keeps_vote(&self, node: u32, term: u64, vote: Option<NodeId>) -> bool {
        let given = self.votes.get(&(node, term)).copied();
        term >= self.promised(node) && (given.is_none() || given == vote)
    }

    /// Whether every entry that is durable on `node` is also durable on `other`.
    pub fn holds_all_of(&self, other: u32, node: u32) -> bool {
        let (Some(own), Some(theirs)) = (self.seen.get(&node), self.seen.get(&other)) else { return false };
        let end = own.durable;
        let committed = self.committed.get((end as usize).wrapping_sub(1)).map(|committed| &committed.entry);
        match (own.log.get(end).or(committed), theirs.log.get(end)) {
            _ if end > theirs.durable => false,
            (Some(own), Some(theirs)) => own == theirs,
            // The entry is covered by a snapshot, which holds only committed entries.
            _ => end <= self.commit_index(),
        }
    }

    /// Returns the lowest revision that an operation starting now may see.
    pub fn floor(&self) -> u64 {
        self.answered
    }

    /// Checks and records that an operation was executed at `index`. `floor` is the value of [`Self::floor`] at its invocation.
    pub fn answered(&mut self, node: u32, index: u64, floor: u64, write: bool) {
        if index < floor || (write && index == floor) {
            violated("real-time order", node, format!("executed at {index}, after an answer from {floor}"));
        }
        if index > self.commit_index() {
            violated("only what is committed is answered", node, format!("{index} above {}", self.commit_index()));
        }
        self.answered = self.answered.max(index);
    }

    /// Records a write that was reported as never executed. The write is identified by its unique values.
    pub fn never(&mut self, write: &Action) {
        match write {
            Action::Put { value, .. } | Action::Update { value, .. } | Action::CompareAndSet { value, .. } => {
                self.never.push(value.to_vec());
            }
            Action::Batch(writes) => writes.iter().for_each(|write| self.never(write)),
            _ => {}
        }
    }

    /// Like [`Self::never`], for a single value.
    pub fn never_written(&mut self, value: Vec<u8>) {
        self.never.push(value);
    }

    /// Checks at the end of a run that no write reported as never executed was executed.
    pub fn check_never(&self) {
        for value in &self.never {
            if self.model.executed.contains_key(value) || self.model.written_once.contains_key(value) {
                violated("C-23: 503 means never", 0, String::from_utf8_lossy(value));
            }
        }
    }

    /// Checks at the end of a run that the clients' history is linearizable.
    pub fn check_history(&self) {
        let mut log = Log::default();
        let mut level = 0;
        for Committed { entry, .. } in &self.committed {
            let index = entry.header.id.index.0;
            if entry.header.kind == EntryKind::Configuration {
                level = Configuration::decode(&entry.body).expect("it is committed").level;
            }
            if level < protocol::downtime::TTL_RULES_LEVEL {
                log.one_ttl_rule_until = index;
            }
            if let Some(action) = self.model.reply(index).and_then(|reply| executed(entry, reply)) {
                log.entries.insert(index, action);
                log.times.insert(index, entry.header.log_time.0);
            }
            if let Some(total_ms) = downtime_of(entry) {
                log.downtimes.insert(index, total_ms);
            }
        }
        self.recorder.check(&log);
    }

    fn vote(votes: &mut BTreeMap<(u32, u64), NodeId>, node: u32, term: u64, candidate: NodeId) {
        let first = *votes.entry((node, term)).or_insert(candidate);
        if first != candidate {
            violated("one vote per term", node, format!("term {term}: for {first}, then for {candidate}"));
        }
    }

    fn leads(leaders: &mut BTreeMap<u64, u32>, node: u32, term: u64) {
        let first = *leaders.entry(term).or_insert(node);
        if first != node {
            violated("one leader per term", node, format!("term {term} already has leader {first}"));
        }
    }
}

/// Checks that a newly committed configuration has the members' real addresses, and records it. For a newly committed command, checks
/// that the cluster's feature level allows it.
fn note_members(changed: &mut Option<Configuration>, admitted: &mut BTreeSet<(u32, Incarnation)>, entry: &Entry) {
    if entry.header.kind == EntryKind::Configuration {
        let configuration = Configuration::decode(&entry.body).expect("only valid ones are committed");
        let is_there = |known: &Member| listens_at(known.id.0, &known.peer_address);
        if let Some(lost) = configuration.members().find(|known| !is_there(known)) {
            violated("C-37: members are known where they are", lost.id.0, format!("{configuration:?}"));
        }
        admitted.extend(configuration.members().map(|member| (member.id.0, member.incarnation)));
        *changed = Some(configuration);
    } else if entry.header.kind == EntryKind::Command {
        let (needed, level) = (level_of(&entry.body), changed.as_ref().map_or(0, |changed| changed.level));
        if needed > level.max(1) {
            violated("C-49: all members know what is in the log", u32::MAX, format!("{:?}: {level}", entry.header));
        }
    }
}

/// The downtime that the entry sets, if it sets one.
pub fn downtime_of(entry: &Entry) -> Option<u64> {
    match (entry.header.kind, protocol::command::Command::decode(&entry.body)) {
        (EntryKind::Command, Ok(protocol::command::Command::CountDowntime { total_ms })) => Some(total_ms),
        _ => None,
    }
}
