//! The change log: the history's versions in the order in which they were written (C-80, C-83).
//!
//! The chains of the skip list answer "what was this key at revision R". The change log answers "what has changed since R", and decides when an
//! old version may go. A version stays linked until the record of the change that superseded it *expires*. Records expire in order, once they
//! are below the compaction revision for every pin and no snapshot has yet to write them.
//!
//! ```text
//!  position:  front          expirable        start                          end
//!             |  may expire  |  a pin may still  |  the history               |
//!             |              |  see them         |                            |
//! ```
//!
//! Records are never changed. Each stores the totals of all earlier records, so a compaction knows the new size and digest of the history without
//! visiting what it discards. Records are kept in chunks, and a lock guards only the list of chunks. The writer takes that lock once per chunk
//! or compaction, and a reader once per search or chunk.

use std::collections::VecDeque;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicPtr, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use protocol::Index;

use super::node::{prefetch_node, prefetch_version, Node, NodeRef, Version, VersionRef};
use crate::kv::history::{Bounds, HistorySize};
use crate::kv::{digest, sync};

const CHUNK: u64 = 1024;
/// The bytes that a change takes beyond its key and value: its record, and the header and jump of a version.
const CHANGE_BYTES: u64 = 104;
/// The nodes and versions of old changes are not in the CPU caches, so they are prefetched this many records ahead.
const LOOK_AHEAD: u64 = 8;
/// The position of a snapshot that needs no more records.
pub(super) const RELEASED: u64 = u64::MAX;

/// One change. The fields are written once, before [`SharedLog::end`] covers them, so relaxed ordering suffices.
#[derive(Default)]
pub(super) struct Record {
    node: AtomicPtr<Node>,
    version: AtomicPtr<Version>,
    revision: AtomicU64,
    bytes_before: AtomicU64,
    hash_before: AtomicU32,
    seconds: AtomicU32,
}

/// Consecutive chunks of records. Position `p` lies in chunk number `p / CHUNK`.
#[derive(Default)]
struct Chunks {
    first: u64,
    chunks: VecDeque<Arc<[Record]>>,
}

/// The readers' side of the change log.
#[derive(Default)]
pub(super) struct SharedLog {
    directory: Mutex<Directory>,
    /// The position after the last published record.
    end: AtomicU64,
    /// For each slot of a view, the first record that its snapshot has yet to write. Only the slots of snapshot views are used.
    needed: [AtomicU64; sync::VIEWS],
}

#[derive(Default)]
struct Directory {
    chunks: Chunks,
    /// The bounds that every pin sees, unless it has reached one of the `newer` ones.
    bounds: Option<Bounds>,
    /// Later bounds, each with the revision of the entry that set it.
    newer: VecDeque<(u64, Option<Bounds>)>,
}

/// The writer's side of the change log.
#[derive(Default)]
pub(in crate::kv) struct ChangeLog {
    shared: Arc<SharedLog>,
    chunks: Chunks,
    front: u64,
    expirable: u64,
    /// While history is off, `start` equals `end`.
    start: u64,
    end: u64,
    bytes: u64,
    hash: u32,
    bounds: Option<Bounds>,
    /// For each of [`Directory::newer`]: its revision, and the value of `expirable` once all pins have reached it.
    pending: VecDeque<(u64, u64)>,
}

/// A reader's position in the change log.
pub(super) struct Cursor<'a> {
    log: &'a SharedLog,
    chunk: Option<Arc<[Record]>>,
    pub(super) position: u64,
    end: u64,
}

