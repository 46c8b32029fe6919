//! The inputs of the replica: what its driver passes to `step`.

use base::time::Time;
use bytes::Bytes;
use health::Finding;
use kv::{NamedLeaseQuery, Restored};
use protocol::format::{Hello, Member};
use protocol::forward::Write;
use protocol::member_calls::MemberCall;
use protocol::members::MemberAction;
use protocol::message::{Capacity, Envelope};
use protocol::reply::Reason;
use protocol::request::ViewId;
use protocol::{ClusterId, Incarnation, Index, NodeId, Sequence, SessionId, UserId};

use super::{Control, Credential, ReplyTo, SnapshotFile};

/// A request from an io loop. Each holds one of the loop's flow-control credits from when it is decoded until it is
/// answered (C-26).
#[derive(Clone, Debug)]
pub enum Request {
    /// A write.
    Propose {
        reply_to: ReplyTo,
        body: Bytes,
        /// CRC-32C of `body`, computed by the io thread (C-8).
        body_checksum: u32,
        /// The session id, or 0.
        session: SessionId,
        /// Sequence within the session, or 0.
        sequence: Sequence,
        user: UserId,
        credential: Credential,
        /// When the client stops waiting; never [`Time::NEVER`].
        deadline: Time,
        /// A follower forwards the write if it can, instead of naming the leader (C-391).
        may_forward: bool,
    },
    /// A write that this node forwards to the leader (C-69). Forwarded writes are executed and answered in arrival
    /// order.
    Relay {
        reply_to: ReplyTo,
        /// Its body may begin with a [`Credential::prefix`].
        write: Write,
        /// CRC-32C of its command.
        body_checksum: u32,
        /// The time at which the write stops waiting for a leader.
        deadline: Time,
        /// The write is answered like a [`Request::Propose`], once this node has applied it (C-89). Needs feature level
        /// 6.
        waits_for_apply: bool,
    },
    /// Requests a read permit, which confirms that the local state is up to date. One permit covers all linearizable
    /// reads of an iteration (C-18).
    Read {
        io_loop: u16,
        /// Echoed in [`Completion::Read`]. Unique among the loop's pending read and view requests.
        token: u64,
        /// The latest deadline of the reads that the permit covers.
        deadline: Time,
        /// The permit covers no read, but the progress reports of watches (C-45).
        is_for_watches: bool,
    },
    /// Like [`Request::OpenView`], but waits until `deadline` while the views are scarce.
    AwaitView { io_loop: u16, token: u64, deadline: Time },
    /// Opens a view for a paged scan immediately. The scan already has its read permit, or needs none.
    OpenView {
        io_loop: u16,
        /// Echoed in [`Completion::View`].
        token: u64,
    },
    /// Restarts a view's 30 s idle timeout after a page was read. Sent at most once per iteration and view.
    TouchView { view: ViewId },
    /// Takes a snapshot of everything applied so far.
    TakeSnapshot {
        reply_to: ReplyTo,
        /// When the client stops waiting. The snapshot is still completed after that.
        deadline: Time,
    },
    /// Transfers leadership to another member.
    Lead {
        reply_to: ReplyTo,
        /// The new leader, or `None` for the fittest member.
        member: Option<NodeId>,
    },
    /// Lists one page of leases, for a read that already has its read permit.
    Leases {
        reply_to: ReplyTo,
        /// Only leases with a higher id are listed.
        after: SessionId,
        user: UserId,
    },
    /// Looks up named leases, for a read that already has its read permit.
    NamedLeases { reply_to: ReplyTo, query: Box<NamedLeaseQuery> },
    /// Changes the cluster membership.
    Change { reply_to: ReplyTo, change: Change },
    /// Has the leader change the members, whichever node leads.
    Call { reply_to: ReplyTo, call: Box<MemberCall>, deadline: Time },
    /// Reports that an io loop has gained its first watch or lost its last one.
    Watch {
        io_loop: u16,
        /// Whether the loop has watches.
        is_on: bool,
    },
    /// A watch takes its events from the recent changes, so these need their values even while history is on.
    RecordValues,
    /// Closes a view, because its last page was read or the client released it.
    CloseView { view: ViewId },
}

/// A request to change the cluster membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub change: MemberChange,
    /// Only checks whether the change can be made.
    pub is_rehearsal: bool,
}

/// One membership change. Each variant names the disk id that it applies to (C-29).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a node as a learner. If the node is already a member with a different data directory, the new directory
    /// replaces that one.
    Admit {
        member: Member,
        /// Whether to promote the learner as soon as it has caught up.
        is_to_vote: bool,
    },
    /// Removes a member.
    Remove { node: NodeId, incarnation: Incarnation },
    /// Promotes a learner to a voter.
    Promote { node: NodeId, incarnation: Incarnation },
    /// Changes a member's addresses.
    Move {
        /// The member, with its new addresses.
        member: Member,
    },
    /// Raises the feature level to the highest that this version supports.
    RaiseLevel,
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
            MemberAction::RaiseLevel => MemberChange::RaiseLevel,
            _ => MemberChange::Remove { node, incarnation },
        };
        Change { change, is_rehearsal }
    }
}

