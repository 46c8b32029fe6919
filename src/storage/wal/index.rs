//! The index of a segment's entries (C-9): an append-only, lock-free table with one writer and any number of readers.
//!
//! A mark points to a run of consecutive entries. A mark is added wherever an entry does not directly follow its
//! predecessor in the file, and about every 32 KiB within a run. To find an entry, start at the newest mark at or below
//! the entry's index. A run's last entries may have been overwritten, so only its entries below the first index of
//! every later run are valid.
#![forbid(unsafe_code)]

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use protocol::Index;

use super::record::{BASE_BYTES, RECORDS_AT};

/// The marks in the first chunk. Each further chunk is twice as large, and four cover a segment of the default size.
const FIRST_CHUNK: usize = 36;
/// The distance in bytes after which a run of consecutive entries gets another mark. The index stays in memory for as
/// long as the log is on disk, so it must be tiny beside it. A lookup scans an eighth of the smallest read at most.
const SPACING_BYTES: u64 = 32 * 1024;
/// Set in a mark's offset if the mark points to a Base record.
const BASE_BIT: u64 = 1 << 63;
/// Set in a mark's offset when its entry continues the previous run.
const CONTINUES_BIT: u64 = 1 << 62;

/// The location of a run of entries, or of a Base record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    /// The index of the run's first entry, or of the Base.
    pub(super) index: Index,
    /// The byte offset in the segment.
    pub(super) offset: u64,
    /// The mark points to a Base record, so no earlier record belongs to the log any more (C-5).
    pub(super) is_base: bool,
    /// The mark continues the previous run, and exists only to shorten scans.
    pub(super) continues: bool,
}

impl Mark {
    /// Whether a compaction up to `cut` leaves no entry that is stored before this mark. A log that was never compacted
    /// must stay complete, because there may be no snapshot.
    pub(super) fn follows_only(self, cut: Index) -> bool {
        cut > Index(0) && self.index <= if self.is_base { cut } else { cut.next() }
    }
}

#[derive(Debug)]
pub(super) struct Marks {
    chunks: Vec<OnceLock<Box<[Slot]>>>,
    len: AtomicUsize,
    /// The position of the newest mark that does not continue a run. All later marks have ascending indexes.
    last_run: AtomicUsize,
}

/// A stored mark: the entry index, and the byte offset combined with the flags [`BASE_BIT`] and [`CONTINUES_BIT`].
type Slot = (AtomicU64, AtomicU64);

impl Marks {
    /// Creates an empty index for a segment of the given size.
    pub(super) fn new(segment_bytes: u64) -> Marks {
        let most = ((segment_bytes - RECORDS_AT) / BASE_BYTES) as usize + 1; // no record that gets a mark is smaller
        let chunks = std::iter::repeat_with(OnceLock::new).take(place(most).0 + 1).collect();
        Marks { chunks, len: AtomicUsize::new(0), last_run: AtomicUsize::new(0) }
    }

    /// Writer only: records the entry at `offset`. `previous` is the index of the last recorded entry.
    pub(super) fn note_entry(&self, previous: Option<Index>, index: Index, offset: u64) {
        let last = self.last().filter(|mark| !mark.is_base);
        let continues = last.is_some() && previous.map(Index::next) == Some(index);
        if !continues || last.is_some_and(|mark| offset - mark.offset >= SPACING_BYTES) {
            self.push(Mark { index, offset, is_base: false, continues });
        }
    }

    /// Writer only: records a Base.
    pub(super) fn note_base(&self, index: Index, offset: u64) {
        self.push(Mark { index, offset, is_base: true, continues: false });
    }

    /// Writer only: records all marks of `other`, whose records this segment has at the same offsets.
    pub(super) fn copy_from(&self, other: &Marks) {
        let len = other.len.load(Ordering::Acquire); // pairs with `push`
        (0..len).for_each(|at| self.push(other.at(at)));
    }

