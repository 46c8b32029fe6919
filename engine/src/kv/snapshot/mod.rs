//! What is in a snapshot file, byte by byte. Pure: works on slices.
//!
//! A file is a header, then blocks: in version 4 one of the users, then those of items, those of sessions, and the footer, which is the last.
//!
//! | offset | size | header |
//! |---|---|---|
//! | 0 | 8 | magic `RKVSNAP\n` |
//! | 8 | 4 | version of the format: 4 with users or from feature level 4; else 3 if keys end by themselves or sessions have what
//! earlier versions do not know; else 2 with a configuration, 1 without |
//! | 12 | 4 | bytes of the header, 88 + n + m |
//! | 16 | 4 | CRC-32C of bytes 0-15 and of all header bytes behind this field |
//! | 20 | 4 | id of the node that took it |
//! | 24 | 8 | incarnation of that node |
//! | 32 | 8 | the boot in which it was taken, random |
//! | 40 | 8 | cluster id |
//! | 48 | 32 | position: term, index, chain, log time; the state is the one after that entry |
//! | 80 | 4 | bytes of the Format |
//! | 84 | 4 | bytes of the configuration; 0 in version 1 |
//! | 88 | n | Format, as on the wire: the first members |
//! | 88 + n | m | configuration, as in log entries: the members at the position, if they have changed |
//!
//! Every version keeps the first 20 bytes, a header of at least 89 bytes and at most 88 + [`limits::SNAPSHOT_FORMAT_BYTES_MAX`],
//! and its checksum where they are: a later version is told from damage.
//!
//! Every block begins with a head. Its checksum is seeded with the header's and the block's number, so that blocks of
//! another file, or in another order, are none.
//!
//! | offset | size | head of a block |
//! |---|---|---|
//! | 0 | 4 | magic: `rkvU` users (one record: [`protocol::users::UserTable::encode`]), `rkvI` items, `rkvN` sessions, `rkvF` footer |
//! | 4 | 4 | bytes behind the head |
//! | 8 | 4 | records in it; 0 for the footer |
//! | 12 | 4 | CRC-32C of the header's checksum (4 bytes), the block's number from 0 (8), the 12 bytes before, and the records |
//!
//! | offset | size | item, keys strictly ascending over all blocks |
//! |---|---|---|
//! | 0 | 4 | bytes of the key |
//! | 4 | 4 | bytes of the value; in version 3 the two highest bits say when the key ends: 0 never, 1 at a log time, 2 with a session |
//! | 8 | 8 | revision |
//! | 16 | 8 | create revision |
//! | 24 | 8 | version, from 1 |
//! | 32 | k | key |
//! | 32 + k | v | value |
//! | 32 + k + v | 8 | in version 3, if the key ends by itself: log time or session |
//!
//! | offset | size | session, ids strictly ascending over all blocks |
//! |---|---|---|
//! | 0 | 4 | bytes of the record |
//! | 4 | n | record: `src/kv/sessions/record.rs` |
//!
//! | offset | size | footer, behind its head |
//! |---|---|---|
//! | 0 | 8 | blocks before it |
//! | 8 | 8 | items |
//! | 16 | 8 | sessions |
//! | 24 | 8 | bytes of the file |
//! | 32 | 8 | hash of the file: XXH3-64 of the header, then of each head and of each block's records, each seeded with the one before |
//! | 40 | 8 | magic `RKVSEND\n` |

mod decoder;
mod encoder;
#[cfg(all(test, not(loom)))]
mod tests;

use std::fmt;
use std::sync::Arc;

use protocol::configuration::Configuration;
use protocol::format::{Format, Member};
use protocol::{ClusterId, Incarnation, NodeId, Position};

use crate::kv::Users;
use crate::limits;

pub use decoder::{Decoder, Items, Piece};
pub use encoder::Encoder;

/// Bytes of the header before the Format.
pub const HEADER_FIXED_BYTES: usize = 88;
/// Bytes of the footer with its head: the last ones of a file.
pub const FOOTER_BYTES: usize = HEAD_BYTES + FOOTER_BODY_BYTES;

const MAGIC: &[u8; 8] = b"RKVSNAP\n";
const END_MAGIC: &[u8; 8] = b"RKVSEND\n";
/// Of the format, the newest.
pub const VERSION: u32 = 4;
/// Of a snapshot without a block of users.
const VERSION_WITHOUT_USERS: u32 = 3;
/// Of a snapshot in which no key ends by itself.
const VERSION_WITHOUT_ENDS: u32 = 2;
/// Of a snapshot whose members are those of the Format: earlier versions of raftkv read it.
const VERSION_WITHOUT_CONFIGURATION: u32 = 1;
/// How compressed files begin, and with what.
const COMPRESSED: [(&[u8], &str); 5] = [
    (b"\x1f\x8b", "gzip"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"\xfd7zXZ\0", "xz"),
    (b"BZh", "bzip2"),
    (b"\x04\x22\x4d\x18", "lz4"),
];
const HEAD_BYTES: usize = 16;
const ITEM_HEAD_BYTES: usize = 32;
/// When a key ends, behind its value.
const END_BYTES: usize = 8;
/// Where the kind of that stands in the value's length.
const END_SHIFT: u32 = 30;
const FOOTER_BODY_BYTES: usize = 48;
/// A block that is not full takes one more record.
const BLOCK_BODY_BYTES_MAX: usize =
    limits::SNAPSHOT_BLOCK_BYTES + ITEM_HEAD_BYTES + limits::KEY_BYTES_MAX + limits::VALUE_BYTES_MAX + END_BYTES;

