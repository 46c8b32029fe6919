//! Finds what a damaged log still holds (C-202). Every intact record counts, wherever it is. The hash chain (C-8)
//! decides which entries continue the snapshot, so damage before the snapshot's end costs nothing.
#![forbid(unsafe_code)]

use std::fmt;
use std::path::Path;

use base::disk::Disk;
use bytes::Bytes;
use protocol::configuration::Configuration;
use protocol::{Entry, EntryHeader, EntryId, EntryKind, Index, Position};

use super::end_mark::{EndEvidence, EndMark};
use super::record::{self, Owner, RECORDS_AT, Record};
use super::segment::{self, Segment};
use super::{Meta, WalError};

/// The entries that follow `base` without a gap.
#[derive(Debug)]
pub(super) struct Salvage {
    pub(super) base: Position,
    pub(super) last: Position,
    pub(super) configurations: Vec<(Index, Configuration)>,
    segments: Vec<Segment>,
    entries: Vec<SalvagedEntry>,
    /// The newest entry that any intact record or other file names.
    newest_seen: EntryId,
    mark: Option<EndMark>,
    /// The log was restarted at a snapshot that is newer than `base`.
    pub(super) lacks_snapshot: bool,
}

#[derive(Debug)]
struct SalvagedEntry {
    /// The position in [`Salvage::segments`].
    segment: usize,
    offset: u64,
    position: Position,
}

/// The entries that a damaged log has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Missing {
    /// The last entry that is left.
    pub after: Index,
    /// The last entry that is known to have existed. This is at least `after`.
    pub through: Index,
    /// The log is known to have ended at `through`.
    pub is_exact: bool,
}

impl Salvage {
    /// Reads all segments of `owner` that have an intact header.
    pub(super) fn scan(
        disk: &Disk,
        dir: &Path,
        owner: Owner,
        evidence: EndEvidence,
        base: Position,
    ) -> Result<Salvage, WalError> {
        let mut segments = Vec::new();
        for path in segment::paths(disk, dir)? {
            match Segment::open(disk, path) {
                Ok(segment) if segment.header.owner == owner => segments.push(segment),
                Ok(_) | Err(WalError::Damaged { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        segments.sort_by_key(|segment| segment.header.sequence);
        let mut salvage = Salvage {
            base,
            last: base,
            configurations: Vec::new(),
            segments: Vec::new(),
            entries: Vec::new(),
            newest_seen: evidence.newest().map_or(base.id, |newest| newest.max(base.id)),
            mark: evidence.mark,
            lacks_snapshot: false,
        };
        let mut segments = segments.into_iter().peekable();
        while let Some(segment) = segments.next() {
            // The remains of a torn write may follow the end that the successor records (C-2).
            let cut = segments.peek().and_then(Segment::first_batch).map(|batch| batch.synced_to);
            let cut = cut.filter(|cut| cut.segment == segment.header.sequence);
            salvage.add_segment(segment, cut.map_or(u64::MAX, |cut| cut.offset));
        }
        if salvage.newest_seen > salvage.last.id {
            salvage.discard_from(salvage.newest_seen.index);
        }
        Ok(salvage)
    }

    pub(super) fn missing(&self, meta: &Meta) -> Missing {
        let newest = self.newest_seen;
        let is_exact = self.mark.is_some_and(|mark| mark.is_final(meta) && mark.last == newest);
        let after = self.last.id.index;
        let through = if newest > self.last.id { newest.index.max(after.next()) } else { after };
        Missing { after, through, is_exact }
    }

    /// Whether the snapshot at `base` provably has every entry that the log ever had (C-200).
    pub(super) fn is_redundant(&self, meta: &Meta) -> bool {
        self.mark.is_some_and(|mark| mark.is_at(self.base)) && self.missing(meta).is_exact
    }

    /// The entries after `index`, until they have `bytes_max` bytes.
    pub(super) fn entries_after(&self, index: Index, bytes_max: usize) -> Result<Vec<Entry>, WalError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for entry in &self.entries[(index.0 - self.base.id.index.0) as usize..] {
            let segment = &self.segments[entry.segment];
            let Ok((Record::Entry(header, body), _)) = record::read(segment.bytes(), segment.salt(), entry.offset)
            else {
                return Err(segment.damaged(entry.offset, "an entry cannot be read a second time"));
            };
            entries.push(Entry { header, body: Bytes::copy_from_slice(body) });
            bytes += EntryHeader::BYTES + body.len();
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(entries)
    }

    fn add_segment(&mut self, segment: Segment, cut: u64) {
        let bytes = segment.bytes();
        let mut offset = RECORDS_AT;
        while offset < cut.min(bytes.len() as u64) {
            let Ok((found, end)) = record::read(bytes, segment.salt(), offset) else {
                offset += 8;
                continue;
            };
            let named = match found {
                Record::Batch(batch) => {
                    self.end_at(batch.before);
                    batch.before.id
                }
                Record::Base(base) => {
                    self.lacks_snapshot |= base.id.index > self.base.id.index;
                    self.end_at(base);
                    base.id
                }
                Record::Entry(header, body) => {
                    self.add_entry(offset, &header, body);
                    header.id
                }
            };
            self.newest_seen = self.newest_seen.max(named);
            offset = end;
        }
        self.segments.push(segment);
    }

    /// Keeps an entry that continues the chain. As in a replay, it replaces those at and after its index (C-1).
    fn add_entry(&mut self, offset: u64, header: &EntryHeader, body: &[u8]) {
        let index = header.id.index;
        if index <= self.base.id.index || index > self.last.id.index.next() {
            return;
        }
        let before = (index.0 - self.base.id.index.0 - 1) as usize;
        let previous = self.entries[..before].last().map_or(self.base.chain, |entry| entry.position.chain);
        if header.verify_chain(previous).is_err() {
            // A lost entry has replaced the one before this.
            return self.discard_from(index.previous());
        }
        let configuration = (header.kind == EntryKind::Configuration).then(|| Configuration::decode(body));
        let Ok(configuration) = configuration.transpose() else { return };
        if !configuration.as_ref().is_none_or(kv::snapshot::is_usable) {
            return;
        }
        self.discard_from(index);
        self.last = header.position();
        self.entries.push(SalvagedEntry { segment: self.segments.len(), offset, position: self.last });
        self.configurations.extend(configuration.map(|configuration| (index, configuration)));
    }

    /// Discards the entries that a log which ends at `end` cannot have.
    fn end_at(&mut self, end: Position) {
        self.discard_from(end.id.index.next());
        if self.last.chain != end.chain {
            self.discard_from(end.id.index);
        }
    }

    fn discard_from(&mut self, index: Index) {
        self.entries.truncate(index.0.saturating_sub(self.base.id.index.0 + 1) as usize);
        self.configurations.retain(|(at, _)| *at < index);
        self.last = self.entries.last().map_or(self.base, |entry| entry.position);
    }
}

impl Missing {
    /// Whether provably no entry is missing.
    pub fn is_nothing(&self) -> bool {
        self.is_exact && self.through == self.after
    }
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Missing { after, through, is_exact } = *self;
        match (through > after, is_exact) {
            (false, true) => write!(f, "no write is missing"),
            (false, false) => write!(f, "any writes after revision {after} are missing; no intact record names one"),
            (true, true) => write!(f, "revisions {} to {through} are missing", after.next()),
            (true, false) => write!(f, "the revisions from {} on are missing", after.next()),
        }
    }
}
