//! Read buffers: blocks of a heap, in a few sizes and within a budget.

use std::fmt;
use std::ops::Deref;
use std::ptr::NonNull;

use super::heap::{Cache, Heap};
use crate::limits::POOL_CLASS_BYTES;

/// So many of the smaller sizes lie ready with a busy thread, three buffers of each: 240 KiB, so that the smallest pool serves many
/// threads.
const CLASSES_KEPT: usize = 2;

/// A budget of buffers. Clones share it.
#[derive(Clone)]
pub struct Pool {
    heap: Heap,
    budget: usize,
}

/// One thread's way to the buffers of a pool.
pub struct Buffers {
    cache: Cache,
    /// Of each of the smaller sizes the one that was given back last: the next one that is taken.
    last: [Option<Buffer>; CLASSES_KEPT],
    /// A buffer was taken since the last [`Buffers::settle`].
    was_used: bool,
}

/// A buffer with one owner, filled from the front. Its contents are `..len`. Any thread may drop it.
pub struct Buffer {
    block: NonNull<u8>,
    /// Of the block; 0 once it was given back.
    capacity: usize,
    len: usize,
    heap: Heap,
}

// SAFETY: the block is the buffer's alone, and not bound to a thread.
unsafe impl Send for Buffer {}
// SAFETY: a shared reference only reads.
unsafe impl Sync for Buffer {}

impl Pool {
    /// A pool of `bytes`.
    pub fn new(bytes: usize) -> Self {
        Self { heap: Heap::new(bytes), budget: bytes }
    }

    /// A way to its buffers for one more thread.
    pub fn buffers(&self) -> Buffers {
        Buffers { cache: self.heap.cache(), last: Default::default(), was_used: false }
    }

    /// Bytes of the buffers that are in use, or that a busy thread keeps for its next read.
    pub fn used(&self) -> usize {
        let levels = self.heap.levels();
        levels.given.saturating_sub(levels.depot)
    }

    /// Bytes that exist, in use or kept for reuse: never above the budget.
    pub fn allocated(&self) -> usize {
        self.heap.levels().given
    }

    /// Bytes that the system has given: those that exist, what lies around them in spans and mappings, and what lies idle.
    pub fn mapped(&self) -> usize {
        self.heap.levels().mapped
    }

    /// The bytes that this pool was made with.
    pub fn budget(&self) -> usize {
        self.budget
    }
}

impl Buffers {
    /// An empty buffer for at least `capacity_min` bytes. None: the budget is used up (come back when a buffer was
    /// dropped), or no class is that large.
    pub fn take(&mut self, capacity_min: usize) -> Option<Buffer> {
        self.was_used = true;
        let class = POOL_CLASS_BYTES.iter().position(|bytes| *bytes >= capacity_min)?;
        if let Some(mut buffer) = self.last.get_mut(class).and_then(Option::take) {
            buffer.len = 0;
            return Some(buffer);
        }
        let capacity = POOL_CLASS_BYTES[class];
        let block = self.cache.alloc(capacity).or_else(|| {
            // Free buffers of other sizes take up the budget.
            self.last = Default::default();
            self.cache.reclaim();
            self.cache.alloc(capacity)
        })?;
        Some(Buffer { block, capacity, len: 0, heap: self.cache.heap() })
    }

    /// Gives a buffer back, to be taken here again. Cheaper than dropping it.
    pub fn give(&mut self, buffer: Buffer) {
        let class = POOL_CLASS_BYTES[..CLASSES_KEPT].iter().position(|bytes| *bytes == buffer.capacity);
        let Some(class) = class.filter(|_| buffer.heap.has(&self.cache)) else { return };
        if let Some(before) = self.last[class].replace(buffer) {
            self.free(before);
        }
    }

    fn free(&mut self, mut buffer: Buffer) {
        // SAFETY: taken from this heap with this capacity; without one, the buffer gives nobody access to the block.
        unsafe { self.cache.free(buffer.block, std::mem::take(&mut buffer.capacity)) };
    }

    /// Keeps nothing: call it before this thread waits, so that others do not wait for what lies here.
    pub fn rest(&mut self) {
        for (class, bytes) in POOL_CLASS_BYTES[..CLASSES_KEPT].iter().enumerate() {
            if let Some(last) = self.last[class].take() {
                self.free(last);
            }
            self.cache.rest(*bytes);
        }
    }

    /// Call it about once a second: gives everything that is free back to the system if this thread took no buffer meanwhile.
    pub fn settle(&mut self) {
        if !std::mem::take(&mut self.was_used) {
            self.trim();
        }
    }

    /// Gives everything that is free back to the system.
    pub fn trim(&mut self) {
        self.last = Default::default();
        self.cache.trim();
    }
}

impl Buffer {
    /// How much it can hold.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// The unfilled rest. Holds left-overs of earlier use; say with [`Buffer::advance`] how much was written.
    pub fn spare_mut(&mut self) -> &mut [u8] {
        let len = self.len;
        &mut self.block_mut()[len..]
    }

    /// Counts `written` more bytes of the rest as contents.
    pub fn advance(&mut self, written: usize) {
        assert!(written <= self.capacity - self.len, "more was written than the buffer holds");
        self.len += written;
    }

    /// Appends as much of `bytes` as fits; how much did.
    pub fn fill(&mut self, bytes: &[u8]) -> usize {
        let count = bytes.len().min(self.capacity - self.len);
        self.spare_mut()[..count].copy_from_slice(&bytes[..count]);
        self.len += count;
        count
    }

    /// Forgets the first `count` bytes and moves the others to the front.
    pub fn consume(&mut self, count: usize) {
        let len = self.len;
        self.block_mut().copy_within(count..len, 0);
        self.len -= count;
    }

    fn block_mut(&mut self) -> &mut [u8] {
        // SAFETY: the block is ours alone and has so many bytes. All are initialised: the system gives zeroes, and whatever was
        // written since left bytes.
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
            // SAFETY: taken from this heap with this capacity, and nobody uses it any more.
            unsafe { self.heap.free(self.block, self.capacity) };
        }
    }
}
