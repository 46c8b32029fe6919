//! Replies to client requests. Every reply states whether the operation can have taken effect.

use crate::cause::FindingCause;
use crate::entry::EntryId;
use crate::history::{HistoryStatus, Versions};
use crate::ids::{ClusterId, Index, NodeId, RequestId, SessionId, Term};
use crate::members::Members;
use crate::request::ViewId;
use crate::timeline::{DifferencePage, RevisionAt, RevisionPage};
use crate::transaction::{Expiry, TransactionResult};
use crate::users::UserList;

/// The status of a request. The numbers follow HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u16)]
#[non_exhaustive]
pub enum Status {
    /// The request succeeded.
    Ok = 200,
    /// The request succeeded and created a key, session, lease, user or role.
    Created = 201,
    /// The request must be sent to the leader.
    Redirect = 302,
    /// The request is invalid or not permitted.
    BadRequest = 400,
    /// No such key.
    NotFound = 404,
    /// The key exists.
    Exists = 409,
    /// The revision to read is no longer available: the scan's view has expired, or the history does not reach back that far.
    ViewExpired = 410,
    /// A condition was not met. The [`Reason`] specifies which.
    ConditionFailed = 412,
    /// A key, value or frame exceeds its size limit.
    TooLarge = 413,
    /// An internal error occurred on the server.
    Internal = 500,
    /// The request was not executed and never will be.
    NotExecuted = 503,
    /// The request may have been executed, or may still be executed later.
    Unknown = 504,
}

/// The detailed reason for a [`Status`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(u16)]
#[non_exhaustive]
pub enum Reason {
    /// No further detail.
    #[default]
    None = 0,
    /// This node is not the leader.
    NotLeader = 1,
    /// No leader is known (election, or no quorum).
    NoLeader = 2,
    /// The cluster is not formed yet.
    Forming = 3,
    /// An entry of another term was committed at the index of the request's entry.
    Replaced = 4,
    /// The leader stepped down while the request was in flight.
    LeaderChanged = 5,
    /// The deadline passed.
    Deadline = 6,
    /// The server is overloaded.
    Overload = 7,
    /// There is no space for more data: disks are nearly full, or the state has reached its size limit. Removals are still accepted.
    NoSpace = 8,
    /// The key is over the limit.
    KeyTooLarge = 9,
    /// The value is over the limit.
    ValueTooLarge = 10,
    /// The frame is over the limit.
    FrameTooLarge = 11,
    /// The frame cannot be decoded.
    Malformed = 12,
    /// The server does not know this kind of frame or command.
    UnknownKind = 13,
    /// No common protocol version.
    Version = 14,
    /// The connection's HELLO names another cluster.
    WrongCluster = 15,
    /// The server is stopping.
    Stopping = 16,
    /// The key is empty.
    EmptyKey = 17,
    /// The server does not support this request.
    Unsupported = 18,
    /// The session or lease has expired or was closed. This attempt was not applied, but an earlier attempt may have been.
    SessionExpired = 19,
    /// The sequence number is so old that the session no longer stores its result. This attempt was not applied.
    Forgotten = 20,
    /// A query for this write's outcome arrived before the write itself. The write was therefore not executed and never will be.
    Never = 21,
    /// The key's revision is not the expected one.
    RevisionMismatch = 22,
    /// The value is not a decimal number that fits 64 bits.
    NotANumber = 23,
    /// The sum does not fit 64 bits.
    Overflow = 24,
    /// The member cannot become leader now.
    CannotLead = 25,
    /// The node's data directory was removed from the cluster.
    Removed = 26,
    /// This membership change is not possible now.
    CannotChange = 27,
    /// The node's data directory lacks data that the node has acknowledged: it is a copy or was restored from a backup.
    Outrun = 28,
    /// The lease that should own the key has expired, was closed or does not exist.
    OwnerEnded = 29,
    /// The lease already owns the maximum number of keys.
    OwnsTooMany = 30,
    /// The results of the transaction would exceed the size limit of a reply.
    ResultsTooLarge = 31,
    /// The node's log lacks entries that the node has acknowledged. No other process with the same disk id is connected.
    ShortLog = 32,
    /// The user lacks the permission.
    Denied = 33,
    /// The user name or the password is wrong.
    LoginFailed = 34,
    /// The change would leave no administrator who can log in.
    LastAdministrator = 35,
    /// The maximum number of users, roles or permissions has been reached.
    TooManyUsers = 36,
    /// The permission cannot be revoked, because the user either lacks it on this prefix or holds it through a grant on a shorter prefix.
    NotGranted = 37,
    /// The user `default` cannot be removed.
    BuiltIn = 38,
    /// The port accepts only TLS connections.
    TlsRequired = 39,
    /// The revision is no longer in the history. For a compaction: the history is already compacted that far.
    Compacted = 40,
    /// The cluster has not reached this revision yet.
    FutureRevision = 41,
    /// The request needs history, which is off.
    HistoryOff = 42,
    /// There is no role with this name.
    NoRole = 43,
    /// The role cannot be revoked, because the user does not hold it.
    RoleNotGranted = 44,
    /// The permission cannot be revoked, because the role has none on exactly this range.
    PermissionNotGranted = 45,
    /// Authentication cannot be enabled, because there is no user `root`.
    NoRootUser = 46,
    /// Authentication cannot be enabled, because the user `root` does not hold the role `root`.
    NoRootRole = 47,
    /// While `default` is restricted, the role `root` cannot be removed, and the user `root` must keep it.
    RootNeeded = 48,
    /// Removing or rewriting this many keys at one revision needs more memory than a member has, or the write's
    /// ranges would visit the same keys too often. It can be done in parts.
    RemovalTooLarge = 49,
    /// An administrator has frozen the cluster for a move back to etcd, so no key, lease or user may change.
    Frozen = 50,
    /// The cluster has reached its limit of open leases and sessions, and opens no further lease.
    TooManyLeases = 51,
    /// A reason that this version does not know, sent by a newer server.
    Other = 0xffff,
}

