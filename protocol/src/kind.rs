//! The table of all frame kinds.

use std::fmt;

use crate::error::DecodeError;

/// The category of a frame kind. Each group has a fixed range of numbers, so the group of an unknown kind is still known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Group {
    /// 0x01-0x0f: opens a connection.
    Hello,
    /// 0x10-0x7f: from a client; the payload begins with a request header. Writes start at 0x10, reads at 0x20, status and
    /// administration at 0x30, and sessions and leases at 0x40.
    Request,
    /// 0x80-0xbf: to a client; the payload begins with the id of the request.
    Reply,
    /// 0xc0-0xd3: between nodes; the payload begins with an envelope header.
    Peer,
    /// 0xd4-0xdf: between nodes, without an envelope. Only the connection identifies the sender.
    Control,
    /// 0xe0-0xff: transfers of snapshots and log entries, which use a separate connection.
    Snapshot,
}

impl Group {
    /// Returns the group of a kind number, even if the kind is unknown.
    pub const fn of(number: u8) -> Option<Self> {
        match number {
            0x00 => None,
            0x01..=0x0f => Some(Self::Hello),
            0x10..=0x7f => Some(Self::Request),
            0x80..=0xbf => Some(Self::Reply),
            0xc0..=0xd3 => Some(Self::Peer),
            0xd4..=0xdf => Some(Self::Control),
            0xe0..=0xff => Some(Self::Snapshot),
        }
    }
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $text:literal;)*) => {
        /// The type of a frame.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Kind {
            $($(#[$doc])* $name = $number,)*
        }

        impl Kind {
            /// All kinds.
            pub const ALL: &'static [Kind] = &[$(Kind::$name,)*];

            /// The kind with this number.
            pub const fn from_wire(number: u8) -> Result<Self, DecodeError> {
                match number {
                    $($number => Ok(Self::$name),)*
                    other => Err(DecodeError::UnknownKind(other)),
                }
            }

            /// Returns the kind's name as used in `protocol/spec/README.md`.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }
        }
    };
}

