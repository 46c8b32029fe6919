//! A memory allocator with three levels and exact accounting for each:
//!
//! ```text
//!  1  Cache   per-owner magazines (stacks of free blocks), two per size    no atomics, no lock
//!  2  depot   exchanges full magazines for empty ones                      one compare-and-swap
//!  3  pages   slabs of blocks in spans mapped from the system              a mutex, rarely taken
//! ```
//!
//! A [`Heap`] allocates raw blocks of any size, for the skip list's nodes and versions. A [`Pool`] is a heap with a budget that allocates
//! read buffers in a few sizes. When a pool is exhausted, allocation fails and the caller leaves the socket unread.
//! A [`CowVec`] owns a block of a [`CountedHeap`], and is the safe way to keep other state in a heap.
//!
//! A growing heap uses spans that a background thread has pre-faulted ([`keep_span_ahead`]). An owner that can move its
//! blocks gets sparse spans back by *draining* them ([`Cache::begin_drain`]).
//!
//! The feature `global-memory` replaces all three levels with the global allocator. It exists for benchmark comparisons
//! (`bench/measure pool`) and is never shipped.

#[cfg(not(feature = "global-memory"))]
mod ahead;
mod array;
mod buffers;
#[cfg(not(feature = "global-memory"))]
mod class;
mod cow;
#[cfg(not(feature = "global-memory"))]
mod depot;
mod exhaustion;
#[cfg_attr(feature = "global-memory", path = "global_heap.rs")]
mod heap;
#[cfg(not(feature = "global-memory"))]
mod pages;
#[cfg(not(feature = "global-memory"))]
mod sync;
#[cfg_attr(feature = "global-memory", allow(dead_code, reason = "only the process's allocator maps memory then"))]
mod system;

#[cfg(not(feature = "global-memory"))]
pub use ahead::{SpansAhead, keep_span_ahead, spans_ahead};
pub use array::Array;
pub use buffers::{Buffer, Buffers, Pool};
pub use cow::{CountedHeap, CowVec};
pub use exhaustion::{Allocator, on_out_of_memory, out_of_memory};
pub use heap::{Cache, Heap, Levels, block_bytes, charged_bytes, mapped_for_states};

/// Size and alignment of a span, in bytes: one huge page.
pub const SPAN_BYTES: usize = 2 * 1024 * 1024;

/// The spans that are being drained, by address in ascending order.
#[derive(Debug, Default)]
pub struct DrainingSpans(Vec<usize>);

impl DrainingSpans {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the block should be moved. The block is not read.
    #[inline]
    pub fn contains<T>(&self, block: std::ptr::NonNull<T>) -> bool {
        self.position(block).is_some()
    }

    /// Removes the span of a freed block, after that span was unmapped. Its address can be mapped again.
    pub fn forget<T>(&mut self, block: std::ptr::NonNull<T>) {
        if let Some(position) = self.position(block) {
            self.0.remove(position);
        }
    }

    #[inline]
    fn position<T>(&self, block: std::ptr::NonNull<T>) -> Option<usize> {
        let span = if cfg!(feature = "global-memory") { 0 } else { block.addr().get() & !(SPAN_BYTES - 1) };
        self.0.binary_search(&span).ok()
    }
}

#[cfg(all(test, not(loom), not(feature = "global-memory")))]
mod heap_tests;
#[cfg(all(test, loom))]
mod loom_tests;
#[cfg(all(test, not(loom), not(feature = "global-memory")))]
mod tests;
