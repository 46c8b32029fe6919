//! The change log: the history's versions in the order in which they were written (C-80, C-83).
//!
//! The chains of the skip list answer "what was this key at revision R". The change log answers "what has changed since R", and decides when an
//! old version may go. A version stays linked until the record of the change that superseded it *expires*. Records expire in order, once they
//! are compacted for every pin, no reader holds them (C-97), and no snapshot has yet to write them.
//!
//! ```text
//!  position:  front          expirable           retained             start            end
//!             |  may expire  |  a pin may still  |  compacted, but    |  the history   |
//!             |              |  see them         |  held for readers  |                |
//! ```
//!
//! Each record stores the totals of all earlier records, so a compaction knows the new size and digest of the history
//! without visiting what it discards. A record changes only when its node or version is moved (C-96).

mod readers;

use std::collections::VecDeque;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use protocol::Index;

pub(super) use self::readers::{Cursor, LogCache, PinnedLog, Retained, SharedLog};

use super::node::{Node, NodeRef, Version, VersionRef, prefetch_node, prefetch_version};
use crate::history::{Bounds, HistoryLimit, HistorySize, seconds};
use crate::sync::{AtomicPtr, Chunk, ChunkHeap, LOG_CHUNK as CHUNK};
use crate::{Hold, digest};

pub(super) const RECORD_BYTES: u64 = size_of::<Record>() as u64;
/// The largest total that a record holds. The unit tests have less, so that their small values exceed it too.
const SHORT_TOTAL_MAX: u64 = if cfg!(test) { u16::MAX as u64 } else { u32::MAX as u64 };
/// The bytes that a change takes beyond its key and value: its record, and the header and jump of a version.
const CHANGE_BYTES: u64 = 104;
/// The nodes and versions of old changes are not in the CPU caches, so they are prefetched this many records ahead.
const LOOK_AHEAD: u64 = 8;
/// The position of a snapshot that needs no more records.
pub(super) const RELEASED: u64 = u64::MAX;

/// One change. The fields are written before the end of the shared log covers them, so relaxed ordering suffices. Only
/// the pointers are written again, with release ordering.
#[derive(Default)]
pub(super) struct Record {
    node: AtomicPtr<Node>,
    version: AtomicPtr<Version>,
    revision: AtomicU64,
    /// The [`Totals`] of the earlier records of this chunk, modulo 2^32. See [`ChangeLog::long_totals`].
    bytes_before: AtomicU32,
    memory_before: AtomicU32,
    hash_before: AtomicU32,
    seconds: AtomicU32,
}

/// Sums over changes.
#[derive(Clone, Copy, Default)]
struct Totals {
    /// Their size as `history-bytes-max` counts it ([`HistorySize::bytes`]).
    bytes: u64,
    /// The bytes that are freed when their records expire. The node of a key counts with each of its removals.
    memory: u64,
    /// The lengths of their keys. A record has no field for this sum, so the changes of a chunk count with their mean.
    key_bytes: u64,
}

/// Consecutive chunks of records. Position `p` lies in chunk number `p / CHUNK`.
#[derive(Default)]
struct Chunks {
    first: u64,
    chunks: VecDeque<Arc<Chunk<Record>>>,
}

/// The writer's side of the change log.
#[derive(Default)]
pub(crate) struct ChangeLog {
    shared: Arc<SharedLog>,
    chunks: Chunks,
    /// For each of `chunks`, the totals of all records before it.
    chunk_totals: VecDeque<Totals>,
    /// The positions of the records for which a total within their chunk exceeds 32 bits, each with the totals of all
    /// records before it. Only hundreds of large values in one chunk lead to that.
    long_totals: VecDeque<(u64, Totals)>,
    heap: ChunkHeap,
    front: u64,
    expirable: u64,
    retained: u64,
    /// While history is off, `start` equals `end`.
    start: u64,
    end: u64,
    totals: Totals,
    hash: u32,
    /// The revision of the last record that has expired.
    expired_revision: u64,
    bounds: Option<Bounds>,
    /// For each of the newer bounds of the shared log: its revision, and the value of `start` as of that revision.
    pending: VecDeque<(u64, u64)>,
    /// The compaction revision and `start` that all pins have reached, and the retained revision. `None` if history is
    /// off for them.
    settled: Option<Settled>,
    /// The values that `retained` has had, each with its epoch. They become `expirable` once all pins are in a later
    /// epoch.
    released: VecDeque<(u64, u64)>,
}

