//! Fuzzes Raft with messages that no correct node would send: from unknown nodes, with arbitrary terms and indexes. The messages are
//! well formed, because the codec rejects all others.

use base::time::{Span, Time};
use protocol::configuration::Configuration;
use protocol::format::{ClusterIdentity, Member};
use protocol::message::{AppendEntries, AppendReply, Envelope, Message, RejectHint, SnapshotOffer};
use protocol::{
    Chain, ClusterId, Entry, EntryId, EntryKind, Incarnation, Index, LogTime, NodeId, Position, Round, Term,
};
use raft::safety::pair;
use raft::{AppendSequence, Input as RaftInput, Proposal, Raft, Ready, Recovered, Settings, Tuning};

use super::Input;

pub(super) const CLUSTER: ClusterId = ClusterId(5);

/// Drives one node with arbitrary messages, timers, completions and proposals. The node may stop with an error, but must not panic.
pub fn raft_step(data: &[u8]) {
    drive(Recovered::empty(&identity()), None, Input(data));
}

/// Drives a node that starts from `recovered`. With the body of a `configuration` entry, the node also gets variants of
/// that entry from its peers, and takes the steps of a pair.
pub(super) fn drive(recovered: Recovered, configuration: Option<&[u8]>, mut input: Input<'_>) {
    // Half of the inputs delay commit notices. The input's length selects this, because consuming a byte would invalidate the corpus.
    let commit_notice = if input.0.len() & 1 == 0 { Span::ZERO } else { Span::millis(5) };
    let chain = recovered.last.chain;
    let mut node = Node {
        raft: Raft::new(Time(0), settings(commit_notice), recovered),
        now: Time(0),
        appends: Vec::new(),
        chain,
        configuration: configuration.map(<[u8]>::to_vec),
    };
    let step_kinds = if configuration.is_some() { 9 } else { 8 };
    while !input.is_empty() {
        match input.below(step_kinds) {
            0 => node.step(Span::millis(u64::from(input.byte()) * 10), RaftInput::Tick),
            1 => {
                if !node.appends.is_empty() {
                    let sequence = node.appends.remove(0);
                    node.step(Span::ZERO, RaftInput::Persisted { sequence, queue_us: 0, sync_us: 0 });
                }
            }
            2 => node.step(Span::ZERO, RaftInput::Connected(NodeId(u32::from(input.below(5))))),
            3 => node.step(Span::ZERO, RaftInput::Disconnected(NodeId(u32::from(input.below(5))))),
            4 => {
                let proposal = Proposal::own(EntryKind::Command, input.take(4).to_vec());
                let _ = node.raft.propose(node.now, proposal);
            }
            5 => node.step(Span::ZERO, RaftInput::Read { token: input.number() }),
            8 => node.step_as_pair(&mut input),
            _ => {
                let envelope = node.envelope(&mut input);
                node.step(Span::millis(1), RaftInput::Message(envelope));
            }
        }
        if node.settle() {
            return;
        }
    }
}

struct Node {
    raft: Raft,
    now: Time,
    /// Appends that are not yet persisted.
    appends: Vec<AppendSequence>,
    /// The chain hash of the last entry that was sent to the node.
    chain: Chain,
    /// The body from which configuration entries are made, if the node gets any.
    configuration: Option<Vec<u8>>,
}

impl Node {
    fn step(&mut self, later: Span, input: RaftInput) {
        self.now += later;
        self.raft.step(self.now, input);
    }

    /// Makes one of the calls by which the replica of a pair acts on its configuration.
    fn step_as_pair(&mut self, input: &mut Input<'_>) {
        match input.below(4) {
            0 => {
                pair::assume_current(&mut self.raft, self.now);
            }
            1 => {
                if let Some(ticket) = pair::claimable_ticket(&self.raft) {
                    pair::hold_ticket(&mut self.raft, ticket);
                }
            }
            2 => {
                let learner = NodeId(u32::from(input.below(5)));
                let last = self.id(input);
                pair::note_end_of_learner(&mut self.raft, self.now, learner, Incarnation(1), last);
            }
            _ => {
                let mut promoted = Configuration::clone(self.raft.configuration());
                let Some(learner) = promoted.learners.pop() else { return };
                promoted.voters.push(learner.member);
                promoted.voters.sort_by_key(|voter| voter.id);
                let _ = self.raft.change(self.now, promoted);
            }
        }
    }

    /// Draws the kind and the body of an entry. A configuration differs from the previous one in one byte at most.
    fn contents(&mut self, input: &mut Input<'_>) -> (EntryKind, Vec<u8>) {
        let Some(body) = self.configuration.as_mut().filter(|_| input.below(2) == 1) else {
            return (EntryKind::Noop, Vec::new());
        };
        if let Some(byte) = body.get_mut(usize::from(input.byte())) {
            *byte = input.byte();
        }
        (EntryKind::Configuration, body.clone())
    }