kinds! {
    /// First frame of the side that connects: [`crate::format::Hello`].
    Hello = 0x01, "HELLO";
    /// First frame of the side that accepts; same layout.
    HelloReply = 0x02, "HELLO_REPLY";
    /// Sent instead of HELLO_REPLY, after which the connection is closed: [`crate::format::Refusal`].
    Refusal = 0x03, "REFUSAL";
    /// A command for the log: [`crate::request::Request::Write`].
    Write = 0x10, "WRITE";
    /// [`crate::request::Request::Get`].
    Get = 0x20, "GET";
    /// [`crate::request::Request::Scan`].
    Scan = 0x21, "SCAN";
    /// [`crate::request::Request::CloseView`].
    CloseView = 0x22, "CLOSE_VIEW";
    /// [`crate::request::Request::GetEnd`].
    GetEnd = 0x23, "GET_END";
    /// [`crate::request::Request::Watch`].
    Watch = 0x24, "WATCH";
    /// [`crate::request::Request::Unwatch`].
    Unwatch = 0x25, "UNWATCH";
    /// [`crate::request::Request::Status`].
    Status = 0x30, "STATUS";
    /// [`crate::request::Request::TakeSnapshot`].
    SnapshotTake = 0x31, "SNAPSHOT_TAKE";
    /// [`crate::request::Request::LogLevel`].
    LogLevel = 0x32, "LOG_LEVEL";
    /// [`crate::request::Request::Lead`].
    Lead = 0x33, "LEAD";
    /// [`crate::request::Request::Members`].
    Members = 0x34, "MEMBERS";
    /// [`crate::request::Request::ChangeMembers`].
    MemberChange = 0x35, "MEMBER_CHANGE";
    /// [`crate::request::Request::Login`].
    Login = 0x36, "LOGIN";
    /// [`crate::request::Request::Users`].
    Users = 0x37, "USERS";
    /// [`crate::request::Request::Leases`].
    Leases = 0x40, "LEASES";
    /// [`crate::reply::Reply`].
    Reply = 0x80, "REPLY";
    /// [`crate::watch::Events`].
    Events = 0x81, "EVENTS";
    /// [`crate::message::Message::PreVote`].
    PreVote = 0xc0, "PRE_VOTE";
    /// [`crate::message::Message::PreVoteReply`].
    PreVoteReply = 0xc1, "PRE_VOTE_REPLY";
    /// [`crate::message::Message::RequestVote`].
    RequestVote = 0xc2, "REQUEST_VOTE";
    /// [`crate::message::Message::RequestVoteReply`].
    RequestVoteReply = 0xc3, "REQUEST_VOTE_REPLY";
    /// [`crate::message::Message::AppendEntries`].
    AppendEntries = 0xc4, "APPEND_ENTRIES";
    /// [`crate::message::Message::AppendReply`].
    AppendReply = 0xc5, "APPEND_REPLY";
    /// [`crate::message::Message::ReadIndex`].
    ReadIndex = 0xc6, "READ_INDEX";
    /// [`crate::message::Message::ReadIndexReply`].
    ReadIndexReply = 0xc7, "READ_INDEX_REPLY";
    /// [`crate::message::Message::TimeoutNow`].
    TimeoutNow = 0xc8, "TIMEOUT_NOW";
    /// [`crate::message::Message::InstallSnapshot`].
    InstallSnapshot = 0xc9, "INSTALL_SNAPSHOT";
    /// [`crate::message::Message::Forward`], with the write of a native client.
    ForwardNative = 0xca, "FORWARD_NATIVE";
    /// [`crate::message::Message::Format`].
    Format = 0xd0, "FORMAT";
    /// [`crate::message::Message::Watched`].
    Watched = 0xd1, "WATCHED";
    /// [`crate::message::Message::Forward`].
    Forward = 0xd2, "FORWARD";
    /// [`crate::message::Message::ForwardReply`].
    ForwardReply = 0xd3, "FORWARD_REPLY";
    /// [`crate::starts::StartReport`].
    StartReport = 0xd4, "START_REPORT";
    /// [`crate::member_calls::MemberMessage`].
    MemberMessage = 0xd5, "MEMBER_MESSAGE";
    /// [`crate::memory::MemoryReport`].
    MemoryReport = 0xd6, "MEMORY_REPORT";
    /// [`crate::disk::DiskReport`].
    DiskReport = 0xd7, "DISK_REPORT";
    /// [`crate::pair::PairReport`].
    PairReport = 0xd8, "PAIR_REPORT";
    /// [`crate::downtime::ClockReport`].
    ClockReport = 0xd9, "CLOCK_REPORT";
    /// [`crate::snapshot::Transfer::Fetch`].
    SnapshotFetch = 0xe0, "SNAPSHOT_FETCH";
    /// [`crate::snapshot::Transfer::Chunk`].
    SnapshotChunk = 0xe1, "SNAPSHOT_CHUNK";
    /// [`crate::snapshot::Transfer::Gone`].
    SnapshotGone = 0xe2, "SNAPSHOT_GONE";
    /// [`crate::log_fetch::LogFetch`].
    LogFetch = 0xe3, "LOG_FETCH";
    /// [`crate::log_fetch::LogPage`].
    LogPage = 0xe4, "LOG_PAGE";
}

impl Kind {
    /// Returns the group that this kind belongs to.
    pub fn group(self) -> Group {
        Group::of(self as u8).expect("the table uses no number outside the ranges")
    }

    /// Returns how many payload bytes the frame's checksum covers, or `None` if it covers the whole payload. The remaining bytes (a
    /// command or log entries) have their own checksums, so no large body is checksummed twice.
    pub const fn head_bytes(self) -> Option<usize> {
        match self {
            Self::Write => Some(crate::request::WRITE_HEAD_BYTES),
            Self::AppendEntries => Some(crate::message::APPEND_ENTRIES_HEAD_BYTES),
            _ => None,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
