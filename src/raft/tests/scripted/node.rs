//! One node of a test: its core, its disk, its pending writes and its state machine.

use std::collections::VecDeque;
use std::sync::Arc;

use base::time::{Span, Time};
use protocol::configuration::Configuration;
use protocol::format::{HardState, Member};
use protocol::message::{AppendEntries, AppendReply, Message, RejectHint, SnapshotOffer};
use protocol::{
    Chain, ClusterId, Entry, EntryId, EntryKind, Incarnation, Index, LogTime, NodeId, Position, Round, Term,
};
use raftkv_raft::{
    Append, FetchSnapshot, LogReadRequest, LogReadResponse, LogReadResult, Raft, ReadState, Recovered, Settings,
    TermRun, Tuning,
};

pub const CLUSTER: ClusterId = ClusterId(7);
/// The election timeout is drawn from `[ET, 2 ET)`.
pub const ET: Span = Span::millis(1000);
pub const HB: Span = Span::millis(100);

/// A log and a hard state, either as stored on disk or as handed to the disk.
#[derive(Clone, Debug)]
pub struct Image {
    pub hard_state: HardState,
    /// The position just before the first entry.
    pub base: Position,
    pub entries: Vec<Entry>,
    /// The last entry of the original, if this is a copy.
    pub mark: Option<EntryId>,
}

impl Default for Image {
    fn default() -> Self {
        Self { hard_state: HardState::default(), base: Position::origin(CLUSTER), entries: Vec::new(), mark: None }
    }
}

/// A snapshot file. The state machine in these tests is simply the list of applied entries.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub end: Position,
    pub state: Arc<[Entry]>,
}

impl Snapshot {
    pub fn of(applied: &[Entry]) -> Self {
        Self { end: applied.last().expect("something was applied").header.position(), state: applied.into() }
    }

    pub fn bytes(&self) -> u64 {
        self.state.len() as u64 * 64
    }

    pub fn offer(&self) -> SnapshotOffer {
        SnapshotOffer { last: self.end.id, chain: self.end.chain, bytes: self.bytes() }
    }
}

impl Image {
    /// A log whose entries have these terms.
    pub fn of_terms(terms: &[u64]) -> Self {
        let mut image = Self::default();
        for term in terms {
            let next = entry_after(image.last(), image.chain(), Term(*term), b"");
            image.entries.push(next);
        }
        image.hard_state.term = Term(terms.iter().copied().max().unwrap_or(0));
        image
    }

    /// Returns the same log with `term` in its hard state.
    pub fn in_term(mut self, term: u64) -> Self {
        self.hard_state.term = Term(term);
        self
    }

    /// Appends a configuration entry in `term`.
    pub fn append_members(&mut self, term: u64, members: &Configuration) {
        let last = self.entries.last().expect("a log").header.position();
        let mut body = Vec::new();
        members.encode(&mut body);
        self.entries.push(Entry::after(&last, Term(term), EntryKind::Configuration, body));
    }

    pub fn last(&self) -> EntryId {
        self.entries.last().map_or(self.base.id, |entry| entry.header.id)
    }

    pub fn chain(&self) -> Chain {
        self.entries.last().map_or(self.base.chain, |entry| entry.header.chain)
    }

    pub fn at(&self, index: Index) -> Option<&Entry> {
        self.entries.get(usize::try_from(index.0.checked_sub(self.base.id.index.0 + 1)?).ok()?)
    }

    /// Returns the id and chain hash of the entry at `index`, which may be the position just before the first entry.
    pub fn position(&self, index: Index) -> Option<(EntryId, Chain)> {
        if index == self.base.id.index {
            return Some((self.base.id, self.base.chain));
        }
        self.at(index).map(|entry| (entry.header.id, entry.header.chain))
    }

    /// Returns the id and chain hash of the entry before `index`.
    pub fn before(&self, index: Index) -> (EntryId, Chain) {
        self.position(index.previous()).expect("the log, or its base, goes up to there")
    }

