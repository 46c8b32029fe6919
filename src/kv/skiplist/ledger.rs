//! The uses of the list's memory, and the limits on what readers may hold of it (C-94, C-97).

use super::Writer;
use super::change_log::RECORD_BYTES;
use super::defragment::Cycle;
use super::node::{TOMBSTONE_BYTES, blocks_bytes_max};
use crate::sync::Ordering;
use crate::{ReaderLimits, StoreMemory, ViewCounts};

/// The memory that the removal of a key takes until it is freed: a tombstone, and a record in the change log or in a
/// queue.
pub(crate) const REMOVAL_BYTES: u64 = TOMBSTONE_BYTES as u64 + RECORD_BYTES;

/// Returns the most memory that one write takes: a node, a version, and a record in the change log or in a queue. The
/// node is charged at its greatest height, which on average also pays for the fingers.
pub fn write_bytes_max(key_bytes: usize, value_bytes: usize) -> u64 {
    blocks_bytes_max(key_bytes, value_bytes) as u64 + RECORD_BYTES
}

impl Writer {
    /// Returns the list's share of the store's memory.
    pub(crate) fn memory(&self) -> StoreMemory {
        let log = StoreMemory::beyond_blocks(self.log.mapped(), self.log.record_bytes(), || 0);
        self.memory_of_nodes() + self.memory_of_fingers() + log
    }

    /// Returns the memory of the nodes and versions, and of the records and queues that refer to them.
    pub(crate) fn memory_of_nodes(&self) -> StoreMemory {
        let live = self.memory.live();
        let old = (self.bytes() - live.bytes) as u64;
        let history = self.log.size().memory.min(old);
        let moved = self.cycle.as_ref().map_or(0, Cycle::bytes);
        let queues = self.superseded.bytes() + self.retired.bytes() + self.views.list_bytes() + moved;
        let blocks = StoreMemory {
            keys: live.plain_bytes as u64,
            overhead: (live.bytes - live.plain_bytes) as u64,
            history,
            held: old - history + queues as u64,
            ..StoreMemory::default()
        };
        let heap = &self.memory.blocks;
        blocks + StoreMemory::beyond_blocks(heap.mapped(), self.memory.bytes(), || heap.untouched())
    }

    pub(crate) fn memory_of_fingers(&self) -> StoreMemory {
        self.fingers.memory()
    }

    /// Returns the bytes that the list's heaps have mapped.
    pub(crate) fn mapped(&self) -> u64 {
        (self.memory.blocks.mapped() + self.log.mapped() + self.fingers.mapped()) as u64
    }

    /// Returns cached blocks and idle spans to the system.
    pub(crate) fn release_idle(&mut self) {
        self.memory.blocks.release_idle();
        self.fingers.release_idle();
        self.log.release_idle();
    }

    pub(crate) fn view_counts(&self) -> ViewCounts {
        let counts = self.views.counts();
        ViewCounts { held_bytes: counts.held_bytes + self.changes_held_by_snapshots(), ..counts }
    }

    pub(crate) fn can_free(&self) -> bool {
        self.backlog() > 0 || self.views.any_closing() || self.log.retained_memory() > self.held_memory_max
    }

    /// Returns the bytes that snapshot views retain.
    pub(crate) fn snapshot_held_bytes(&self) -> u64 {
        self.views.snapshot_held_bytes() as u64 + self.changes_held_by_snapshots()
    }

    pub(crate) fn client_held_bytes(&self) -> u64 {
        self.views.counts().held_bytes - self.views.snapshot_held_bytes() as u64
    }

    pub(crate) fn limit_readers(&mut self, limits: ReaderLimits) {
        (self.held_memory_max, self.unseen) = (limits.held_bytes, limits.unseen.0);
        self.views.limit_clients(&self.shared.views, limits.view_bytes, self.epoch);
        // Readers load this cache line for every pin, so it is written only when the flag changes.
        if self.shared.is_snapshot_urgent.load(Ordering::Relaxed) != limits.is_snapshot_urgent {
            self.shared.is_snapshot_urgent.store(limits.is_snapshot_urgent, Ordering::Relaxed);
        }
    }

    fn changes_held_by_snapshots(&self) -> u64 {
        self.log.compacted_memory_from(self.needed_by_snapshots())
    }
}
