//! Peer messages: the Raft messages and other messages between nodes.

use crate::entry::{Chain, Entry, EntryId};
use crate::format::ClusterIdentity;
use crate::forward::{ForwardResult, Write};
use crate::ids::{ClusterId, Incarnation, Index, NodeId, Round, Term};
use crate::kind::Kind;

/// The size in bytes of the envelope header, which starts the payload of every peer message.
pub const ENVELOPE_HEADER_BYTES: usize = 40;
/// The number of bytes before the entries in the payload of an AppendEntries message.
pub const APPEND_ENTRIES_HEAD_BYTES: usize = ENVELOPE_HEADER_BYTES + 72;

/// The width of a digest of the state.
pub const DIGEST_BITS: u32 = 48;

/// The feature level that a data directory needs once it has stored the duration of a read lease.
pub const READ_LEASE_LEVEL: u32 = 4;

/// A peer message together with the fields that all peer messages share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The sender's cluster, or 0 if the sender is not initialised yet.
    pub cluster: ClusterId,
    /// The sender's disk id.
    pub incarnation: Incarnation,
    /// Sender.
    pub from: NodeId,
    /// Receiver.
    pub to: NodeId,
    /// The sender's term when the message was created. A PreVote instead carries the term that its sender would campaign in, and a
    /// PreVoteReply that grants the vote echoes that term. Neither of these two messages raises the receiver's term.
    pub term: Term,
    /// The message itself.
    pub message: Message,
}

/// The kinds of peer messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Asks whether the receiver would vote for the sender. The receiver's state does not change.
    PreVote {
        /// The candidate's last entry.
        last: EntryId,
    },
    /// Answer to [`Message::PreVote`].
    PreVoteReply {
        /// Whether the vote would be given.
        granted: bool,
    },
    /// Asks for the receiver's vote.
    RequestVote {
        /// The candidate's last entry.
        last: EntryId,
        /// Set if the leader requested this election to transfer leadership. Voters then vote even if they have recently received a
        /// message from the leader.
        transfer: bool,
    },
    /// Answer to [`Message::RequestVote`].
    RequestVoteReply {
        /// Whether the vote is given.
        granted: bool,
    },
    /// Entries to append, or a heartbeat.
    AppendEntries(AppendEntries),
    /// A follower's progress report to the leader, and the answer to every AppendEntries.
    AppendReply(AppendReply),
    /// A follower asks the leader for a read index, in order to serve a linearizable read.
    ReadIndex {
        /// A request id chosen by the follower. The follower's process never uses the same id twice.
        context: u64,
    },
    /// Answer to [`Message::ReadIndex`].
    ReadIndexReply {
        /// The context of the request.
        context: u64,
        /// The read index, or `None` if the leader could not confirm one and the follower should ask again.
        index: Option<Index>,
    },
    /// Offers the leader's newest snapshot to a follower that needs entries which are no longer in the leader's log. The leader repeats the
    /// offer with each heartbeat until the follower has reached the snapshot's index. The follower fetches the file over a separate
    /// connection ([`crate::format::Purpose::Snapshot`]).
    InstallSnapshot(SnapshotOffer),
    /// Transfers leadership: the receiver has the leader's whole log and should start an election now. Nodes at feature level 0 ignore this message.
    TimeoutNow,
    /// Sends the cluster identity to an uninitialised node that is one of the initial members. Not part of Raft.
    Format(ClusterIdentity),
    /// Asks the receiver to keep a history of key changes, so that the sender's watch clients can fail over to the receiver. Not part of Raft.
    Watched,
    /// Forwards a client's write to the leader of the envelope's term. Not part of Raft.
    Forward {
        /// An id chosen by the sender, unique among the writes that it forwards.
        number: u64,
        /// The write.
        write: Write,
    },
    /// Answer to [`Message::Forward`].
    ForwardReply {
        /// The write's number.
        number: u64,
        /// The result of the write.
        verdict: ForwardResult,
    },
}

/// A durable snapshot that the sender can serve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotOffer {
    /// The last entry that the snapshot covers.
    pub last: EntryId,
    /// The chain hash of that entry.
    pub chain: Chain,
    /// The size of the snapshot file in bytes.
    pub bytes: u64,
}

