//! A boxed slice in a heap's block, for memory that must return to the system when it is freed.

use std::alloc::Layout;
use std::ops::Deref;
use std::ptr::NonNull;

use super::{Heap, out_of_memory};

/// A slice that owns its block. Any thread may drop it.
pub struct Array<T> {
    items: NonNull<[T]>,
    heap: Heap,
}

// SAFETY: the array owns its items, as a box does.
unsafe impl<T: Send> Send for Array<T> {}
// SAFETY: a shared reference gives only shared access to the items.
unsafe impl<T: Sync> Sync for Array<T> {}

impl<T: Default> Array<T> {
    /// Allocates `len` default items.
    pub fn new(heap: &Heap, len: usize) -> Self {
        const { assert!(align_of::<T>() <= 8 && !std::mem::needs_drop::<T>()) };
        let layout = Layout::array::<T>(len).expect("an array is far below isize::MAX");
        let first = heap.alloc(layout.size()).unwrap_or_else(|| out_of_memory(layout)).cast::<T>();
        for place in 0..len {
            // SAFETY: we own the block, which is aligned to 8 and large enough for `len` items.
            unsafe { first.add(place).write(T::default()) };
        }
        Self { items: NonNull::slice_from_raw_parts(first, len), heap: heap.clone() }
    }
}

impl<T> Deref for Array<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        // SAFETY: all items were initialised, and the block lives as long as `self`.
        unsafe { self.items.as_ref() }
    }
}

impl<T> Drop for Array<T> {
    fn drop(&mut self) {
        // SAFETY: the block came from this heap with this size, is no longer used, and its items need no drop.
        unsafe { self.heap.free(self.items.cast(), self.items.len() * size_of::<T>()) };
    }
}
