//! The interface between the Raft core and its driver: settings, inputs and outputs.

use std::sync::Arc;

use base::time::Span;
use bytes::Bytes;
use protocol::configuration::Configuration;
use protocol::format::{ClusterIdentity, HardState};
use protocol::message::{Envelope, SnapshotOffer};
use protocol::{
    Chain, ClusterId, Entry, EntryId, EntryKind, Incarnation, Index, NodeId, Position, Sequence, SessionId, Term,
    UserId,
};

use crate::limits;

/// This node's identity and tuning parameters.
#[derive(Clone, Debug)]
pub struct Settings {
    pub id: NodeId,
    pub cluster: ClusterId,
    /// The disk id, which identifies this node's data directory.
    pub incarnation: Incarnation,
    /// The random seed for timeouts and read contexts. Each process must use a different seed.
    pub seed: u64,
    pub tuning: Tuning,
}

/// Timeouts, and limits on data in flight. The defaults are the values that servers use.
#[derive(Clone, Copy, Debug)]
pub struct Tuning {
    /// The minimum election timeout. A follower waits for a random time in `[min, 1.5 min)` after each message from the
    /// leader. A campaign that was not won is repeated after `[min, 2 min)`.
    pub election_timeout_min: Span,
    /// Time between heartbeats; well below the election timeout.
    pub heartbeat: Span,
    /// How long a new commit index waits to be piggybacked on an AppendEntries before it is sent in a message of its
    /// own.
    pub commit_notice: Span,
    /// Maximum bytes of entries in one AppendEntries. A message can always carry one entry.
    pub append_bytes_max: usize,
    /// Maximum bytes of entries that one `ready` returns for applying, and that are read ahead from the log. Either can
    /// always have one entry.
    pub read_bytes_max: usize,
    /// Maximum unacknowledged bytes per peer.
    pub inflight_bytes_max: usize,
    /// Maximum unacknowledged AppendEntries per peer.
    pub inflight_messages_max: usize,
    /// Maximum bytes of durable entries kept in memory.
    pub tail_bytes_max: usize,
    /// Maximum bytes of proposals that are uncommitted, or not yet durable on the leader (C-26).
    pub uncommitted_bytes_max: usize,
    /// How long compaction waits for a follower that neither acknowledges new entries nor fetches snapshot data.
    pub snapshot_timeout: Span,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            election_timeout_min: Span::millis(base::limits::ELECTION_TIMEOUT_MIN_MS),
            heartbeat: Span::millis(base::limits::HEARTBEAT_MS),
            commit_notice: Span::micros(limits::COMMIT_NOTICE_US),
            append_bytes_max: base::limits::PEER_APPEND_BYTES_MAX,
            read_bytes_max: base::limits::PEER_APPEND_BYTES_MAX,
            inflight_bytes_max: limits::PEER_INFLIGHT_BYTES_MAX,
            inflight_messages_max: limits::PEER_INFLIGHT_MESSAGES_MAX,
            tail_bytes_max: base::limits::RAFT_TAIL_BYTES_MAX,
            uncommitted_bytes_max: base::limits::RAFT_UNCOMMITTED_BYTES_MAX,
            snapshot_timeout: Span::millis(limits::SNAPSHOT_TRANSFER_TIMEOUT_MS),
        }
    }
}

/// A run of consecutive entries with the same term. The run extends to the start of the next run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TermRun {
    pub term: Term,
    pub first: Index,
}

/// The durable state recovered from disk at startup.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// Term, vote and read lease span.
    pub hard_state: HardState,
    /// The position of the state machine: the end of the snapshot it was restored from, or else the log's origin. Lies
    /// between `base` and `last`, inclusive.
    pub applied: Position,
    /// The position before the first entry.
    pub base: Position,
    /// The terms of the entries, ascending.
    pub runs: Vec<TermRun>,
    /// The position of the last entry, or the base if the log is empty.
    pub last: Position,
    /// The newest entries, consecutive, ending at `last`; may be empty.
    pub tail: Vec<Entry>,
    /// The configuration at `applied`, taken from the snapshot or else from the cluster identity.
    pub configuration: Arc<Configuration>,
    /// The configurations in the entries after `applied`, in log order (C-28).
    pub changes: Vec<(Index, Arc<Configuration>)>,
    /// The last entry that is marked as adding a second voter, or 0 (C-38).
    pub growth: Index,
    /// If this node runs on a copy of its files: the last entry that the original is known to have had (C-280).
    pub mark: Option<EntryId>,
    /// An index that was known to be committed, or 0. It is no later than `last` (C-284).
    pub commit: Index,
    /// The first entry of the term that the entry at `commit` has, if it is known.
    pub term_start: Option<EntryId>,
    /// The last stored value of [`Append::refusal`].
    pub is_refusing: bool,
}

