//! Allocation of raw blocks of any size from three levels: a [`Cache`] of magazines owned by one thread, the depot where caches exchange
//! magazines, and the pages below.
//!
//! A cache is an owned handle rather than a thread-local. The compiler therefore checks that only one thread at a time uses a cache. A
//! cache can also move to another thread with its owner, such as a skip list that is freed there, and is dropped with that owner. A test
//! can hold several caches.

use std::fmt;
use std::mem;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use super::DrainingSpans;
use super::class::{CLASS_BYTES_MAX, CLASSES, class_bytes, class_for, rounded};
use super::depot::{Depot, Magazine};
pub use super::pages::charged_bytes;
use super::pages::{MAPPED_FOR_STATES, Pages, large_bytes};

/// An allocator dedicated to one purpose. Clones share its memory.
#[derive(Clone)]
pub struct Heap {
    shared: Arc<Shared>,
}

/// One thread's handle for allocating from a heap. A block may be freed through any cache of the same heap.
pub struct Cache {
    shared: Arc<Shared>,
    bins: Box<[Bin]>,
}

/// The memory use of a heap by level, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Levels {
    /// Memory mapped from the system: the spans with all their contents.
    pub mapped: usize,
    /// Blocks allocated from the pages, whether in use or in magazines.
    pub given: usize,
    /// The part of `given` that is in the depot's full magazines. Exact only while no cache is exchanging a magazine.
    pub depot: usize,
}

/// Returns the actual size of the block that is allocated for `bytes`.
#[inline]
pub fn block_bytes(bytes: usize) -> usize {
    match bytes <= CLASS_BYTES_MAX {
        true => rounded(bytes),
        false => large_bytes(bytes).expect("more than the address space has"),
    }
}

/// Returns the bytes that all unlimited heaps of the process have mapped. These hold the state, and any state that is being
/// received or has been replaced.
pub fn mapped_for_states() -> usize {
    MAPPED_FOR_STATES.load(Ordering::Relaxed)
}

/// The state shared by all caches of a heap.
struct Shared {
    depot: Depot,
    /// Locked only to fill or empty whole magazines, and for blocks that are larger than any class.
    pages: Mutex<Pages>,
    mapped: Arc<AtomicUsize>,
}

/// A cache's magazines for one class. The spare magazine avoids a depot access on every call when allocations and frees alternate.
#[derive(Default)]
struct Bin {
    loaded: Option<Box<Magazine>>,
    /// Either full or empty, if present.
    spare: Option<Box<Magazine>>,
}

impl Heap {
    /// Creates a heap that allocates at most `limit` bytes. With no limit (`usize::MAX`), the heap is tuned for data that keeps growing.
    pub fn new(limit: usize) -> Self {
        let mapped = Arc::new(AtomicUsize::new(0));
        let pages = Mutex::new(Pages::new(limit, Arc::clone(&mapped)));
        Self { shared: Arc::new(Shared { depot: Depot::new(), pages, mapped }) }
    }

    /// Creates a cache for one more thread.
    pub fn cache(&self) -> Cache {
        Cache { shared: Arc::clone(&self.shared), bins: (0..CLASSES).map(|_| Bin::default()).collect() }
    }

    pub fn levels(&self) -> Levels {
        self.shared.levels()
    }

    /// Returns the bytes that the heap has mapped from the system.
    #[inline]
    pub fn mapped(&self) -> usize {
        self.shared.mapped.load(Ordering::Relaxed)
    }

    /// Returns idle memory to the system. Blocks in caches stay there.
    pub fn trim(&self) {
        self.shared.pages().trim();
    }

    /// Returns the charges for the rest of the slabs that are still being filled, which no drain returns.
    pub fn untouched(&self) -> usize {
        self.shared.pages().untouched()
    }

    /// Like [`Cache::begin_drain`], for a heap without caches.
    pub(super) fn begin_drain(&self, unused_bytes: usize, free_bytes: usize) -> bool {
        !self.shared.pages().begin_drain(unused_bytes, free_bytes).is_empty()
    }

    pub(super) fn end_drain(&self) {
        self.shared.pages().end_drain();
    }

    /// Whether a block should be moved.
    ///
    /// # Safety
    /// The block came from this heap with the same `bytes`, and has not been freed.
    pub(super) unsafe fn is_draining(&self, block: NonNull<u8>, bytes: usize) -> bool {
        // SAFETY: guaranteed by the caller.
        unsafe { self.shared.pages().is_draining(block, bytes) }
    }

