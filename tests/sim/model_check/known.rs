//! Interns node states and messages as numbers, and caches the transitions between node states.
//!
//! A node's next state depends only on its current state and its input. The real `Raft` therefore runs once for each such pair, and the
//! search over whole clusters only looks up numbers.
#![allow(clippy::disallowed_types, reason = "looked up by digest, never iterated")]

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};

use base::time::Time;
use protocol::message::{Envelope, Message};
use protocol::{Chain, Entry, EntryId};
use raft::Role;

use super::digest::{Digest, Names, OWN_NAMES, Reading, digest, fold, text};
use super::letters::{MESSAGES_MAX, MessageId, MessageSet};
use super::members::{Change, Topology};
use super::node::{Node, Step};

/// The number of an interned entry. Entries are distinguished by id and chain hash.
pub type Held = u16;

/// An input to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeInput {
    Receives(MessageId),
    Takes(Step),
}

/// The result of an input: the node's new state and the messages that it sends.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub node: u32,
    pub sent: MessageSet,
}

/// An interned node state, with the properties that the cluster-level search needs.
pub struct Known {
    node: Node,
    pub digests: Vec<Digest>,
    /// The number of inputs that led to this state when it was first seen.
    pub age: usize,
    pub term: u64,
    pub disk_term: u64,
    pub disk_voted: bool,
    pub leads: bool,
    pub campaigns: bool,
    pub follows: bool,
    pub commit: usize,
    pub log: Vec<Held>,
    pub disk: Vec<Held>,
    /// For each pending write, whether it carries both a hard state and entries.
    pub writes: Vec<bool>,
    /// The disks that are voters in this node's configuration.
    pub voters: Vec<usize>,
    /// The membership changes that can be requested, if this node leads.
    pub changes: Vec<Change>,
}

/// An interned message.
pub struct Sent {
    pub envelope: Envelope,
    /// For each renaming of the nodes, a number that identifies the renamed message. That message may never have been sent.
    pub classes: Vec<MessageId>,
    pub from: usize,
    pub to: usize,
}

pub struct Interner {
    pub topology: Topology,
    pub nodes: Vec<Known>,
    pub letters: Vec<Sent>,
    pub entries: Vec<(EntryId, Chain)>,
    /// The node renamings under which states count as equivalent. The first is the identity.
    names: Vec<Names>,
    nodes_by_digest: Map<Digest, u32>,
    letters_by_digest: Map<Digest, MessageId>,
    classes: Map<Digest, MessageId>,
    outcomes: Map<u64, Result<Outcome, String>>,
}

/// A hash map for keys that are digests or other plain numbers.
pub type Map<K, V> = HashMap<K, V, BuildHasherDefault<Plain>>;

/// A cheap hasher. It uses the low half of a digest, and mixes a `u64` key with one multiplication.
#[derive(Default)]
pub struct Plain(u64);

impl Hasher for Plain {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("keys are numbers");
    }

    fn write_u64(&mut self, key: u64) {
        let spread = key.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        self.0 = spread ^ (spread >> 32);
    }

    fn write_u128(&mut self, key: u128) {
        self.0 = key as u64;
    }
}

impl Interner {
    /// Creates empty tables for the given renamings.
    pub fn new(names: Vec<Names>) -> Self {
        assert_eq!(names[0], OWN_NAMES);
        let (nodes, letters, entries) = (Vec::new(), Vec::new(), Vec::new());
        let (nodes_by_digest, letters_by_digest, outcomes) = (Map::default(), Map::default(), Map::default());
        let (topology, classes) = (Topology::default(), Map::default());
        Self { topology, nodes, letters, entries, names, nodes_by_digest, letters_by_digest, classes, outcomes }
    }

    pub fn names(&self) -> &[Names] {
        &self.names
    }

    pub fn node(&self, number: u32) -> &Known {
        &self.nodes[number as usize]
    }

    pub fn letter(&self, letter: MessageId) -> &Sent {
        &self.letters[usize::from(letter)]
    }

