//! Snapshot transfers, which use a separate connection ([`crate::format::Purpose::Snapshot`]). The receiver pulls the file: the
//! sender answers each [`Fetch`], in order, with one [`Chunk`] or with [`Gone`].

use crate::entry::{Chain, EntryId};
use crate::ids::Index;

/// The number of bytes before the file data in the payload of a SNAPSHOT_CHUNK.
pub const CHUNK_HEAD_BYTES: usize = 40;

/// A message on a snapshot connection, after the HELLO handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transfer<'a> {
    /// The receiver requests part of the file.
    Fetch(Fetch),
    /// The sender returns part of the file.
    Chunk(Chunk<'a>),
    /// The sender cannot serve the request.
    Gone(Gone<'a>),
}

/// A request for part of the snapshot whose last entry is exactly `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The last entry that the snapshot covers.
    pub last: EntryId,
    /// The chain hash of that entry.
    pub chain: Chain,
    /// The byte offset in the file.
    pub offset: u64,
    /// The maximum number of bytes to return. 0 requests only the file's metadata.
    pub bytes_max: u32,
}

/// Part of a snapshot file, with the metadata that identifies the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chunk<'a> {
    /// The last index that the snapshot covers.
    pub index: Index,
    /// The offset of `bytes` in the file.
    pub offset: u64,
    /// The size of the whole file in bytes.
    pub total: u64,
    /// The hash at the end of the file, which identifies the file. Two nodes' snapshots of the same state are different files.
    pub hash: u64,
    /// The file data. The slice is shorter than requested, and possibly empty, only at the end of the file.
    pub bytes: &'a [u8],
}

/// The sender cannot serve a [`Fetch`] and closes the connection after this message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone<'a> {
    /// The machine-readable reason.
    pub reason: GoneReason,
    /// A human-readable explanation.
    pub text: &'a str,
}

/// The reason why a sender cannot serve a [`Fetch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u16)]
pub enum GoneReason {
    /// The sender has no snapshot with this last entry, or no longer has it.
    NotHere = 1,
    /// The offset is past the end of the file.
    BeyondEnd = 2,
    /// The sender is serving too many transfers. Try again later.
    Busy = 3,
    /// The sender cannot read the file.
    Unreadable = 4,
    /// A reason that this version does not know.
    Other = 0xffff,
}
