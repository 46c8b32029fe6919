//! Copy-on-write vectors in a heap that counts their bytes, and can have them moved (C-185).

use std::alloc::{self, Layout};
use std::marker::PhantomData;
use std::ops::Deref;
use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering, fence};
use std::{fmt, slice};

use super::{Heap, charged_bytes, out_of_memory};

/// A heap for [`CowVec`]s. It has no caches, so any thread may free a block. Clones share its memory.
///
/// The default value stands for the global allocator, and counts nothing. It serves for short-lived vectors, such as
/// those of a record that has just been decoded.
#[derive(Clone, Debug, Default)]
pub struct CountedHeap(Option<Arc<Counted>>);

#[derive(Debug)]
struct Counted {
    heap: Heap,
    /// The charges for all allocated blocks.
    bytes: AtomicUsize,
}

/// A vector in one block, whose capacity changes only on request. Clones share the block until one of them is changed.
/// Without capacity there is no block.
pub struct CowVec<T> {
    /// The items follow the header.
    block: Option<NonNull<Header>>,
    items: PhantomData<T>,
}

/// Only `references` changes while the block is shared.
struct Header {
    heap: CountedHeap,
    len: u32,
    /// The capacity beyond `len`.
    spare: u16,
    references: AtomicU16,
}

// SAFETY: as for `Arc`, the items are read through any clone, and dropped with the last.
unsafe impl<T: Send + Sync> Send for CowVec<T> {}
// SAFETY: as above.
unsafe impl<T: Send + Sync> Sync for CowVec<T> {}

impl CountedHeap {
    /// Creates a heap without a limit.
    pub fn unlimited() -> Self {
        // A depot has too many atomics for a model, and no model uses these vectors.
        let counted = || Arc::new(Counted { heap: Heap::new(usize::MAX), bytes: AtomicUsize::new(0) });
        Self((!cfg!(loom)).then(counted))
    }

    /// Returns the charges for all blocks, whoever holds them.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |counted| counted.bytes.load(Ordering::Relaxed))
    }

    /// See [`Heap::mapped`].
    pub fn mapped(&self) -> usize {
        self.heap().map_or(0, Heap::mapped)
    }

    /// See [`Heap::untouched`].
    pub fn untouched(&self) -> usize {
        self.heap().map_or(0, Heap::untouched)
    }

    /// Returns idle memory to the system.
    pub fn trim(&self) {
        self.heap().inspect(|heap| heap.trim());
    }

    /// Stops allocating in sparse spans, as [`super::Cache::begin_drain`] does. Returns whether there are any. The
    /// caller then calls [`CowVec::relocate`] on every vector, and finally [`CountedHeap::end_drain`].
    pub fn begin_drain(&self, unused_bytes: usize, free_bytes: usize) -> bool {
        self.heap().is_some_and(|heap| heap.begin_drain(unused_bytes, free_bytes))
    }

    pub fn end_drain(&self) {
        self.heap().inspect(|heap| heap.end_drain());
    }

    fn heap(&self) -> Option<&Heap> {
        self.0.as_ref().map(|counted| &counted.heap)
    }

    /// Allocates a block. The layout is not empty, and is aligned to 8.
    fn alloc(&self, layout: Layout) -> NonNull<u8> {
        let block = match &self.0 {
            Some(counted) => {
                counted.bytes.fetch_add(charged_bytes(layout.size()), Ordering::Relaxed);
                counted.heap.alloc(layout.size())
            }
            // SAFETY: the layout has a header in it, so its size is not 0.
            None => NonNull::new(unsafe { alloc::alloc(layout) }),
        };
        block.unwrap_or_else(|| out_of_memory(layout))
    }

    /// # Safety
    /// The block came from [`CountedHeap::alloc`] of this heap with this layout, and is not used now or later.
    unsafe fn free(&self, block: NonNull<u8>, layout: Layout) {
        match &self.0 {
            Some(counted) => {
                // SAFETY: guaranteed by the caller.
                unsafe { counted.heap.free(block, layout.size()) };
                counted.bytes.fetch_sub(charged_bytes(layout.size()), Ordering::Relaxed);
            }
            // SAFETY: guaranteed by the caller.
            None => unsafe { alloc::dealloc(block.as_ptr(), layout) },
        }
    }
}

