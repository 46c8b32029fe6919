//! Reading old entries, from any thread (C-9).
#![forbid(unsafe_code)]

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use bytes::Bytes;
use protocol::{Chain, Entry, EntryHeader, EntryId, Index, Position};

use super::WalError;
use super::index::Mark;
use super::record::{self, NotARecord, Record};
use super::segment::Segment;

/// Reads old entries, from any thread (C-9).
#[derive(Clone, Debug)]
pub struct LogReader {
    pub(super) view: Arc<View>,
}

/// The result of reading old entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadResult {
    /// One or more consecutive entries, starting at the requested index.
    Entries(Vec<Entry>),
    /// The requested entry, or the one before it, is no longer in the log.
    Compacted,
    /// The preceding entry is not the expected one, or the requested entry does not exist yet. Fatal (exit code 70) unless the term has changed.
    Mismatch,
}

/// The state that the writer publishes for readers.
#[derive(Debug, Default)]
pub(super) struct View {
    /// Oldest first. The list changes only when a segment is added or removed, so the lock is practically uncontended.
    segments: RwLock<VecDeque<Arc<Segment>>>,
    /// Index of the last durable entry.
    last: AtomicU64,
    base: RwLock<Position>,
    /// The index up to which the log was last compacted. Segments without a later entry may be deleted. The index is below `base` if recovery
    /// could not verify the entries before the newest snapshot. Those entries stay on disk, because the previous snapshot still needs them (C-5).
    cut: AtomicU64,
}

/// The run that holds an entry, and the index up to which that run is valid.
struct Found {
    segment: Arc<Segment>,
    mark: Mark,
    /// The lowest index at which a later run has overwritten this run.
    bound: Index,
}

impl View {
    pub(super) fn add_segment(&self, segment: Arc<Segment>) {
        self.segments.write().expect("no panic holds it").push_back(segment);
    }

    /// Removes all segments, so that recovery can start over.
    pub(super) fn clear(&self) {
        self.segments.write().expect("no panic holds it").clear();
    }

    /// Removes the oldest segment from the view, if the log does not need it for any entry after `cut`. Any later
    /// segment can show that, because the next one may begin with entries that have been overwritten since.
    pub(super) fn remove_covered(&self, cut: Index) -> Option<Arc<Segment>> {
        let segments = self.segments.read().expect("no panic holds it");
        let is_covered = segments.iter().skip(1).any(|later| supersedes_earlier(later, cut));
        drop(segments);
        is_covered.then(|| self.remove_oldest()).flatten()
    }

    /// The sequence number of the newest segment that has an entry or a Base.
    pub(super) fn newest_marked(&self) -> Option<u64> {
        let segments = self.segments.read().expect("no panic holds it");
        segments.iter().rfind(|segment| segment.marks.first().is_some()).map(|segment| segment.header.sequence)
    }

    /// Removes the oldest segment from the view.
    pub(super) fn remove_oldest(&self) -> Option<Arc<Segment>> {
        self.segments.write().expect("no panic holds it").pop_front()
    }

    /// Removes the newest segment from the view, so that recovery can replace it.
    pub(super) fn remove_newest(&self) {
        self.segments.write().expect("no panic holds it").pop_back();
    }

    /// The first mark in any segment after the oldest.
    #[cfg(test)]
    pub(super) fn mark_after_oldest(&self) -> Option<Mark> {
        self.segments.read().expect("no panic holds it").iter().skip(1).find_map(|segment| segment.marks.first())
    }

    pub(super) fn segment_count(&self) -> usize {
        self.segments.read().expect("no panic holds it").len()
    }

    #[cfg(test)]
    pub(super) fn oldest(&self) -> Option<Arc<Segment>> {
        self.segments.read().expect("no panic holds it").front().cloned()
    }

    pub(super) fn newest(&self) -> Option<Arc<Segment>> {
        self.segments.read().expect("no panic holds it").back().cloned()
    }

