//! Reads a node's committed log entries, as the archiver does. These frames use a
//! [snapshot connection](crate::format::Purpose::Snapshot), so they are for administrators only. The node answers each
//! [`LogFetch`] with one [`LogPage`], or with [`Gone`](crate::snapshot::Gone).
//!
//! | kind | payload, with sizes in bytes |
//! |---|---|
//! | 0xe3 | after (8), unstored (8), holder (8), most bytes (4), lag (4), gap (4), length of the name (4), name |
//! | 0xe4 | cluster, last, previous, wall clock, log time, offset (8 each), flags (1), entries |
//!
//! A gap of 2^32 - 1 stands for none. Flag 1 says that `previous` is set, and flag 2 that the offset is.

use bytes::Bytes;

use crate::entry::{Chain, Entry, EntryHeader};
use crate::error::DecodeError;
use crate::frame::{self, Frame, Out};
use crate::ids::{ClusterId, Index, LogTime};
use crate::kind::Kind;
use crate::wire::{Fields, put_bytes};

const FETCH_HEAD_BYTES: usize = 40;
const PAGE_HEAD_BYTES: usize = 49;
const NO_GAP: u32 = u32::MAX;
const HAS_PREVIOUS: u8 = 1;
const HAS_OFFSET: u8 = 2;

/// A request for the committed entries after an index. It names no term and no chain hash: the client compares those.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogFetch<'a> {
    /// The index before the first wanted entry, or [`LogFetch::END`].
    pub after: Index,
    /// The number of entries up to `after` that the client has only in memory. It needs them again if it is killed.
    pub unstored: u64,
    /// A random number for the client's process, or 0. Unless it is 0, the node keeps the entries that the client has
    /// not stored, until a while after its last request.
    pub holder: u64,
    /// The size of the entries to return. A page may be smaller, and has one entry even if that is larger. 0 asks for
    /// no entries.
    pub bytes_max: u32,
    /// The name of the archive that the client writes, or nothing.
    pub archive: &'a str,
    /// The age in seconds of the newest time that this archive can restore, or [`LogFetch::NOT_RESTORABLE`].
    pub lag: u32,
    /// The seconds since this archive has resumed after its newest gap, if it has one.
    pub gap_age: Option<u32>,
}

/// Consecutive committed entries, and the state of the log that they are from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogPage {
    /// The node's cluster.
    pub cluster: ClusterId,
    /// The highest `after` that the node can serve.
    pub last: Index,
    /// The chain hash of the entry `after`, or `None` if that is compacted or beyond `last`.
    pub previous: Option<Chain>,
    /// The node's wall clock, in milliseconds since 1970.
    pub wall_clock_ms: u64,
    /// The node's estimate of the present log time.
    pub log_time: LogTime,
    /// The leader's wall clock minus log time in milliseconds, as last logged, if the node knows that.
    pub offset_ms: Option<i64>,
    /// The entries, each as its header and its body. See [`Entry::split_from`].
    pub entries: Bytes,
}

impl<'a> LogFetch<'a> {
    /// Stands for the node's [`LogPage::last`].
    pub const END: Index = Index(u64::MAX);
    /// The lag of an archive whose end cannot be restored by time, because it lacks a base or times.
    pub const NOT_RESTORABLE: u32 = u32::MAX;

    /// Appends the frame.
    pub fn encode(&self, out: &mut impl Out) {
        let bytes = FETCH_HEAD_BYTES + self.archive.len();
        frame::write(Kind::LogFetch, bytes, out, |out| {
            out.put_u64_le(self.after.0);
            out.put_u64_le(self.unstored);
            out.put_u64_le(self.holder);
            out.put_u32_le(self.bytes_max);
            out.put_u32_le(self.lag);
            out.put_u32_le(self.gap_age.unwrap_or(NO_GAP));
            put_bytes(out, self.archive.as_bytes());
        });
    }

    /// Decodes the frame.
    pub fn decode(frame: &Frame<'a>) -> Result<Self, DecodeError> {
        let mut fields = frame.fields_of(Kind::LogFetch)?;
        let after = Index(fields.u64("after")?);
        let unstored = fields.u64("unstored")?;
        let holder = fields.u64("holder")?;
        let bytes_max = fields.u32("bytes max")?;
        let lag = fields.u32("lag")?;
        let gap_age = Some(fields.u32("gap")?).filter(|age| *age != NO_GAP);
        let archive = fields.text("archive")?;
        fields.end()?;
        Ok(Self { after, unstored, holder, bytes_max, archive, lag, gap_age })
    }
}

impl LogPage {
    /// Appends the frame.
    pub fn encode(&self, out: &mut impl Out) {
        let bytes = PAGE_HEAD_BYTES + self.entries.len();
        frame::write(Kind::LogPage, bytes, out, |out| {
            out.put_u64_le(self.cluster.0);
            out.put_u64_le(self.last.0);
            out.put_u64_le(self.previous.unwrap_or_default().0);
            out.put_u64_le(self.wall_clock_ms);
            out.put_u64_le(self.log_time.0);
            out.put_i64_le(self.offset_ms.unwrap_or(0));
            out.put_u8(self.previous.map_or(0, |_| HAS_PREVIOUS) | self.offset_ms.map_or(0, |_| HAS_OFFSET));
            out.put_slice(&self.entries);
        });
    }

    /// Decodes the frame, but not its entries.
    pub fn decode(frame: &Frame<'_>) -> Result<Self, DecodeError> {
        let mut fields = frame.fields_of(Kind::LogPage)?;
        let cluster = ClusterId(fields.u64("cluster")?);
        let last = Index(fields.u64("last")?);
        let previous = Chain(fields.u64("previous")?);
        let wall_clock_ms = fields.u64("wall clock")?;
        let log_time = LogTime(fields.u64("log time")?);
        let offset_ms = fields.u64("offset")?.cast_signed();
        let flags = fields.flags(HAS_PREVIOUS | HAS_OFFSET, "log page flags")?;
        Ok(Self {
            cluster,
            last,
            previous: (flags & HAS_PREVIOUS != 0).then_some(previous),
            wall_clock_ms,
            log_time,
            offset_ms: (flags & HAS_OFFSET != 0).then_some(offset_ms),
            entries: Bytes::copy_from_slice(fields.rest()),
        })
    }
}

impl Entry {
    /// Takes the entry at the start of `bytes`, and verifies its body but not its chain hash.
    pub fn split_from(bytes: &mut Bytes) -> Result<Entry, DecodeError> {
        let mut fields = Fields::new(bytes);
        let header = fields.take(EntryHeader::BYTES, "entry header")?;
        let header = EntryHeader::decode(header.try_into().expect("it has that length"))?;
        let body_len = fields.take(header.body_len as usize, "entry body")?.len();
        let body = bytes.split_to(EntryHeader::BYTES + body_len).split_off(EntryHeader::BYTES);
        let entry = Entry { header, body };
        entry.verify_body()?;
        Ok(entry)
    }
}