pub enum Input {
    /// Runs the timers that are due. All socket input of the batch must be delivered first (C-15).
    Tick,
    /// A peer's message, from an admitted connection.
    Peer(Envelope),
    /// A peer's control message, from an admitted connection.
    Control {
        from: NodeId,
        message: Control,
    },
    /// A peer connection is up: the peer's HELLO was admitted and ours was sent. A second connection replaces the
    /// first.
    Connected(Hello),
    /// This node has dialled the connection that is up, at this address.
    Dialled {
        node: NodeId,
        address: String,
    },
    /// A node has accepted or refused this node's call at this IP address. One name may stand for several nodes.
    ClusterAnswered {
        /// That node's cluster, or 0 if it has none.
        cluster: ClusterId,
        address: String,
    },
    /// The connection to the peer has closed.
    Disconnected(NodeId),
    /// This node refused a peer's HELLO, or the peer's reply to ours ([`Replica::admit`](crate::replica::Replica::admit)).
    /// Status shows the refusal until the peer connects.
    Refused {
        hello: Hello,
        /// The refusal as this node shows it. The box keeps all inputs small.
        finding: Box<Finding>,
    },
    /// A peer refused this node's HELLO, or this node's reply to the peer's HELLO. Status shows the refusal until the
    /// peer connects.
    TurnedAway {
        /// The peer, or `None` if only its address is known.
        by: Option<NodeId>,
        /// The machine-readable reason.
        reason: Reason,
        /// The text that the peer has sent.
        text: String,
    },
    /// This node has reached a connected peer at the address that the peer advertises (C-37).
    Reached(Hello),
    /// The results of the probes of the connected members' recorded addresses (C-134).
    Probed {
        /// The members that have answered, with those addresses.
        reached: Vec<(NodeId, String)>,
        /// The members that have not answered in time.
        unreached: Vec<NodeId>,
    },
    /// A node that is not admitted has answered at the address that is recorded for its id (C-131).
    Answered(Hello),
    Request(Request),
    /// An append is durable; its `waiting` envelopes may be sent now. Completions come in order.
    Persisted {
        sequence: raft::AppendSequence,
        /// How long the append waited for the wal thread, in microseconds.
        queue_us: u32,
        /// How long its sync took, in microseconds.
        sync_us: u32,
    },
    /// The bulk worker's answer to one of [`Effects::read_log`].
    LogRead(raft::LogReadResponse),
    /// The witness's answer to the request of [`Effects::bucket`] that has this number.
    Bucket {
        number: u64,
        answer: super::BucketAnswer,
    },
    /// Reports which kinds of writes the free disk space now allows (C-41e).
    Capacity(Capacity),
    /// Reports what the replica must do to keep its files within the disk (C-41b, C-41d).
    SpaceLimits(SpaceLimits),
    /// Reports the [`Published::volumes`](crate::replica::Published::volumes) of the previous process, once after each start.
    VolumesRemembered(Vec<protocol::disk::MemberVolume>),
    /// The result of [`Effects::take_snapshot`].
    SnapshotTaken(Result<SnapshotFile, NotTaken>),
    /// The result of [`Effects::take_snapshot`] for a safety copy.
    CopyEnded {
        is_written: bool,
    },
    /// The safety copy has yielded to a snapshot, or to a lack of space.
    CopyRemoved,
    /// The result of [`Effects::fetch_snapshot`]: the verified state and the size of its file, which is now durable on
    /// this node, or an error text for the operator.
    SnapshotFetched(Result<(Box<Restored>, u64), String>),
    /// The fetch was ended, because this node has applied all of the snapshot's entries.
    FetchOvertaken,
    /// The snapshot of [`Effects::fetch_snapshot`] is durable on this node, but does not fit into memory beside the
    /// current state.
    SnapshotStored,
    /// The snapshot that this node offered cannot have come from [`FetchSnapshot::settled`]. The fetch fails too.
    SnapshotRefuted(NodeId),
    /// This node's snapshot file could not be read, or failed the check that runs when a member fetches it repeatedly.
    /// The replica stops offering the snapshot and takes a new one. Ignored for any snapshot but the newest.
    SnapshotDamaged {
        /// The last index that the snapshot covers.
        last: Index,
        /// A description of the damage, for the operator.
        why: String,
    },
    /// The bulk worker has sent part of a snapshot to a peer, which shows that the peer is making progress.
    SnapshotServed {
        to: NodeId,
        /// The last index that the snapshot covers.
        last: Index,
    },
}

/// The replica's part of the rule for disk space (C-41b, C-41d).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceLimits {
    /// The last index of a snapshot that a newer one must replace, or 0 if the first one is due.
    pub outdated: Option<Index>,
    /// The most bytes that a snapshot may take in the space that the node can get now.
    pub snapshot_bytes_max_now: Option<u64>,
    /// The most bytes that a snapshot may take if the node has its whole volume.
    pub snapshot_bytes_max: Option<u64>,
    /// The limit on the log's rate, if it is low enough to narrow a leader's window.
    pub log_bytes_per_second: Option<u64>,
    /// The disk has space for a safety copy, and the state is small enough (C-201).
    pub allows_copy: bool,
    pub retention: raft::Retention,
}

/// The reason why a snapshot was not taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotTaken {
    /// The disk has no space for the file. Holds a text for the operator.
    NoSpace(String),
    /// The file could not be written. Holds a text for the operator.
    Failed(String),
}
