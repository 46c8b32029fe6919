//! The readers' side of the change log.
//!
//! A lock guards the *directory*: the bounds of the history and the list of chunks. Each reader caches the bounds and
//! the last chunks, and renews its cache only if the directory's version has changed, which happens once per chunk or
//! compaction. A reader that keeps up therefore takes no lock and writes no memory that other threads use. A reader of
//! older changes takes the lock once per chunk.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use protocol::Index;

use super::{CHUNK, Chunks, LOOK_AHEAD, Record, is_same_history};
use crate::history::Bounds;
use crate::sync::{self, Chunk};

/// The number of chunks in a reader's cache.
const CACHED_CHUNKS: usize = 4;

/// The last version of any directory. A version thus also identifies its log, which a snapshot can replace.
static LAST_VERSION: AtomicU64 = AtomicU64::new(0);

/// The part of the change log that the writer shares with the readers.
#[derive(Default)]
pub(in crate::skiplist) struct SharedLog {
    directory: Mutex<Directory>,
    /// The version of the directory, which is 0 while it is empty.
    version: AtomicU64,
    /// The position after the last published record.
    pub(super) end: AtomicU64,
    /// For each slot of a view, the first record that its snapshot has yet to write. Only the slots of snapshot views are used.
    pub(super) needed: [AtomicU64; sync::VIEWS],
}

#[derive(Default)]
pub(super) struct Directory {
    pub(super) chunks: Chunks,
    pub(super) limits: Limits,
}

/// The revisions that readers may ask for.
#[derive(Clone, Default)]
pub(super) struct Limits {
    /// The bounds that every pin sees, unless it has reached one of the `newer` ones.
    pub(super) bounds: Option<Bounds>,
    /// Meaningful while `bounds` is set.
    pub(super) retained: Retained,
    /// Later bounds, each with the revision of the entry that set it.
    pub(super) newer: VecDeque<(u64, Option<Bounds>)>,
}

/// The lowest compaction revision that readers can be served from.
#[derive(Clone, Copy, Default)]
pub(in crate::skiplist) struct Retained {
    pub(in crate::skiplist) revision: Index,
    /// The values that the changes at that revision have replaced are still linked. They are not if the history began
    /// or was loaded there.
    pub(in crate::skiplist) has_previous: bool,
}

impl Retained {
    /// The retained revision of a history that begins with these bounds.
    pub(in crate::skiplist) fn initially(bounds: Bounds) -> Retained {
        Retained { revision: bounds.compacted, has_previous: false }
    }
}

/// One reader's copy of a directory, with only the last chunks.
#[derive(Default)]
pub(in crate::skiplist) struct LogCache {
    version: u64,
    directory: Directory,
}

/// The change log as one pin sees it.
#[derive(Clone, Copy)]
pub(in crate::skiplist) struct PinnedLog<'a> {
    pub(super) shared: &'a SharedLog,
    pub(super) cached: &'a Chunks,
}

/// A reader's position in the change log.
pub(in crate::skiplist) struct Cursor<'a> {
    shared: &'a SharedLog,
    cached: Option<&'a Chunks>,
    /// The chunk that was used last, and its number.
    chunk: Option<(u64, Cow<'a, Arc<Chunk<Record>>>)>,
    pub(in crate::skiplist) position: u64,
    end: u64,
}

