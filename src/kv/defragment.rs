//! Defragmentation of the store's heaps (C-96, C-186).
//!
//! A *cycle* drains the sparsest spans of one heap (`pool/pages/drain.rs`), whose owner moves its blocks out of them.
//! One cycle may free nothing, because its copies may fill a new span. While no entries are applied and no view is
//! open, repeated cycles come to an end, and less than a span is then unused. The exception is the change log, whose
//! chunks are not moved, because a compaction frees them in the order of their age.

use std::cmp::Reverse;

use base::pool::SPAN_BYTES;

use super::Store;
use super::table::Movable;

/// The memory that entries must leave free for moves. Cycles would end with one span, but need many more passes.
pub const MOVE_RESERVE_BYTES: u64 = 2 * SPAN_BYTES as u64;

/// The state of the defragmentation outside the skip list.
#[derive(Default)]
pub(super) struct Defragmentation {
    /// The number of cycles that were asked for.
    cycles: usize,
    is_moving_tables: bool,
}

/// The heaps whose blocks can be moved, by their owners.
#[derive(Clone, Copy)]
enum Owner {
    List,
    Fingers,
    Tables,
}

impl Store {
    /// Begins a cycle that empties the sparsest spans, until about `unused_bytes` are recovered. Its moves map at most
    /// `free_bytes`, or one span if that is more. Returns false if no span is sparse, or if those that are belong to
    /// a snapshot's sessions. A short cycle has already ended when this returns.
    pub fn begin_defragmenting(&mut self, unused_bytes: u64, free_bytes: u64) -> bool {
        assert!(!self.is_defragmenting(), "one cycle at a time");
        let mut owners = [
            (Owner::List, self.list.memory_of_nodes().unused),
            (Owner::Fingers, self.list.memory_of_fingers().unused),
            (Owner::Tables, self.memory_of_tables().unused),
        ];
        // Heaps with equal waste take turns.
        let turn = self.defragmentation.cycles % owners.len();
        self.defragmentation.cycles += 1;
        owners.rotate_left(turn);
        owners.sort_by_key(|(_, unused)| Reverse(*unused));

        let clamp = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let unused_bytes = clamp(unused_bytes);
        owners.into_iter().any(|(owner, _)| match owner {
            Owner::List => self.list.begin_defragmenting(unused_bytes, clamp(free_bytes)),
            // The fingers are moved in one step, so their cycle is kept short.
            Owner::Fingers => self.list.defragment_fingers(unused_bytes, clamp(free_bytes.min(MOVE_RESERVE_BYTES))),
            Owner::Tables => self.begin_moving_tables(unused_bytes, clamp(free_bytes)),
        })
    }

    pub fn is_defragmenting(&self) -> bool {
        self.defragmentation.is_moving_tables || self.list.is_defragmenting()
    }

    /// Continues the cycle, for about `steps` visited keys, changes or rows. Unless `may_move`, only finishes what has
    /// been begun.
    pub fn defragment(&mut self, mut steps: usize, may_move: bool) {
        self.list.defragment(steps, may_move);
        if !self.defragmentation.is_moving_tables {
            return;
        }
        let must_stop = !may_move || self.sessions.is_captured();
        if must_stop || self.tables().all(|table| table.move_rows(&mut steps)) {
            self.stop_moving_tables();
        }
    }

    pub(super) fn stop_moving_tables(&mut self) {
        self.defragmentation.is_moving_tables = false;
        self.table_heap.end_drain();
    }

    fn begin_moving_tables(&mut self, unused_bytes: usize, free_bytes: usize) -> bool {
        // A snapshot would keep the originals of what it shares.
        if self.sessions.is_captured() || !self.table_heap.begin_drain(unused_bytes, free_bytes) {
            return false;
        }
        self.tables().for_each(|table| table.begin_moves());
        self.defragmentation.is_moving_tables = true;
        true
    }

    fn tables(&mut self) -> impl Iterator<Item = &mut dyn Movable> {
        self.expiries.tables().into_iter().chain(self.sessions.tables())
    }
}