impl Record {
    pub(super) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Relaxed)
    }

    pub(super) fn seconds(&self) -> u32 {
        self.seconds.load(Ordering::Relaxed)
    }

    /// Returns the changed node and its new version.
    ///
    /// # Safety
    /// The record had not expired when `'a` began, and nothing that was linked then is freed during `'a`.
    pub(super) unsafe fn change<'a>(&self) -> (NodeRef<'a>, VersionRef<'a>) {
        let node = NonNull::new(self.node.load(Ordering::Relaxed)).expect("the record was written");
        let version = NonNull::new(self.version.load(Ordering::Relaxed)).expect("the record was written");
        // SAFETY: a version and its node stay linked at least until their own record expires, and the caller guarantees the rest.
        unsafe { (NodeRef::new(node), VersionRef::new(version)) }
    }

    fn prefetch(&self) {
        prefetch_node(self.node.load(Ordering::Relaxed));
        prefetch_version(self.version.load(Ordering::Relaxed));
    }
}

impl Chunks {
    fn chunk(&self, position: u64) -> &Arc<[Record]> {
        &self.chunks[(position / CHUNK - self.first) as usize]
    }

    fn get(&self, position: u64) -> &Record {
        &self.chunk(position)[(position % CHUNK) as usize]
    }

    /// Returns the first position in `from..to` for which `is_before` is false.
    fn partition(&self, mut from: u64, mut to: u64, is_before: impl Fn(&Record) -> bool) -> u64 {
        while from < to {
            let middle = from.midpoint(to);
            (from, to) = if is_before(self.get(middle)) { (middle + 1, to) } else { (from, middle) };
        }
        from
    }

    fn pop(&mut self) -> Option<Arc<[Record]>> {
        self.first += 1;
        self.chunks.pop_front()
    }
}

impl SharedLog {
    /// Returns the bounds as of a pinned revision.
    pub(super) fn bounds_at(&self, revision: u64) -> Option<Bounds> {
        let directory = self.directory();
        directory.newer.iter().rfind(|(since, _)| *since <= revision).map_or(directory.bounds, |(_, bounds)| *bounds)
    }

    /// Returns a cursor at the first record of `revision` or a later one.
    pub(super) fn seek(&self, revision: u64) -> Cursor<'_> {
        let mut cursor = self.cursor(0);
        let chunks = &self.directory().chunks;
        cursor.position = chunks.partition(chunks.first * CHUNK, cursor.end, |record| record.revision() < revision);
        cursor
    }

    /// Returns the revision of the last change at or below `revision`, if its record is still there.
    pub(super) fn last_revision_up_to(&self, revision: u64) -> Option<u64> {
        let last = self.seek(revision + 1).position.checked_sub(1)?;
        let chunks = &self.directory().chunks;
        (last / CHUNK >= chunks.first).then(|| chunks.get(last).revision())
    }

    pub(super) fn cursor(&self, position: u64) -> Cursor<'_> {
        // Pairs with the store in `ChangeLog::publish`.
        Cursor { log: self, chunk: None, position, end: self.end.load(Ordering::Acquire) }
    }

    /// Returns the first record that the snapshot view in `slot` still needs.
    pub(super) fn needed_by(&self, slot: usize) -> u64 {
        self.needed[slot].load(Ordering::Acquire)
    }

    /// Lets the records before `position` expire, as far as the snapshot view in `slot` is concerned.
    pub(super) fn release(&self, slot: usize, position: u64) {
        self.needed[slot].fetch_max(position, Ordering::Release);
    }

    /// Frees all records, once the list has no readers any more.
    pub(super) fn clear(&self) {
        *self.directory() = Directory::default();
    }

    fn directory(&self) -> MutexGuard<'_, Directory> {
        self.directory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cursor<'_> {
    /// Returns the next record and advances, unless that record is above `revision`.
    pub(super) fn next_up_to(&mut self, revision: u64) -> Option<&Record> {
        if self.position >= self.end {
            return None;
        }
        let offset = self.position % CHUNK;
        if offset == 0 || self.chunk.is_none() {
            self.chunk = Some(Arc::clone(self.log.directory().chunks.chunk(self.position)));
        }
        let chunk = self.chunk.as_ref()?;
        chunk.get((offset + LOOK_AHEAD) as usize).inspect(|soon| soon.prefetch());
        let record = Some(&chunk[offset as usize]).filter(|record| record.revision() <= revision)?;
        self.position += 1;
        Some(record)
    }
}