/// Whether the operation can have changed anything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Effect {
    /// The operation changed nothing and never will.
    #[default]
    None = 0,
    /// The operation was applied.
    Applied = 1,
    /// The operation may have been applied, or may still be applied later.
    Unknown = 2,
}

/// The leader, as the answering node knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderHint<'a> {
    /// The leader's node id.
    pub node: NodeId,
    /// The leader's `host:port` for clients.
    pub address: &'a str,
}

/// The fixed part of every reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyHeader {
    /// The request's id; 0 for an error that belongs to no request.
    pub request: RequestId,
    /// The status of the request.
    pub status: Status,
    /// The detailed reason for the status.
    pub reason: Reason,
    /// Whether the request changed anything.
    pub effect: Effect,
    /// The log index of a write, the applied index that a read saw, or 0 for other requests.
    pub revision: Index,
}

/// A reply to a client request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply<'a> {
    /// The fixed-size header.
    pub header: ReplyHeader,
    /// The current leader. Set with status 302, and with status 503 if the leader is known.
    pub leader: Option<LeaderHint<'a>>,
    /// The data returned by the request.
    pub body: ReplyBody<'a>,
    /// The encoded [receipt](crate::receipt) if the request had the explain flag, or the key expiries of a page ([`KeyExpiry::of_page`]).
    /// Usually empty.
    pub trailer: &'a [u8],
}