    /// Applies the first `records` records of an append, as recovery would. A `Base` record, which restarts the log, counts as one. The first
    /// entry overwrites any entries at or after its index (C-1).
    pub fn write(&mut self, append: &Append, mut records: usize) {
        if let Some(hard_state) = append.hard_state {
            assert!(hard_state.term >= self.hard_state.term, "terms on disk do not fall");
            self.hard_state = hard_state;
        }
        if let (Some(base), true) = (append.base, records > 0) {
            (self.base, records) = (base, records - 1);
            self.entries.clear();
        }
        for entry in append.entries.iter().take(records) {
            let id = entry.header.id;
            let keep = usize::try_from(id.index.0 - self.base.id.index.0 - 1).expect("behind the base");
            assert!(keep <= self.entries.len(), "an append leaves no hole");
            self.entries.truncate(keep);
            let expected = entry.header.chain_after(self.chain());
            assert_eq!(entry.header.chain, expected, "an append continues the chain");
            self.entries.push(entry.clone());
        }
    }

    /// Performs the log compaction that an append asks for, once that append is durable.
    pub fn compact(&mut self, append: &Append) {
        if let Some(to) = append.compact.filter(|to| to.id.index > self.base.id.index) {
            assert_eq!(self.position(to.id.index), Some((to.id, to.chain)), "the log is cut off at one of its entries");
            self.entries.retain(|entry| entry.header.id.index > to.id.index);
            self.base = to;
        }
    }

    /// Reconciles the log with the newest snapshot, as a starting node does (C-5).
    pub fn lay(&mut self, snapshot: Option<Position>) {
        let end = snapshot.unwrap_or(Position::origin(CLUSTER));
        assert!(self.base.id.index <= end.id.index, "the log reaches back to the newest snapshot");
        if self.position(end.id.index) != Some((end.id, end.chain)) {
            (self.base, self.entries) = (end, Vec::new());
        }
    }

    /// Returns the state that a starting node recovers. The newest `tail` entries are in memory, and `members` is the configuration at
    /// `applied`.
    pub fn recovered(&self, applied: Option<Position>, tail: usize, members: &Arc<Configuration>) -> Recovered {
        let mut runs: Vec<TermRun> = Vec::new();
        for entry in &self.entries {
            let EntryId { term, index } = entry.header.id;
            if runs.last().is_none_or(|run| run.term != term) {
                runs.push(TermRun { term, first: index });
            }
        }
        Recovered {
            hard_state: self.hard_state,
            applied: applied.unwrap_or(self.base),
            base: self.base,
            runs,
            last: self.entries.last().map_or(self.base, |entry| entry.header.position()),
            tail: self.entries[self.entries.len().saturating_sub(tail)..].to_vec(),
            configuration: members.clone(),
            mark: self.mark,
            commit: Index(0),
            term_start: None,
            is_refusing: false,
            changes: configurations(&self.entries),
            growth: self
                .entries
                .iter()
                .rfind(|entry| entry.header.is_growth())
                .map_or(Index(0), |entry| entry.header.id.index),
        }
    }

    /// Answers a request to read old entries (C-9).
    pub fn read(&self, log_read: &LogReadRequest) -> LogReadResponse {
        let result =
            if log_read.from <= self.base.id.index { LogReadResult::Compacted } else { self.entries_from(log_read) };
        LogReadResponse { purpose: log_read.purpose, term: log_read.term, from: log_read.from, result }
    }

    fn entries_from(&self, log_read: &LogReadRequest) -> LogReadResult {
        let Some((previous, chain)) = self.position(log_read.from.previous()) else { return LogReadResult::Mismatch };
        let differs =
            previous != log_read.previous || log_read.previous_chain.is_some_and(|expected| expected != chain);
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        let skip = usize::try_from(log_read.from.0 - self.base.id.index.0 - 1).expect("small");
        for entry in self.entries.iter().skip(skip) {
            bytes += 64 + entry.body.len();
            if !entries.is_empty() && bytes > log_read.bytes_max {
                break;
            }
            entries.push(entry.clone());
        }
        if differs || entries.is_empty() { LogReadResult::Mismatch } else { LogReadResult::Entries(entries) }
    }
}

/// Returns the configurations among the entries, with their indexes.
fn configurations(entries: &[Entry]) -> Vec<(Index, Arc<Configuration>)> {
    let changes = entries.iter().filter(|entry| entry.header.kind == EntryKind::Configuration);
    let read = |entry: &Entry| Arc::new(Configuration::decode(&entry.body).expect("sound"));
    changes.map(|entry| (entry.header.id.index, read(entry))).collect()
}

