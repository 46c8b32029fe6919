//! A single-producer, single-consumer ring buffer.

use super::sync::{AtomicUsize, Ordering, UnsafeCell};

/// The ring's capacity, and the most batches that a link has in flight. A power of two, so that the counters may wrap.
pub(super) const SLOTS: usize = crate::limits::LINK_BATCHES_MAX;

/// A bounded queue for one pushing and one popping thread. The two ends of a link guarantee this: `push` and `pop` are each reachable from
/// only one owner, through `&mut`.
pub(super) struct Ring<T> {
    /// Total number of pops. Written by the consumer (release: the slot is empty again), read by the producer (acquire).
    popped: AtomicUsize,
    /// Total number of pushes. Written by the producer (release: the slot is filled), read by the consumer (acquire).
    pushed: AtomicUsize,
    slots: [UnsafeCell<Option<T>>; SLOTS],
}

// SAFETY: a slot belongs to the producer while it is empty and to the consumer while it is filled; `pushed` and `popped`
// hand it over with release and acquire. The values themselves cross threads, so they must be `Send`.
unsafe impl<T: Send> Sync for Ring<T> {}
// SAFETY: the ring owns its values.
unsafe impl<T: Send> Send for Ring<T> {}

impl<T> Ring<T> {
    pub(super) fn new() -> Self {
        Self {
            popped: AtomicUsize::new(0),
            pushed: AtomicUsize::new(0),
            slots: std::array::from_fn(|_| UnsafeCell::new(None)),
        }
    }

    /// Appends a value. Only the producer may call this. Panics if the ring is full. A link avoids that by having at most `SLOTS` batches in
    /// flight.
    pub(super) fn push(&self, value: T) {
        let pushed = self.pushed.load(Ordering::Relaxed);
        let popped = self.popped.load(Ordering::Acquire);
        assert!(pushed.wrapping_sub(popped) < SLOTS, "more values in a ring than a link has batches");
        self.slots[pushed % SLOTS].with_mut(|slot| {
            // SAFETY: the slot is outside `popped..pushed`, so it belongs to the producer, and there is only one producer.
            unsafe { *slot = Some(value) }
        });
        self.pushed.store(pushed.wrapping_add(1), Ordering::Release);
    }

    /// Removes the oldest value. Only the consumer may call this.
    pub(super) fn pop(&self) -> Option<T> {
        let popped = self.popped.load(Ordering::Relaxed);
        let pushed = self.pushed.load(Ordering::Acquire);
        if pushed == popped {
            return None;
        }
        let value = self.slots[popped % SLOTS].with_mut(|slot| {
            // SAFETY: the slot is inside `popped..pushed`, so it belongs to the consumer, and there is only one consumer.
            unsafe { (*slot).take() }
        });
        self.popped.store(popped.wrapping_add(1), Ordering::Release);
        Some(value.expect("a slot between popped and pushed is filled"))
    }

    /// Returns whether there is nothing to pop. For any thread but the consumer, the result is immediately out of date.
    pub(super) fn is_empty(&self) -> bool {
        self.pushed.load(Ordering::Acquire) == self.popped.load(Ordering::Relaxed)
    }
}
