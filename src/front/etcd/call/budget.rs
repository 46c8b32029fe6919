//! The memory that the unfinished calls of all io threads share (C-90).
//!
//! A large request reserves its whole size before its client may send it, in the order of arrival. If requests took
//! memory as they arrived instead, half-received ones could fill the budget, and none of them could complete.
//!
//! A reservation ends when its call waits for a lock or for its client to read. Otherwise a few campaigns with large
//! values would stop all large writes. Small requests reserve nothing, and are refused only once the calls hold two
//! and a half times their budget.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::etcd::limits::{HELD_BYTES_MIN, RESERVED_BYTES_MIN};

#[derive(Debug)]
pub struct Budget {
    /// The memory for replies and small requests. Each rule that refuses a call states its own multiple of this.
    pub held_max: usize,
    reserved_max: usize,
    /// The sums of all threads' [`Tally`] of bytes and of calls.
    pub held: AtomicUsize,
    pub calls: AtomicUsize,
    /// No reservation up to this ticket still waits.
    admitted: AtomicU64,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    reserved: usize,
    last_ticket: u64,
    /// The size of each waiting reservation, by its ticket.
    waiting: BTreeMap<u64, usize>,
}

/// Memory for one request, or a place in the queue for it. Dropping the reservation gives either up.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<Budget>,
    pub ticket: u64,
    bytes: usize,
}

/// One thread's part of a sum that all threads share. It is exchanged once per iteration instead of once per call.
#[derive(Debug, Default)]
pub struct Tally {
    pub own: usize,
    reported: usize,
    others: usize,
}

impl Budget {
    pub fn new(bytes: usize) -> Budget {
        Budget {
            held_max: bytes.max(HELD_BYTES_MIN),
            reserved_max: (bytes / 2).max(RESERVED_BYTES_MIN),
            held: AtomicUsize::new(0),
            calls: AtomicUsize::new(0),
            admitted: AtomicU64::new(0),
            queue: Mutex::default(),
        }
    }

    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Reservation {
        let mut queue = self.queue();
        queue.last_ticket += 1;
        let ticket = queue.last_ticket;
        queue.waiting.insert(ticket, bytes);
        self.admit(&mut queue);
        Reservation { budget: Arc::clone(self), ticket, bytes }
    }

    #[inline]
    pub fn is_admitted(&self, ticket: u64) -> bool {
        ticket <= self.admitted.load(Ordering::Acquire)
    }

    pub fn has_waiting(&self) -> bool {
        !self.queue().waiting.is_empty()
    }

    fn admit(&self, queue: &mut Queue) {
        while let Some(first) = queue.waiting.first_entry() {
            // A request that is larger than the budget has it alone, so that it does not wait for ever.
            if queue.reserved > 0 && queue.reserved + first.get() > self.reserved_max {
                break;
            }
            queue.reserved += first.remove();
        }
        let admitted = queue.waiting.first_key_value().map_or(queue.last_ticket, |(ticket, _)| ticket - 1);
        self.admitted.store(admitted, Ordering::Release);
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reservation {
    pub fn is_admitted(&self) -> bool {
        self.budget.is_admitted(self.ticket)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut queue = self.budget.queue();
        if queue.waiting.remove(&self.ticket).is_none() {
            queue.reserved -= self.bytes;
        }
        self.budget.admit(&mut queue);
    }
}

impl Tally {
    #[inline]
    pub fn total(&self) -> usize {
        self.own + self.others
    }

    /// Adds this thread's change to `sum`, and learns the part of the other threads.
    #[inline]
    pub fn exchange(&mut self, sum: &AtomicUsize) {
        let before = match self.own.wrapping_sub(self.reported) {
            0 => sum.load(Ordering::Relaxed),
            change => sum.fetch_add(change, Ordering::Relaxed),
        };
        self.others = before - std::mem::replace(&mut self.reported, self.own);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_are_admitted_in_the_order_of_arrival_c90() {
        let budget = Arc::new(Budget::new(0));
        let third = RESERVED_BYTES_MIN / 3;
        let [first, large, cancelled, small] = [2 * third, 4 * third, third, 1].map(|bytes| budget.reserve(bytes));
        assert_eq!([&first, &large, &small].map(Reservation::is_admitted), [true, false, false]);
        drop((cancelled, first));
        assert_eq!([&large, &small].map(Reservation::is_admitted), [true, false]);
        drop(large);
        assert!(small.is_admitted() && !budget.has_waiting());
    }

    #[test]
    fn a_tally_sees_what_other_threads_have_reported() {
        let (sum, mut tallies) = (AtomicUsize::new(0), [Tally::default(), Tally::default()]);
        for (thread, own, total) in [(0, 5, 5), (1, 7, 12), (0, 2, 9), (1, 7, 9)] {
            tallies[thread].own = own;
            tallies[thread].exchange(&sum);
            assert_eq!(tallies[thread].total(), total);
        }
    }
}