    /// Allocates a block directly, bypassing all caches.
    pub(super) fn alloc(&self, bytes: usize) -> Option<NonNull<u8>> {
        self.shared.pages().take(bytes)
    }

    /// Frees a block directly, bypassing all caches.
    ///
    /// # Safety
    /// The block came from this heap with the same `bytes`, and is not used now or later.
    pub(super) unsafe fn free(&self, block: NonNull<u8>, bytes: usize) {
        // SAFETY: guaranteed by the caller.
        unsafe { self.shared.pages().give(block, bytes) };
    }

    /// Returns whether `cache` belongs to this heap.
    pub(super) fn has(&self, cache: &Cache) -> bool {
        Arc::ptr_eq(&self.shared, &cache.shared)
    }
}

impl Cache {
    pub fn heap(&self) -> Heap {
        Heap { shared: Arc::clone(&self.shared) }
    }

    /// Allocates a block of at least `bytes`, aligned to 8. Returns `None` if the limit is reached or the system is out of memory.
    #[inline]
    pub fn alloc(&mut self, bytes: usize) -> Option<NonNull<u8>> {
        if bytes > CLASS_BYTES_MAX {
            return self.shared.pages().take_large(bytes);
        }
        let class = class_for(bytes);
        match self.bins[class].loaded.as_mut().and_then(|loaded| loaded.pop()) {
            Some(block) => Some(block),
            None => self.reload(class),
        }
    }

    /// Returns the block that the next [`Cache::alloc`] of `bytes` will probably return, for prefetching.
    #[inline]
    pub fn upcoming(&self, bytes: usize) -> Option<NonNull<u8>> {
        (bytes <= CLASS_BYTES_MAX).then(|| self.bins[class_for(bytes)].loaded.as_ref()?.top())?
    }

    /// Frees a block.
    ///
    /// # Safety
    /// The block came from a cache of this heap with the same `bytes`, and is not used now or later.
    #[inline]
    pub unsafe fn free(&mut self, block: NonNull<u8>, bytes: usize) {
        if bytes > CLASS_BYTES_MAX {
            // SAFETY: guaranteed by the caller.
            return unsafe { self.shared.pages().give_large(block, bytes) };
        }
        let class = class_for(bytes);
        match self.bins[class].loaded.as_mut().filter(|loaded| !loaded.is_full()) {
            Some(loaded) => loaded.push(block),
            None => self.unload(class).push(block),
        }
    }

    /// Returns the bytes of free blocks in this cache's magazines.
    pub fn bytes(&self) -> usize {
        let blocks = |bin: &Bin| bin.magazines().map(Magazine::len).sum::<usize>();
        self.bins.iter().enumerate().map(|(class, bin)| blocks(bin) * class_bytes(class)).sum()
    }

    pub fn levels(&self) -> Levels {
        self.shared.levels()
    }

    /// Returns the bytes that the heap has mapped from the system.
    #[inline]
    pub fn mapped(&self) -> usize {
        self.shared.mapped.load(Ordering::Relaxed)
    }

    /// Stops allocating in the sparsest spans, which have about `unused_bytes` between them, so that they are unmapped
    /// once their blocks are freed. Copies of those blocks map at most `free_bytes`, or one span if that is more.
    ///
    /// This must be the heap's only cache. Until [`Cache::end_drain`], use [`Cache::alloc_uncached`] and
    /// [`Cache::free_uncached`]. A magazine would hand out blocks of those spans again, and leave holes in others.
    pub fn begin_drain(&mut self, unused_bytes: usize, free_bytes: usize) -> DrainingSpans {
        self.reclaim();
        self.shared.pages().begin_drain(unused_bytes, free_bytes)
    }

    /// Ends a drain. Returns the number of its spans that still have blocks.
    pub fn end_drain(&mut self) -> usize {
        self.shared.pages().end_drain()
    }

    /// Like [`Cache::alloc`], but takes the block from its slab.
    #[cold]
    pub fn alloc_uncached(&mut self, bytes: usize) -> Option<NonNull<u8>> {
        self.shared.pages().take(bytes)
    }

    /// Frees a block into its slab.
    ///
    /// # Safety
    /// As for [`Cache::free`].
    #[cold]
    pub unsafe fn free_uncached(&mut self, block: NonNull<u8>, bytes: usize) {
        // SAFETY: guaranteed by the caller.
        unsafe { self.shared.pages().give(block, bytes) };
    }

