//! Log entries, which have the same layout on the wire and on disk.

use bytes::Bytes;

use crate::ids::{ClusterId, Index, LogTime, Sequence, SessionId, Term, UserId};

/// The identity of an entry: two entries with the same term and index are the same entry (log matching).
/// Ordered as Raft compares logs: term first, then index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// Term of the leader that created the entry.
    pub term: Term,
    /// Position in the log.
    pub index: Index,
}

/// A 64-bit hash of the previous entry's chain hash and this entry's header, which includes the body's checksum. The hash thus covers the
/// whole log up to this entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Chain(pub u64);

/// A position in the log, with the data needed to append the next entry. Marks the start or end of a log, or the end of a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Position {
    /// The last entry at or before this position, or zeroes at the start of a new log.
    pub id: EntryId,
    /// The chain hash of that entry.
    pub chain: Chain,
    /// The log time of that entry.
    pub log_time: LogTime,
}

/// The type of a log entry. No kind has the number 0, so zeroed bytes never decode as an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// The empty entry at the start of a term.
    Noop = 1,
    /// A command of the state machine: see [`crate::command`].
    Command = 2,
    /// A membership configuration: see [`crate::configuration`].
    Configuration = 3,
}

/// The 64 bytes before each entry's body.
///
/// | offset | size | field |
/// |---|---|---|
/// | 0 | 8 | term |
/// | 8 | 8 | index |
/// | 16 | 8 | log time, ms |
/// | 24 | 8 | session id |
/// | 32 | 8 | sequence |
/// | 40 | 1 | kind |
/// | 41 | 1 | flags (0) |
/// | 42 | 2 | reserved (0) |
/// | 44 | 4 | body length |
/// | 48 | 4 | CRC-32C of the body |
/// | 52 | 4 | user; 0 below feature level 4 |
/// | 56 | 8 | chain |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryHeader {
    /// Term and index.
    pub id: EntryId,
    /// The cluster's time when the leader created the entry.
    pub log_time: LogTime,
    /// The session of the request, or 0.
    pub session: SessionId,
    /// The request's sequence number within its session, or 0.
    pub sequence: Sequence,
    /// The user who sent the request.
    pub user: UserId,
    /// The type of the body.
    pub kind: EntryKind,
    /// Reserved; must be 0.
    pub flags: u8,
    /// The length of the body in bytes.
    pub body_len: u32,
    /// CRC-32C of the body, computed where the command was decoded.
    pub body_checksum: u32,
    /// See [`Chain`]; set by the leader that creates the entry.
    pub chain: Chain,
}

/// One log entry. Cloning shares the body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The fixed-size header.
    pub header: EntryHeader,
    /// The command, as [`crate::command`] encodes it; empty for a no-op.
    pub body: Bytes,
}

impl Position {
    /// Returns the position at which the log of a new cluster starts.
    pub fn origin(cluster: ClusterId) -> Self {
        Self { chain: Chain::origin(cluster), ..Self::default() }
    }
}

impl Entry {
    /// Creates the entry that follows `previous`, without a session. Computes the chain hash and the body's length and checksum.
    pub fn after(previous: &Position, term: Term, kind: EntryKind, body: impl Into<Bytes>) -> Self {
        let body = body.into();
        let mut header = EntryHeader {
            id: EntryId { term, index: previous.id.index.next() },
            log_time: LogTime(previous.log_time.0 + 1),
            session: SessionId(0),
            sequence: Sequence(0),
            user: UserId::ANONYMOUS,
            kind,
            flags: 0,
            body_len: u32::try_from(body.len()).expect("a body fits its limit"),
            body_checksum: Entry::checksum(&body),
            chain: Chain(0),
        };
        header.chain = header.chain_after(previous.chain);
        Self { header, body }
    }
}

impl EntryHeader {
    /// The sequence number of a configuration that adds a second voter, if the first voter made it durable before
    /// sending it.
    pub const GROWTH: Sequence = Sequence(1);

    /// Whether this entry is a configuration with the mark [`EntryHeader::GROWTH`].
    pub fn is_growth(&self) -> bool {
        self.kind == EntryKind::Configuration && self.sequence == Self::GROWTH
    }

    /// Returns the position of a log that ends with this entry.
    pub fn position(&self) -> Position {
        Position { id: self.id, chain: self.chain, log_time: self.log_time }
    }
}

impl Chain {
    /// Returns the initial chain hash of a cluster, which precedes index 1.
    pub fn origin(cluster: ClusterId) -> Self {
        Self(twox_hash::XxHash3_64::oneshot_with_seed(cluster.0, b"raftkv chain"))
    }
}
