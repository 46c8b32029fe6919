//! Memory for nodes and versions. Each list has its own heap (module `pool`), which uses huge pages once it has grown. A search touches
//! one node per step, and with 4 KiB pages nearly every step would miss the TLB as well as the cache.
//!
//! Under loom, blocks come from loom's allocator and are not freed before the end, so that a read after free trips the block's guard
//! instead of reading arbitrary memory.

use std::alloc::Layout;
#[cfg(loom)]
use std::alloc::handle_alloc_error;
use std::ptr::NonNull;

#[cfg(loom)]
use loom::alloc::{alloc, dealloc};

#[cfg(not(loom))]
use super::node::{CACHE_LINE, prefetch};
#[cfg(not(loom))]
use base::pool::{Cache, DrainingSpans, Heap, out_of_memory};

/// Bytes of the next free block that are prefetched. The hardware prefetcher handles the rest.
#[cfg(not(loom))]
const FETCHED_BYTES_MAX: usize = 512;
/// A heap that has mapped no more than this many bytes is trimmed only on request.
#[cfg(not(loom))]
const TRIM_MAPPED_MIN: usize = 8 * 1024 * 1024;

#[cfg(not(loom))]
pub(super) struct Blocks {
    cache: Cache,
    /// Trimming is considered when the allocated bytes fall to this value.
    trim_at: usize,
    draining: DrainingSpans,
}

#[cfg(not(loom))]
impl Blocks {
    pub(super) fn new() -> Self {
        Self { cache: Heap::new(usize::MAX).cache(), trim_at: 0, draining: DrainingSpans::default() }
    }

    /// Allocates a block. The heap has no limit of its own: the replica keeps it within the node's memory (C-95).
    pub(super) fn take(&mut self, layout: Layout) -> NonNull<u8> {
        assert!(layout.align() <= 8, "blocks lie at multiples of 8");
        if !self.draining.is_empty() {
            return self.cache.alloc_uncached(layout.size()).unwrap_or_else(|| out_of_memory(layout));
        }
        let block = self.cache.alloc(layout.size()).unwrap_or_else(|| out_of_memory(layout));
        // A free block is not in the CPU cache, and the next write would stall on each of its cache lines.
        if let Some(next) = self.cache.upcoming(layout.size()) {
            let lines = layout.size().min(FETCHED_BYTES_MAX).div_ceil(CACHE_LINE);
            (0..lines).for_each(|line| prefetch(next.as_ptr().wrapping_add(line * CACHE_LINE).cast()));
        }
        block
    }

    /// # Safety
    /// `block` came from [`Blocks::take`] with this layout and is no longer used.
    pub(super) unsafe fn give(&mut self, block: NonNull<u8>, layout: Layout) {
        if self.draining.is_empty() {
            // SAFETY: guaranteed by the caller. All blocks of a list come from the same heap.
            return unsafe { self.cache.free(block, layout.size()) };
        }
        let mapped = self.mapped();
        // SAFETY: as above.
        unsafe { self.cache.free_uncached(block, layout.size()) };
        if self.mapped() < mapped {
            self.draining.forget(block);
        }
    }

    pub(super) fn mapped(&self) -> usize {
        self.cache.mapped()
    }

    /// See [`Heap::untouched`].
    pub(super) fn untouched(&self) -> usize {
        self.cache.heap().untouched()
    }

    /// Returns all idle memory to the system.
    pub(super) fn release_idle(&mut self) {
        self.cache.trim();
    }

    /// Stops allocating in sparse spans (see [`Cache::begin_drain`]). Returns whether there are any.
    pub(super) fn begin_drain(&mut self, unused_bytes: usize, free_bytes: usize) -> bool {
        self.draining = self.cache.begin_drain(unused_bytes, free_bytes);
        !self.draining.is_empty()
    }

    /// Whether the block should be moved. The block is not read.
    #[inline]
    pub(super) fn is_draining<T>(&self, block: NonNull<T>) -> bool {
        self.draining.contains(block)
    }

    pub(super) fn end_drain(&mut self) {
        self.draining = DrainingSpans::default();
        self.cache.end_drain();
    }

    /// Returns cached blocks to their spans whenever the allocated size, `bytes`, has halved. Otherwise a single cached
    /// block could keep a whole span mapped.
    pub(super) fn trim(&mut self, bytes: usize) {
        self.trim_at = self.trim_at.max(bytes / 2);
        if bytes <= self.trim_at {
            self.trim_at = bytes / 2;
            if self.cache.mapped() > TRIM_MAPPED_MIN {
                self.cache.trim();
            }
        }
    }
}

#[cfg(loom)]
#[derive(Default)]
pub(super) struct Blocks {
    freed: Vec<(NonNull<u8>, Layout)>,
    /// All blocks are to be moved.
    is_draining: bool,
}

#[cfg(loom)]
impl Blocks {
    pub(super) fn new() -> Self {
        Self::default()
    }

    pub(super) fn take(&mut self, layout: Layout) -> NonNull<u8> {
        // SAFETY: the layout has a header in it, so its size is not 0.
        NonNull::new(unsafe { alloc(layout) }).unwrap_or_else(|| handle_alloc_error(layout))
    }

    /// # Safety
    /// Same requirements as the heap-backed `give`.
    pub(super) unsafe fn give(&mut self, block: NonNull<u8>, layout: Layout) {
        self.freed.push((block, layout));
    }

    pub(super) fn trim(&mut self, _bytes: usize) {}

    pub(super) fn mapped(&self) -> usize {
        0
    }

    pub(super) fn untouched(&self) -> usize {
        0
    }

    pub(super) fn release_idle(&mut self) {}

    pub(super) fn begin_drain(&mut self, _unused_bytes: usize, _free_bytes: usize) -> bool {
        self.is_draining = true;
        true
    }

    pub(super) fn is_draining<T>(&self, _block: NonNull<T>) -> bool {
        self.is_draining
    }

    pub(super) fn end_drain(&mut self) {
        self.is_draining = false;
    }
}

#[cfg(loom)]
impl Drop for Blocks {
    fn drop(&mut self) {
        for (block, layout) in self.freed.drain(..) {
            // SAFETY: each block was passed to `give`, and is freed only once.
            unsafe { dealloc(block.as_ptr(), layout) };
        }
    }
}