#[derive(Clone, Copy)]
struct Settled {
    compacted: u64,
    start: u64,
    retained: u64,
}

impl Record {
    pub(super) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Relaxed)
    }

    pub(super) fn seconds(&self) -> u32 {
        self.seconds.load(Ordering::Relaxed)
    }

    /// Returns the changed node and its new version. The node may have been moved, in which case only its key is valid.
    ///
    /// # Safety
    /// The record had not expired when `'a` began, and nothing that was linked then is freed during `'a`.
    pub(super) unsafe fn change<'a>(&self) -> (NodeRef<'a>, VersionRef<'a>) {
        let node = NonNull::new(self.node.load(Ordering::Acquire)).expect("the record was written");
        let version = NonNull::new(self.version.load(Ordering::Acquire)).expect("the record was written");
        // SAFETY: a version and its node are not retired while an unexpired record points to them, and the caller
        // guarantees the rest.
        unsafe { (NodeRef::new(node), VersionRef::new(version)) }
    }

    /// Writer only. The release stores pair with [`Record::change`].
    pub(super) fn redirect(&self, node: NodeRef<'_>, version: VersionRef<'_>) {
        self.node.store(node.pointer().as_ptr(), Ordering::Release);
        self.version.store(version.pointer().as_ptr(), Ordering::Release);
    }

    fn prefetch(&self) {
        if cfg!(loom) {
            return; // a record that is not published yet would count as a race
        }
        prefetch_node(self.node.load(Ordering::Relaxed));
        prefetch_version(self.version.load(Ordering::Relaxed));
    }
}

impl Chunks {
    fn chunk(&self, position: u64) -> &Arc<Chunk<Record>> {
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

    fn pop(&mut self) -> Option<Arc<Chunk<Record>>> {
        self.first += 1;
        self.chunks.pop_front()
    }
}

/// Whether history has been on without interruption between these bounds.
fn is_same_history(earlier: Option<Bounds>, later: Option<Bounds>) -> bool {
    earlier.zip(later).is_some_and(|(earlier, later)| earlier.enabled_at == later.enabled_at)
}

impl ChangeLog {
    pub(super) fn shared(&self) -> &Arc<SharedLog> {
        &self.shared
    }

    /// Returns the log for the writer's own reads.
    pub(super) fn pinned(&self) -> PinnedLog<'_> {
        PinnedLog { shared: &self.shared, cached: &self.chunks }
    }

    pub(crate) fn bounds(&self) -> Option<Bounds> {
        self.bounds
    }

    /// Whether changes must be appended. After history is turned off, they still queue behind the records that have not expired.
    #[inline]
    pub(super) fn is_in_use(&self) -> bool {
        self.bounds.is_some() || self.front < self.end
    }