/// The AppendEntries message of section 5.3 of the Raft paper, extended with rounds, chain hashes, read leases and state digests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendEntries {
    /// The number of the leader's AppendEntries round that this message belongs to.
    pub round: Round,
    /// The requested duration of the read lease in microseconds, or 0 for none. The receiver must not vote during this time.
    pub lease_span_us: u64,
    /// Whether this is a heartbeat, which has no entries. Its `previous` is 0, or any committed entry of the leader.
    pub heartbeat: bool,
    /// The entry before the first of `entries`.
    pub previous: EntryId,
    /// The chain hash of `previous`.
    pub previous_chain: Chain,
    /// The leader's commit index.
    pub commit: Index,
    /// The leader's step in the comparison of the members' states.
    pub digest: DigestCheck,
    /// Consecutive entries that follow `previous`.
    pub entries: Vec<Entry>,
}

/// The leader's step in the comparison of the members' states. A digest has 48 bits, and is never 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DigestCheck {
    /// There is no comparison, or it uses a definition of the digest that this version does not know.
    #[default]
    None,
    /// Asks the receiver for its digest at this index.
    Request(Index),
    /// The digest that a majority has reported.
    Agreed {
        /// The index of the state, which is never 0.
        index: Index,
        /// The digest.
        digest: u64,
    },
}

/// A follower's progress report. The follower sends a report whenever `round` or `matched` increases. The two advance independently.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppendReply {
    /// The highest round that the follower has received in the envelope's term.
    pub round: Round,
    /// The duration of the read lease that this reply grants, in microseconds, or 0 for none.
    pub lease_span_us: u64,
    /// The last index that is both durable on the follower and known to match the leader's log.
    pub matched: Index,
    /// A hint for the leader's next attempt, if the previous entry did not match.
    pub reject: Option<RejectHint>,
    /// The follower's capacity, its digest, or its refutation of the leader.
    pub attachment: Attachment,
    /// How long the last synced append waited in the write-ahead log's queue, in microseconds.
    pub queue_us: u32,
    /// How long the sync of that append took, in microseconds.
    pub sync_us: u32,
}

/// The kinds of writes that a node still has space for. The variants are ordered from least to most restrictive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Capacity {
    /// All writes.
    #[default]
    Enough = 0,
    /// Only writes that do not enlarge the state.
    NoGrowth = 1,
    /// Only removals and the entries that sessions need.
    Removals = 2,
    /// Only the entries that elections need.
    None = 3,
}

impl Capacity {
    /// Returns the capacity that allows fewer kinds of writes.
    #[inline]
    pub fn lower(self, other: Capacity) -> Capacity {
        self.max(other)
    }

    /// Returns whether this capacity allows more kinds of writes than `other`.
    #[inline]
    pub fn exceeds(self, other: Capacity) -> bool {
        self < other
    }
}

/// The one further fact that an [`AppendReply`] has space for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attachment {
    /// The writes that the follower has space for.
    Capacity(Capacity),
    /// The digest that the leader has asked for.
    Digest {
        /// The index of the state, which is never 0.
        index: Index,
        /// The digest, which has 48 bits and is never 0.
        digest: u64,
    },
    /// The receiver lacks entries that are settled on the sender. The reply's other fields then mean nothing.
    Refutation {
        /// The [epoch](crate::pair::Pairing::epoch) of the sender's newest configuration.
        epoch: u64,
    },
}

impl Default for Attachment {
    fn default() -> Self {
        Self::Capacity(Capacity::Enough)
    }
}

/// A follower's rejection of an AppendEntries whose previous entry is not in the follower's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RejectHint {
    /// The rejected `previous.index`, which lets the leader recognise stale rejections.
    pub rejected: Index,
    /// The follower's best candidate for a common entry: the last entry at or below `rejected` whose term is at most
    /// the refused `previous.term`.
    pub hint: EntryId,
}

impl Message {
    /// Returns the kind of frame that carries this message.
    pub fn kind(&self) -> Kind {
        match self {
            Self::PreVote { .. } => Kind::PreVote,
            Self::PreVoteReply { .. } => Kind::PreVoteReply,
            Self::RequestVote { .. } => Kind::RequestVote,
            Self::RequestVoteReply { .. } => Kind::RequestVoteReply,
            Self::AppendEntries(_) => Kind::AppendEntries,
            Self::AppendReply(_) => Kind::AppendReply,
            Self::ReadIndex { .. } => Kind::ReadIndex,
            Self::ReadIndexReply { .. } => Kind::ReadIndexReply,
            Self::InstallSnapshot(_) => Kind::InstallSnapshot,
            Self::TimeoutNow => Kind::TimeoutNow,
            Self::Format(_) => Kind::Format,
            Self::Watched => Kind::Watched,
            Self::Forward { write, .. } if write.is_native() => Kind::ForwardNative,
            Self::Forward { .. } => Kind::Forward,
            Self::ForwardReply { .. } => Kind::ForwardReply,
        }
    }
}
