//! Client requests.

use crate::command::Command;
use crate::ids::{Index, NodeId, RequestId, Sequence, SessionId};
use crate::members::MemberChange;
use crate::password::Password;
use crate::timeline::Span;
use crate::transaction::Transaction;
use crate::watch::Watch;

/// The size in bytes of the request header, which starts the payload of every request.
pub const REQUEST_HEADER_BYTES: usize = 32;
/// The number of bytes before the command in the payload of a WRITE: the request header and the command's checksum.
pub const WRITE_HEAD_BYTES: usize = REQUEST_HEADER_BYTES + 4;

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum ReadMode {
    /// The read sees every write that was acknowledged before it was sent. Any node can serve it.
    #[default]
    Linearizable = 0,
    /// The read returns the node's local state, which may be arbitrarily stale, together with the node's applied index.
    Local = 1,
}

/// The fixed part of every request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestHeader {
    /// The request id, which the reply echoes.
    pub request: RequestId,
    /// The session, or 0. Only writes have a session.
    pub session: SessionId,
    /// The sequence number within the session, starting at 1. The number is 0 without a session and for keep-alive and close commands.
    pub sequence: Sequence,
    /// How long the client will wait, in milliseconds. 0 selects the server's maximum.
    pub deadline_ms: u32,
    /// Requests a [receipt](crate::receipt) in the reply's trailer. The server may omit the receipt.
    pub explain: bool,
    /// Asks a follower to forward a write to the leader, instead of redirecting the client.
    pub forward: bool,
    /// The consistency level, if the request is a read.
    pub read_mode: ReadMode,
}

/// Identifies a view: a revision that the server has pinned so that all pages of a scan see the same state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ViewId {
    /// The random id of the server process that pinned the view.
    pub boot: u64,
    /// The pinned revision.
    pub revision: Index,
    /// The serial number of the view within that process.
    pub serial: u64,
}

