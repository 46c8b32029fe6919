//! Level 2: the depot, where caches exchange magazines. Each class has a few slots. A slot is vacant or holds a full or an empty magazine.
//! An exchange is one compare-and-swap: a cache that needs blocks swaps its empty magazine for a full one, and a cache with too many does
//! the reverse. No thread ever waits, and the number of slots bounds the depot's size.
//!
//! The lowest bit of a slot marks its magazine as full, so a pointer is never dereferenced before it is owned. ABA is therefore harmless:
//! if another magazine came and went in between, the slot still holds the kind of magazine that its bit indicates.

use std::ptr::{self, NonNull};

use super::class::{CLASSES, class_bytes};
use super::sync::{AtomicPtr, Ordering, Touched};

/// Maximum number of blocks in a magazine. Together with the length, their pointers fill eight cache lines.
const ROUNDS_MAX: usize = 63;
/// Maximum total size of the blocks in a magazine, unless a single block is larger.
const MAGAZINE_BYTES: usize = 16 * 1024;
/// Slots per class: one cache line.
const SLOTS: usize = if cfg!(loom) { 1 } else { 8 };
/// The tag bit that marks the magazine in a slot as full.
const FULL: usize = 1;

/// A stack of free blocks of one class.
#[repr(align(64))]
pub(super) struct Magazine {
    count: u32,
    /// The number of blocks in a full magazine.
    full: u32,
    rounds: [Option<NonNull<u8>>; ROUNDS_MAX],
    touched: Touched,
}

// SAFETY: the magazine owns its blocks exclusively, and blocks are not bound to a thread.
unsafe impl Send for Magazine {}

/// The magazine slots of all classes.
pub(super) struct Depot {
    classes: Box<[Slots]>,
}

#[repr(align(64))]
struct Slots([AtomicPtr<Magazine>; SLOTS]);

/// Returns the number of blocks in a full magazine of `class`.
const fn rounds(class: usize) -> usize {
    match MAGAZINE_BYTES / class_bytes(class) {
        0 => 1,
        many if many > ROUNDS_MAX => ROUNDS_MAX,
        some => some,
    }
}

impl Magazine {
    pub(super) fn new(class: usize) -> Box<Self> {
        Box::new(Self { count: 0, full: rounds(class) as u32, rounds: [None; ROUNDS_MAX], touched: Touched::new() })
    }

    pub(super) fn len(&self) -> usize {
        self.touched.touch();
        self.count as usize
    }

    pub(super) fn is_full(&self) -> bool {
        self.touched.touch();
        self.count == self.full
    }

    #[inline]
    pub(super) fn pop(&mut self) -> Option<NonNull<u8>> {
        self.touched.touch();
        self.count = self.count.checked_sub(1)?;
        self.rounds[self.count as usize].take()
    }

    #[inline]
    pub(super) fn top(&self) -> Option<NonNull<u8>> {
        self.rounds[self.len().checked_sub(1)?]
    }

    /// Adds a block. Panics if the magazine is full.
    #[inline]
    pub(super) fn push(&mut self, block: NonNull<u8>) {
        assert!(!self.is_full(), "a magazine holds no more than its class allows");
        self.rounds[self.count as usize] = Some(block);
        self.count += 1;
    }
}

impl Depot {
    pub(super) fn new() -> Self {
        let slots = |_| Slots(std::array::from_fn(|_| AtomicPtr::new(ptr::null_mut())));
        Self { classes: (0..if cfg!(loom) { 1 } else { CLASSES }).map(slots).collect() }
    }

    /// Exchanges an empty magazine for a full one of `class`. If the depot has none, returns the empty magazine as `Err`.
    pub(super) fn full_for_empty(&self, class: usize, empty: Box<Magazine>) -> Result<Box<Magazine>, Box<Magazine>> {
        let given = Box::into_raw(empty);
        for slot in &self.classes[class].0 {
            let seen = slot.load(Ordering::Relaxed);
            if !is_full(seen) {
                continue;
            }
            if let Some(taken) = exchange(slot, seen, given) {
                // SAFETY: we took the pointer out of its slot, where `empty_for_full` had stored a tagged Box, so we own it now.
                return Ok(unsafe { Box::from_raw(taken.map_addr(|address| address & !FULL)) });
            }
        }
        // SAFETY: the pointer came from the Box above, and was not stored in any slot.
        Err(unsafe { Box::from_raw(given) })
    }

    /// Exchanges a full magazine for an empty one, or for `None` if the slot was vacant. If the depot is full, returns the full magazine as `Err`.
    pub(super) fn empty_for_full(
        &self,
        class: usize,
        full: Box<Magazine>,
    ) -> Result<Option<Box<Magazine>>, Box<Magazine>> {
        let given = Box::into_raw(full);
        for slot in &self.classes[class].0 {
            let seen = slot.load(Ordering::Relaxed);
            if is_full(seen) {
                continue;
            }
            if let Some(taken) = exchange(slot, seen, given.map_addr(|address| address | FULL)) {
                // SAFETY: the pointer is null, or we took it out of its slot, where `full_for_empty` had stored a Box, so we own it now.
                return Ok(NonNull::new(taken).map(|empty| unsafe { Box::from_raw(empty.as_ptr()) }));
            }
        }
        // SAFETY: the pointer came from the Box above, and was not stored in any slot.
        Err(unsafe { Box::from_raw(given) })
    }

    /// Removes and yields every magazine of `class`.
    pub(super) fn clear(&self, class: usize) -> impl Iterator<Item = Box<Magazine>> + '_ {
        let occupied = self.classes[class].0.iter().filter(|slot| !slot.load(Ordering::Relaxed).is_null());
        occupied.filter_map(|slot| {
            let taken = slot.swap(ptr::null_mut(), Ordering::AcqRel).map_addr(|address| address & !FULL);
            // SAFETY: the pointer is null, or a Box that was stored in the slot and that we own now.
            NonNull::new(taken).map(|taken| unsafe { Box::from_raw(taken.as_ptr()) })
        })
    }

    /// Returns the bytes of the blocks in the depot. Exact only while no exchange is in progress.
    pub(super) fn bytes(&self) -> usize {
        let full = |slots: &Slots| slots.0.iter().filter(|slot| is_full(slot.load(Ordering::Relaxed))).count();
        let bytes = |(class, slots)| full(slots) * rounds(class) * class_bytes(class);
        self.classes.iter().enumerate().map(bytes).sum()
    }
}

impl Drop for Depot {
    fn drop(&mut self) {
        (0..self.classes.len()).for_each(|class| self.clear(class).for_each(drop));
    }
}

fn is_full(slot: *mut Magazine) -> bool {
    slot.addr() & FULL != 0
}

/// Swaps `given` into a slot that still holds `seen`. The release ordering makes this thread's accesses to `given` visible to the next
/// owner. The acquire ordering makes the previous owner's accesses to the taken magazine visible to this thread. The caller must use the
/// returned pointer rather than `seen`, because the magazine at `seen` may have been freed and a new one allocated at the same address.
fn exchange(slot: &AtomicPtr<Magazine>, seen: *mut Magazine, given: *mut Magazine) -> Option<*mut Magazine> {
    slot.compare_exchange(seen, given, Ordering::AcqRel, Ordering::Relaxed).ok()
}