    /// Appends the change that has just made `version` the newest of `node`. `key_hash` is the hash of the node's key.
    /// `old_bytes` are the bytes of blocks that the keys no longer need because of the change.
    pub(super) fn push(
        &mut self,
        node: NodeRef<'_>,
        version: VersionRef<'_>,
        key_hash: u64,
        seconds: u32,
        old_bytes: usize,
    ) {
        if self.end.is_multiple_of(CHUNK) {
            self.add_chunk();
        }
        let record = self.chunks.get(self.end);
        let before_chunk = self.chunk_totals.back().expect("each chunk has totals");
        record.node.store(node.pointer().as_ptr(), Ordering::Relaxed);
        record.version.store(version.pointer().as_ptr(), Ordering::Relaxed);
        record.revision.store(version.revision(), Ordering::Relaxed);
        let bytes_before = self.totals.bytes - before_chunk.bytes;
        let memory_before = self.totals.memory - before_chunk.memory;
        if bytes_before | memory_before > SHORT_TOTAL_MAX {
            self.long_totals.push_back((self.end, self.totals));
        }
        record.bytes_before.store((bytes_before & SHORT_TOTAL_MAX) as u32, Ordering::Relaxed);
        record.memory_before.store((memory_before & SHORT_TOTAL_MAX) as u32, Ordering::Relaxed);
        record.hash_before.store(self.hash, Ordering::Relaxed);
        record.seconds.store(seconds, Ordering::Relaxed);
        let value_len = |version: VersionRef<'_>| version.versioned().value.len();
        self.totals.memory += RECORD_BYTES + old_bytes as u64;
        self.totals.bytes +=
            CHANGE_BYTES + (node.key().len() + value_len(version).max(version.older().map_or(0, value_len))) as u64;
        self.totals.key_bytes += node.key().len() as u64;
        self.hash = self.hash.wrapping_add(version.change_hash(key_hash));
        self.end += 1;
        if self.bounds.is_none() {
            self.start = self.end;
        }
    }

    #[cold]
    fn add_chunk(&mut self) {
        let chunk = Arc::new(self.heap.chunk(CHUNK as usize));
        self.shared.edit().chunks.chunks.push_back(Arc::clone(&chunk));
        self.chunks.chunks.push_back(chunk);
        self.chunk_totals.push_back(self.totals);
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
        self.pending.push_back((revision, self.start));
        self.shared.edit().limits.newer.push_back((revision, bounds));
    }

    /// Adopts the bounds that all pins have reached, given that none is below `visible`.
    pub(super) fn settle(&mut self, visible: u64) {
        while let Some(&(_, start)) = self.pending.front().filter(|(revision, _)| *revision <= visible) {
            self.pending.pop_front();
            let shared = &mut self.shared.edit().limits;
            let (_, bounds) = shared.newer.pop_front().expect("both lists have the same length");
            if !is_same_history(shared.bounds, bounds) {
                // No pin can read an earlier history, so nothing of it is held.
                shared.retained = bounds.map(Retained::initially).unwrap_or_default();
                self.retained = if bounds.is_some() { start } else { u64::MAX };
                self.expirable = self.retained;
                self.released.clear();
            }
            shared.bounds = bounds;
            let retained = shared.retained.revision.0;
            self.settled = bounds.map(|bounds| Settled { compacted: bounds.compacted.0, start, retained });
        }
    }

    /// Stops retaining the compacted changes that no reader holds. To retain at most `memory_max` bytes, it also gives
    /// up held ones, except those from `unseen` on that a client needs which keeps up.
    pub(super) fn release(&mut self, oldest_hold: impl FnOnce() -> Hold, memory_max: u64, unseen: u64, epoch: u64) {
        let Some(settled) = self.settled.filter(|settled| settled.retained < settled.compacted) else { return };
        let seek =
            |revision| self.chunks.partition(self.retained, settled.start, |record| record.revision() < revision);
        let hold = oldest_hold();
        let unseen = unseen.max(hold.keeping_up.0);
        let mut revision = hold.revision.0.clamp(settled.retained, settled.compacted);
        let mut position = if revision == settled.retained { self.retained } else { seek(revision) };
        if revision < unseen && self.memory_between(position, settled.start) > memory_max {
            base::mark!("kv: held changes released for memory");
            let kept = self.first_within(position, settled.start, |size| size.memory, memory_max - memory_max / 16);
            revision = unseen.min(self.chunks.get(kept - 1).revision() + 1);
            position = seek(revision);
        }
        if revision > settled.retained {
            // The records before `start` may be older than the history, whose compaction revision is then lower than
            // theirs.
            let retained = revision.min(settled.compacted);
            self.shared.edit().limits.retained = Retained { revision: Index(retained), has_previous: true };
            self.settled = Some(Settled { retained, ..settled });
            self.retained = position;
            self.released.push_back((epoch, position));
        }
    }