impl SharedLog {
    /// Returns a cursor at `position` that sees all published records, even if they are newer than the caller's pin.
    pub(in crate::skiplist) fn cursor(&self, position: u64) -> Cursor<'_> {
        // Pairs with the store in `ChangeLog::publish`.
        Cursor { shared: self, cached: None, chunk: None, position, end: self.end.load(Ordering::Acquire) }
    }

    /// Returns the first record that the snapshot view in `slot` still needs.
    pub(in crate::skiplist) fn needed_by(&self, slot: usize) -> u64 {
        self.needed[slot].load(Ordering::Acquire)
    }

    /// Lets the records before `position` expire, as far as the snapshot view in `slot` is concerned.
    pub(in crate::skiplist) fn release(&self, slot: usize, position: u64) {
        self.needed[slot].fetch_max(position, Ordering::Release);
    }

    /// Frees all records, once the list has no readers any more.
    pub(in crate::skiplist) fn clear(&self) {
        *self.edit() = Directory::default();
    }

    /// Locks the directory for a change that readers must see. A reader that loads the new version then waits for the
    /// lock.
    pub(super) fn edit(&self) -> MutexGuard<'_, Directory> {
        let directory = self.directory();
        self.version.store(LAST_VERSION.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Release);
        directory
    }

    /// Drops a chunk whose records have expired. Caches need not hear of that, unless they would keep the chunk's
    /// memory.
    pub(super) fn drop_first_chunk(&self) {
        let is_cached = self.directory().chunks.chunks.len() <= CACHED_CHUNKS;
        let mut directory = if is_cached { self.edit() } else { self.directory() };
        directory.chunks.pop();
    }

    fn directory(&self) -> MutexGuard<'_, Directory> {
        self.directory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogCache {
    /// Makes the cache equal to the directory at some moment of this call. A pin calls this after it has loaded its
    /// revision, so the cache then has the bounds of that revision, and no chunk with a record up to that revision
    /// comes after the cached ones.
    #[inline]
    pub(in crate::skiplist) fn renew(&mut self, shared: &SharedLog) {
        if shared.version.load(Ordering::Acquire) != self.version {
            self.copy(shared);
        }
    }

    #[cold]
    fn copy(&mut self, shared: &SharedLog) {
        let directory = shared.directory();
        let (all, cached) = (&directory.chunks, &mut self.directory.chunks);
        let left_out = all.chunks.len().saturating_sub(CACHED_CHUNKS);
        cached.first = all.first + left_out as u64;
        cached.chunks.clear();
        cached.chunks.extend(all.chunks.range(left_out..).cloned());
        self.directory.limits.clone_from(&directory.limits);
        self.version = shared.version.load(Ordering::Relaxed);
    }

    /// `shared` must be the log from which the cache was last renewed.
    pub(in crate::skiplist) fn of<'a>(&'a self, shared: &'a SharedLog) -> PinnedLog<'a> {
        PinnedLog { shared, cached: &self.directory.chunks }
    }

    /// Returns the bounds as of the pinned revision, and the retained revision.
    pub(in crate::skiplist) fn bounds_at(&self, revision: u64) -> Option<(Bounds, Retained)> {
        let limits = &self.directory.limits;
        let newer = limits.newer.iter().rfind(|(since, _)| *since <= revision);
        let bounds = newer.map_or(limits.bounds, |(_, bounds)| *bounds)?;
        if is_same_history(limits.bounds, Some(bounds)) {
            return Some((bounds, limits.retained));
        }
        // A pin from before this history keeps it from being settled, and so keeps all of its changes.
        let first = limits.newer.iter().find_map(|(_, first)| first.filter(|_| is_same_history(*first, Some(bounds))));
        Some((bounds, Retained::initially(first.unwrap_or(bounds))))
    }
}

impl<'a> PinnedLog<'a> {
    /// Returns a cursor at the first record of `revision` or a later one. It ends at some point after the pinned
    /// revision.
    pub(in crate::skiplist) fn seek(self, revision: u64) -> Cursor<'a> {
        let (position, end) = self.search(revision, |position, _| position);
        Cursor { shared: self.shared, cached: Some(self.cached), chunk: None, position, end }
    }

    /// Returns the revision of the last change at or below `revision`, if its record is still there.
    pub(in crate::skiplist) fn last_revision_up_to(self, revision: u64) -> Option<u64> {
        let last = |position: u64, chunks: &Chunks| {
            (position > chunks.positions().start).then(|| chunks.get(position - 1).revision())
        };
        self.search(revision + 1, last).0
    }

    /// Calls `found` with the position of the first record of `revision` or a later one, and with chunks that include
    /// the previous record if it is still there. Also returns the end of the records that were searched.
    fn search<R>(self, revision: u64, found: impl FnOnce(u64, &Chunks) -> R) -> (R, u64) {
        let is_before = |record: &Record| record.revision() < revision;
        let cached = self.cached;
        let first = cached.positions().start;
        // Pairs with the store in `ChangeLog::publish`.
        let end = self.shared.end.load(Ordering::Acquire).min(cached.positions().end);
        // Most searches are for one of the last records, so the steps start small.
        let (mut to, mut step) = (end, 1);
        while to > first {
            let from = to.saturating_sub(step).max(first);
            if is_before(cached.get(from)) {
                return (found(cached.partition(from + 1, to, is_before), cached), end);
            }
            (to, step) = (from, step * 4);
        }
        let all = &self.shared.directory().chunks;
        (found(all.partition(all.positions().start, to, is_before), all), end)
    }
}

impl Chunks {
    /// The positions that these chunks cover.
    fn positions(&self) -> std::ops::Range<u64> {
        self.first * CHUNK..(self.first + self.chunks.len() as u64) * CHUNK
    }
}

impl Cursor<'_> {
    /// Returns the next record and advances, unless that record is above `revision`.
    #[inline]
    pub(in crate::skiplist) fn next_up_to(&mut self, revision: u64) -> Option<&Record> {
        if self.position >= self.end {
            return None;
        }
        if self.chunk.as_ref().is_none_or(|(number, _)| *number != self.position / CHUNK) {
            self.enter_chunk();
        }
        let ((_, chunk), offset) = (self.chunk.as_ref()?, self.position % CHUNK);
        chunk.get((offset + LOOK_AHEAD) as usize).inspect(|soon| soon.prefetch());
        let record = Some(&chunk[offset as usize]).filter(|record| record.revision() <= revision)?;
        self.position += 1;
        Some(record)
    }

    fn enter_chunk(&mut self) {
        let chunk = match self.cached.filter(|cached| cached.positions().contains(&self.position)) {
            Some(cached) => Cow::Borrowed(cached.chunk(self.position)),
            None => Cow::Owned(Arc::clone(self.shared.directory().chunks.chunk(self.position))),
        };
        self.chunk = Some((self.position / CHUNK, chunk));
    }
}