/// Who took a snapshot, of what, and when.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The node that took it.
    pub node: NodeId,
    /// That life of its disk.
    pub incarnation: Incarnation,
    /// That run of its process; random.
    pub boot: u64,
    /// The state is the one after this entry.
    pub position: Position,
    /// The cluster and its first members.
    pub format: Format,
    /// The members at this position; none: those of the Format, which have never changed.
    pub configuration: Option<Arc<Configuration>>,
    /// Some keys end by themselves, or some sessions have what earlier versions do not know.
    pub has_ends: bool,
    /// The users; in the file they are the first block.
    pub users: Arc<Users>,
}

/// What a file says about itself at its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Footer {
    /// Blocks before the footer.
    pub blocks: u64,
    /// Keys.
    pub keys: u64,
    /// Sessions.
    pub sessions: u64,
    /// Bytes of the whole file.
    pub bytes: u64,
    /// Over the whole file before the footer; equal files have equal ones.
    pub hash: u64,
}

/// What a block holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Users,
    Items,
    Sessions,
    Footer,
}

/// Why bytes are not a snapshot, and where.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damaged {
    /// Bytes before the header or block that is wrong.
    pub offset: u64,
    /// What is wrong with it.
    pub reason: Reason,
}

/// What is wrong with a snapshot's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// It does not begin like a snapshot.
    NotASnapshot,
    /// It begins like a file that this program has compressed.
    Compressed(&'static str),
    /// It was written in a version of the format that is not known.
    Version(u32),
    /// Header or block do not match their checksum.
    Checksum,
    /// This length or count is impossible.
    Length(&'static str),
    /// This field has an impossible value.
    Field(&'static str),
    /// A block of this kind cannot come here, or there is none of this name.
    Kind,
    /// A key is not above the one before it.
    OutOfOrder,
    /// The footer tells other numbers, or another hash, than what was read.
    Footer,
    /// The file ends before its footer does.
    Truncated,
    /// There are bytes behind the footer.
    Trailing,
}

impl Header {
    /// The cluster whose state this is.
    pub fn cluster(&self) -> ClusterId {
        self.format.cluster
    }

    /// The members at the position, by id.
    pub fn members(&self) -> Vec<&Member> {
        let mut members: Vec<&Member> = match &self.configuration {
            Some(configuration) => configuration.members().collect(),
            None => self.format.members.iter().collect(),
        };
        members.sort_by_key(|member| member.id);
        members
    }
}

impl Kind {
    fn magic(self) -> &'static [u8; 4] {
        match self {
            Kind::Users => b"rkvU",
            Kind::Items => b"rkvI",
            Kind::Sessions => b"rkvN",
            Kind::Footer => b"rkvF",
        }
    }

    fn of(magic: &[u8]) -> Option<Kind> {
        [Kind::Users, Kind::Items, Kind::Sessions, Kind::Footer].into_iter().find(|kind| kind.magic() == magic)
    }
}

impl Reason {
    /// Of a file that begins like this, and not like a snapshot.
    fn of_stranger(beginning: &[u8]) -> Reason {
        let compressed = COMPRESSED.iter().find(|(magic, _)| beginning.starts_with(magic));
        compressed.map_or(Reason::NotASnapshot, |(_, program)| Reason::Compressed(program))
    }
}

impl fmt::Display for Damaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.reason {
            Reason::NotASnapshot => write!(f, "it does not begin like a snapshot"),
            Reason::Compressed(program) => write!(f, "it is compressed with {program}"),
            Reason::Version(version) => {
                write!(f, "it is written in version {version} of the format, {VERSION} is known")
            }
            Reason::Checksum => write!(f, "what is at offset {} does not match its checksum", self.offset),
            Reason::Length(what) => write!(f, "at offset {}: impossible {what}", self.offset),
            Reason::Field(what) => write!(f, "at offset {}: impossible {what}", self.offset),
            Reason::Kind => write!(f, "at offset {}: no block can begin like this here", self.offset),
            Reason::OutOfOrder => write!(f, "at offset {}: a key is not above the one before it", self.offset),
            Reason::Footer => write!(f, "the footer at offset {} is not that of what comes before it", self.offset),
            Reason::Truncated => {
                write!(f, "it ends before its footer: something is missing from offset {}", self.offset)
            }
            Reason::Trailing => write!(f, "there are bytes behind its end at offset {}", self.offset),
        }
    }
}

impl std::error::Error for Damaged {}

/// Seeds the checksum of block `number`.
fn block_checksum(header: u32, number: u64, head: &[u8], body: &[u8]) -> u32 {
    let seeded = crc32c::crc32c_append(crc32c::crc32c(&header.to_le_bytes()), &number.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(seeded, head), body)
}

fn header_checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&bytes[..16]), &bytes[20..])
}

/// The hash of a file that goes on with `bytes`.
pub fn fold(hash: u64, bytes: &[u8]) -> u64 {
    twox_hash::XxHash3_64::oneshot_with_seed(hash, bytes)
}
