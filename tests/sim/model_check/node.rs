//! One node of the model: the real `Raft`, its disk, and the events that affect it.

use std::collections::VecDeque;

use base::time::{Span, Time};
use protocol::format::HardState;
use protocol::message::{Envelope, Message};
use protocol::pair::Ticket;
use protocol::{Entry, EntryId, EntryKind, Index, NodeId, Term};
use raft::safety::pair;
use raft::{
    Append, AppendSequence, ChangeRefused, Input, Proposal, Raft, Ready, Recovered, Role, Settings, TermRun, Tuning,
};

use super::digest::{ELECTION_TIMEOUT, HEARTBEAT, LONG, NOTICE};
use super::members::{Change, Topology, configurations};

/// An event at a node other than the arrival of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The oldest pending append becomes durable.
    Persist,
    /// The process crashes and restarts from its durable state. The first `written` pending writes survive. If `meta` is set, the term
    /// and vote of the next write survive too (C-7).
    Crash {
        written: u8,
        meta: bool,
    },
    /// All timers fire after a long silence. The disk has made progress meanwhile.
    Timeout,
    /// Like `Timeout`, but the disk hangs (C-13).
    TimeoutOnHungDisk,
    /// Enough time passes for the node to stop trusting its leader, but no timer fires yet.
    Silence,
    /// A leader sends heartbeats, or a candidate repeats its vote requests.
    Heartbeat,
    /// The delay before announcing a new commit index has passed.
    Notice,
    Propose,
    /// A read with this token arrives.
    Read(u8),
    /// The leader receives a request for a membership change.
    Change(Change),
    /// The connection to a peer is lost and established again.
    Reconnect(u8),
    /// The node learns that it has won the ticket of this epoch.
    Hold(u8),
    /// An operator declares that the data directory is no copy, or a sole voter finds no trace of the next epoch.
    Vouch,
    /// The node stops waiting for the witness, which shows no time alone or does not answer.
    EndWait,
    /// The witness shows a time alone in the node's armed epoch, in which this entry was committed.
    FindAlone {
        term: u8,
        index: u8,
    },
    /// The other member of a pair reports the last entry of its log.
    OtherEnds {
        term: u8,
        index: u8,
    },
}

/// The settings shared by all nodes of a search.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    pub topology: Topology,
    /// How long a new commit index waits for a message to piggyback on.
    pub commit_notice: Span,
    /// Disk writes complete instantly, so no append is ever pending.
    pub is_prompt: bool,
}

#[derive(Clone)]
pub struct Node {
    pub setting: Setting,
    /// The number of the node's disk.
    pub id: usize,
    pub raft: Raft,
    pub clock: Time,
    /// The log as handed to the disk, including pending appends.
    pub log: Vec<Entry>,
    appends: VecDeque<Append>,
    pub disk: Disk,
    pub reads: Reads,
}

/// The number of reads in a search.
pub const READS_MAX: usize = 2;

/// The reads of one process. Each process uses the same ids for its requests, so a search with two reads has no crash.
#[derive(Clone, Debug, Default)]
pub struct Reads {
    /// The read index that each token has got.
    pub granted: [Option<Index>; READS_MAX],
    requests: usize,
}

/// A pending append that changes the disk, with the messages that are sent when it completes. If the appends directly after it change
/// nothing, they complete together with it.
#[derive(Clone, Debug)]
pub struct Write {
    pub sequence: AppendSequence,
    pub hard_state: Option<HardState>,
    pub entries: Vec<EntryId>,
    /// The messages that are sent when this write completes. A message that an earlier write sends is omitted, because a sent message
    /// stays in flight forever.
    waiting: Vec<Envelope>,
}

#[derive(Clone, Debug, Default)]
pub struct Disk {
    pub hard_state: HardState,
    pub log: Vec<Entry>,
}

impl Node {
    /// Starts a node from the contents of a disk.
    pub fn boot(setting: Setting, id: usize, clock: Time, disk: Disk) -> Self {
        let raft = Raft::new(clock, settings(setting, id), disk.recovered(setting.topology));
        let (log, appends) = (disk.log.clone(), VecDeque::new());
        Self { setting, id, raft, clock, log, appends, disk, reads: Reads::default() }
    }

    pub fn asks_for_votes(&self) -> bool {
        matches!(self.raft.role(), Role::PreCandidate(_) | Role::Candidate(_))
    }