    /// Lets the records expire that were released before every pin began, given that no pin is in an epoch below
    /// `oldest_epoch`.
    pub(super) fn leave_epochs(&mut self, oldest_epoch: u64) {
        while let Some(&(_, position)) = self.released.front().filter(|(epoch, _)| *epoch < oldest_epoch) {
            self.released.pop_front();
            self.expirable = position;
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
        self.expired_revision = self.chunks.get(self.front).revision();
        self.front += 1;
        if self.front.is_multiple_of(CHUNK) {
            self.chunk_totals.pop_front();
            let expired = self.long_totals.partition_point(|(position, _)| *position < self.front);
            self.long_totals.drain(..expired);
            self.shared.drop_first_chunk();
            self.chunks.pop();
        }
        Some(change)
    }

    /// Returns the revision of the oldest record that has not expired.
    pub(super) fn front_revision(&self) -> Option<u64> {
        (self.front < self.end).then(|| self.chunks.get(self.front).revision())
    }

    /// Whether some records of `revision` have expired, and others have not.
    pub(super) fn is_half_expired(&self, revision: u64) -> bool {
        self.expired_revision == revision && self.front_revision() == Some(revision)
    }

    /// Returns the positions of the records that have not expired.
    pub(super) fn positions(&self) -> std::ops::Range<u64> {
        self.front..self.end
    }

    /// Returns a record that has not expired.
    pub(super) fn record(&self, position: u64) -> &Record {
        assert!(self.positions().contains(&position), "record {position} has expired or does not exist");
        self.chunks.get(position)
    }

    /// Whether any records have left the history but have not expired, or new bounds have yet to reach all pins.
    #[inline]
    pub(super) fn has_compacted(&self) -> bool {
        let is_retaining = self.settled.is_some_and(|settled| settled.retained < settled.compacted);
        self.front < self.start || !self.pending.is_empty() || !self.released.is_empty() || is_retaining
    }

    /// Returns the number of compacted records that neither readers nor the snapshot at position `needed` hold, and
    /// whose revision is at most `applied`. Bounds that have yet to reach all pins count as one each.
    pub(super) fn backlog(&self, needed: u64, applied: u64) -> usize {
        let is_published = self.front_revision().is_some_and(|revision| revision <= applied);
        let released =
            if is_published { self.retained.min(self.start).min(needed).saturating_sub(self.front) } else { 0 };
        released as usize + self.pending.len()
    }

    /// Returns the memory of the compacted changes that readers hold.
    pub(super) fn retained_memory(&self) -> u64 {
        self.compacted_memory_from(self.retained)
    }

    /// Keeps the history's records for the snapshot view in `slot`, until it releases them.
    pub(super) fn keep_for(&self, slot: usize) {
        // The view's slot is published after this, with release ordering.
        self.shared.needed[slot].store(if self.bounds.is_some() { self.start } else { RELEASED }, Ordering::Relaxed);
    }

    /// Returns the memory of the compacted changes from `position` on.
    pub(super) fn compacted_memory_from(&self, position: u64) -> u64 {
        self.memory_between(position.clamp(self.front, self.start), self.start)
    }

    pub(crate) fn size(&self) -> HistorySize {
        self.size_between(self.start, self.end)
    }

    fn size_between(&self, from: u64, to: u64) -> HistorySize {
        let before = self.before(from);
        let after = self.before(to);
        HistorySize {
            changes: to - from,
            bytes: after.bytes - before.bytes,
            memory: after.memory - before.memory,
            key_bytes: after.key_bytes - before.key_bytes,
        }
    }

    /// Returns the bytes of the records.
    #[inline]
    pub(super) fn record_bytes(&self) -> usize {
        (self.end - self.front) as usize * size_of::<Record>()
    }

    /// Returns the bytes that are mapped for the records.
    pub(crate) fn mapped(&self) -> usize {
        self.heap.mapped()
    }

    pub(super) fn release_idle(&self) {
        self.heap.trim();
    }

    /// Returns the history's part of the state digest, which is 0 while history is off.
    pub(super) fn digest(&self) -> u64 {
        self.bounds.map_or(0, |bounds| {
            let hash = self.hash.wrapping_sub(self.hash_before(self.start));
            digest::hash([bounds.hash(), self.end - self.start, hash.into(), 0])
        })
    }

    /// Returns the revision of the history's newest change.
    pub(crate) fn last_revision(&self) -> Option<Index> {
        (self.start < self.end).then(|| Index(self.chunks.get(self.end - 1).revision()))
    }

    /// Returns the time of the history's last change below `revision`.
    pub(crate) fn seconds_before(&self, revision: Index) -> Option<u32> {
        let position = self.seek(revision);
        (position > self.start).then(|| self.chunks.get(position - 1).seconds())
    }

    /// Returns the revision of the history's last change at or below `revision`.
    pub(crate) fn last_revision_up_to(&self, revision: Index) -> Option<Index> {
        let position = self.seek(revision.next());
        (position > self.start).then(|| Index(self.chunks.get(position - 1).revision()))
    }

    /// Returns the first changed revision from which on the history is within `limit`. Returns `None` if even the last
    /// is not.
    pub(crate) fn first_revision_within(&self, limit: HistoryLimit) -> Option<Index> {
        let mut position = match limit {
            HistoryLimit::Bytes(bytes) => self.first_within(self.start, self.end, |size| size.bytes, bytes),
            HistoryLimit::Memory(bytes) => self.first_within(self.start, self.end, |size| size.memory, bytes),
            HistoryLimit::Measured(measure, bytes) => self.first_within(self.start, self.end, measure, bytes),
            HistoryLimit::Since(time) => {
                self.chunks.partition(self.start, self.end, |record| record.seconds() < seconds(time))
            }
        };
        if position > self.start {
            position = self.seek(Index(self.chunks.get(position - 1).revision() + 1));
        }
        (position < self.end).then(|| Index(self.chunks.get(position).revision()))
    }

    /// Returns the first position in `from..=end` from which the changes up to `end` measure at most `bytes`.
    fn first_within(&self, mut from: u64, end: u64, measure: fn(HistorySize) -> u64, bytes: u64) -> u64 {
        let mut to = end;
        while from < to {
            let middle = from.midpoint(to);
            (from, to) =
                if measure(self.size_between(middle, end)) > bytes { (middle + 1, to) } else { (from, middle) };
        }
        from
    }

    /// Returns the position of the history's first change at or above `revision`.
    fn seek(&self, revision: Index) -> u64 {
        self.chunks.partition(self.start, self.end, |record| record.revision() < revision.0)
    }

    fn memory_between(&self, from: u64, to: u64) -> u64 {
        self.before(to).memory - self.before(from).memory
    }

    /// Returns the totals of all changes before `position`.
    fn before(&self, position: u64) -> Totals {
        if position == self.end {
            return self.totals;
        }
        let record = self.chunks.get(position);
        let number = (position / CHUNK - self.chunks.first) as usize;
        let chunk = self.chunk_totals[number];
        let next = self.chunk_totals.get(number + 1).unwrap_or(&self.totals);
        let earlier = position % CHUNK;
        let records = CHUNK.min(earlier + self.end - position);
        let key_bytes = chunk.key_bytes + (next.key_bytes - chunk.key_bytes) * earlier / records;
        if let Ok(long) = self.long_totals.binary_search_by_key(&position, |(position, _)| *position) {
            return Totals { key_bytes, ..self.long_totals[long].1 };
        }
        Totals {
            bytes: chunk.bytes + u64::from(record.bytes_before.load(Ordering::Relaxed)),
            memory: chunk.memory + u64::from(record.memory_before.load(Ordering::Relaxed)),
            key_bytes,
        }
    }

    /// Returns the sum of the hashes of all changes before `position`.
    fn hash_before(&self, position: u64) -> u32 {
        match position == self.end {
            true => self.hash,
            false => self.chunks.get(position).hash_before.load(Ordering::Relaxed),
        }
    }
}
