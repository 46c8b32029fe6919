//! The whole contract of the replica: what goes in, what comes out, and what each field's holder owes.

use std::sync::Arc;

use bytes::Bytes;
use protocol::format::{Format, Hello, Life, Member, Start};
use protocol::forward::{Verdict, Write};
use protocol::members::MemberAction;
use protocol::message::{Envelope, Room};
use protocol::reply::{OpenLease, Reason};
use protocol::request::ViewId;
use protocol::starts::StartReport;
use protocol::{
    Chain, ClusterId, EntryId, Incarnation, Index, NodeId, Position, RequestId, Sequence, SessionId, UserId,
};

use crate::kv::{Changes, Contents, Fate, Outcome, Restored, Retired};
use crate::limits::memory::Budgets;
use crate::raft::{self, Tuning};
use crate::replica::history::History;
use crate::time::{Span, Time};

/// What the replica is told once, at boot.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This node.
    pub id: NodeId,
    /// The life of its disk; already durable in meta, because the first HELLO carries it (C-17).
    pub incarnation: Incarnation,
    /// The member list of the flags, this node included. In place of incarnations it has zeroes, or on a restored node the mark
    /// of its backup (C-42). Counts only until the node has a Format.
    pub initial_members: Vec<Member>,
    /// The non-zero identity that a new cluster gets if this node is the one that forms it: random, or on a restored node the
    /// provisional one that its snapshot names.
    pub cluster_if_formed: ClusterId,
    /// The node never forms a cluster: it waits until one admits it (C-32).
    pub joins: bool,
    /// What its disk has lived through. A node that names a former one belongs to `cluster_if_formed` and to no other (C-34).
    pub life: Life,
    /// The newest start of each other member, as far as this disk knows (C-38).
    pub seen: Vec<Seen>,
    /// A voter's disk counts as lost when its node has been here with another one for so long (C-33); none: only when an
    /// operator says so.
    pub replace_lost_after: Option<Span>,
    /// Random, new for every process: marks its views, so that a restarted node knows none of them (C-21).
    pub boot: u64,
    /// Raft's randomness.
    pub seed: u64,
    /// Raft's patience and bounds.
    pub tuning: Tuning,
    /// The shares of the memory; those of Raft are in `tuning`.
    pub budgets: Budgets,
    /// Bytes of entries between two snapshots at least.
    pub snapshot_log_bytes_min: u64,
    /// The same, in per cent of the state's bytes; the larger of both counts.
    pub snapshot_state_percent: u64,
    /// Bytes of old versions that the view of a patient snapshot may hold back before writes are held back (C-21).
    pub snapshot_held_bytes_max: u64,
}

/// The newest start of another node's disk that this one has met.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    /// Whose disk.
    pub node: NodeId,
    /// Which of them.
    pub incarnation: Incarnation,
    /// Its start.
    pub start: Start,
}

/// What the disk held at boot.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The cluster's Format, if the node belongs to one.
    pub format: Option<Format>,
    /// The log and the hard state. Without a Format the log is empty, and only looked at if there is a snapshot.
    pub log: raft::Recovered,
    /// The snapshot that the state machine was restored from; it ends at the log's [`applied`](raft::Recovered::applied).
    /// Without a Format: the beginning of a restored cluster, at its provisional position. None once that cluster has drawn its id.
    pub snapshot: Option<SnapshotFile>,
    /// The entries of the log that change users.
    pub user_changes: Vec<protocol::Entry>,
}

/// A durable snapshot of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// Where it ends.
    pub position: Position,
    /// Bytes of the file.
    pub bytes: u64,
}

/// Names one life of one slot in an io loop's connection slab.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId {
    /// Position in the slab.
    pub slot: u32,
    /// Rises each time the slot is reused, which makes a late completion harmless.
    pub generation: u32,
}

/// Where an answer goes; opaque to the replica but for the loop's number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReplyTo {
    /// The io loop that holds the connection and lent the credit.
    pub io_loop: u16,
    /// The connection.
    pub connection: ConnectionId,
    /// The client's own number for its request.
    pub request: RequestId,
}