    /// Returns the pending writes.
    pub fn writes(&self) -> Vec<Write> {
        let mut writes: Vec<Write> = Vec::new();
        for append in &self.appends {
            if changes(append) {
                let entries = append.entries.iter().map(|entry| entry.header.id).collect();
                let (sequence, hard_state) = (append.sequence, append.hard_state);
                writes.push(Write { sequence, hard_state, entries, waiting: Vec::new() });
            }
            for envelope in &append.waiting {
                if !writes.iter().any(|write| write.waiting.contains(envelope)) {
                    writes.last_mut().expect("the first one changes something").waiting.push(envelope.clone());
                }
            }
        }
        writes
    }

    /// Delivers a message. The error describes a violated invariant.
    pub fn receive(&mut self, envelope: Envelope, sent: &mut Vec<Envelope>) -> Result<(), String> {
        self.step(Span::ZERO, Input::Message(envelope), sent)
    }

    /// Applies an event other than a message. The error describes a violated invariant.
    pub fn take(&mut self, step: Step, sent: &mut Vec<Envelope>) -> Result<(), String> {
        match step {
            Step::Persist => self.persist(sent),
            Step::Crash { written, meta } => self.crash(written.into(), meta, sent),
            Step::Timeout => {
                self.clock += LONG;
                if let Some(append) = self.appends.front() {
                    // Show disk progress by reporting the previous append as completed just now.
                    let sequence = AppendSequence(append.sequence.0 - 1);
                    self.raft.step(self.clock, Input::Persisted { sequence, queue_us: 0, sync_us: 0 });
                }
                self.step(Span::ZERO, Input::Tick, sent)
            }
            Step::TimeoutOnHungDisk => self.step(LONG, Input::Tick, sent),
            Step::Silence => {
                self.clock += LONG;
                self.settle(sent)
            }
            Step::Heartbeat => self.step(HEARTBEAT, Input::Tick, sent),
            Step::Notice => self.step(NOTICE, Input::Tick, sent),
            Step::Read(token) => self.step(Span::ZERO, Input::Read { token: token.into() }, sent),
            Step::Propose => {
                let proposal = Proposal::own(EntryKind::Command, b"command".to_vec());
                self.raft.propose(self.clock, proposal).map_err(|error| format!("{error:?}"))?;
                self.settle(sent)
            }
            Step::Change(Change::Demote(_)) => match pair::demote_partner(&mut self.raft, self.clock) {
                Ok(_) | Err(ChangeRefused::Busy | ChangeRefused::Armed) => self.settle(sent),
                Err(error) => Err(format!("{error:?}")),
            },
            Step::Change(change) => {
                let next =
                    change.after(self.setting.topology, self.raft.configuration()).expect("the event is possible");
                match self.raft.change(self.clock, next) {
                    Ok(_) | Err(ChangeRefused::Busy) => self.settle(sent),
                    Err(ChangeRefused::Armed) if pair::take_refused_change(&mut self.raft) || change == Change::Arm => {
                        Ok(())
                    }
                    Err(error) => Err(format!("{error:?}")),
                }
            }
            Step::Hold(epoch) => {
                pair::hold_ticket(&mut self.raft, Ticket { witness: 0, epoch: epoch.into() });
                self.settle(sent)
            }
            Step::Vouch => {
                pair::assume_current(&mut self.raft, self.clock);
                self.settle(sent)
            }
            Step::EndWait => {
                pair::end_wait_for_inspection(&mut self.raft, self.clock);
                self.settle(sent)
            }
            Step::FindAlone { term, index } => {
                let ticket = self.raft.configuration().pairing.ticket().expect("the event is possible");
                let committed = EntryId { term: Term(term.into()), index: Index(index.into()) };
                pair::note_time_alone(&mut self.raft, self.clock, ticket, committed);
                self.take(Step::EndWait, sent)
            }
            Step::OtherEnds { term, index } => {
                let other = self.setting.topology.member(1 - self.id);
                let last = EntryId { term: Term(term.into()), index: Index(index.into()) };
                pair::note_end_of_learner(&mut self.raft, self.clock, other.id, other.incarnation, last);
                self.settle(sent)
            }
            Step::Reconnect(peer) => {
                let peer = NodeId(peer.into());
                self.raft.step(self.clock, Input::Disconnected(peer));
                self.step(Span::ZERO, Input::Connected(peer), sent)
            }
        }
    }

    fn step(&mut self, later: Span, input: Input, sent: &mut Vec<Envelope>) -> Result<(), String> {
        self.clock += later;
        self.raft.step(self.clock, input);
        self.settle(sent)
    }