/// Creates an entry of `term` that follows `last`.
pub fn entry_after(last: EntryId, chain: Chain, term: Term, body: &'static [u8]) -> Entry {
    let previous = Position { id: last, chain, log_time: LogTime(last.index.0) };
    Entry::after(&previous, term, EntryKind::Command, body)
}

#[derive(Clone, Debug)]
pub struct Fetch {
    /// The time at which the fetch completes.
    pub due: Time,
    pub wanted: FetchSnapshot,
    /// The file, which the source opened when the fetch began. It stays readable even if it is deleted meanwhile.
    pub file: Option<Snapshot>,
}

#[derive(Debug)]
pub struct Node {
    pub settings: Settings,
    /// The initial members of the cluster.
    pub members: Arc<Configuration>,
    /// `None` if the node has crashed, or if the test scripts its messages.
    pub raft: Option<Raft>,
    pub puppet: bool,
    /// The offset of this node's clock from the net's clock.
    pub ahead: Span,
    pub durable: Image,
    /// The disk's contents including all pending writes.
    pub handed: Image,
    pub pending: VecDeque<(Time, Append)>,
    pub disk_held: bool,
    /// How many of the newest entries are in memory after the node starts.
    pub tail: usize,
    pub log_reads: VecDeque<LogReadRequest>,
    pub log_reads_held: bool,
    /// The state machine: all entries that were applied or restored from a snapshot.
    pub applied: Vec<Entry>,
    /// Number of entries in `applied` that came from a snapshot, when the node last started or installed one.
    pub restored: usize,
    /// The two newest durable snapshots, oldest first.
    pub snapshots: Vec<Snapshot>,
    /// The newest snapshot is corrupt, so the next start uses the previous one.
    pub newest_rotten: bool,
    pub fetch: Option<Fetch>,
    pub fetch_held: bool,
    /// The indexes up to which the core has requested log compaction.
    pub cuts: Vec<u64>,
    /// All snapshot fetches, each with its start time.
    pub fetches: Vec<(Time, FetchSnapshot)>,
    pub reads: Vec<ReadState>,
    pub stop: Option<String>,
    /// How often the node has started.
    pub lives: u64,
}

impl Node {
    pub fn new(settings: Settings, members: Arc<Configuration>, image: Image) -> Self {
        Self {
            settings,
            members,
            raft: None,
            puppet: false,
            ahead: Span::ZERO,
            handed: image.clone(),
            durable: image,
            pending: VecDeque::new(),
            disk_held: false,
            tail: usize::MAX,
            log_reads: VecDeque::new(),
            log_reads_held: false,
            applied: Vec::new(),
            restored: 0,
            snapshots: Vec::new(),
            newest_rotten: false,
            fetch: None,
            fetch_held: false,
            cuts: Vec::new(),
            fetches: Vec::new(),
            reads: Vec::new(),
            stop: None,
            lives: 0,
        }
    }

    /// Starts the node from its disk.
    pub fn start(&mut self, now: Time) {
        assert!(self.raft.is_none() && !self.puppet, "starts once");
        if std::mem::take(&mut self.newest_rotten) {
            self.snapshots.pop();
        }
        let newest = self.snapshots.last();
        let end = newest.map(|newest| newest.end);
        self.durable.lay(end);
        self.lives += 1;
        self.handed = self.durable.clone();
        let mut settings = self.settings.clone();
        settings.seed = settings.seed.wrapping_add(self.lives.wrapping_mul(0x0123_4567_89ab_cdef));
        let applied = newest.map_or(&[][..], |newest| &newest.state);
        let members = self.members_after(applied);
        let mut raft = Raft::new(now + self.ahead, settings, self.durable.recovered(end, self.tail, &members));
        if let Some(newest) = newest {
            self.applied = newest.state.to_vec();
            raft.snapshot_taken(newest.end, newest.bytes());
        }
        self.restored = self.applied.len();
        self.raft = Some(raft);
    }

    /// Returns the configuration after the given entries are applied.
    pub fn members_after(&self, applied: &[Entry]) -> Arc<Configuration> {
        configurations(applied).pop().map_or(self.members.clone(), |(_, members)| members)
    }

