//! Log entries: one layout on the wire and on disk.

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

/// 64-bit hash over the chain of the entry before and this entry's header, which includes the body's checksum (C-8).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Chain(pub u64);

/// A position in the log and what must be known of it to go on behind it: where a log begins or ends, where a snapshot ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Position {
    /// The last entry at or before it; zeroes at the very start.
    pub id: EntryId,
    /// The chain at that entry (C-8).
    pub chain: Chain,
    /// Its log time (C-25).
    pub log_time: LogTime,
}

/// What an entry means. 0 is never a kind, so that zeroes are never an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// The empty entry at the start of a term.
    Noop = 1,
    /// A command of the state machine: see [`crate::command`].
    Command = 2,
    /// A membership configuration (reserved; not written by this version).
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
    /// The cluster's time when the leader created the entry (C-25).
    pub log_time: LogTime,
    /// Session of the request, or 0.
    pub session: SessionId,
    /// Sequence of the request within its session, or 0.
    pub sequence: Sequence,
    /// The user of the request (C-59).
    pub user: UserId,
    /// What the body is.
    pub kind: EntryKind,
    /// None defined; must be 0.
    pub flags: u8,
    /// Bytes of the body.
    pub body_len: u32,
    /// CRC-32C of the body, computed where the command was decoded.
    pub body_checksum: u32,
    /// See [`Chain`]; set by the leader that creates the entry.
    pub chain: Chain,
}

/// One log entry. Cloning shares the body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The fixed part.
    pub header: EntryHeader,
    /// The command, as [`crate::command`] encodes it; empty for a no-op.
    pub body: Bytes,
}

impl Position {
    /// Where a new cluster's log begins.
    pub fn origin(cluster: ClusterId) -> Self {
        Self { chain: Chain::origin(cluster), ..Self::default() }
    }
}

impl Entry {
    /// The entry behind `previous` in a log, of no session: with the chain (C-8), and the body's length and checksum.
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
    /// The log's position once this entry is its last.
    pub fn position(&self) -> Position {
        Position { id: self.id, chain: self.chain, log_time: self.log_time }
    }
}

impl Chain {
    /// Where a cluster's chain starts (C-8): the chain "before" index 1.
    pub fn origin(cluster: ClusterId) -> Self {
        Self(twox_hash::XxHash3_64::oneshot_with_seed(cluster.0, b"raftkv chain"))
    }
}