impl<T> CowVec<T> {
    /// Returns the charge for a vector of this capacity.
    #[inline]
    pub const fn bytes_for(capacity: usize) -> usize {
        match capacity {
            0 => 0,
            _ => charged_bytes(size_of::<Header>() + capacity * size_of::<T>()),
        }
    }

    /// Returns the charge for this vector's block, without any memory that its items own.
    #[inline]
    pub fn bytes(&self) -> usize {
        Self::bytes_for(self.capacity())
    }

    #[inline]
    pub fn capacity(&self) -> usize {
        self.header().map_or(0, |header| header.len as usize + usize::from(header.spare))
    }

    #[inline]
    fn header(&self) -> Option<&Header> {
        // SAFETY: the block lives as long as any clone. Its header is written only through the sole clone, which is
        // then borrowed exclusively.
        self.block.map(|block| unsafe { block.as_ref() })
    }

    /// Returns the address of the first item, which is dangling if there is no block.
    #[inline]
    fn first_item(&self) -> NonNull<T> {
        // SAFETY: the block has a header, so the address after that is within the block.
        self.block.map_or(NonNull::dangling(), |block| unsafe { block.add(1) }.cast())
    }

    fn layout(capacity: usize) -> Layout {
        const { assert!(align_of::<T>() <= align_of::<Header>() && align_of::<Header>() <= 8) };
        let bytes = size_of::<Header>() + capacity * size_of::<T>();
        Layout::from_size_align(bytes, align_of::<Header>()).expect("a vector is far below isize::MAX")
    }

    /// # Safety
    /// The block is not shared. Its first `len` items are initialised, or will be before anything can panic, and the
    /// others are not dropped.
    unsafe fn set_len(&mut self, len: usize) {
        let spare = self.capacity().checked_sub(len).expect("a vector has the capacity for its items");
        let spare = u16::try_from(spare).expect("only a short vector has spare capacity");
        let Some(mut block) = self.block else { return };
        // SAFETY: no other clone exists, and this one is borrowed exclusively.
        let header = unsafe { block.as_mut() };
        header.len = len as u32;
        header.spare = spare;
    }
}

impl<T: Clone> CowVec<T> {
    /// Allocates a vector that has clones of `items`, and space for `capacity` items in all.
    pub fn new(heap: &CountedHeap, items: &[T], capacity: usize) -> Self {
        let len = u32::try_from(items.len()).expect("limits.rs bounds every vector");
        let spare = capacity.checked_sub(items.len()).expect("a vector has the capacity for its items");
        let spare = u16::try_from(spare).expect("only a short vector has spare capacity");
        if capacity == 0 {
            return Self::default();
        }
        let block = heap.alloc(Self::layout(capacity)).cast::<Header>();
        // SAFETY: we own the block, which is large enough and aligned for the header and the items. If a clone panics,
        // the block is leaked.
        unsafe {
            block.write(Header { heap: heap.clone(), len, spare, references: AtomicU16::new(1) });
            let first = block.add(1).cast::<T>();
            for (at, item) in items.iter().enumerate() {
                first.add(at).write(item.clone());
            }
        }
        Self { block: Some(block), items: PhantomData }
    }

    /// Allocates a vector without spare capacity.
    pub fn from_slice(heap: &CountedHeap, items: &[T]) -> Self {
        Self::new(heap, items, items.len())
    }

    /// Copies the items into a block of `heap` with this capacity, unless the vector has that capacity already.
    pub fn set_capacity(&mut self, heap: &CountedHeap, capacity: usize) {
        if self.capacity() != capacity {
            *self = Self::new(heap, self, capacity);
        }
    }

    /// Copies the items into a new block of `heap`, if their block is in a draining span or in another heap.
    pub fn relocate(&mut self, heap: &CountedHeap) {
        let Some((block, header)) = self.block.zip(self.header()) else { return };
        let is_foreign = header.heap.0.as_ref().map(Arc::as_ptr) != heap.0.as_ref().map(Arc::as_ptr);
        let bytes = Self::layout(self.capacity()).size();
        // SAFETY: the block came from the heap in its header with this size, and lives as long as `self`.
        let is_draining = || header.heap.heap().is_some_and(|own| unsafe { own.is_draining(block.cast(), bytes) });
        if is_foreign || is_draining() {
            *self = Self::new(heap, self, self.capacity());
        }
    }