/// The data in a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplyBody<'a> {
    /// No data.
    Empty,
    /// A human-readable message, usually describing an error.
    Message(&'a str),
    /// A key's value.
    Value(Versioned<'a>),
    /// A page of a scan.
    Page(Page<'a>),
    /// A node's status.
    Status(Box<NodeStatus>),
    /// The sum after an increment.
    Number(i64),
    /// The session or lease that was opened.
    Session(SessionTerms),
    /// The operation that was refused, in a batch or on its own.
    Refused(RefusedOperation),
    /// The outcome of an earlier write, in answer to a query.
    Fate(Fate),
    /// A snapshot that was taken.
    Snapshot(TakenSnapshot),
    /// The cluster's members.
    Members(Box<Members>),
    /// The result of a transaction.
    Decided(TransactionResult<'a>),
    /// The expiry of a key.
    KeyEnd(KeyExpiry),
    /// A page of the list of leases.
    Leases(Vec<OpenLease>),
    /// Users and their permissions.
    Users(UserList),
    /// A page of a key's versions.
    Versions(Versions<'a>),
    /// The extent of the history.
    History(HistoryStatus),
    /// The roles, sorted by name. An administrator sees all of them. Any other caller sees only those that apply to
    /// that caller, without their other users.
    Roles(Vec<crate::roles::Role>),
    /// The revision at a time.
    RevisionAt(RevisionAt),
    /// A page of the revisions of a span.
    Revisions(RevisionPage),
    /// A page of the keys that a span has changed.
    Differences(DifferencePage<'a>),
}

/// An open lease. A lease owns keys, which are removed when it expires or is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenLease {
    /// The id of the lease.
    pub id: SessionId,
    /// The time to live after each renewal, in milliseconds.
    pub ttl_ms: u64,
    /// The approximate remaining time in milliseconds. 0 means that the lease is about to expire.
    pub left_ms: u64,
    /// The number of keys that the lease owns.
    pub keys: u64,
}

/// The expiry of a key and its remaining time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyExpiry {
    /// When the key expires.
    pub ends: Expiry,
    /// The approximate remaining time in milliseconds. The value is 0 if the key is about to be removed or has no expiry time.
    pub left_ms: u64,
}

/// The id and parameters of a newly opened session or lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionTerms {
    /// The id of the session or lease.
    pub id: SessionId,
    /// The idle time after which the session or lease expires, in milliseconds of log time.
    pub ttl_ms: u64,
    /// The maximum number of requests in flight. The request with sequence number `s` may be sent only after request `s - window` has its
    /// final answer.
    pub window: u32,
}

/// Identifies a refused operation. If the operation was part of a batch, nothing in the batch was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RefusedOperation {
    /// The operation's zero-based position in the batch, or 0 if there is no batch.
    pub position: u32,
    /// After a revision mismatch, the key's actual revision, or 0 if the key does not exist. After any other refusal, 0.
    pub revision: Index,
}

/// The outcome of a write that was sent in a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The write was executed with this result.
    Executed(Answer),
    /// The write was not executed and never will be: an attempt that arrives later is refused.
    Never,
    /// The outcome is unknown. Either the session no longer stores the result, or the sequence number is more than a window ahead, so the
    /// session cannot block a late attempt.
    Forgotten,
    /// The outcome is unknown, because the session has expired, was closed or never existed. The session will execute no further writes.
    SessionExpired,
}

/// The stored result of a write, whether or not its reply reached the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The status of the write.
    pub status: Status,
    /// The detailed reason for the status.
    pub reason: Reason,
    /// Whether the write changed anything.
    pub effect: Effect,
    /// The log index of the write.
    pub revision: Index,
    /// The data returned by the write.
    pub detail: Detail,
}

/// The body of an [`Answer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Detail {
    /// No data.
    Nothing,
    /// See [`ReplyBody::Number`].
    Number(i64),
    /// See [`ReplyBody::Refused`].
    Refused(RefusedOperation),
    /// For a transaction: whether all conditions were met.
    Held(bool),
}

/// A value with its revisions and version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versioned<'a> {
    /// The value.
    pub value: &'a [u8],
    /// The log index of the last write to the key.
    pub revision: Index,
    /// The log index at which the key was created.
    pub create_revision: Index,
    /// The number of writes to the key since its creation. A new key has version 1.
    pub version: u64,
}