impl Recovered {
    /// The state of a node in a new cluster, with an empty log.
    pub fn empty(identity: &ClusterIdentity) -> Self {
        let base = Position::origin(identity.cluster);
        Self {
            hard_state: HardState::default(),
            applied: base,
            base,
            runs: Vec::new(),
            last: base,
            tail: Vec::new(),
            configuration: Arc::new(Configuration::of(identity)),
            changes: Vec::new(),
            growth: Index(0),
            mark: None,
            commit: Index(0),
            term_start: None,
            is_refusing: false,
        }
    }
}

/// The node-local sequence number of an append (C-10). Each append increments it by one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AppendSequence(pub u64);

#[derive(Clone, Debug)]
pub enum Input {
    /// Runs the timers that are due. All other available input must be passed in first (C-15).
    Tick,
    Message(Envelope),
    /// The connection to a peer has opened.
    Connected(NodeId),
    /// The connection to a peer has closed (C-15).
    Disconnected(NodeId),
    /// An append and all earlier appends are durable. Completions arrive in sequence order.
    Persisted {
        sequence: AppendSequence,
        /// How long the append was queued, in microseconds.
        queue_us: u32,
        /// How long the sync took, in microseconds.
        sync_us: u32,
    },
    /// The answer to a [`LogReadRequest`].
    LogRead(LogReadResponse),
    /// A request for a read index (C-18). The answer appears in [`Ready::reads`].
    Read {
        /// Identifies the request, and is returned with the answer.
        token: u64,
    },
}

/// A request to the leader to append an entry.
#[derive(Clone, Debug)]
pub struct Proposal {
    pub kind: EntryKind,
    /// The session, or 0 for none.
    pub session: SessionId,
    /// The sequence number within the session, or 0 for none.
    pub sequence: Sequence,
    /// The user who made the request.
    pub user: UserId,
    pub body: Bytes,
    /// The CRC-32C of the body.
    pub body_checksum: u32,
}

impl Proposal {
    /// A proposal made by the leader itself, outside any session.
    pub fn own(kind: EntryKind, body: Vec<u8>) -> Self {
        let body_checksum = Entry::checksum(&body);
        Self {
            kind,
            session: SessionId(0),
            sequence: Sequence(0),
            user: UserId::ANONYMOUS,
            body: body.into(),
            body_checksum,
        }
    }
}

/// Why a proposal was not appended. The proposal is guaranteed to have no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeError {
    NotLeader {
        leader: Option<NodeId>,
    },
    /// Too many proposed bytes are uncommitted or not yet durable on this node (C-26), or a leadership transfer is in
    /// progress (C-39). Try again later.
    Full,
}

/// Why a configuration change was not appended. The change is guaranteed to have no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeRefused {
    NotLeader {
        leader: Option<NodeId>,
    },
    /// The leader cannot make a change now: another is in progress, no entry of this term is committed yet, or
    /// proposals are blocked.
    Busy,
    /// The change would alter the voters or the epoch of an armed pair, which must be disarmed first (C-385, C-386).
    Armed,
}

/// The output of the Raft core: the work that the driver must do for the inputs so far.
#[derive(Debug, Default)]
pub struct Ready {
    /// The next append to write and sync. Appends must be written in sequence order.
    pub append: Option<Append>,
    /// Messages that may be sent immediately. At most one AppendReply per peer, and one AppendEntries besides the
    /// heartbeats that precede the offer of a snapshot.
    pub messages: Vec<Envelope>,
    /// Committed entries to apply, in order. The batch is limited in bytes, so call `ready` again while it is not
    /// empty.
    pub committed: Vec<Entry>,
    /// Answers to [`Input::Read`].
    pub reads: Vec<ReadState>,
    /// Requests to read old entries from the log (C-9).
    pub read_log: Vec<LogReadRequest>,
    /// A snapshot that this node needs: fetch it, and then call [`Raft::install`](super::Raft::install) or
    /// [`Raft::fetch_failed`](super::Raft::fetch_failed). At most one fetch is in flight.
    pub fetch_snapshot: Option<FetchSnapshot>,
    /// An invariant was violated. The process must exit with code 70, without acting on any other field.
    pub stop: Option<Stop>,
}

impl Ready {
    /// Clears all fields, but keeps the vectors' allocations.
    pub fn clear(&mut self) {
        self.append = None;
        self.messages.clear();
        self.committed.clear();
        self.reads.clear();
        self.read_log.clear();
        self.fetch_snapshot = None;
        self.stop = None;
    }
}

