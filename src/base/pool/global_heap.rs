//! A replacement for the heap in benchmark builds (feature `global-memory`). Every block is allocated and freed directly with the global
//! allocator, on the calling thread.

use std::alloc::{Layout, alloc, alloc_zeroed, dealloc};
use std::ptr::NonNull;

use super::DrainingSpans;

/// Blocks of at least this size are zeroed, like mapped memory, because read buffers expose their unfilled part as a byte slice.
const ZEROED_BYTES_MIN: usize = crate::limits::POOL_CLASS_BYTES[0];

/// A stand-in for the heap that uses the global allocator.
#[derive(Clone, Debug)]
pub struct Heap;

/// A stand-in for the cache that uses the global allocator.
pub struct Cache;

/// Memory use by level. Always zero, because the global allocator does not report it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Levels {
    /// Memory mapped from the system.
    pub mapped: usize,
    /// Blocks in use.
    pub given: usize,
    /// Free blocks kept for reuse.
    pub depot: usize,
}

impl Heap {
    /// Creates a heap. The limit is ignored.
    pub fn new(_limit: usize) -> Self {
        Self
    }

    pub fn cache(&self) -> Cache {
        Cache
    }

    /// Returns zeroes, because the memory use is unknown.
    pub fn levels(&self) -> Levels {
        Levels::default()
    }

    /// Returns 0, because the mapped size is unknown.
    pub fn mapped(&self) -> usize {
        0
    }

    /// Does nothing, because no memory is idle.
    pub fn trim(&self) {}

    pub fn untouched(&self) -> usize {
        0
    }

    /// Always true, so that the sanitizer sees every block being moved.
    pub(super) fn begin_drain(&self, _unused_bytes: usize, _free_bytes: usize) -> bool {
        true
    }

    pub(super) fn end_drain(&self) {}

    /// # Safety
    /// There are no requirements, because the block is not read.
    pub(super) unsafe fn is_draining(&self, _block: NonNull<u8>, _bytes: usize) -> bool {
        true
    }

    pub(super) fn alloc(&self, bytes: usize) -> Option<NonNull<u8>> {
        Cache.alloc(bytes)
    }

    /// # Safety
    /// As for [`Cache::free`].
    pub(super) unsafe fn free(&self, block: NonNull<u8>, bytes: usize) {
        // SAFETY: guaranteed by the caller.
        unsafe { dealloc(block.as_ptr(), layout(bytes)) }
    }

    /// Always true, because there is only one allocator.
    pub(super) fn has(&self, _cache: &Cache) -> bool {
        true
    }
}

impl Cache {
    /// Always `None`, because the global allocator does not reveal its next block.
    pub fn upcoming(&self, _bytes: usize) -> Option<NonNull<u8>> {
        None
    }

    /// Allocates a block of at least `bytes`, aligned to 8. Returns `None` if the system is out of memory.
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

    /// Frees a block.
    ///
    /// # Safety
    /// The block came from [`Cache::alloc`] with the same `bytes`, and is not used now or later.
    #[inline]
    pub unsafe fn free(&mut self, block: NonNull<u8>, bytes: usize) {
        // SAFETY: guaranteed by the caller.
        unsafe { dealloc(block.as_ptr(), layout(bytes)) }
    }

    /// Returns 0, because the mapped size is unknown.
    pub fn mapped(&self) -> usize {
        0
    }

    /// Returns one span at address 0 that stands for all memory, so that the sanitizer sees every block being moved.
    pub fn begin_drain(&mut self, _unused_bytes: usize, _free_bytes: usize) -> DrainingSpans {
        DrainingSpans(vec![0])
    }

    pub fn end_drain(&mut self) -> usize {
        0
    }

    pub fn alloc_uncached(&mut self, bytes: usize) -> Option<NonNull<u8>> {
        self.alloc(bytes)
    }

    /// # Safety
    /// As for [`Cache::free`].
    pub unsafe fn free_uncached(&mut self, block: NonNull<u8>, bytes: usize) {
        // SAFETY: guaranteed by the caller.
        unsafe { self.free(block, bytes) }
    }

    pub fn heap(&self) -> Heap {
        Heap
    }

    /// Does nothing, because no blocks are cached.
    pub(super) fn rest(&mut self, _bytes: usize) {}

    /// Does nothing, because no blocks are cached.
    pub(super) fn reclaim(&mut self) {}

    /// Does nothing, because no blocks are cached.
    pub fn trim(&mut self) {}
}

/// Returns the requested size, because the global allocator does not report its overhead.
pub fn block_bytes(bytes: usize) -> usize {
    bytes
}

/// Returns the requested size, as [`block_bytes`] does.
pub const fn charged_bytes(bytes: usize) -> usize {
    bytes
}

/// Returns 0, because the mapped size is unknown.
pub fn mapped_for_states() -> usize {
    0
}

#[inline]
fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes.max(1), 8).expect("no block is near the address space")
}