    /// Returns the items for changing them. Like all changes, this first copies a block that is shared.
    #[inline]
    pub fn to_mut(&mut self) -> &mut [T] {
        self.unshare();
        // SAFETY: the items are initialised, no other clone exists, and this one is borrowed exclusively.
        unsafe { slice::from_raw_parts_mut(self.first_item().as_ptr(), self.len()) }
    }

    /// Inserts an item. Panics if the vector is full.
    pub fn insert(&mut self, at: usize, item: T) {
        let len = self.len();
        let later = len.checked_sub(at).expect("an item is inserted within the vector");
        self.unshare();
        // SAFETY: the block is not shared, and `set_len` checks that it has space for one more item.
        unsafe {
            self.set_len(len + 1);
            let place = self.first_item().add(at);
            place.copy_to(place.add(1), later);
            place.write(item);
        }
    }

    /// Appends an item. Panics if the vector is full.
    pub fn push(&mut self, item: T) {
        self.insert(self.len(), item);
    }

    pub fn remove(&mut self, at: usize) -> T {
        let len = self.len();
        assert!(at < len, "item {at} of {len} is removed");
        self.unshare();
        // SAFETY: the block is not shared. The item is read once, and the later ones take its place.
        unsafe {
            self.set_len(len - 1);
            let place = self.first_item().add(at);
            let item = place.read();
            place.copy_from(place.add(1), len - 1 - at);
            item
        }
    }

    /// Moves all items of `other` but the first `kept` to the end of this vector. Panics if they do not fit.
    pub fn append_from(&mut self, other: &mut Self, kept: usize) {
        let len = self.len();
        let Some(moved) = other.len().checked_sub(kept) else { return };
        self.unshare();
        other.unshare();
        // SAFETY: neither block is shared, so they are distinct. `set_len` checks the capacity. If the second call
        // panics, the items are only leaked.
        unsafe {
            other.set_len(kept);
            self.set_len(len + moved);
            self.first_item().add(len).copy_from_nonoverlapping(other.first_item().add(kept), moved);
        }
    }

    #[inline]
    fn unshare(&mut self) {
        // The acquire load pairs with the decrement in `drop`: all reads through other clones have ended.
        if self.header().is_some_and(|header| header.references.load(Ordering::Acquire) > 1) {
            self.copy_shared();
        }
    }

    #[cold]
    fn copy_shared(&mut self) {
        let header = self.header().expect("only a block is shared");
        *self = Self::new(&header.heap, self, self.capacity());
    }
}

impl<T> Default for CowVec<T> {
    fn default() -> Self {
        Self { block: None, items: PhantomData }
    }
}

impl<T> Deref for CowVec<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        let len = self.header().map_or(0, |header| header.len as usize);
        // SAFETY: that many items are initialised, and none changes while `self` is borrowed or the block is shared.
        unsafe { slice::from_raw_parts(self.first_item().as_ptr(), len) }
    }
}

impl<T> Clone for CowVec<T> {
    fn clone(&self) -> Self {
        // Relaxed ordering suffices, because this clone keeps the block alive.
        let before = self.header().map_or(0, |header| header.references.fetch_add(1, Ordering::Relaxed));
        if before > u16::MAX / 2 {
            // The count must not wrap, and a panic could be caught. Only the state and its snapshots share a block.
            std::process::abort();
        }
        Self { block: self.block, items: PhantomData }
    }
}

impl<T> Drop for CowVec<T> {
    fn drop(&mut self) {
        let Some(block) = self.block else { return };
        // SAFETY: the block lives at least until the decrement. Its release ordering pairs with `unshare` and with the
        // fence below.
        if unsafe { &(*block.as_ptr()).references }.fetch_sub(1, Ordering::Release) > 1 {
            return;
        }
        fence(Ordering::Acquire);
        let layout = Self::layout(self.capacity());
        // SAFETY: this was the last clone. The block came from the heap in its header with this layout.
        unsafe {
            ptr::slice_from_raw_parts_mut(self.first_item().as_ptr(), self.len()).drop_in_place();
            block.read().heap.free(block.cast(), layout);
        }
    }
}

impl<T: PartialEq> PartialEq for CowVec<T> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl<T: Eq> Eq for CowVec<T> {}

impl<T: fmt::Debug> fmt::Debug for CowVec<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}