/// What an io loop asks. Every request holds one credit of its loop from decoding to answer (C-26).
#[derive(Clone, Debug)]
pub enum Request {
    /// A write.
    Propose {
        /// Who waits for it.
        reply_to: ReplyTo,
        /// The encoded command.
        body: Bytes,
        /// CRC-32C of `body`, computed by the io thread (C-8).
        body_checksum: u32,
        /// Session, or 0.
        session: SessionId,
        /// Sequence within the session, or 0.
        sequence: Sequence,
        /// The user who asks.
        user: UserId,
        /// When the client stops waiting; never [`Time::NEVER`].
        deadline: Time,
    },
    /// A write that is taken to the leader, wherever that is (C-69). Such writes are executed and answered in the order in which they come.
    Relay {
        /// Who waits for it.
        reply_to: ReplyTo,
        /// The write.
        write: Write,
        /// CRC-32C of its body.
        body_checksum: u32,
        /// The end of its wait for a leader.
        deadline: Time,
    },
    /// Permission for all linearizable reads of one io-loop iteration (C-18).
    Read {
        /// Who asks.
        io_loop: u16,
        /// Echoed in [`Completion::Read`]; unique among the loop's reads and views under way.
        token: u64,
        /// The latest of the deadlines of the reads it stands for.
        deadline: Time,
    },
    /// Opens a view for a scan in pages, at once: the scan has its permission already, or needs none.
    OpenView {
        /// Who asks.
        io_loop: u16,
        /// Echoed in [`Completion::View`].
        token: u64,
    },
    /// A page was read from the view: its 30 s idle time starts again. Sent once per iteration and view at most.
    TouchView {
        /// The view.
        view: ViewId,
    },
    /// Takes a snapshot of everything that is applied by now.
    TakeSnapshot {
        /// Who waits for it.
        reply_to: ReplyTo,
        /// When the client stops waiting; the snapshot is finished all the same.
        deadline: Time,
    },
    /// This member is to lead instead of this node, or whoever suits best.
    Lead {
        /// Who waits for it.
        reply_to: ReplyTo,
        /// Who is to lead.
        member: Option<NodeId>,
    },
    /// One page of the leases, for a read that has its permission.
    Leases {
        /// Who waits for it.
        reply_to: ReplyTo,
        /// Only ids above this one.
        after: SessionId,
        /// The user who asks.
        user: UserId,
    },
    /// The cluster's members are to change.
    Change {
        /// Who waits for it.
        reply_to: ReplyTo,
        /// How.
        change: Change,
    },
    /// This io loop has watches, or none any more.
    Watch {
        /// Which.
        io_loop: u16,
        /// It has some.
        is_on: bool,
    },
    /// The last page was read, or the client gave the view back.
    CloseView {
        /// The view.
        view: ViewId,
    },
}

/// What is to become of the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The change.
    pub change: MemberChange,
    /// Only say whether it can be made.
    pub is_rehearsal: bool,
}

/// One change of the members. Each names the disk that it means (C-29).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// A node becomes a member without a vote, in place of its former disk if that was one.
    Admit {
        /// Who.
        member: Member,
        /// It is to vote as soon as it has caught up.
        is_to_vote: bool,
    },
    /// A member is none any more.
    Remove {
        /// Who.
        node: NodeId,
        /// Its disk.
        incarnation: Incarnation,
    },
    /// A member gets its vote.
    Promote {
        /// Who.
        node: NodeId,
        /// Its disk.
        incarnation: Incarnation,
    },
    /// A member is reached elsewhere.
    Move {
        /// With its new addresses.
        member: Member,
    },
}

impl From<protocol::members::MemberChange<'_>> for Change {
    fn from(wanted: protocol::members::MemberChange<'_>) -> Self {
        let protocol::members::MemberChange { action, is_rehearsal, node, incarnation } = wanted;
        let member = |client_address: &str, peer_address: &str| Member {
            id: node,
            incarnation,
            client_address: client_address.to_owned(),
            peer_address: peer_address.to_owned(),
        };
        let change = match action {
            MemberAction::Admit { is_to_vote, client_address, peer_address } => {
                MemberChange::Admit { member: member(client_address, peer_address), is_to_vote }
            }
            MemberAction::Move { client_address, peer_address } => {
                MemberChange::Move { member: member(client_address, peer_address) }
            }
            MemberAction::Promote => MemberChange::Promote { node, incarnation },
            _ => MemberChange::Remove { node, incarnation },
        };
        Change { change, is_rehearsal }
    }
}

