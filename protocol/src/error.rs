//! Errors in received bytes. After a [`FrameError`] the connection must be closed, because the start of the next frame is
//! unknown. A [`DecodeError`] affects only one frame, and the connection remains usable.

use std::fmt;

use crate::ids::{Index, Term};
use crate::reply::Reason;

/// The byte stream can no longer be split into frames. Send an error reply if possible, then close the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameError {
    /// The length field is smaller than a frame header.
    TooShort {
        /// The length field.
        length: u32,
    },
    /// The length field exceeds what this side accepts. Nothing was allocated for it.
    TooLong {
        /// The length field.
        length: u32,
        /// The largest whole frame accepted, in bytes, the length field included.
        max: usize,
    },
    /// The number of checksummed bytes does not fit the frame.
    Covered {
        /// The field as received.
        covered: u32,
        /// The length field.
        length: u32,
    },
    /// The checksum does not match: the bytes were corrupted in transit.
    Checksum {
        /// The checksum in the frame.
        received: u32,
        /// The checksum computed from the received bytes.
        computed: u32,
    },
    /// The frame header has an unknown flag or a nonzero reserved byte.
    Reserved,
}

impl FrameError {
    /// Returns the reason to send to the other side before closing the connection.
    pub fn reason(&self) -> Reason {
        match self {
            Self::TooLong { .. } => Reason::FrameTooLarge,
            Self::TooShort { .. } | Self::Covered { .. } | Self::Checksum { .. } | Self::Reserved => Reason::Malformed,
        }
    }
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooShort { length } => {
                write!(f, "frame length {length} is below the minimum of {}", crate::frame::LENGTH_MIN)
            }
            Self::TooLong { length, max } => {
                write!(f, "frame of {} bytes exceeds the limit of {max}", u64::from(*length) + 4)
            }
            Self::Covered { covered, length } => {
                write!(f, "checksum over {covered} bytes does not fit a frame of length {length}")
            }
            Self::Checksum { received, computed } => {
                write!(f, "frame checksum is {received:#010x}, computed {computed:#010x}: damaged in transit")
            }
            Self::Reserved => write!(f, "frame header sets flags that this version does not know"),
        }
    }
}

impl std::error::Error for FrameError {}

/// A frame, command, entry or cluster identity cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// A frame kind that this version does not know.
    UnknownKind(u8),
    /// A known frame kind that is not expected here, such as a peer message on a client connection.
    WrongKind {
        /// The kind that was received.
        received: crate::kind::Kind,
    },
    /// A command kind that this version does not know.
    UnknownCommand(u8),
    /// An entry kind that this version does not know.
    UnknownEntryKind(u8),
    /// A peer message has an unsupported protocol version.
    Version(u16),
    /// HELLO does not begin with the magic bytes: the other side uses another protocol.
    NotRaftkv,
    /// The input ends inside the named field.
    Truncated(&'static str),
    /// This number of bytes is left over after the last field.
    Trailing(usize),
    /// A field that must be zero in this version is not.
    Reserved(&'static str),
    /// A field has an invalid value.
    Value {
        /// The name of the field.
        field: &'static str,
        /// The value that was received.
        value: u64,
    },
    /// A text field is not UTF-8.
    Utf8(&'static str),
    /// A count specifies more elements than the remaining bytes can hold.
    Count {
        /// The name of the counted elements.
        field: &'static str,
        /// The count that was received.
        count: u64,
    },
    /// The frame's checksum covers a different number of bytes than the frame's kind requires.
    Covered {
        /// The number of covered bytes in the frame header.
        covered: u32,
        /// The number of covered bytes that the kind requires.
        expected: u32,
    },
    /// A body does not match its checksum.
    BodyChecksum {
        /// The checksum that was received.
        received: u32,
        /// The checksum computed from the body.
        computed: u32,
    },
    /// An entry's index does not follow the previous entry's index.
    Index {
        /// The expected index.
        expected: Index,
        /// The index that was received.
        received: Index,
    },
    /// An entry's term is below its predecessor's or above its sender's.
    Term {
        /// The lowest valid term.
        from: Term,
        /// The highest valid term.
        to: Term,
        /// The term that was received.
        received: Term,
    },
}

impl DecodeError {
    /// Returns the reason to send to the other side with [`crate::reply::Status::BadRequest`].
    pub fn reason(&self) -> Reason {
        match self {
            Self::UnknownKind(_) | Self::WrongKind { .. } | Self::UnknownCommand(_) | Self::UnknownEntryKind(_) => {
                Reason::UnknownKind
            }
            Self::Version(_) => Reason::Version,
            Self::Reserved(_) => Reason::Unsupported,
            _ => Reason::Malformed,
        }
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownKind(kind) => write!(f, "frame kind {kind:#04x} is not known to this version"),
            Self::WrongKind { received } => write!(f, "a {received} frame does not belong here"),
            Self::UnknownCommand(kind) => write!(f, "command kind {kind} is not known to this version"),
            Self::UnknownEntryKind(kind) => write!(f, "entry kind {kind} is not known to this version"),
            Self::Version(version) => write!(f, "protocol version {version} is not supported by this version"),
            Self::NotRaftkv => write!(f, "the other side does not speak the raftkv protocol"),
            Self::Truncated(field) => write!(f, "the bytes end inside `{field}`"),
            Self::Trailing(count) => write!(f, "{count} bytes are left over after the last field"),
            Self::Reserved(field) => write!(f, "`{field}` uses bits that this version does not know"),
            Self::Value { field, value } => write!(f, "{value} is not a valid `{field}`"),
            Self::Utf8(field) => write!(f, "`{field}` is not UTF-8"),
            Self::Count { field, count } => write!(f, "{count} `{field}` cannot fit into the bytes that follow"),
            Self::Covered { covered, expected } => {
                write!(f, "the frame's checksum covers {covered} bytes, but its kind requires {expected}")
            }
            Self::BodyChecksum { received, computed } => {
                write!(f, "body checksum is {received:#010x}, computed {computed:#010x}: damaged in transit")
            }
            Self::Index { expected, received } => write!(f, "received entry {received}, expected entry {expected}"),
            Self::Term { from, to, received } => {
                write!(f, "received an entry of term {received}, expected a term from {from} to {to}")
            }
        }
    }
}

impl std::error::Error for DecodeError {}

/// The two sides have no protocol version in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionError {
    /// Oldest and newest version of this side.
    pub ours: (u16, u16),
    /// Oldest and newest version of the other side.
    pub theirs: (u16, u16),
}

impl fmt::Display for VersionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ours, theirs) = (self.ours, self.theirs);
        write!(
            f,
            "no common protocol version: this side speaks {} to {}, the other side {} to {}",
            ours.0, ours.1, theirs.0, theirs.1
        )
    }
}

impl std::error::Error for VersionError {}

/// An entry's chain hash is wrong: the entry or an earlier one is corrupt or belongs to another log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChainError {
    /// The entry.
    pub id: crate::entry::EntryId,
    /// The chain hash in the entry's header.
    pub received: crate::entry::Chain,
    /// The chain hash computed from the previous entry.
    pub computed: crate::entry::Chain,
}

impl fmt::Display for ChainError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "entry {} of term {} has chain {:016x}, its predecessor and header give {:016x}",
            self.id.index, self.id.term, self.received.0, self.computed.0
        )
    }
}

impl std::error::Error for ChainError {}