    /// Returns the result of giving a node an input. The error describes a violated invariant or a failed assertion in the code under test.
    pub fn outcome(&mut self, node: u32, node_input: NodeInput) -> Result<&Outcome, String> {
        let key = u64::from(node) << 32 | u64::from(code(node_input));
        if !self.outcomes.contains_key(&key) {
            let outcome = self.compute_outcome(node, node_input);
            self.outcomes.insert(key, outcome);
        }
        self.outcomes[&key].as_ref().map_err(String::clone)
    }

    fn compute_outcome(&mut self, number: u32, node_input: NodeInput) -> Result<Outcome, String> {
        let (mut node, mut sent) = (self.node(number).node.clone(), Vec::new());
        let taken = catch_unwind(AssertUnwindSafe(|| {
            match node_input {
                NodeInput::Receives(letter) => node.receive(self.letter(letter).envelope.clone(), &mut sent),
                NodeInput::Takes(step) => node.take(step, &mut sent),
            }?;
            node.check_members()
        }));
        match taken {
            Ok(result) => result?,
            Err(panic) => {
                let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
                return Err(text.unwrap_or("a panic without words").to_owned());
            }
        }
        let asker = match node_input {
            NodeInput::Receives(letter) => Some(self.letter(letter).from),
            NodeInput::Takes(_) => None,
        };
        let sent = self.number_letters(node.id, asker, sent);
        Ok(Outcome { node: self.number_node(node, self.node(number).age + 1), sent })
    }

    /// Interns a node state that was reached after `age` inputs, and returns its number.
    pub fn number_node(&mut self, node: Node, age: usize) -> u32 {
        let writes = node.writes();
        let text = text(&(&node.raft, &writes, &node.disk, &node.reads));
        let sequences: Vec<u64> = writes.iter().map(|write| write.sequence.0).collect();
        let under = |names: &Names| {
            let reading = Reading { now: node.clock, writes: &sequences, names: *names };
            fold(names[node.id] as Digest, digest(&text, reading))
        };
        let own = under(&OWN_NAMES);
        if let Some(number) = self.nodes_by_digest.get(&own) {
            return *number;
        }
        let digests = self.names.iter().map(under).collect();
        let number = u32::try_from(self.nodes.len()).expect("there are fewer nodes than states");
        let (log, disk) = (self.number_entries(&node.log), self.number_entries(&node.disk.log));
        self.nodes_by_digest.insert(own, number);
        self.nodes.push(Known {
            digests,
            age,
            term: node.raft.term().0,
            disk_term: node.disk.hard_state.term.0,
            disk_voted: node.disk.hard_state.vote.is_some(),
            leads: node.raft.is_leader(),
            campaigns: matches!(node.raft.role(), Role::Candidate(_)),
            follows: !node.raft.is_leader() && node.raft.leader().is_some(),
            commit: usize::try_from(node.raft.commit_index().0).expect("logs are short"),
            log,
            disk,
            writes: writes.iter().map(|write| write.hard_state.is_some() && !write.entries.is_empty()).collect(),
            voters: self.topology.voters(node.raft.configuration()),
            changes: match node.raft.is_leader() {
                true => self.topology.changes(node.id, node.raft.configuration()),
                false => Vec::new(),
            },
            node,
        });
        number
    }

    /// Interns the messages that a disk sends, once for each disk that they may reach.
    fn number_letters(&mut self, from: usize, asker: Option<usize>, sent: Vec<Envelope>) -> MessageSet {
        let mut letters = MessageSet::default();
        for envelope in sent {
            for to in self.topology.receivers(&envelope, asker) {
                letters.insert(self.number_letter(from, to, envelope.clone()));
            }
        }
        letters
    }