/// What happens to a replica.
pub enum Input {
    /// Run due timers; all socket input of the batch is handed in before it (C-15).
    Tick,
    /// A peer's message, from an admitted connection.
    Peer(Envelope),
    /// A peer's report of a start, from an admitted connection (C-38).
    StartReported {
        /// The peer.
        from: NodeId,
        /// The report.
        report: StartReport,
    },
    /// A connection to a peer is up: its HELLO was admitted and ours was sent. A second one replaces the first.
    Connected(Hello),
    /// The peer has no connection any more.
    Disconnected(NodeId),
    /// One end refused the other ([`Replica::admit`](super::Replica::admit), or the peer's answer to our HELLO). Shown by
    /// status until the peer connects.
    Refused {
        /// What the peer says of itself.
        hello: Hello,
        /// Why, in words for the operator.
        text: String,
    },
    /// A peer refused this node's HELLO, or its answer to the peer's. Shown by status until the peer connects.
    TurnedAway {
        /// The peer; none where only its address is known.
        by: Option<NodeId>,
        /// Why, for a program.
        reason: Reason,
        /// Why, in words for the operator.
        text: String,
    },
    /// Somebody has reached a connected node where it says that it is (C-37).
    Reached(Hello),
    /// From an io loop.
    Request(Request),
    /// An append is durable; its `waiting` envelopes may be sent now. Completions come in order.
    Persisted {
        /// Which append.
        sequence: raft::AppendSequence,
        /// How long it waited for the wal thread, in microseconds.
        queue_us: u32,
        /// How long its sync took, in microseconds.
        sync_us: u32,
    },
    /// The bulk worker's answer to one of [`Effects::read_log`].
    LogRead(raft::LogRead),
    /// What the disk has room for from now on (C-41).
    Room(Room),
    /// What became of [`Effects::take_snapshot`].
    SnapshotTaken(Result<SnapshotFile, NotTaken>),
    /// What became of [`Effects::fetch_snapshot`]: the state, verified, and the bytes of its file, which is durable here; or
    /// why not, in words for the operator.
    SnapshotFetched(Result<(Box<Restored>, u64), String>),
    /// The snapshot of [`Effects::fetch_snapshot`] is durable here, and does not fit into memory beside this node's state.
    SnapshotStored,
    /// The file of this node's snapshot cannot be read, or was found damaged when a member's doubts had it read through: it is offered to
    /// nobody any more, and another one is taken. Ignored unless it is the newest.
    SnapshotDamaged {
        /// The last index that the snapshot covers.
        last: Index,
        /// What was found, in words for the operator.
        why: String,
    },
    /// The bulk worker has sent bytes of a snapshot to a peer, which therefore is getting on.
    SnapshotServed {
        /// The peer.
        to: NodeId,
        /// The last index that the snapshot covers.
        last: Index,
    },
}

/// Why there is no snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotTaken {
    /// Its view was closed because it held back too many bytes, or because another state took the list's place (C-21).
    Abandoned,
    /// There is no room for its file; in words for the operator.
    NoSpace(String),
    /// It could not be written; in words for the operator.
    Failed(String),
}

/// A snapshot to be taken of the published state.
#[derive(Clone, Debug)]
pub struct TakeSnapshot {
    /// What is no key, as of the view.
    pub contents: Contents,
    /// What the keys are read from. The replica closes it when it hears of the end.
    pub view: ViewId,
}

/// A snapshot to be fetched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchSnapshot {
    /// Who has it.
    pub from: NodeId,
    /// Where that node listens for peers.
    pub address: String,
    /// The last entry that it covers.
    pub last: EntryId,
    /// Its chain.
    pub chain: Chain,
    /// Bytes of the file.
    pub bytes: u64,
    /// The memory that its state may take beside this node's, in bytes. A larger one is only stored ([`Input::SnapshotStored`]).
    pub memory_max: u64,
}

