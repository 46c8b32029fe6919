//! Atomics for the skip list: the standard library's, or loom's under `cfg(loom)`. The model checker therefore runs the shipped code.

#[cfg(not(loom))]
mod real {
    pub(in crate::kv) use std::sync::atomic::{fence, AtomicBool, AtomicPtr, AtomicU64, AtomicUsize, Ordering};
    pub(in crate::kv) use std::sync::Arc;

    pub(in crate::kv) const READERS: usize = crate::limits::READERS_MAX;
    pub(in crate::kv) const CLIENT_VIEWS: usize = crate::limits::VIEWS_MAX;
    /// Maximum number of views, including snapshot views.
    pub(in crate::kv) const VIEWS: usize = CLIENT_VIEWS + crate::limits::SNAPSHOT_VIEWS_MAX;
    /// Levels of the skip list. A quarter of each level's nodes also appear on the next level, so 16 levels are enough for 4^16 keys.
    pub(in crate::kv) const LEVELS: usize = 16;
    /// Nodes taller than this (one in sixteen) are added to the writer's search index (`Fingers`).
    pub(in crate::kv) const FINGER_HEIGHT: usize = 2;
    /// Records per chunk of the change log.
    pub(in crate::kv) const LOG_CHUNK: u64 = 1024;

    pub(in crate::kv) type Chunk<T> = crate::pool::Array<T>;

    /// The memory of the change log. It has a heap of its own, so that a compaction returns it to the system.
    pub(in crate::kv) struct ChunkHeap(crate::pool::Heap);

    impl Default for ChunkHeap {
        fn default() -> Self {
            Self(crate::pool::Heap::new(usize::MAX))
        }
    }

    impl ChunkHeap {
        pub(in crate::kv) fn chunk<T: Default>(&self, len: usize) -> Chunk<T> {
            Chunk::new(&self.0, len)
        }
        pub(in crate::kv) fn mapped(&self) -> usize {
            self.0.mapped()
        }
        pub(in crate::kv) fn trim(&self) {
            self.0.trim();
        }
    }

    /// A use-after-free check under loom. In normal builds it is a zero-sized no-op.
    pub(in crate::kv) struct Alive;

    impl Alive {
        pub(in crate::kv) fn new() -> Self {
            Self
        }
        #[inline(always)]
        pub(in crate::kv) fn read(&self) {}
        #[inline(always)]
        pub(in crate::kv) fn end(&self) {}
    }
}

#[cfg(loom)]
mod real {
    pub(in crate::kv) use loom::sync::atomic::{fence, AtomicBool, AtomicPtr, AtomicU64, AtomicUsize, Ordering};
    pub(in crate::kv) use loom::sync::Arc;

    pub(in crate::kv) const READERS: usize = 2;
    pub(in crate::kv) const CLIENT_VIEWS: usize = 1;
    pub(in crate::kv) const VIEWS: usize = 2;
    pub(in crate::kv) const LEVELS: usize = 2;
    pub(in crate::kv) const FINGER_HEIGHT: usize = 1;
    pub(in crate::kv) const LOG_CHUNK: u64 = 4;

    pub(in crate::kv) type Chunk<T> = Box<[T]>;

    #[derive(Default)]
    pub(in crate::kv) struct ChunkHeap;

    impl ChunkHeap {
        pub(in crate::kv) fn chunk<T: Default>(&self, len: usize) -> Chunk<T> {
            (0..len).map(|_| T::default()).collect()
        }
        pub(in crate::kv) fn mapped(&self) -> usize {
            0
        }
        pub(in crate::kv) fn trim(&self) {}
    }

    /// A use-after-free check. Accessing a node or version reads the cell, and freeing it writes the cell. Loom fails the model if the
    /// two race, and the assertion fails if the read comes after the write.
    pub(in crate::kv) struct Alive(loom::cell::UnsafeCell<bool>);

    impl Alive {
        pub(in crate::kv) fn new() -> Self {
            Self(loom::cell::UnsafeCell::new(true))
        }
        pub(in crate::kv) fn read(&self) {
            // SAFETY: loom's cell detects and reports a concurrent write.
            self.0.with(|alive| assert!(unsafe { *alive }, "read after free"));
        }
        pub(in crate::kv) fn end(&self) {
            // SAFETY: as above.
            self.0.with_mut(|alive| assert!(std::mem::replace(unsafe { &mut *alive }, false), "freed twice"));
        }
    }
}

pub(in crate::kv) use real::*;