    fn number_letter(&mut self, from: usize, to: usize, envelope: Envelope) -> MessageId {
        let text = text(&envelope);
        let under = |names: &Names| {
            fold(names[to] as Digest, digest(&text, Reading { now: Time(0), writes: &[], names: *names }))
        };
        let own = under(&OWN_NAMES);
        if let Some(letter) = self.letters_by_digest.get(&own) {
            return *letter;
        }
        let classes = self.names.iter().map(under).map(|digest| {
            let next = MessageId::try_from(self.classes.len()).expect("there are few different messages");
            assert!(usize::from(next) < MESSAGES_MAX, "there are fewer different messages");
            *self.classes.entry(digest).or_insert(next)
        });
        let classes = classes.collect();
        let letter = MessageId::try_from(self.letters.len()).expect("there are few different messages");
        self.letters_by_digest.insert(own, letter);
        self.letters.push(Sent { envelope, classes, from, to });
        letter
    }

    fn number_entries(&mut self, log: &[Entry]) -> Vec<Held> {
        let mut number = |entry: &Entry| {
            let held = (entry.header.id, entry.header.chain);
            let position = self.entries.iter().position(|known| *known == held).unwrap_or_else(|| {
                self.entries.push(held);
                self.entries.len() - 1
            });
            Held::try_from(position).expect("there are few different entries")
        };
        log.iter().map(&mut number).collect()
    }
}

impl Known {
    pub fn reads(&self) -> &super::node::Reads {
        &self.node.reads
    }

    pub fn raft(&self) -> &raft::Raft {
        &self.node.raft
    }

    /// Whether a message from `sender` can still affect this node, given that no term exceeds `last_term`. A reply cannot if its term is
    /// below the node's durable term, which never decreases. Nor can a reply in the durable term, unless the node leads or campaigns: it
    /// cannot begin either again in that term. A request whose only effect is a reply matters only if the reply can affect `sender`.
    pub fn may_be_affected(&self, envelope: &Envelope, sender: &Known, last_term: u64) -> bool {
        let (durable, term) = (self.disk_term, envelope.term.0);
        let in_durable = term == durable && self.term == durable;
        match envelope.message {
            Message::PreVoteReply { granted: true } => term > durable,
            Message::PreVoteReply { .. } => term > durable || term == durable && durable < last_term,
            Message::RequestVoteReply { .. } => term > durable || in_durable && self.campaigns,
            Message::AppendReply(_) => term > durable || in_durable && self.leads,
            // No node campaigns for a term after the last one.
            Message::PreVote { .. } => sender.disk_term < last_term,
            Message::RequestVote { .. } => {
                let voted = term < durable || term == durable && self.disk_voted;
                !voted || sender.disk_term < last_term || sender.campaigns
            }
            Message::AppendEntries(_) => term >= durable || sender.disk_term < last_term || sender.leads,
            _ => true,
        }
    }
}

fn code(node_input: NodeInput) -> u32 {
    let step = match node_input {
        NodeInput::Receives(letter) => return letter.into(),
        NodeInput::Takes(step) => step,
    };
    let code = match step {
        Step::Persist => 0,
        Step::Timeout => 1,
        Step::TimeoutOnHungDisk => 2,
        Step::Silence => 3,
        Step::Heartbeat => 4,
        Step::Notice => 5,
        Step::Propose => 6,
        Step::Vouch => 7,
        Step::Change(Change::Arm) => 8,
        Step::Change(Change::Disarm) => 9,
        Step::EndWait => 10,
        Step::FindAlone { term, index } => 0x4000 + 0x100 * u32::from(term) + u32::from(index),
        Step::Read(token) => 0x150 + u32::from(token),
        Step::Hold(epoch) => 0x140 + u32::from(epoch),
        Step::OtherEnds { term, index } => 0x1000 + 0x100 * u32::from(term) + u32::from(index),
        Step::Reconnect(peer) => 0x100 + u32::from(peer),
        Step::Change(Change::Admit(disk)) => 0x110 + u32::from(disk),
        Step::Change(Change::Promote(disk)) => 0x120 + u32::from(disk),
        Step::Change(Change::Remove(disk)) => 0x130 + u32::from(disk),
        Step::Change(Change::Demote(disk)) => 0x160 + u32::from(disk),
        Step::Crash { written, meta } => 0x200 + 2 * u32::from(written) + u32::from(meta),
    };
    1 << 16 | code
}
