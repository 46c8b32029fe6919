//! Read buffers: heap blocks in a few sizes, allocated within a budget.
//!
//! The budget counts the buffers in use, not mapped memory. Otherwise a client could keep one small buffer busy in
//! every span, and no other client could get a larger one.

use std::fmt;
use std::ops::Deref;
use std::ptr::NonNull;

use super::heap::{Cache, Heap};
use crate::limits::POOL_CLASS_BYTES;

/// A busy thread caches buffers of this many of the smallest sizes. Three buffers of each size take 240 KiB in total, so even the smallest
/// pool can serve many threads.
const CLASSES_KEPT: usize = 2;

/// A pool of read buffers with a memory budget. Clones share the budget.
#[derive(Clone)]
pub struct Pool {
    heap: Heap,
    budget: usize,
}

/// One thread's handle for taking buffers from a pool.
pub struct Buffers {
    cache: Cache,
    /// For each of the small sizes, the buffer that was returned last. That buffer is reused first.
    last: [Option<Buffer>; CLASSES_KEPT],
    /// A buffer was taken since the last [`Buffers::settle`].
    was_used: bool,
}

/// A buffer with one owner, filled from the front. Its contents are `..len`. Any thread may drop it.
pub struct Buffer {
    block: NonNull<u8>,
    /// Size of the block, or 0 once the block has been freed.
    capacity: usize,
    len: usize,
    heap: Heap,
}

// SAFETY: the buffer owns the block exclusively, and the block is not bound to a thread.
unsafe impl Send for Buffer {}
// SAFETY: a shared reference only reads.
unsafe impl Sync for Buffer {}

impl Pool {
    pub fn new(bytes: usize) -> Self {
        Self { heap: Heap::new(bytes), budget: bytes }
    }

    /// Creates a handle for one more thread.
    pub fn buffers(&self) -> Buffers {
        Buffers { cache: self.heap.cache(), last: Default::default(), was_used: false }
    }

    /// Returns the bytes of buffers that are in use or that a busy thread caches for its next read.
    pub fn used(&self) -> usize {
        let levels = self.heap.levels();
        levels.given.saturating_sub(levels.depot)
    }

    /// Returns the bytes of all buffers, in use or kept for reuse. This never exceeds the budget.
    pub fn allocated(&self) -> usize {
        self.heap.levels().given
    }

    /// Returns the bytes mapped from the system: all buffers, the unused parts of their spans and mappings, and idle memory.
    pub fn mapped(&self) -> usize {
        self.heap.levels().mapped
    }

    /// Returns the pool's budget, in bytes.
    pub fn budget(&self) -> usize {
        self.budget
    }
}

impl Buffers {
    /// Returns the capacity of the buffer that [`Buffers::take`] returns for `capacity_min` bytes.
    #[inline]
    pub fn capacity_for(capacity_min: usize) -> usize {
        POOL_CLASS_BYTES
            .into_iter()
            .find(|bytes| *bytes >= capacity_min)
            .unwrap_or(capacity_min.next_multiple_of(POOL_CLASS_BYTES[1]))
    }

    /// Returns an empty buffer of at least `capacity_min` bytes. Returns `None` if the budget is used up
    /// (retry after a buffer is dropped).
    pub fn take(&mut self, capacity_min: usize) -> Option<Buffer> {
        self.was_used = true;
        let class = POOL_CLASS_BYTES.iter().position(|bytes| *bytes >= capacity_min);
        if let Some(mut buffer) = class.and_then(|class| self.last.get_mut(class)?.take()) {
            buffer.len = 0;
            return Some(buffer);
        }
        let capacity = Buffers::capacity_for(capacity_min);
        let block = self.cache.alloc(capacity).or_else(|| {
            // Free buffers of other sizes take up the budget.
            self.last = Default::default();
            self.cache.reclaim();
            self.cache.alloc(capacity)
        })?;
        Some(Buffer { block, capacity, len: 0, heap: self.cache.heap() })
    }

    /// Gives a buffer back, so that this thread can reuse it. This is cheaper than dropping the buffer.
    pub fn give(&mut self, buffer: Buffer) {
        let class = POOL_CLASS_BYTES[..CLASSES_KEPT].iter().position(|bytes| *bytes == buffer.capacity);
        let Some(class) = class.filter(|_| buffer.heap.has(&self.cache)) else { return };
        if let Some(before) = self.last[class].replace(buffer) {
            self.free(before);
        }
    }

    fn free(&mut self, mut buffer: Buffer) {
        // SAFETY: the block came from this heap with this capacity. With its capacity set to 0, the buffer gives no access to the block.
        unsafe { self.cache.free(buffer.block, std::mem::take(&mut buffer.capacity)) };
    }

    /// Releases all cached buffers to the pool. Call this before the thread sleeps, so that other threads do not wait for them.
    pub fn rest(&mut self) {
        for (class, bytes) in POOL_CLASS_BYTES[..CLASSES_KEPT].iter().enumerate() {
            if let Some(last) = self.last[class].take() {
                self.free(last);
            }
            self.cache.rest(*bytes);
        }
    }

    /// Returns all free memory to the system if this thread took no buffer since the last call. Call this about once a second.
    pub fn settle(&mut self) {
        if !std::mem::take(&mut self.was_used) {
            self.trim();
        }
    }

    /// Returns all free memory to the system.
    pub fn trim(&mut self) {
        self.last = Default::default();
        self.cache.trim();
    }
}

impl Buffer {
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Returns the unfilled part, which may contain old data. Call [`Buffer::advance`] after writing to it.
    pub fn spare_mut(&mut self) -> &mut [u8] {
        let len = self.len;
        &mut self.block_mut()[len..]
    }

    /// Extends the contents by `written` bytes of the unfilled part.
    pub fn advance(&mut self, written: usize) {
        assert!(written <= self.capacity - self.len, "more was written than the buffer holds");
        self.len += written;
    }

    /// Appends as much of `bytes` as fits, and returns the number of bytes appended.
    pub fn fill(&mut self, bytes: &[u8]) -> usize {
        let count = bytes.len().min(self.capacity - self.len);
        self.spare_mut()[..count].copy_from_slice(&bytes[..count]);
        self.len += count;
        count
    }

    /// Discards the first `count` bytes and moves the rest to the front.
    pub fn consume(&mut self, count: usize) {
        let len = self.len;
        self.block_mut().copy_within(count..len, 0);
        self.len -= count;
    }

    fn block_mut(&mut self) -> &mut [u8] {
        // SAFETY: we own the block exclusively and it has `capacity` bytes. All are initialised: the system maps zeroes, and every write
        // since then stored initialised bytes.
        unsafe { NonNull::slice_from_raw_parts(self.block, self.capacity).as_mut() }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: as in `block_mut`; `len` is at most the capacity.
        unsafe { NonNull::slice_from_raw_parts(self.block, self.len).as_ref() }
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Buffer({} of {})", self.len, self.capacity)
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if self.capacity > 0 {
            // SAFETY: the block came from this heap with this capacity, and is no longer used.
            unsafe { self.heap.free(self.block, self.capacity) };
        }
    }
}