/// A client request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request<'a> {
    /// Appends a command to the log and executes it.
    Write(Command<'a>),
    /// Reads one key.
    Get {
        /// Key.
        key: &'a [u8],
    },
    /// Reads the expiry of a key. The reply contains a [`crate::reply::KeyExpiry`].
    GetEnd {
        /// Key.
        key: &'a [u8],
    },
    /// Reads one page of keys in bytewise order.
    Scan(Scan<'a>),
    /// Like [`Request::Scan`], but the reply's trailer also lists the keys that expire or belong to a lease
    /// ([`crate::reply::KeyExpiry::of_page`]).
    ScanWithExpiry(Scan<'a>),
    /// Reads one page of keys as they were at a revision, which needs history. No view is involved: any node can serve the next page, which starts
    /// at the reply's `resume` key unless that is empty.
    ScanAt {
        /// The range and the options. Its `view` must be `None`.
        scan: Scan<'a>,
        /// The revision to read.
        revision: Index,
        /// Whether to report expiries, as [`Request::ScanWithExpiry`] does.
        with_expiry: bool,
    },
    /// Reads one page of a key's [`Versions`](crate::history::Versions), which needs history.
    Versions {
        /// Key.
        key: &'a [u8],
        /// The first version is the one that the key had at this revision. 0 starts with the newest version.
        revision: Index,
    },
    /// Reads the [`HistoryStatus`](crate::history::HistoryStatus).
    History,
    /// Executes a transaction that does not [write](Transaction::writes). Any node can do this, and no log entry is needed.
    ReadTransaction(Transaction<'a>),
    /// Like [`Request::Watch`], but each change comes with the [value that it replaces](crate::watch::Happened::Previous). Needs history.
    WatchWithPrevious(Watch<'a>),
    /// Watches a range of keys. The server sends [`crate::watch::Events`] until the connection closes or an ordinary reply
    /// terminates the watch.
    Watch(Watch<'a>),
    /// Cancels the watch with this request id. The server sends one reply, after any events that the watch has already produced.
    Unwatch(RequestId),
    /// Releases the view ([`ViewId`]) of a scan that stops before its last page.
    CloseView(ViewId),
    /// Reads the node's [`crate::reply::NodeStatus`].
    Status,
    /// Makes the node take a snapshot now. The node replies when the snapshot is durable.
    TakeSnapshot,
    /// Reads or changes the filter of the node's server log. The reply is a message with the active filter.
    LogLevel(LogLevel<'a>),
    /// Transfers leadership to the given member, or to the fittest member if `None`. The reply is sent once that member
    /// leads, and its `leader` field has the new leader's id and address.
    Lead(Option<NodeId>),
    /// Reads the cluster's [`crate::members::Members`], as known to this node.
    Members,
    /// Asks the leader for a membership change. The leader replies when the change is committed.
    ChangeMembers(MemberChange<'a>),
    /// Reads one page of the list of leases ([`crate::reply::OpenLease`]), sorted by id. An empty page marks the end.
    Leases {
        /// Only leases with a higher id are returned.
        after: SessionId,
    },
    /// Authenticates the connection. Later requests wait for the login and then run as this user. If the login fails (any status but 200),
    /// the server closes the connection without executing those requests.
    Login {
        /// The user's name.
        user: &'a str,
        /// The password, at most [`crate::password::PASSWORD_BYTES_MAX`] bytes long.
        password: Password<'a>,
    },
    /// Reads the list of users ([`crate::users::UserList`]).
    Users,
    /// Asks for a report on what the cluster holds or does, such as `clients`. The reply is a message with the report in JSON. The server takes
    /// no further request from the connection until it has replied.
    Diagnostics {
        /// The name of the report, with any parameters as in a URL.
        query: &'a str,
    },
    /// Reads the list of [roles](crate::roles::Role).
    Roles,
    /// Like [`Request::Versions`], but the reply's trailer also has the time and the author of each version
    /// ([`Stamp::of_page`](crate::timeline::Stamp::of_page)).
    VersionsWithStamps {
        /// Key.
        key: &'a [u8],
        /// The first version is the one that the key had at this revision. 0 starts with the newest version.
        revision: Index,
    },
    /// Looks up the [revision at a time](crate::timeline::RevisionAt), which needs history.
    RevisionAt {
        /// The time, in seconds since 1970.
        time: u64,
    },
    /// Reads one [page of the revisions](crate::timeline::RevisionPage) of a span, as far as the history has them.
    Revisions(Span<'a>),
    /// Reads one [page of the keys](crate::timeline::DifferencePage) that a span has changed. The history must have
    /// both ends of the span.
    Differences(Span<'a>),
    /// Like [`Request::Differences`], but the page ends after its first key, whose value before the span is left empty.
    /// This gets past a key whose two values do not fit into one frame, for which the other request is refused.
    NextDifference(Span<'a>),
    /// Like [`Request::Scan`], but the page that reaches the limit is the last one, so it neither opens nor keeps a view.
    ScanToLimit {
        /// The range and the options. Its `limit` is the number of keys that the whole scan still wants.
        scan: Scan<'a>,
        /// Whether to report expiries, as [`Request::ScanWithExpiry`] does.
        with_expiry: bool,
    },
}

/// A decoded request frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incoming<'a> {
    /// The fixed-size header.
    pub header: RequestHeader,
    /// The decoded request.
    pub request: Request<'a>,
    /// For a write, the encoded command, which becomes the body of the log entry. Otherwise empty.
    pub command: &'a [u8],
    /// For a write, the verified CRC-32C of `command`, which becomes the entry's body checksum. Otherwise 0.
    pub command_checksum: u32,
}

/// A request for one page of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scan<'a> {
    /// The view from the previous page's reply, or `None` for the first page. The server releases the view after the last page.
    pub view: Option<ViewId>,
    /// The start of the range, inclusive.
    pub from: &'a [u8],
    /// The end of the range, exclusive. Empty means unbounded.
    pub to: &'a [u8],
    /// The maximum number of keys in this page. 0 leaves the page size to the server.
    pub limit: u32,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// Whether to only count the keys. The reply then has no items and covers the whole range in one page if possible.
    pub count_only: bool,
}

/// An action on the filter of a node's server log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel<'a> {
    /// Returns the filter without changing it.
    Show,
    /// Applies directives such as `info,raft=debug`. Existing directives for other names are kept.
    Change(&'a str),
    /// Restores the filter that the node was started with.
    Reset,
}