    fn persist(&mut self, sent: &mut Vec<Envelope>) -> Result<(), String> {
        let append = self.appends.pop_front().expect("the event is possible");
        self.disk.write(&append);
        sent.extend(append.waiting);
        self.step(Span::ZERO, Input::Persisted { sequence: append.sequence, queue_us: 0, sync_us: 0 }, sent)
    }

    fn crash(&mut self, written: usize, meta: bool, sent: &mut Vec<Envelope>) -> Result<(), String> {
        let mut disk = std::mem::take(&mut self.disk);
        let mut writes = self.appends.iter().filter(|append| changes(append));
        writes.by_ref().take(written).for_each(|append| disk.write(append));
        if let (true, Some(next)) = (meta, writes.next()) {
            disk.write_meta(next);
        }
        *self = Self::boot(self.setting, self.id, self.clock, disk);
        self.settle(sent)
    }

    /// Processes all output that results from the inputs so far.
    fn settle(&mut self, sent: &mut Vec<Envelope>) -> Result<(), String> {
        let (id, mut ready) = (self.id, Ready::default());
        loop {
            self.raft.ready(self.clock, &mut ready);
            if let Some(stop) = &ready.stop {
                return Err(format!("node {id} stops: {stop}"));
            }
            if ready.fetch_snapshot.is_some() {
                return Err(format!("node {id} wants a snapshot, and there is none"));
            }
            if !ready.read_log.is_empty() {
                return Err(format!("node {id} has lost entries from memory: {:?}", ready.read_log));
            }
            if let Some(append) = ready.append.take() {
                replace(&mut self.log, &append.entries);
                self.appends.push_back(append);
            }
            for read in &ready.reads {
                self.reads.granted[read.token as usize] = read.result.ok();
            }
            let is_request = |envelope: &&Envelope| matches!(envelope.message, Message::ReadIndex { .. });
            self.reads.requests += ready.messages.iter().filter(is_request).count();
            sent.append(&mut ready.messages);
            let Some(last) = ready.committed.last() else { break };
            self.raft.applied(last.header.id.index);
        }
        // An append that changes nothing only releases messages, which may be delayed or lost anyway, so complete it at once.
        if self.appends.front().is_some_and(|append| self.setting.is_prompt || !changes(append)) {
            return self.persist(sent);
        }
        Ok(())
    }
}

fn changes(append: &Append) -> bool {
    append.hard_state.is_some() || !append.entries.is_empty()
}

/// Writes entries to a log, replacing the suffix from their first index on (C-1).
fn replace(log: &mut Vec<Entry>, entries: &[Entry]) {
    if let Some(first) = entries.first() {
        log.truncate(first.header.id.index.previous().0 as usize);
        log.extend_from_slice(entries);
    }
}

impl Disk {
    fn write_meta(&mut self, append: &Append) {
        if let Some(hard_state) = append.hard_state {
            self.hard_state = hard_state;
        }
    }

    fn write(&mut self, append: &Append) {
        self.write_meta(append);
        replace(&mut self.log, &append.entries);
    }

    fn recovered(&self, topology: Topology) -> Recovered {
        let mut recovered = Recovered::empty(&topology.identity());
        recovered.hard_state = self.hard_state;
        for entry in &self.log {
            let id = entry.header.id;
            if recovered.last.id.term < id.term {
                recovered.runs.push(TermRun { term: id.term, first: id.index });
            }
            recovered.last = entry.header.position();
        }
        recovered.tail.clone_from(&self.log);
        recovered.changes = configurations(&self.log).collect();
        recovered
    }
}

fn settings(setting: Setting, id: usize) -> Settings {
    let Setting { topology, commit_notice, .. } = setting;
    let own = topology.member(id);
    Settings {
        id: own.id,
        cluster: topology.identity().cluster,
        incarnation: own.incarnation,
        tuning: Tuning {
            election_timeout_min: ELECTION_TIMEOUT,
            heartbeat: HEARTBEAT,
            commit_notice,
            // One entry per message allows the most interleavings.
            append_bytes_max: 1,
            read_bytes_max: 1 << 20,
            inflight_bytes_max: 1 << 20,
            inflight_messages_max: 2,
            tail_bytes_max: 1 << 20,
            uncommitted_bytes_max: 1 << 20,
            snapshot_timeout: LONG,
        },
        seed: 1,
    }
}
