//! The snapshot file format. This module does no I/O and works on slices.
//!
//! A file is a header followed by blocks: one block of users (from version 4), the blocks of times and authors (version 6, see
//! `stamps.rs`), the blocks of changes (version 5), the item blocks, the session blocks, and the footer.
//!
//! | offset | size | header |
//! |---|---|---|
//! | 0 | 8 | magic `RKVSNAP\n` |
//! | 8 | 4 | format version (see below) |
//! | 12 | 4 | bytes of the header, 88 + n + m |
//! | 16 | 4 | CRC-32C of bytes 0-15 and of all header bytes after this field |
//! | 20 | 4 | id of the node that took the snapshot |
//! | 24 | 8 | incarnation of that node |
//! | 32 | 8 | random boot id of the process that took the snapshot |
//! | 40 | 8 | cluster id |
//! | 48 | 32 | position: term, index, chain, log time; the state is the one after that entry |
//! | 80 | 4 | bytes of the cluster identity |
//! | 84 | 4 | bytes of the configuration; 0 in version 1 |
//! | 88 | n | cluster identity, as on the wire, with the initial members |
//! | 88 + n | m | configuration, as in log entries: the members at the position, if they have changed |
//!
//! A file has the lowest version that can hold its state; `protocol/spec/formats.md` lists what each version adds.
//!
//! Older programs must be able to tell a newer format from damage, and to check its transfer (`framing.rs`). So every
//! version keeps the first 20 bytes, the heads of the blocks, the place of the hash in the footer, and the way in which
//! checksums and the hash are computed. The header has at least 89 and at most 88 +
//! [`crate::limits::SNAPSHOT_IDENTITY_BYTES_MAX`] bytes. A new feature level needs no new version, unless it changes the bytes
//! that precede the level in the block of users.
//!
//! Every block begins with a head. The block's checksum is seeded with the header's checksum and the block's number, so that reordered
//! blocks and blocks from another file are rejected.
//!
//! | offset | size | head of a block |
//! |---|---|---|
//! | 0 | 4 | magic: `rkvU` users (one record: [`protocol::users::UserTable::encode`]), `rkvT` times, `rkvC` changes, `rkvI` items, `rkvN` sessions, `rkvF` footer |
//! | 4 | 4 | bytes after the head |
//! | 8 | 4 | number of records; 0 for the footer |
//! | 12 | 4 | CRC-32C of the header's checksum (4 bytes), the block's number from 0 (8), the 12 bytes before, and the records |
//!
//! | offset | size | item, keys strictly ascending over all blocks |
//! |---|---|---|
//! | 0 | 4 | bytes of the key |
//! | 4 | 4 | bytes of the value; from version 3, the two highest bits are the expiry: 0 never, 1 at a key time, 2 with a lease, 3 with a named lease (version 5); from feature level 12, the next bit puts the time of kind 1 in log time |
//! | 8 | 8 | revision |
//! | 16 | 8 | create revision |
//! | 24 | 8 | version, from 1 |
//! | 32 | k | key |
//! | 32 + k | v | value |
//! | 32 + k + v | 8 | from version 3, if the key expires: key time or lease id |
//! | 40 + k + v | 8 | with a named lease: its name |
//!
//! | offset | size | from version 5, the bounds of the history, which precede the users in their block; all 0 if history is off |
//! |---|---|---|
//! | 0 | 1 | 1: history is on |
//! | 1 | 3 | 1 if the last compaction was due to a size limit |
//! | 4 | 4 | log time in seconds since which the history is complete |
//! | 8 | 8 | compaction revision |
//! | 16 | 8 | revision at which history was turned on |
//!
//! The login tokens follow the bounds. From version 6, the feature level of the state (4 bytes) and the roles
//! ([`protocol::roles::Role::encode_list`]) follow the tokens. From feature level 8, the auth revision (8) comes next,
//! from level 11 the downtime in milliseconds (8), and from level 12 whether values may be large (1).
//!
//! | offset | size | change, in the order in which the changes were made |
//! |---|---|---|
//! | 0 | 4 | log time in seconds |
//! | 4 | 2 | 0 written, 1 removed, 2 expired, 3 removed with its lease, 4 written with the value that the key's item has (version 6) |
//! | 6 | 2 | 1 if the replaced value follows, because it is older than the history; 2 if it is in the next block (version 7) |
//! | 8 | - | an item; that of a removal has only its key and revision; for kind 4, its value is the length (4) and the hash (4) of the real value |
//! | - | - | the replaced value, as an item with an empty key |
//!
//! No block exceeds 16 MiB in any version. From version 7, a change with two large values may not fit. Its block then
//! ends before the replaced value, and has the magic `rkvS`. That value is the only record of the next block, `rkvR`.
//! The head of `rkvS` has the bytes of that record in place of its own number of records, so both are read at once.
//!
//! The changes precede the items, so that they can be released while the snapshot is still being written (C-83). The items alone are the whole
//! current state.
//!
//! | offset | size | session, ids strictly ascending over all blocks |
//! |---|---|---|
//! | 0 | 4 | bytes of the record |
//! | 4 | n | record: `src/kv/sessions/record.rs` |
//!
//! | offset | size | footer, after its head |
//! |---|---|---|
//! | 0 | 8 | blocks before the footer |
//! | 8 | 8 | items |
//! | 16 | 8 | sessions |
//! | 24 | 8 | bytes of the file |
//! | 32 | 8 | hash of the file: XXH3-64 of the header, then of each head and of each block's records, each seeded with the one before |
//! | 40 | 8 | magic `RKVSEND\n` |