    /// Publishes the last durable index after a sync. Pass `base` only if it changed.
    pub(super) fn publish(&self, last: Index, base: Option<Position>) {
        if let Some(base) = base {
            self.set_base(base);
        }
        self.last.store(last.0, Ordering::Release); // pairs with `read_once`, and makes the marks visible too
    }

    /// Makes the log empty, continuing after `base`. Call this before adding the Base record's mark to the index. The mark hides all earlier
    /// entries, and a reader that misses an entry for that reason must already see the new base.
    pub(super) fn restart(&self, base: Position) {
        self.publish(base.id.index, Some(base));
        self.set_cut(base.id.index);
    }

    /// Allows entries at or before `index` to be deleted from the disk.
    pub(super) fn set_cut(&self, index: Index) {
        self.cut.store(index.0, Ordering::Relaxed); // only the WAL thread uses it
    }

    pub(super) fn cut(&self) -> Index {
        Index(self.cut.load(Ordering::Relaxed))
    }

    /// Makes the log begin after `base`.
    pub(super) fn set_base(&self, base: Position) {
        *self.base.write().expect("no panic holds it") = base;
    }

    /// The position before the first entry.
    pub(super) fn base(&self) -> Position {
        *self.base.read().expect("no panic holds it")
    }

    /// The header of the newest entry at `index`.
    pub(super) fn header(&self, index: Index) -> Result<Option<EntryHeader>, WalError> {
        let Some(found) = self.find(index) else { return Ok(None) };
        let mut header = None;
        found.walk(index, |segment, offset| {
            header = Some(record::read_entry_header(segment.bytes(), segment.salt(), offset)?.0);
            Ok(false)
        })?;
        Ok(header)
    }

    /// Finds the newest mark at or below `index`. All later marks have higher indexes, so none of their runs has overwritten the entry.
    fn find(&self, index: Index) -> Option<Found> {
        let segments = self.segments.read().expect("no panic holds it");
        let mut bound = Index(u64::MAX);
        for segment in segments.iter().rev() {
            for mark in segment.marks.newest_first(index) {
                if mark.is_base {
                    return None;
                }
                if mark.index <= index {
                    return Some(Found { segment: segment.clone(), mark, bound });
                }
                if !mark.continues {
                    bound = bound.min(mark.index);
                }
            }
        }
        None
    }
}

impl Found {
    /// Calls `visit` with the location of each entry, starting at index `from`. Stops when the valid part of the run ends or `visit` returns false.
    fn walk<F>(&self, from: Index, mut visit: F) -> Result<(), WalError>
    where
        F: FnMut(&Segment, u64) -> Result<bool, NotARecord>,
    {
        let (segment, mut offset, mut index) = (&*self.segment, self.mark.offset, self.mark.index);
        while index < self.bound && offset < segment.bytes().len() as u64 {
            let damaged = |error: NotARecord| segment.damaged(offset, error.0);
            match record::read_entry_header(segment.bytes(), segment.salt(), offset) {
                Ok((_, end)) => {
                    if index >= from && !visit(segment, offset).map_err(damaged)? {
                        return Ok(());
                    }
                    (offset, index) = (end, index.next());
                }
                Err(error) => match record::read(segment.bytes(), segment.salt(), offset) {
                    Ok((Record::Batch(_), end)) => offset = end, // between the entries of a run
                    // The log restarts here, but the Base mark is not published yet. The run ends before this record.
                    Ok((Record::Base(_), _)) => return Ok(()),
                    _ => return Err(damaged(error)),
                },
            }
        }
        Ok(())
    }
}

impl LogReader {
    /// The index of the last durable entry.
    pub fn last(&self) -> Index {
        Index(self.view.last.load(Ordering::Acquire)) // pairs with `publish`
    }

    /// The bytes of the segments that a compaction up to `index` releases, and of the later ones except the last.
    pub fn bytes_around(&self, index: Index) -> (u64, u64) {
        let segments = self.view.segments.read().expect("no panic holds it");
        let closed = segments.len().saturating_sub(1);
        let released = segments.iter().rposition(|segment| supersedes_earlier(segment, index)).unwrap_or(0);
        let bytes = |range: Range<usize>| segments.range(range).map(|segment| segment.header.bytes).sum();
        (bytes(0..released), bytes(released..closed))
    }

