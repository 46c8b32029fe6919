//! Client requests.

use crate::command::Command;
use crate::ids::{Index, NodeId, RequestId, Sequence, SessionId};
use crate::members::MemberChange;
use crate::password::Password;
use crate::watch::Watch;

/// Bytes of the request header, with which the payload of every request begins.
pub const REQUEST_HEADER_BYTES: usize = 32;
/// Bytes before the command in the payload of a WRITE: request header and the command's checksum.
pub const WRITE_HEAD_BYTES: usize = REQUEST_HEADER_BYTES + 4;

/// How a read may be answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum ReadMode {
    /// Linearizable, on any node (C-18).
    #[default]
    Linearizable = 0,
    /// The asked node's own state, however old, with its applied index.
    Local = 1,
}

/// The fixed part of every request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestHeader {
    /// Echoed in the reply.
    pub request: RequestId,
    /// Session, or 0. Only writes have one.
    pub session: SessionId,
    /// Sequence within the session, from 1; 0 without a session, and with keep-alive and close.
    pub sequence: Sequence,
    /// How long the client will wait, in milliseconds; 0 = the server's maximum.
    pub deadline_ms: u32,
    /// The reply should carry a receipt in its trailer ([`crate::receipt`]); it may come without one.
    pub explain: bool,
    /// For reads.
    pub read_mode: ReadMode,
}

/// A view of one revision, pinned by the server for a scan in pages (C-21).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ViewId {
    /// The server process that pinned it; random.
    pub boot: u64,
    /// The revision that it shows.
    pub revision: Index,
    /// Which of the server's views it is.
    pub serial: u64,
}

/// What a client may ask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request<'a> {
    /// A write: goes through the log.
    Write(Command<'a>),
    /// One key.
    Get {
        /// Key.
        key: &'a [u8],
    },
    /// When a key ends by itself: [`crate::reply::KeyEnd`].
    GetEnd {
        /// Key.
        key: &'a [u8],
    },
    /// One page of keys, bytewise sorted.
    Scan(Scan<'a>),
    /// The same, and the reply's trailer says which keys of the page expire or have an owner ([`crate::reply::KeyEnd::of_page`]). Servers
    /// below feature level 5 refuse it as malformed.
    ScanWithExpiry(Scan<'a>),
    /// The changes of a range of keys: answered with [`crate::watch::Events`], for as long as the connection is open. An ordinary
    /// reply ends it.
    Watch(Watch<'a>),
    /// Ends the watch that this request began. It is answered once; what the watch has brought comes before.
    Unwatch(RequestId),
    /// Gives a view back before its last page.
    CloseView(ViewId),
    /// The asked node's [`crate::reply::NodeStatus`].
    Status,
    /// The asked node is to take a snapshot of its own state now; answered when that is durable.
    TakeSnapshot,
    /// What the asked node logs, and changes of it. The answer is a message: the filter in force.
    LogLevel(LogLevel<'a>),
    /// The leader is to let this member lead, or whichever suits best. Answered when it does, with its address; the answer's
    /// `leader` says who it is.
    Lead(Option<NodeId>),
    /// The members as the asked node knows them: [`crate::members::Members`].
    Members,
    /// The leader is to change the members. Answered when the change is committed.
    ChangeMembers(MemberChange<'a>),
    /// A read of the sessions that may own keys, by id, a page at a time: [`crate::reply::OpenLease`]. An empty page is the last.
    Leases {
        /// Only ids above this one.
        after: SessionId,
    },
    /// The connection's later requests are this user's. They wait for the answer; unless that is 200, the server closes the
    /// connection and executes none of them.
    Login {
        /// The user's name.
        user: &'a str,
        /// At most [`crate::password::PASSWORD_BYTES_MAX`].
        password: Password<'a>,
    },
    /// A read of the users: [`crate::users::UserList`].
    Users,
}

/// A decoded request frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incoming<'a> {
    /// The fixed part.
    pub header: RequestHeader,
    /// What is asked.
    pub request: Request<'a>,
    /// Of a write: the encoded command as it stands in the frame, which is the body of the log entry to be. Otherwise empty.
    pub command: &'a [u8],
    /// Of a write: the verified CRC-32C of `command`, which is the entry's body checksum. Otherwise 0.
    pub command_checksum: u32,
}

/// A page of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scan<'a> {
    /// None on the first page: the server pins a view and names it in the reply. The view ends with its last page.
    pub view: Option<ViewId>,
    /// First key, included.
    pub from: &'a [u8],
    /// First key that is not included; empty = to the end.
    pub to: &'a [u8],
    /// At most so many keys in this page; 0 = as many as the server sends in one page.
    pub limit: u32,
    /// Leave the values out.
    pub keys_only: bool,
    /// Only count: the reply has no keys, and covers the whole range in one page where it can.
    pub count_only: bool,
}

/// What is to become of the filter of a node's text log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel<'a> {
    /// Nothing; only show it.
    Show,
    /// These directives (`info,raft=debug`) replace those for the same names; the others stay.
    Change(&'a str),
    /// Back to what the node was started with.
    Reset,
}
