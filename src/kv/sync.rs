//! Atomics for the skip list: the standard library's, or loom's under `cfg(loom)`. The model checker therefore runs the shipped code.

#[cfg(not(loom))]
mod real {
    pub(crate) use std::sync::Arc;
    pub(crate) use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, AtomicUsize, Ordering, fence};

    pub(crate) const READERS: usize = crate::limits::READERS_MAX;
    pub(crate) const CLIENT_VIEWS: usize = crate::limits::VIEWS_MAX;
    /// Maximum number of views, including snapshot views.
    pub(crate) const VIEWS: usize = CLIENT_VIEWS + crate::limits::SNAPSHOT_VIEWS_MAX;
    /// Levels of the skip list. A quarter of each level's nodes also appear on the next level, so 16 levels are enough for 4^16 keys.
    pub(crate) const LEVELS: usize = 16;
    /// Nodes taller than this (one in sixteen) are added to the writer's search index (`Fingers`).
    pub(crate) const FINGER_HEIGHT: usize = 2;
    /// Records per chunk of the change log.
    pub(crate) const LOG_CHUNK: u64 = 1024;

    pub(crate) type Chunk<T> = base::pool::Array<T>;

    /// The memory of the change log. It has a heap of its own, so that a compaction returns it to the system.
    pub(crate) struct ChunkHeap(base::pool::Heap);

    impl Default for ChunkHeap {
        fn default() -> Self {
            Self(base::pool::Heap::new(usize::MAX))
        }
    }

    impl ChunkHeap {
        pub(crate) fn chunk<T: Default>(&self, len: usize) -> Chunk<T> {
            Chunk::new(&self.0, len)
        }
        pub(crate) fn mapped(&self) -> usize {
            self.0.mapped()
        }
        pub(crate) fn trim(&self) {
            self.0.trim();
        }
    }

    /// A use-after-free check under loom. In normal builds it is a zero-sized no-op.
    pub(crate) struct Alive;

    impl Alive {
        pub(crate) fn new() -> Self {
            Self
        }
        #[inline(always)]
        pub(crate) fn read(&self) {}
        #[inline(always)]
        pub(crate) fn end(&self) {}
    }
}

#[cfg(loom)]
mod real {
    pub(crate) use loom::sync::Arc;
    pub(crate) use loom::sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, AtomicUsize, Ordering, fence};

    pub(crate) const READERS: usize = 2;
    pub(crate) const CLIENT_VIEWS: usize = 1;
    pub(crate) const VIEWS: usize = 2;
    pub(crate) const LEVELS: usize = 2;
    pub(crate) const FINGER_HEIGHT: usize = 1;
    pub(crate) const LOG_CHUNK: u64 = 4;

    pub(crate) type Chunk<T> = Box<[T]>;

    #[derive(Default)]
    pub(crate) struct ChunkHeap;

    impl ChunkHeap {
        pub(crate) fn chunk<T: Default>(&self, len: usize) -> Chunk<T> {
            (0..len).map(|_| T::default()).collect()
        }
        pub(crate) fn mapped(&self) -> usize {
            0
        }
        pub(crate) fn trim(&self) {}
    }

    /// A use-after-free check. Accessing a node or version reads the cell, and freeing it writes the cell. Loom fails the model if the
    /// two race, and the assertion fails if the read comes after the write.
    pub(crate) struct Alive(loom::cell::UnsafeCell<bool>);

    impl Alive {
        pub(crate) fn new() -> Self {
            Self(loom::cell::UnsafeCell::new(true))
        }
        pub(crate) fn read(&self) {
            // SAFETY: loom's cell detects and reports a concurrent write.
            self.0.with(|alive| assert!(unsafe { *alive }, "read after free"));
        }
        pub(crate) fn end(&self) {
            // SAFETY: as above.
            self.0.with_mut(|alive| assert!(std::mem::replace(unsafe { &mut *alive }, false), "freed twice"));
        }
    }
}

pub(crate) use real::*;