    /// Makes this cache's free blocks of size `bytes` available to the other caches of the heap.
    pub(super) fn rest(&mut self, bytes: usize) {
        if bytes > CLASS_BYTES_MAX {
            return;
        }
        let class = class_for(bytes);
        let Bin { loaded, spare } = &mut self.bins[class];
        for place in [loaded, spare] {
            let Some(magazine) = place.take_if(|magazine| magazine.len() > 0) else { continue };
            let refused = match magazine.is_full() {
                true => self.shared.depot.empty_for_full(class, magazine),
                false => Err(magazine),
            };
            *place = refused.unwrap_or_else(|mut magazine| {
                // SAFETY: as in `reclaim`.
                unsafe { self.shared.pages().empty(class, &mut magazine) };
                Some(magazine)
            });
        }
    }

    /// Empties this cache and the depot into the pages, so that their free memory can be reused for other sizes.
    pub(super) fn reclaim(&mut self) {
        let mut pages = self.shared.pages();
        for (class, bin) in self.bins.iter_mut().enumerate() {
            for mut magazine in mem::take(bin).into_magazines().chain(self.shared.depot.clear(class)) {
                // SAFETY: the blocks in a magazine of this class came from these pages as blocks of that class, and are not in use.
                unsafe { pages.empty(class, &mut magazine) };
            }
        }
    }

    /// Like [`Cache::reclaim`], and then returns idle memory to the system. Call this after freeing many blocks.
    pub fn trim(&mut self) {
        self.reclaim();
        self.shared.pages().trim();
    }

    #[cold]
    fn reload(&mut self, class: usize) -> Option<NonNull<u8>> {
        let bin = &mut self.bins[class];
        mem::swap(&mut bin.loaded, &mut bin.spare);
        if let Some(block) = bin.loaded.as_mut().and_then(|loaded| loaded.pop()) {
            return Some(block);
        }
        let empty = bin.loaded.take().unwrap_or_else(|| Magazine::new(class));
        let loaded = self.shared.depot.full_for_empty(class, empty).unwrap_or_else(|mut empty| {
            self.shared.pages().fill(class, &mut empty);
            empty
        });
        bin.loaded.insert(loaded).pop()
    }

    /// Replaces the loaded magazine with one that is not full, and returns it.
    #[cold]
    fn unload(&mut self, class: usize) -> &mut Magazine {
        let bin = &mut self.bins[class];
        mem::swap(&mut bin.loaded, &mut bin.spare);
        let loaded = match bin.loaded.take() {
            Some(loaded) if !loaded.is_full() => loaded,
            Some(full) => match self.shared.depot.empty_for_full(class, full) {
                Ok(empty) => empty.unwrap_or_else(|| Magazine::new(class)),
                Err(mut full) => {
                    // SAFETY: as in `reclaim`.
                    unsafe { self.shared.pages().empty(class, &mut full) };
                    full
                }
            },
            None => Magazine::new(class),
        };
        bin.loaded.insert(loaded)
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        // If a thread panicked while holding the pages, do not touch them again.
        let Ok(mut pages) = self.shared.pages.lock() else { return };
        for (class, bin) in self.bins.iter_mut().enumerate() {
            for mut magazine in mem::take(bin).into_magazines() {
                // SAFETY: as in `reclaim`.
                unsafe { pages.empty(class, &mut magazine) };
            }
        }
    }
}

impl Bin {
    fn magazines(&self) -> impl Iterator<Item = &Magazine> {
        self.loaded.iter().chain(&self.spare).map(|magazine| &**magazine)
    }

    fn into_magazines(self) -> impl Iterator<Item = Box<Magazine>> {
        self.loaded.into_iter().chain(self.spare)
    }
}

impl Shared {
    fn pages(&self) -> MutexGuard<'_, Pages> {
        self.pages.lock().unwrap_or_else(|poisoned| panic!("a thread died while it held the pages: {poisoned}"))
    }

    fn levels(&self) -> Levels {
        let pages = self.pages();
        Levels { mapped: pages.mapped(), given: pages.given(), depot: self.depot.bytes() }
    }
}

impl Drop for Shared {
    /// Checks for leaks. No cache is left, so any allocated block outside the depot is still in use or was leaked.
    fn drop(&mut self) {
        let Ok(pages) = self.pages.get_mut() else { return };
        for class in 0..CLASSES {
            for mut magazine in self.depot.clear(class) {
                // SAFETY: the blocks in a magazine of this class came from these pages as blocks of that class, and are not in use.
                unsafe { pages.empty(class, &mut magazine) };
            }
        }
        let lost = pages.given();
        assert!(lost == 0 || std::thread::panicking(), "{lost} bytes were still allocated when the heap was dropped");
    }
}

impl fmt::Debug for Heap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.levels().fmt(f)
    }
}