/// One key of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item<'a> {
    /// Key.
    pub key: &'a [u8],
    /// The key's value and revisions. The value is empty in a keys-only scan.
    pub versioned: Versioned<'a>,
}

/// A page of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<'a> {
    /// The view (pinned revision) to pass when requesting the next page, or `None` on the last page.
    pub view: Option<ViewId>,
    /// The number of keys that this page covers. This is also set for a `count_only` scan, which returns no items.
    pub count: u64,
    /// The keys, sorted bytewise. The next page starts after the last of them (or, for `count_only`, at `resume`).
    pub items: Vec<Item<'a>>,
    /// If another page follows, the first key that this page did not examine.
    pub resume: &'a [u8],
}

/// A durable snapshot that a node has taken on request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TakenSnapshot {
    /// The node.
    pub node: NodeId,
    /// The last entry that the snapshot covers.
    pub last: EntryId,
    /// The size of the snapshot file in bytes.
    pub bytes: u64,
}

/// A node's Raft role, as shown in its status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Role {
    /// The node follows a leader, waits for one, or is not part of a cluster yet.
    #[default]
    Follower = 0,
    /// The node is running an election or a pre-vote.
    Candidate = 1,
    /// The node is the leader.
    Leader = 2,
    /// The node replicates the log but does not vote.
    Learner = 3,
}

/// One member in a [`NodeStatus`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's node id.
    pub id: NodeId,
    /// The member's `host:port` for clients.
    pub client_address: String,
    /// The member's `host:port` for peers.
    pub peer_address: String,
    /// Whether the answering node is connected to this member, or is this member.
    pub connected: bool,
}

/// The status that a node reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// The node's id.
    pub id: NodeId,
    /// The node's name, if it has one.
    pub name: String,
    /// The cluster's id, or 0 if the cluster is not formed yet.
    pub cluster: ClusterId,
    /// The node's role.
    pub role: Role,
    /// The node's current term.
    pub term: Term,
    /// The current leader, if known.
    pub leader: Option<NodeId>,
    /// The node's commit index.
    pub commit_index: Index,
    /// The last index that the node has applied.
    pub applied_index: Index,
    /// The last index that is durable in the node's log.
    pub durable_index: Index,
    /// The time since the node started, in milliseconds.
    pub uptime_ms: u64,
    /// The number of keys.
    pub keys: u64,
    /// All members including this node, sorted by id.
    pub members: Vec<MemberStatus>,
    /// Human-readable descriptions of problems, such as "waiting for 3 of 7: nodes 4, 5, 6". Empty if the node is healthy.
    /// Warnings that older clients would take for problems are in counters named `notes_of_KIND:TEXT` instead.
    pub notes: Vec<String>,
    /// Named counters, for display and for scripts. Newer versions may add counters.
    pub counters: Vec<(String, u64)>,
    /// The node's build information.
    pub build: Build,
    /// The causes of the findings, each with the number of its finding. The notes are numbered from 0, and the counters
    /// named `notes_of_KIND:TEXT` follow. The causes that only a later version knows are left out.
    pub causes: Vec<(u32, FindingCause)>,
}

impl NodeStatus {
    /// Returns the value of the counter with this name.
    #[doc(hidden)]
    pub fn counter(&self, name: &str) -> Option<u64> {
        self.counters.iter().find(|(own, _)| own == name).map(|(_, value)| *value)
    }
}

/// The version of a node's binary and of the formats that it writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Build {
    /// The raftkv version, such as "0.1.0".
    pub version: String,
    /// The abbreviated commit hash of the build, or "unknown".
    pub commit: String,
    /// The newest version that the node writes of each format: "protocol", "log", "meta" and "snapshot".
    pub formats: Vec<(String, u32)>,
}