impl ChangeLog {
    pub(super) fn shared(&self) -> &Arc<SharedLog> {
        &self.shared
    }

    pub(in crate::kv) fn bounds(&self) -> Option<Bounds> {
        self.bounds
    }

    /// Whether changes must be appended. After history is turned off, they still queue behind the records that have not expired.
    #[inline]
    pub(super) fn is_in_use(&self) -> bool {
        self.bounds.is_some() || self.front < self.end
    }

    /// Appends the change that has just made `version` the newest of `node`. `key_hash` is the hash of the node's key.
    pub(super) fn push(&mut self, node: NodeRef<'_>, version: VersionRef<'_>, key_hash: u64, seconds: u32) {
        if self.end.is_multiple_of(CHUNK) {
            let chunk: Arc<[Record]> = (0..CHUNK).map(|_| Record::default()).collect();
            self.shared.directory().chunks.chunks.push_back(Arc::clone(&chunk));
            self.chunks.chunks.push_back(chunk);
        }
        let record = self.chunks.get(self.end);
        record.node.store(node.pointer().as_ptr(), Ordering::Relaxed);
        record.version.store(version.pointer().as_ptr(), Ordering::Relaxed);
        record.revision.store(version.revision(), Ordering::Relaxed);
        record.bytes_before.store(self.bytes, Ordering::Relaxed);
        record.hash_before.store(self.hash, Ordering::Relaxed);
        record.seconds.store(seconds, Ordering::Relaxed);
        let value_len = |version: VersionRef<'_>| version.versioned().value.len();
        self.bytes +=
            CHANGE_BYTES + (node.key().len() + value_len(version).max(version.older().map_or(0, value_len))) as u64;
        self.hash = self.hash.wrapping_add(version.change_hash(key_hash));
        self.end += 1;
        if self.bounds.is_none() {
            self.start = self.end;
        }
    }

    /// Makes the appended records visible. Call this before their revision is published.
    #[inline]
    pub(super) fn publish(&self) {
        if self.is_in_use() {
            self.shared.end.store(self.end, Ordering::Release);
        }
    }

    /// Sets the bounds, for pins at or above `revision`.
    pub(super) fn set_bounds(&mut self, revision: u64, bounds: Option<Bounds>) {
        self.start = bounds.map_or(self.end, |bounds| self.seek(bounds.first()));
        self.bounds = bounds;
        self.pending.push_back((revision, if bounds.is_some() { self.start } else { u64::MAX }));
        self.shared.directory().newer.push_back((revision, bounds));
    }

    /// Adopts the bounds that all pins have reached, given that none is below `visible`.
    pub(super) fn settle(&mut self, visible: u64) {
        while let Some(&(_, expirable)) = self.pending.front().filter(|(revision, _)| *revision <= visible) {
            self.pending.pop_front();
            self.expirable = expirable;
            let mut directory = self.shared.directory();
            (_, directory.bounds) = directory.newer.pop_front().expect("both lists have the same length");
        }
    }