    /// The marks that matter for finding the entry at `index`, newest first. Marks that only continue the newest run beyond `index` are
    /// skipped by a binary search, so that a lookup in a long log does not visit every later mark.
    pub(super) fn newest_first(&self, index: Index) -> impl Iterator<Item = Mark> + '_ {
        // Pairs with `push`. `last_run` may belong to a mark beyond `end`, in which case nothing is skipped.
        let mut end = self.len.load(Ordering::Acquire);
        let mut kept = self.last_run.load(Ordering::Relaxed) + 1;
        while kept < end {
            let middle = kept + (end - kept) / 2;
            if self.at(middle).index <= index {
                kept = middle + 1;
            } else {
                end = middle;
            }
        }
        (0..end).rev().map(|at| self.at(at))
    }

    /// The oldest mark.
    pub(super) fn first(&self) -> Option<Mark> {
        let len = self.len.load(Ordering::Acquire); // pairs with `push`
        (len > 0).then(|| self.at(0))
    }

    fn last(&self) -> Option<Mark> {
        let len = self.len.load(Ordering::Acquire); // pairs with `push`
        len.checked_sub(1).map(|at| self.at(at))
    }

    fn at(&self, at: usize) -> Mark {
        let (chunk, slot) = place(at);
        let (index, offset) = &self.chunks[chunk].get().expect("allocated before the length covers it")[slot];
        let offset = offset.load(Ordering::Relaxed); // ordered by the load of `len`
        Mark {
            index: Index(index.load(Ordering::Relaxed)),
            offset: offset & !(BASE_BIT | CONTINUES_BIT),
            is_base: offset & BASE_BIT != 0,
            continues: offset & CONTINUES_BIT != 0,
        }
    }

    fn push(&self, mark: Mark) {
        let len = self.len.load(Ordering::Relaxed); // only the writer changes it
        let (chunk, slot) = place(len);
        let allocate = || std::iter::repeat_with(Slot::default).take(FIRST_CHUNK << chunk).collect();
        let (index, offset) = &self.chunks[chunk].get_or_init(allocate)[slot];
        index.store(mark.index.0, Ordering::Relaxed);
        let flags = u64::from(mark.is_base) * BASE_BIT + u64::from(mark.continues) * CONTINUES_BIT;
        offset.store(mark.offset + flags, Ordering::Relaxed);
        if !mark.continues {
            self.last_run.store(len, Ordering::Relaxed); // ordered by the store of `len`
        }
        self.len.store(len + 1, Ordering::Release); // pairs with the readers' loads
    }
}

/// The chunk of the mark at a position, and its slot in that chunk.
fn place(at: usize) -> (usize, usize) {
    let chunk = (at / FIRST_CHUNK + 1).ilog2() as usize;
    (chunk, at + FIRST_CHUNK - (FIRST_CHUNK << chunk))
}

#[cfg(test)]
mod tests {
    use base::limits::SEGMENT_BYTES;

    use super::*;

    #[test]
    fn the_index_takes_less_than_a_thousandth_of_its_segment_c94() {
        let marks = Marks::new(SEGMENT_BYTES.default);
        for (index, offset) in (1..).zip((RECORDS_AT..SEGMENT_BYTES.default).step_by(512)) {
            marks.note_entry(Some(Index(index - 1)), Index(index), offset);
        }
        let chunks: usize = marks.chunks.iter().filter_map(OnceLock::get).map(|chunk| size_of_val(&**chunk)).sum();
        let bytes = (size_of_val(&*marks.chunks) + chunks) as u64;
        assert!(bytes < SEGMENT_BYTES.default / 1_000, "{bytes} bytes");
    }

    #[test]
    fn a_lookup_skips_the_later_marks_of_the_newest_run_but_not_its_beginning() {
        let marks = Marks::new(1 << 20);
        let mut previous = None;
        for (position, index) in (1..=50).chain(20..=100).enumerate() {
            marks.note_entry(
                previous.replace(Index(index)),
                Index(index),
                RECORDS_AT + position as u64 * SPACING_BYTES,
            );
        }
        let first_two = |index| marks.newest_first(Index(index)).take(2).map(|mark| mark.index.0).collect::<Vec<_>>();
        assert_eq!([200, 60, 20, 5].map(first_two), [[100, 99], [60, 59], [20, 50], [20, 50]]);
    }
}
