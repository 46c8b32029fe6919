//! The contents of a chunk, and the times of its commands (C-192).
//!
//! A command's time is its log time plus the offset that the log has last recorded. The name of a chunk has the bounds
//! of those times, so a time leads to its chunk by the listing alone.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 8 | magic |
//! | 8 | 4 | version |
//! | 12 | 4 | flags: 1 = the offset is known, 2 = all commands have times |
//! | 16 | 8 | the offset before the first entry, in milliseconds |
//! | 24 | | the entries, each as its header and its body |

use bytes::{Buf as _, BufMut as _, Bytes};
use protocol::command::Command;
use protocol::log_fetch::LogPage;
use protocol::{Chain, Entry, EntryKind, Sequence};

use crate::Error;
use crate::object::{Kind, LineName, Link, Object, VERSION};

const MAGIC: &[u8; 8] = b"raftkvCH";
const HEADER_BYTES: usize = 24;
const HAS_OFFSET: u32 = 1;
const IS_DATED: u32 = 2;
/// A chunk is stored early once it has this size.
pub(crate) const FULL_BYTES: usize = 16 << 20;
/// No chunk is larger, because the page that fills it has one entry, or little more.
pub(crate) const BYTES_MAX: u64 = 64 << 20;
/// A command whose time is this far from what the archiver's clock allows has none. One wrong clock would otherwise
/// make all times up to the one that it has shown ambiguous.
const CLOCK_ERROR_MS_MAX: u64 = 60_000;
pub(crate) const TIMES_HINT: &str = "times need clocks that agree within a minute, and the nodes' setting `archives`";

/// A chunk that is being filled.
pub(crate) struct OpenChunk {
    pub(crate) object: Object,
    pub(crate) entries: Vec<u8>,
    offset_at_start_ms: Option<i64>,
    /// Every entry of this chunk was acknowledged after this time.
    pub(crate) begun_ms: u64,
}

/// The entries of a stored chunk.
pub(crate) struct Chunk {
    /// Each with its time in milliseconds, if it is a command and the chunk is dated.
    pub(crate) entries: Vec<(Entry, Option<u64>)>,
    pub(crate) is_dated: bool,
}

impl OpenChunk {
    /// Begins a run of chunks at the end of a node's log, which has all writes that were acknowledged before `time_ms`.
    pub(crate) fn start(line: LineName, link: Link, page: &LogPage, time_ms: u64) -> OpenChunk {
        let at = Object::at(line, Kind::Start, link);
        let object = Object { time_ms, log_time_ms: page.log_time.0, offset_ms: page.offset_ms, ..at };
        OpenChunk { object: object.clone(), ..OpenChunk::after(&object) }
    }