/// What follows from the inputs so far. Every vector keeps its capacity from batch to batch.
#[derive(Default)]
pub struct Effects {
    /// For the wal, in order. Its `waiting` envelopes come back with the completion and are sent only then.
    pub append: Option<raft::Append>,
    /// May be sent at once.
    pub messages: Vec<Envelope>,
    /// Reports of starts, each with its receiver. They may be sent at once.
    pub start_reports: Vec<(NodeId, StartReport)>,
    /// Answers, with the io loop that each belongs to. What they speak of is already published.
    pub completions: Vec<(u16, Completion)>,
    /// For the bulk worker.
    pub read_log: Vec<raft::ReadLog>,
    /// For the bulk worker, which answers with [`Input::SnapshotTaken`]. One at a time.
    pub take_snapshot: Option<TakeSnapshot>,
    /// For the bulk worker, which answers with [`Input::SnapshotFetched`]. One at a time.
    pub fetch_snapshot: Option<FetchSnapshot>,
    /// A list that a snapshot's has replaced; the bulk worker frees it when its readers have left (C-20).
    pub retired: Option<Retired>,
    /// A state that was fetched and is not needed; the bulk worker drops it, because that takes long.
    pub discarded: Option<Box<Restored>>,
    /// These are the members from now on, this node included: there is to be a connection with each.
    pub members: Option<Vec<Member>>,
    /// For the disk, which may take its time: the newest start of each other member (C-38).
    pub seen: Option<Vec<Seen>>,
    /// Close these peers' connections; [`Input::Disconnected`] is expected afterwards.
    pub disconnect: Vec<NodeId>,
    /// For the text log: things an operator should know, each said once.
    pub warnings: Vec<String>,
    /// For the server log: changes that the cluster makes by itself.
    pub notices: Vec<String>,
    /// An impossible state: say it and end the process.
    pub stop: Option<Stop>,
    /// There is more to do without further input: call again after handing these on.
    pub more: bool,
}

/// Why the process must end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stop {
    /// The process's exit code.
    pub exit_code: i32,
    /// What was seen.
    pub text: String,
    /// The consequence for the data directory.
    pub mark: Option<Mark>,
}

/// Why a process cannot go on with its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// Its state differs from the majority's: until it has another one (C-43).
    Diverged,
    /// The cluster has removed this disk (C-35).
    Removed,
    /// The cluster has replaced this disk: the node goes on with a new one (C-33).
    Replaced,
    /// The data directory is a copy, or was rolled back (C-38).
    Stale,
    /// Its log lacks what it has acknowledged. If this start has cut a torn tail off, that was damage (C-34); otherwise it is stale.
    ShortLog,
    /// The directory is sound, and has a newer snapshot, which only fits into the memory of a new process.
    Reload,
}

/// An answer to an io loop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Completion {
    /// The end of a write, as far as its client is concerned.
    Write {
        /// Who waits for it.
        reply_to: ReplyTo,
        /// What became of it.
        result: WriteResult,
        /// Whether the request's credit comes back with it. If not, a [`Completion::Credit`] brings it later (C-26).
        credit: bool,
    },
    /// A transaction was executed. The request's credit comes back with it.
    Decided {
        /// Who waits for it.
        reply_to: ReplyTo,
        /// All conditions held.
        held: bool,
        /// The entry that executed it.
        revision: Index,
        /// What its steps brought, encoded as in the reply.
        results: Arc<[u8]>,
    },
    /// The end of a [`Request::Relay`], whose credit its loop returns as it answers.
    Relayed {
        /// Who waits for it.
        reply_to: ReplyTo,
        /// What became of it.
        verdict: Verdict,
    },
    /// Entries were applied; all that they did to keys.
    Changes(Arc<Changes>),
    /// What is known of earlier changes: in answer to [`Request::Watch`], or because another state was installed.
    History(Box<History>),
    /// So many credits of requests that were answered at their deadline have come back (C-26).
    Credit(u32),
    /// The permission, or why not. The credits of reads stay with their loop, which returns them as it answers.
    Read {
        /// As asked.
        token: u64,
        /// Ok: what is published now is at or after this index and may be shown.
        result: Result<Index, (Reason, Option<NodeId>)>,
    },
    /// The view, or why not.
    View {
        /// As asked.
        token: u64,
        /// The view, ready to be read by every io thread.
        result: Result<ViewId, (Reason, Option<NodeId>)>,
    },
    /// The snapshot that was asked for is durable, or why there is none. The request's credit comes back with it.
    Snapshot {
        /// Who waits for it.
        reply_to: ReplyTo,
        /// What it is. [`Reason::None`]: it could not be written.
        result: Result<SnapshotFile, Reason>,
    },
    /// The members have changed, or why not. The request's credit comes back with it.
    Changed {
        /// Who waits for it.
        reply_to: ReplyTo,
        /// Ok: the change is committed.
        result: Result<(), NotChanged>,
    },
    /// Who leads now, or why nobody else does. The request's credit comes back with it.
    Led {
        /// Who waits for it.
        reply_to: ReplyTo,
        /// The leader.
        result: Result<NodeId, NotLed>,
    },
    /// The answer to [`Request::Leases`]; the read still holds its credit.
    Leases {
        /// Who waits for it.
        reply_to: ReplyTo,
        /// The state that they are of.
        revision: Index,
        /// By id.
        leases: Vec<OpenLease>,
    },
}