    /// The position of the durable entry at `index`, or `None` if the log does not have it.
    pub fn position(&self, index: Index) -> Result<Option<Position>, WalError> {
        // As in `read_once`, the base that is read afterwards covers an entry that is already gone.
        let header = self.view.header(index);
        let base = self.view.base();
        if index <= base.id.index {
            return Ok((index == base.id.index).then_some(base));
        }
        Ok(header?.map(|header| header.position()))
    }

    /// Reads durable entries starting at `from`, up to `bytes_max` bytes including headers, but at least one entry. `previous` is the entry
    /// that the caller expects before `from`. `previous_chain` is checked too, if given.
    pub fn read(
        &self,
        from: Index,
        bytes_max: usize,
        previous: EntryId,
        previous_chain: Option<Chain>,
    ) -> Result<ReadResult, WalError> {
        // The log may be overwritten or compacted during the read, which then sees a mix of old and new state. A second attempt sees a
        // consistent state, so a second failure is real.
        match self.read_once(from, bytes_max, previous, previous_chain) {
            Ok(ReadResult::Entries(entries)) => Ok(ReadResult::Entries(entries)),
            Ok(ReadResult::Compacted | ReadResult::Mismatch) | Err(_) => {
                self.read_once(from, bytes_max, previous, previous_chain)
            }
        }
    }

    fn read_once(
        &self,
        from: Index,
        bytes_max: usize,
        previous: EntryId,
        previous_chain: Option<Chain>,
    ) -> Result<ReadResult, WalError> {
        let last = Index(self.view.last.load(Ordering::Acquire)); // pairs with `publish`
        // Read the header before the base: if the entry is already gone, the
        // base read afterwards covers it.
        let before = self.view.header(from.previous());
        let base = self.view.base();
        if from <= base.id.index {
            return Ok(ReadResult::Compacted);
        }
        if previous.index.next() != from || from > last {
            return Ok(ReadResult::Mismatch);
        }
        let (before_id, before_chain) = match before? {
            _ if previous.index == base.id.index => (base.id, base.chain),
            Some(header) => (header.id, header.chain),
            None => return Ok(ReadResult::Compacted),
        };
        if before_id != previous || previous_chain.is_some_and(|chain| chain != before_chain) {
            return Ok(ReadResult::Mismatch);
        }
        let entries = self.collect(from, last, bytes_max, before_chain)?;
        Ok(if entries.is_empty() { ReadResult::Mismatch } else { ReadResult::Entries(entries) })
    }

    fn collect(&self, from: Index, last: Index, bytes_max: usize, before: Chain) -> Result<Vec<Entry>, WalError> {
        let (mut entries, mut bytes, mut chain, mut next) = (Vec::new(), 0usize, before, from);
        let mut full = false;
        while !full && next <= last {
            let Some(found) = self.view.find(next) else { break };
            let run_start = next;
            found.walk(next, |segment, offset| {
                let (Record::Entry(header, body), _) = record::read(segment.bytes(), segment.salt(), offset)? else {
                    return Err(NotARecord("no entry begins here"));
                };
                let size = EntryHeader::BYTES + body.len();
                // A different chain value means that the log was overwritten meanwhile. The entries read so far are consistent.
                full = header.verify_chain(chain).is_err() || (!entries.is_empty() && bytes + size > bytes_max);
                if full || header.id.index != next || next > last {
                    return Ok(false);
                }
                (bytes, chain, next) = (bytes + size, header.chain, next.next());
                entries.push(Entry { header, body: Bytes::copy_from_slice(body) });
                Ok(true)
            })?;
            if next == run_start {
                break;
            }
        }
        Ok(entries)
    }
}

/// Whether a compaction up to `cut` leaves no entry in the segments before this one.
fn supersedes_earlier(segment: &Segment, cut: Index) -> bool {
    segment.marks.first().is_some_and(|first| first.follows_only(cut))
}