/// One write to the log, with the messages that must wait until it is durable (C-10, C-11).
#[derive(Clone, Debug)]
pub struct Append {
    /// The sequence number, which is returned with the completion.
    pub sequence: AppendSequence,
    /// Term, vote and read lease span, if they changed. They must be durable before the entries are (C-7).
    pub hard_state: Option<HardState>,
    /// The cluster identity. Set only during cluster formation.
    pub identity: Option<ClusterIdentity>,
    /// If set, the existing log is discarded and `entries` follow this position. A durable snapshot ends at this
    /// position (C-5).
    pub base: Option<Position>,
    /// The feature level, which is stored with `base`, because the entry that raised it may be in the snapshot (C-36).
    pub level: u32,
    /// Consecutive entries. Existing entries at or after the index of the first new entry are replaced (C-1).
    pub entries: Vec<Entry>,
    /// The new base of the log once this append is durable. Segments that hold no later entry may then be deleted. A
    /// durable snapshot on this node ends at or after this position (C-5).
    pub compact: Option<Position>,
    /// The value of [`is_refusing`](crate::safety::rollbacks::is_refusing), if it has changed (C-284).
    pub refusal: Option<bool>,
    /// Messages to send once this append is durable.
    pub waiting: Vec<Envelope>,
}

impl Append {
    /// Whether the append only tests the disk: it stores nothing, but must complete only after a write and a sync
    /// (C-175).
    pub fn is_probe(&self) -> bool {
        let Append { sequence: _, hard_state, identity, base, level: _, entries, compact, refusal, waiting } = self;
        let stores = !entries.is_empty() || hard_state.is_some() || identity.is_some() || base.is_some();
        !stores && compact.is_none() && refusal.is_none() && waiting.is_empty()
    }

    /// An append with the given sequence number and nothing to write.
    pub fn empty(sequence: AppendSequence) -> Self {
        Self {
            sequence,
            hard_state: None,
            identity: None,
            base: None,
            level: 0,
            entries: Vec::new(),
            compact: None,
            refusal: None,
            waiting: Vec::new(),
        }
    }
}

/// A request to fetch a snapshot from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchSnapshot {
    /// The peer that offered the snapshot.
    pub from: NodeId,
    /// The snapshot's position and size.
    pub offer: SnapshotOffer,
}

/// The result of installing a fetched snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Installed {
    /// All entries in the snapshot are already applied, or the node stops. The state machine stays unchanged.
    Ignored,
    /// The log holds the snapshot's last entry and keeps the entries after it. The snapshot replaces the state
    /// machine's state.
    KeptTail,
    /// The log conflicted with the snapshot or ended before it. The log was discarded, and continues after the
    /// snapshot's last entry. The snapshot replaces the state machine's state.
    Restarted,
}

/// Why old entries are read from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReadPurpose {
    /// The entries will be sent to this peer.
    Peer(NodeId),
    /// The entries will be applied.
    Apply,
}

/// A request to read old, durable entries from the log (C-9).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LogReadRequest {
    /// The purpose of the read, which is returned with the result.
    pub purpose: ReadPurpose,
    /// The node's current term, which is returned with the result.
    pub term: Term,
    /// The index of the first entry to read.
    pub from: Index,
    /// Maximum bytes of entries, including headers. At least one entry is read.
    pub bytes_max: usize,
    /// The entry before `from`.
    pub previous: EntryId,
    /// The chain value of `previous`, if known.
    pub previous_chain: Option<Chain>,
}

/// The answer to a [`LogReadRequest`].
#[derive(Clone, Debug)]
pub struct LogReadResponse {
    /// The purpose given in the request.
    pub purpose: ReadPurpose,
    /// The term given in the request.
    pub term: Term,
    /// The first index given in the request.
    pub from: Index,
    pub result: LogReadResult,
}

/// The result of reading old entries from the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogReadResult {
    /// One or more consecutive entries, starting at `from`.
    Entries(Vec<Entry>),
    /// The entries are no longer in the log.
    Compacted,
    /// The preceding entry is not the expected one.
    Mismatch,
}

/// An answer to [`Input::Read`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadState {
    /// The token given in the request.
    pub token: u64,
    /// The read index. The read may be served once this index has been applied (C-18).
    pub result: Result<Index, ReadRefused>,
}

/// No read index could be obtained. The read has no effect and may be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadRefused {
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
}

/// A description of an invariant violation that stops the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stop(pub String);

impl std::fmt::Display for Stop {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}