    pub(crate) fn after(last: &Object) -> OpenChunk {
        let &Object { line, to, time_ms, log_time_ms, offset_ms, .. } = last;
        OpenChunk {
            object: Object { time_ms, log_time_ms, offset_ms, ..Object::at(line, Kind::Chunk, to) },
            entries: Vec::new(),
            offset_at_start_ms: offset_ms,
            begun_ms: time_ms,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.entries.len() >= FULL_BYTES
    }

    /// Appends the entries of a page that continues this chunk. `now_ms` is the archiver's clock.
    pub(crate) fn extend(&mut self, page: &LogPage, now_ms: u64) -> Result<(), Error> {
        let mut rest = page.entries.clone();
        self.object.log_time_ms = page.log_time.0;
        while !rest.is_empty() {
            let entry = next_entry(&mut rest, &mut self.object.to);
            let entry = entry.map_err(|why| Error::Cluster(format!("a node has sent an invalid entry: {why}")))?;
            self.entries.extend_from_slice(&entry.header.encode());
            self.entries.extend_from_slice(&entry.body);
            if entry.header.kind == EntryKind::Command {
                let time_ms = time_of(&entry, &mut self.object.offset_ms);
                self.note_time(time_ms, now_ms.max(self.begun_ms));
            }
        }
        Ok(())
    }

    /// Records that the chunk has all writes that were acknowledged before `asked_ms`. The earlier of the two clocks
    /// counts, unless the archiver's is so far behind that the writes would get no times, or too early ones.
    pub(crate) fn vouch(&mut self, asked_ms: u64, page: &LogPage, now_ms: u64) {
        if page.wall_clock_ms <= now_ms + CLOCK_ERROR_MS_MAX {
            self.object.time_ms = asked_ms.min(page.wall_clock_ms);
        } else {
            self.object.is_undated = true;
        }
    }

    /// Returns the object without its checksum, and its contents.
    pub(crate) fn contents(&self) -> (Object, Vec<u8>) {
        let mut contents = Vec::with_capacity(HEADER_BYTES + self.entries.len());
        contents.put_slice(MAGIC);
        contents.put_u32_le(VERSION);
        let dated = if self.object.is_undated { 0 } else { IS_DATED };
        contents.put_u32_le(self.offset_at_start_ms.map_or(0, |_| HAS_OFFSET) | dated);
        contents.put_i64_le(self.offset_at_start_ms.unwrap_or(0));
        contents.put_slice(&self.entries);
        (Object { bytes: contents.len() as u64, ..self.object }, contents)
    }

    fn note_time(&mut self, time_ms: Option<u64>, now_ms: u64) {
        let plausible = self.begun_ms.saturating_sub(CLOCK_ERROR_MS_MAX)..=now_ms + CLOCK_ERROR_MS_MAX;
        let time_ms = time_ms.filter(|time_ms| plausible.contains(time_ms));
        self.object.is_undated |= time_ms.is_none();
        let Object { earliest_ms, latest_ms, .. } = &mut self.object;
        let earliest = time_ms.unwrap_or(self.begun_ms);
        *earliest_ms = if *latest_ms == 0 { earliest } else { earliest.min(*earliest_ms) };
        *latest_ms = time_ms.unwrap_or(now_ms).max(*latest_ms);
    }
}

impl Chunk {
    /// Decodes the contents of `object`, and verifies that they lead from one of its links to the other.
    pub(crate) fn decode(object: &Object, mut contents: Bytes) -> Result<Chunk, Error> {
        if contents.len() < HEADER_BYTES
            || contents.split_to(MAGIC.len()) != MAGIC[..]
            || contents.get_u32_le() != VERSION
        {
            return Err(Error::damaged(object, "it is no chunk"));
        }
        let flags = contents.get_u32_le();
        let stored_offset_ms = contents.get_i64_le();
        let mut offset_ms = (flags & HAS_OFFSET != 0).then_some(stored_offset_ms);
        let is_dated = flags & IS_DATED != 0;
        let mut link = object.from;
        let mut entries = Vec::new();
        while !contents.is_empty() {
            let entry = next_entry(&mut contents, &mut link).map_err(|why| Error::damaged(object, why))?;
            let is_command = entry.header.kind == EntryKind::Command;
            let time_ms = if is_command && is_dated { time_of(&entry, &mut offset_ms) } else { None };
            entries.push((entry, time_ms));
        }
        if link != object.to {
            return Err(Error::damaged(object, "its entries do not end where its name says"));
        }
        Ok(Chunk { entries, is_dated })
    }
}

/// Takes the entry after `link` from `bytes`, and advances `link` to it.
fn next_entry(bytes: &mut Bytes, link: &mut Link) -> Result<Entry, String> {
    let entry = Entry::split_from(bytes).map_err(|error| error.to_string())?;
    if entry.header.id.index != link.index.next() || entry.verify_chain(Chain(link.chain)).is_err() {
        return Err(format!("the entry after revision {} does not continue the hash chain", link.index));
    }
    *link = Link::of(entry.header.position());
    Ok(entry)
}

/// Returns the time of a command. One that logs the time replaces the offset first (C-72).
fn time_of(entry: &Entry, offset_ms: &mut Option<i64>) -> Option<u64> {
    let header = &entry.header;
    if header.sequence != Sequence(0) && is_expiry(entry) {
        *offset_ms = Some(header.sequence.0.wrapping_sub(header.log_time.0).cast_signed());
    }
    offset_ms.map(|offset_ms| header.log_time.0.saturating_add_signed(offset_ms))
}

/// Whether the entry is the leader's own, which logs the time and removes what has expired.
pub(crate) fn is_expiry(entry: &Entry) -> bool {
    // The command has no arguments, so longer ones need not be decoded.
    entry.body.len() <= 16 && matches!(Command::decode(&entry.body), Ok(Command::RemoveEnded))
}