mod decoder;
mod encoder;
mod framing;
mod records;
mod stamps;
#[cfg(all(test, not(loom)))]
mod tests;

use std::fmt;
use std::sync::Arc;

use base::limits;
use protocol::configuration::Configuration;
use protocol::format::{ClusterIdentity, Member};
use protocol::transaction::LARGE_LEVEL;
use protocol::{ClusterId, Incarnation, NodeId, Position};

use crate::{Features, Users};

pub use decoder::{Decoder, Piece, is_usable};
pub use encoder::Encoder;
pub use framing::Framing;
pub use records::{Items, KeyChanges, SessionRecords};

/// Size of the fixed part of the header, which precedes the cluster identity.
pub const HEADER_FIXED_BYTES: usize = 88;
/// Size of the footer, including its head. These are the last bytes of a file.
pub const FOOTER_BYTES: usize = HEAD_BYTES + FOOTER_BODY_BYTES;

const MAGIC: &[u8; 8] = b"RKVSNAP\n";
const END_MAGIC: &[u8; 8] = b"RKVSEND\n";
/// The newest version of the file format.
pub const VERSION: u32 = VERSION_WITH_LARGE_VALUES;
/// The version of a snapshot whose members are still the initial ones. Each later version is named after what it adds.
const FIRST_VERSION: u32 = 1;
const VERSION_WITH_CONFIGURATION: u32 = 2;
const VERSION_WITH_EXPIRY: u32 = 3;
const VERSION_WITH_USERS: u32 = 4;
const VERSION_WITH_HISTORY: u32 = 5;
/// The first version that states the feature level of its state.
const VERSION_WITH_LEVEL: u32 = 6;
/// The version of a state of feature level 9 or above. Its values and blocks are longer, and a change may be split.
const VERSION_WITH_LARGE_VALUES: u32 = 7;
/// The magic bytes of compressed files, with the name of the compression program.
const COMPRESSED: [(&[u8], &str); 5] = [
    (b"\x1f\x8b", "gzip"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"\xfd7zXZ\0", "xz"),
    (b"BZh", "bzip2"),
    (b"\x04\x22\x4d\x18", "lz4"),
];
const HEAD_BYTES: usize = 16;
const FOOTER_BODY_BYTES: usize = 48;
/// The size that no header and no block exceeds in any version.
const FRAME_BYTES_MAX: usize = 16 << 20;
// A change with one value always fits. One with two values is split if it does not.
const _: () = assert!(records_bytes_max(protocol::FEATURE_LEVEL) - limits::LARGE_VALUE_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(HEAD_BYTES + records_bytes_max(LARGE_LEVEL - 1) <= FRAME_BYTES_MAX);

/// A snapshot's metadata: its origin, its log position, and the cluster's members and users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The node that took the snapshot.
    pub node: NodeId,
    /// The disk id of that node.
    pub incarnation: Incarnation,
    /// The random id of the process run that took the snapshot.
    pub boot: u64,
    /// The last entry included in the state.
    pub position: Position,
    /// The cluster identity, with the initial members.
    pub identity: ClusterIdentity,
    /// The members at this position, or `None` if they are still the initial members.
    pub configuration: Option<Arc<Configuration>>,
    pub features: Features,
    /// The users. In the file they are stored in the first block.
    pub users: Arc<Users>,
}

/// The totals and the hash at the end of a snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Footer {
    /// Number of blocks before the footer.
    pub blocks: u64,
    pub keys: u64,
    pub sessions: u64,
    /// Size of the whole file, in bytes.
    pub bytes: u64,
    /// Hash of everything before the footer. Identical files have the same hash.
    pub hash: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Users,
    Stamps,
    Changes,
    /// Changes, of which the last has its replaced value in the next block.
    SplitChanges,
    /// That value.
    Replaced,
    Items,
    Sessions,
    Footer,
}