    /// Processes the node's output. Returns true if the node has stopped.
    fn settle(&mut self) -> bool {
        let mut ready = Ready::default();
        loop {
            self.raft.ready(self.now, &mut ready);
            if ready.stop.is_some() {
                return true;
            }
            self.appends.extend(ready.append.take().map(|append| append.sequence));
            let Some(last) = ready.committed.last() else { return false };
            self.raft.applied(last.header.id.index);
        }
    }

    fn envelope(&mut self, input: &mut Input<'_>) -> Envelope {
        let own = self.raft.term().0;
        let term = match input.below(8) {
            0 => own.saturating_sub(1),
            1 => own + 1,
            2 => input.number(),
            3 => 0,
            _ => own,
        };
        Envelope {
            cluster: CLUSTER,
            incarnation: Incarnation(1),
            from: NodeId(u32::from(input.below(5))),
            to: NodeId(u32::from(input.below(16) == 15)),
            term: Term(term),
            message: self.message(input, term),
        }
    }

    fn message(&mut self, input: &mut Input<'_>, term: u64) -> Message {
        match input.below(12) {
            0 => Message::PreVote { last: self.id(input) },
            1 => Message::PreVoteReply { granted: input.below(2) == 1 },
            2 => Message::RequestVote { last: self.id(input), transfer: input.below(2) == 1 },
            3 => Message::RequestVoteReply { granted: input.below(2) == 1 },
            4 => Message::ReadIndex { context: u64::from(input.byte()) },
            5 => Message::ReadIndexReply { context: input.number(), index: Some(self.index(input)) },
            6 => Message::InstallSnapshot(SnapshotOffer { last: self.id(input), chain: self.chain, bytes: 100 }),
            7 => Message::TimeoutNow,
            8 | 9 => Message::AppendReply(self.reply(input)),
            _ => Message::AppendEntries(self.append(input, term)),
        }
    }

    fn reply(&mut self, input: &mut Input<'_>) -> AppendReply {
        let reject = (input.below(2) == 1).then(|| RejectHint { rejected: self.index(input), hint: self.id(input) });
        let round = if input.below(4) == 0 { input.number() } else { u64::from(input.below(4)) };
        AppendReply { round: Round(round), matched: self.index(input), reject, ..AppendReply::default() }
    }

    /// Builds an append. Half of the time it continues the node's log.
    fn append(&mut self, input: &mut Input<'_>, term: u64) -> AppendEntries {
        let honest = input.below(2) == 0;
        let previous = if honest { self.raft.last() } else { self.id(input) };
        let previous_chain = if input.below(8) == 0 { Chain(input.number()) } else { self.chain };
        let (mut chain, mut entries) = (previous_chain, Vec::new());
        for ahead in 1..=u64::from(input.below(4)) {
            let index = Index(previous.index.0.saturating_add(ahead));
            let term = if input.below(8) == 0 { input.number() } else { term };
            let (kind, body) = self.contents(input);
            let entry = entry(EntryId { term: Term(term), index }, chain, kind, body);
            chain = entry.header.chain;
            entries.push(entry);
        }
        let heartbeat = entries.is_empty() && input.below(2) == 0;
        self.chain = chain;
        AppendEntries {
            round: Round(u64::from(input.below(4))),
            lease_span_us: 0,
            heartbeat,
            previous,
            previous_chain,
            commit: self.index(input),
            digest: Default::default(),
            entries,
        }
    }

    /// Draws an index, usually near the end of the log.
    fn index(&self, input: &mut Input<'_>) -> Index {
        let last = self.raft.last().index.0;
        Index(match input.below(8) {
            0 => input.number(),
            1 => last.saturating_add(1),
            2 => 0,
            back => last.saturating_sub(u64::from(back) - 3),
        })
    }

    fn id(&self, input: &mut Input<'_>) -> EntryId {
        let index = self.index(input);
        let known = self.raft.term_at(index).filter(|_| input.below(4) != 0);
        EntryId { term: known.unwrap_or_else(|| Term(input.number())), index }
    }
}

fn entry(id: EntryId, before: Chain, kind: EntryKind, body: Vec<u8>) -> Entry {
    let last = EntryId { index: id.index.previous(), ..id };
    let previous = Position { id: last, chain: before, log_time: LogTime(last.index.0) };
    Entry::after(&previous, id.term, kind, body)
}

pub(super) fn identity() -> ClusterIdentity {
    let member = |id| Member {
        id: NodeId(id),
        incarnation: Incarnation(1),
        client_address: String::new(),
        peer_address: String::new(),
    };
    ClusterIdentity { cluster: CLUSTER, members: (0..3).map(member).collect() }
}

fn settings(commit_notice: Span) -> Settings {
    Settings {
        id: NodeId(0),
        cluster: CLUSTER,
        incarnation: Incarnation(1),
        tuning: Tuning {
            election_timeout_min: Span::secs(1),
            heartbeat: Span::millis(100),
            commit_notice,
            append_bytes_max: 200,
            read_bytes_max: 1 << 20,
            inflight_bytes_max: 1000,
            inflight_messages_max: 4,
            tail_bytes_max: 1 << 20,
            uncommitted_bytes_max: 10_000,
            snapshot_timeout: Span::secs(10),
        },
        seed: 1,
    }
}