/// Why the members have not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotChanged {
    /// This node does not lead; who does, as far as it knows.
    NotLeader(Option<NodeId>),
    /// The cluster is not formed.
    Forming,
    /// There is no such member.
    NoMember,
    /// The node has another disk by now.
    OtherDisk,
    /// The disk that is to be replaced is connected.
    IsHere,
    /// This disk was removed for good.
    Removed,
    /// Another change is under way, or this leader is new.
    Busy,
    /// This member's version does not know that members change (C-36).
    OldVersion(NodeId),
    /// The change needs a higher feature level, and the leader has `cluster-level = hold`.
    LevelHeld,
    /// Of those who would vote, a majority is not here and up to date.
    NoQuorum,
    /// Another member is at one of these addresses.
    Taken(NodeId),
    /// It is not here, or lacks a part of the log.
    Behind,
    /// There would be more members than a cluster can have.
    TooMany,
    /// It leads, and nobody else can.
    LeadsAlone,
    /// The leader has changed meanwhile: it may have been made.
    Unknown,
}

/// Why a member has not taken over the lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotLed {
    /// This node does not lead; who does, as far as it knows.
    NotLeader(Option<NodeId>),
    /// The cluster is not formed.
    Forming,
    /// There is no such member, or no other one.
    NoMember,
    /// It has not been heard lately, is behind, or lacks room.
    Unfit,
    /// This node has just been elected, and does not know yet who can lead.
    TooEarly,
    /// Its version cannot be told to lead.
    OldVersion,
    /// Another change is under way.
    Busy,
    /// It has not taken over in time, and may yet. Until then this node leads on, or others have elected somebody.
    TooSlow,
}

/// What became of a write (C-23).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteResult {
    /// Executed, or refused by the state machine, at this revision; either way committed. Of a copy: the first result.
    Done(Outcome, Index),
    /// What became of another request, asked at this revision.
    Fate(Fate, Index),
    /// Certainly not executed, and never will be.
    NotExecuted {
        /// Why.
        reason: Reason,
        /// Whom to ask instead.
        leader: Option<NodeId>,
    },
    /// May have been executed, or may yet be.
    Unknown {
        /// Why nothing more can be said.
        reason: Reason,
    },
}

impl Effects {
    /// Empties everything and keeps the capacities.
    pub fn clear(&mut self) {
        self.append = None;
        self.messages.clear();
        self.start_reports.clear();
        self.completions.clear();
        self.read_log.clear();
        self.take_snapshot = None;
        self.fetch_snapshot = None;
        self.retired = None;
        self.discarded = None;
        self.members = None;
        self.disconnect.clear();
        self.warnings.clear();
        self.notices.clear();
        self.stop = None;
        self.more = false;
    }
}

impl Settings {
    /// Raft's part, once the members are known.
    pub(super) fn raft(&self, format: &Format) -> raft::Settings {
        raft::Settings {
            id: self.id,
            cluster: format.cluster,
            incarnation: self.incarnation,
            tuning: self.tuning,
            seed: self.seed,
        }
    }

    /// Small bounds and short timers.
    #[cfg(test)]
    pub(crate) fn for_tests() -> Self {
        Self {
            id: NodeId(0),
            incarnation: Incarnation(1),
            initial_members: Vec::new(),
            cluster_if_formed: ClusterId(1),
            joins: false,
            life: Life::default(),
            seen: Vec::new(),
            replace_lost_after: None,
            boot: 1,
            seed: 1,
            tuning: Tuning {
                election_timeout_min: Span::millis(300),
                heartbeat: Span::millis(50),
                commit_notice: Span::ZERO,
                append_bytes_max: 1 << 16,
                inflight_bytes_max: 1 << 18,
                inflight_messages_max: 16,
                tail_bytes_max: 1 << 20,
                uncommitted_bytes_max: 4096,
                ..Tuning::default()
            },
            budgets: Budgets::UNLIMITED,
            snapshot_log_bytes_min: u64::MAX,
            snapshot_state_percent: 0,
            snapshot_held_bytes_max: 1 << 20,
        }
    }
}
