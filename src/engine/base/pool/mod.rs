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
//!
//! A growing heap uses spans that a background thread has pre-faulted ([`keep_spans_ahead`]).
//!
//! The feature `global-memory` replaces all three levels with the global allocator. It exists for benchmark comparisons (`.ci/long
//! pool`) and is never shipped.

#[cfg(not(feature = "global-memory"))]
mod ahead;
mod buffers;
#[cfg(not(feature = "global-memory"))]
mod class;
#[cfg(not(feature = "global-memory"))]
mod depot;
#[cfg_attr(feature = "global-memory", path = "global_heap.rs")]
mod heap;
#[cfg(not(feature = "global-memory"))]
mod pages;
#[cfg(not(feature = "global-memory"))]
mod sync;
#[cfg(not(feature = "global-memory"))]
mod system;

#[cfg(not(feature = "global-memory"))]
pub use ahead::{keep_spans_ahead, spans_ahead, SpansAhead};
pub use buffers::{Buffer, Buffers, Pool};
pub use heap::{block_bytes, Cache, Heap, Levels};

#[cfg(all(test, not(loom), not(feature = "global-memory")))]
mod heap_tests;
#[cfg(all(test, loom))]
mod loom_tests;
#[cfg(all(test, not(loom), not(feature = "global-memory")))]
mod tests;