    /// Adds a durable snapshot, and keeps only the two newest.
    pub fn keep(&mut self, snapshot: Snapshot) {
        self.snapshots.push(snapshot);
        self.snapshots.sort_by_key(|snapshot| snapshot.end.id.index);
        self.snapshots.dedup_by_key(|snapshot| snapshot.end.id.index);
        while self.snapshots.len() > 2 {
            self.snapshots.remove(0);
        }
    }

    /// Whether the node's disk holds the entry, in the log or in a snapshot.
    pub fn holds(&self, entry: EntryId) -> bool {
        let index = entry.index;
        let covered = self.snapshots.iter().any(|snapshot| snapshot.end.id.index >= index);
        covered
            || self.durable.base.id.index >= index
            || self.durable.position(index).is_some_and(|(id, _)| id == entry)
    }

    /// Cuts the power. The first `appends` pending appends survive, and so do the first `entries` entries of the next.
    pub fn crash(&mut self, appends: usize, entries: Option<usize>) {
        self.raft = None;
        let pending = std::mem::take(&mut self.pending);
        for (position, (_, append)) in pending.iter().enumerate() {
            if position < appends {
                self.durable.write(append, usize::MAX);
            } else if position == appends
                && let Some(entries) = entries
            {
                self.durable.write(append, entries);
            }
        }
        self.handed = self.durable.clone();
        self.log_reads.clear();
        self.fetch = None;
        self.applied.clear();
        self.reads.clear();
    }

    pub fn alive(&self) -> bool {
        self.raft.is_some()
    }
}

pub fn members(voters: impl IntoIterator<Item = u32>) -> Arc<Configuration> {
    Arc::new(Configuration { voters: voters.into_iter().map(member).collect(), ..Configuration::default() })
}

pub fn member(id: u32) -> Member {
    let (client_address, peer_address) = (String::new(), String::new());
    Member { id: NodeId(id), incarnation: Incarnation(u64::from(id) + 100), client_address, peer_address }
}

pub fn settings(id: u32, seed: u64) -> Settings {
    Settings {
        id: NodeId(id),
        cluster: CLUSTER,
        incarnation: Incarnation(u64::from(id) + 100),
        tuning: Tuning {
            election_timeout_min: ET,
            heartbeat: HB,
            commit_notice: Span::ZERO,
            append_bytes_max: 1 << 20,
            read_bytes_max: 1 << 20,
            inflight_bytes_max: 8 << 20,
            inflight_messages_max: 64,
            tail_bytes_max: 64 << 20,
            uncommitted_bytes_max: 32 << 20,
            snapshot_timeout: ET.times(60),
        },
        seed,
    }
}

// --- messages for tests to send ---

impl Image {
    /// Builds an AppendEntries with a consistency check and this log's entries `first..=last`. It has no entries if `last < first`.
    pub fn append(&self, first: u64, last: u64, round: u64, commit: u64) -> Message {
        let (previous, previous_chain) = self.before(Index(first));
        let entries = (first..=last).map(|index| self.at(Index(index)).expect("in the log").clone()).collect();
        Message::AppendEntries(AppendEntries {
            heartbeat: false,
            previous,
            previous_chain,
            entries,
            ..bare(round, commit)
        })
    }
}

pub fn heartbeat(round: u64, commit: u64) -> Message {
    Message::AppendEntries(bare(round, commit))
}

/// Returns an AppendEntries without entries or a consistency check.
fn bare(round: u64, commit: u64) -> AppendEntries {
    AppendEntries {
        round: Round(round),
        lease_span_us: 0,
        heartbeat: true,
        previous: EntryId::default(),
        previous_chain: Chain(0),
        commit: Index(commit),
        digest: Default::default(),
        entries: Vec::new(),
    }
}

pub fn reply(round: u64, matched: u64) -> Message {
    Message::AppendReply(AppendReply { round: Round(round), matched: Index(matched), ..AppendReply::default() })
}

pub fn rejection(round: u64, rejected: u64, hint: EntryId) -> Message {
    let reject = Some(RejectHint { rejected: Index(rejected), hint });
    Message::AppendReply(AppendReply { round: Round(round), reject, ..AppendReply::default() })
}

pub fn id(term: u64, index: u64) -> EntryId {
    EntryId { term: Term(term), index: Index(index) }
}
