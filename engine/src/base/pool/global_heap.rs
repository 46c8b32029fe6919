//! In the place of a heap in a build for comparisons (feature `global-memory`): every block is one of the global allocator,
//! on the thread that takes it and the one that frees it, with nothing in between.

use std::alloc::{alloc, alloc_zeroed, dealloc, Layout};
use std::ptr::NonNull;

/// From here on blocks are zeroed, as those of the system are: read buffers show their rest as bytes.
const ZEROED_BYTES_MIN: usize = crate::limits::POOL_CLASS_BYTES[0];

/// Stands for the global allocator.
#[derive(Clone, Debug)]
pub struct Heap;

/// A way to it.
pub struct Cache;

/// Bytes by level: unknown.
#[derive(Clone, Copy, Debug, Default)]
pub struct Levels {
    /// What the system has given.
    pub mapped: usize,
    /// Blocks in use.
    pub given: usize,
    /// Blocks that lie ready.
    pub depot: usize,
}

impl Heap {
    /// No limit is kept.
    pub fn new(_limit: usize) -> Self {
        Self
    }

    /// A way to it, for one more thread.
    pub fn cache(&self) -> Cache {
        Cache
    }

    /// Unknown.
    pub fn levels(&self) -> Levels {
        Levels::default()
    }

    /// # Safety
    /// As for [`Cache::free`].
    pub(super) unsafe fn free(&self, block: NonNull<u8>, bytes: usize) {
        // SAFETY: the caller's promise.
        unsafe { dealloc(block.as_ptr(), layout(bytes)) }
    }

    /// There is one allocator.
    pub(super) fn has(&self, _cache: &Cache) -> bool {
        true
    }
}

impl Cache {
    /// The allocator does not tell.
    pub fn upcoming(&self, _bytes: usize) -> Option<NonNull<u8>> {
        None
    }

    /// A block of at least `bytes`, at a multiple of 8. None: there is no memory.
    #[inline]
    pub fn alloc(&mut self, bytes: usize) -> Option<NonNull<u8>> {
        // SAFETY: the layout is not empty.
        NonNull::new(unsafe {
            match bytes < ZEROED_BYTES_MIN {
                true => alloc(layout(bytes)),
                false => alloc_zeroed(layout(bytes)),
            }
        })
    }

    /// Gives a block back.
    ///
    /// # Safety
    /// It came from [`Cache::alloc`] for as many `bytes`, and nobody uses it now or later.
    #[inline]
    pub unsafe fn free(&mut self, block: NonNull<u8>, bytes: usize) {
        // SAFETY: the caller's promise.
        unsafe { dealloc(block.as_ptr(), layout(bytes)) }
    }

    /// Unknown.
    pub fn mapped(&self) -> usize {
        0
    }

    pub(super) fn heap(&self) -> Heap {
        Heap
    }

    /// Nothing lies here.
    pub(super) fn rest(&mut self, _bytes: usize) {}

    /// Nothing lies here.
    pub(super) fn reclaim(&mut self) {}

    /// Nothing lies here.
    pub fn trim(&mut self) {}
}

/// What was asked for: the allocator does not tell what it adds.
pub fn block_bytes(bytes: usize) -> usize {
    bytes
}

#[inline]
fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes.max(1), 8).expect("no block is near the address space")
}