    /// Expires the oldest record and returns its change, if the record is before `needed` and at or below `visible`.
    ///
    /// # Safety
    /// Nothing is freed during `'a`.
    pub(super) unsafe fn expire<'a>(&mut self, visible: u64, needed: u64) -> Option<(NodeRef<'a>, VersionRef<'a>)> {
        if self.front >= self.expirable.min(self.start).min(needed) || self.chunks.get(self.front).revision() > visible
        {
            return None;
        }
        if self.front + 2 * LOOK_AHEAD < self.end {
            self.chunks.get(self.front + 2 * LOOK_AHEAD).prefetch();
            // SAFETY: that record has not expired, and the caller frees nothing.
            let (_, soon) = unsafe { self.chunks.get(self.front + LOOK_AHEAD).change() };
            soon.older().inspect(|older| prefetch_version(older.pointer().as_ptr()));
        }
        // SAFETY: the record expires only below, and the caller frees nothing.
        let change = unsafe { self.chunks.get(self.front).change() };
        self.front += 1;
        if self.front.is_multiple_of(CHUNK) {
            self.shared.directory().chunks.pop();
            self.chunks.pop();
        }
        Some(change)
    }

    /// Returns the revision of the oldest record that has not expired.
    pub(super) fn front_revision(&self) -> Option<u64> {
        (self.front < self.end).then(|| self.chunks.get(self.front).revision())
    }

    /// Returns the number of records that have left the history but have not expired.
    #[inline]
    pub(super) fn backlog(&self) -> usize {
        (self.start - self.front) as usize + self.pending.len()
    }

    /// Keeps the history's records for the snapshot view in `slot`, until it releases them.
    pub(super) fn keep_for(&self, slot: usize) {
        // The view's slot is published after this, with release ordering.
        self.shared.needed[slot].store(if self.bounds.is_some() { self.start } else { RELEASED }, Ordering::Relaxed);
    }

    /// A planted bug: lets the snapshot view in `slot` skip the changes that are compacted.
    #[cfg(debug_assertions)]
    pub(super) fn skip_compacted(&self, slot: usize) {
        self.shared.release(slot, self.start);
    }

    /// Returns the bytes of the compacted changes from `position` on.
    pub(super) fn compacted_bytes_from(&self, position: u64) -> u64 {
        self.before(self.start).0 - self.before(position.clamp(self.front, self.start)).0
    }

    pub(in crate::kv) fn size(&self) -> HistorySize {
        let bytes = self.bytes - self.before(self.start).0;
        HistorySize { changes: self.end - self.start, bytes, unfreed_bytes: self.compacted_bytes_from(self.front) }
    }

    /// Returns the bytes of the records.
    #[inline]
    pub(super) fn memory(&self) -> usize {
        (self.end - self.front) as usize * size_of::<Record>()
    }

    /// Returns the history's part of the state digest, which is 0 while history is off.
    pub(super) fn digest(&self) -> u64 {
        self.bounds.map_or(0, |bounds| {
            let hash = self.hash.wrapping_sub(self.before(self.start).1);
            digest::hash([bounds.hash(), self.end - self.start, hash.into(), 0])
        })
    }

    /// Returns the revision of the history's newest change.
    pub(in crate::kv) fn last_revision(&self) -> Option<Index> {
        (self.start < self.end).then(|| Index(self.chunks.get(self.end - 1).revision()))
    }

    /// Returns the time of the history's last change below `revision`.
    pub(in crate::kv) fn seconds_before(&self, revision: Index) -> Option<u32> {
        let position = self.seek(revision);
        (position > self.start).then(|| self.chunks.get(position - 1).seconds())
    }

    /// Returns the first changed revision from which on the history takes at most `bytes`.
    pub(in crate::kv) fn first_revision_within(&self, bytes: u64) -> Option<Index> {
        let is_too_much = |record: &Record| self.bytes - record.bytes_before.load(Ordering::Relaxed) > bytes;
        let mut position = self.chunks.partition(self.start, self.end, is_too_much);
        if position > self.start {
            position = self.seek(Index(self.chunks.get(position - 1).revision() + 1));
        }
        (position < self.end).then(|| Index(self.chunks.get(position).revision()))
    }

    /// Returns the position of the history's first change at or above `revision`.
    fn seek(&self, revision: Index) -> u64 {
        self.chunks.partition(self.start, self.end, |record| record.revision() < revision.0)
    }

    /// Returns the total bytes and the sum of the hashes of all changes before `position`.
    fn before(&self, position: u64) -> (u64, u32) {
        if position == self.end {
            return (self.bytes, self.hash);
        }
        let record = self.chunks.get(position);
        (record.bytes_before.load(Ordering::Relaxed), record.hash_before.load(Ordering::Relaxed))
    }
}