/// A snapshot decoding error: offset and cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Damaged {
    /// Offset of the invalid header or block.
    pub offset: u64,
    pub reason: Reason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The file does not start with the snapshot magic.
    NotASnapshot,
    /// The file appears to be compressed with the named program.
    Compressed(&'static str),
    /// The file is from a newer raftkv, and need not be damaged.
    Newer(NewerFormat),
    /// The header or a block does not match its checksum.
    Checksum,
    /// The named length or count is invalid.
    Length(&'static str),
    /// The named field has an invalid value.
    Field(&'static str),
    /// The block's kind is unknown, or not allowed at this position.
    Kind,
    /// A key is not greater than the previous key.
    OutOfOrder,
    /// The footer's totals or hash do not match the data that was read.
    Footer,
    /// The file ends before the end of its footer.
    Truncated,
    /// There are bytes after the footer.
    Trailing,
}

/// The number in a file that is above those that this raftkv knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NewerFormat {
    #[error("it has format version {0}, but this raftkv reads only up to {VERSION}")]
    Version(u32),
    #[error("it has feature level {0}, but this raftkv reads only up to {known}", known = protocol::FEATURE_LEVEL)]
    FeatureLevel(u32),
}

impl NewerFormat {
    /// Examines an encoded configuration. It begins with its level in every version, so the rest may be unknown.
    pub fn of_configuration(bytes: &[u8]) -> Option<NewerFormat> {
        let level = u32::from_le_bytes(*bytes.first_chunk()?);
        (level > protocol::FEATURE_LEVEL).then_some(NewerFormat::FeatureLevel(level))
    }
}

impl Header {
    pub fn cluster(&self) -> ClusterId {
        self.identity.cluster
    }

    /// Returns the members at the snapshot's position, sorted by id.
    pub fn members(&self) -> Vec<&Member> {
        let mut members: Vec<&Member> = match &self.configuration {
            Some(configuration) => configuration.members().collect(),
            None => self.identity.members.iter().collect(),
        };
        members.sort_by_key(|member| member.id);
        members
    }
}

impl Kind {
    fn magic(self) -> &'static [u8; 4] {
        match self {
            Kind::Users => b"rkvU",
            Kind::Stamps => b"rkvT",
            Kind::Changes => b"rkvC",
            Kind::SplitChanges => b"rkvS",
            Kind::Replaced => b"rkvR",
            Kind::Items => b"rkvI",
            Kind::Sessions => b"rkvN",
            Kind::Footer => b"rkvF",
        }
    }

    fn of(magic: &[u8]) -> Option<Kind> {
        use Kind::*;
        [Users, Stamps, Changes, SplitChanges, Replaced, Items, Sessions, Footer]
            .into_iter()
            .find(|kind| kind.magic() == magic)
    }
}

impl Reason {
    /// Classifies a file without the snapshot magic by its first bytes.
    fn of_foreign_file(beginning: &[u8]) -> Reason {
        let compressed = COMPRESSED.iter().find(|(magic, _)| beginning.starts_with(magic));
        compressed.map_or(Reason::NotASnapshot, |(_, program)| Reason::Compressed(program))
    }
}

impl fmt::Display for Damaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.reason {
            Reason::NotASnapshot => write!(f, "it does not begin like a snapshot"),
            Reason::Compressed(program) => write!(f, "it is compressed with {program}"),
            Reason::Newer(format) => format.fmt(f),
            Reason::Checksum => write!(f, "the data at offset {} does not match its checksum", self.offset),
            Reason::Length(what) => write!(f, "at offset {}: invalid {what}", self.offset),
            Reason::Field(what) => write!(f, "at offset {}: invalid {what}", self.offset),
            Reason::Kind => write!(f, "at offset {}: unknown or misplaced block type", self.offset),
            Reason::OutOfOrder => write!(f, "at offset {}: keys are not in ascending order", self.offset),
            Reason::Footer => write!(f, "the footer at offset {} does not match the file's contents", self.offset),
            Reason::Truncated => {
                write!(f, "it ends before its footer: data is missing from offset {}", self.offset)
            }
            Reason::Trailing => write!(f, "there are extra bytes after its footer, at offset {}", self.offset),
        }
    }
}

/// The most bytes of records in a block: one that is almost full can still receive a record of the largest size.
const fn records_bytes_max(level: u32) -> usize {
    limits::SNAPSHOT_BLOCK_BYTES + records::bytes_max(level)
}

/// Computes the checksum of block `number`, seeded with the header's checksum.
fn block_checksum(header: u32, number: u64, head: &[u8], body: &[u8]) -> u32 {
    let seeded = crc32c::crc32c_append(crc32c::crc32c(&header.to_le_bytes()), &number.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(seeded, head), body)
}

fn header_checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&bytes[..16]), &bytes[20..])
}

/// Extends the running file hash with `bytes`.
pub fn fold(hash: u64, bytes: &[u8]) -> u64 {
    twox_hash::XxHash3_64::oneshot_with_seed(hash, bytes)
}
