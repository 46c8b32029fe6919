//! Memory in three levels, with an exact account of each:
//!
//! ```text
//!  1  Cache   its owner's magazines of free blocks, two for each size    no atomics, no lock
//!  2  depot   full magazines for empty ones                              one exchange
//!  3  pages   slabs of blocks in spans from the system                   a mutex, seldom
//! ```
//!
//! A [`Heap`] gives raw blocks of any size: the skip list's nodes and versions. A [`Pool`] is a heap with a budget that gives
//! read buffers of a few sizes. A pool that is exhausted says so, and its caller leaves the socket unread.
//!
//! A growing heap takes spans that a thread of the server has touched before ([`keep_spans_ahead`]).
//!
//! The feature `global-memory` makes a build for comparisons, never shipped: every block of all levels is then one of the
//! global allocator (`tools/long pool`).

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
