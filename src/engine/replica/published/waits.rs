//! Records what the replica waits for, so that a slow request can be explained afterwards (C-140).
//!
//! Requests carry no timings through the replica, because that would cost every one of them. The replica only notes the
//! times at which the obstacle to its oldest unfinished entry changes. All requests share that obstacle, since entries
//! are synced, committed and applied in order.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use base::time::{Span, Time};
use protocol::Index;

use crate::limits::WAITS_KEPT;
use crate::replica::Numbers;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// No leader is known. A new replica starts here.
    Election,
    /// The leader has no unfinished entry.
    Nothing,
    /// The leader's own disk.
    Sync,
    /// The disks of the followers, or the network.
    Replicate,
    /// Committed entries that this node has not applied.
    Apply,
    /// A follower has applied all that it knows.
    Leader,
    /// A snapshot that this node must fetch.
    Snapshot,
    /// Memory that is about to be freed.
    Memory,
}

/// The latest changes. Only the raft thread stores. A reader that races with it may see a newer change in place of the
/// oldest, which shifts a diagnosis by one interval at most.
#[derive(Debug)]
pub struct Waits {
    /// Each is a time whose lowest bits are replaced by a [`Wait`].
    changes: [AtomicU64; WAITS_KEPT],
    newest: AtomicUsize,
}

const WAIT_MASK: u64 = 0b111;

impl Wait {
    pub const ALL: [Wait; 8] = [
        Wait::Election,
        Wait::Nothing,
        Wait::Sync,
        Wait::Replicate,
        Wait::Apply,
        Wait::Leader,
        Wait::Snapshot,
        Wait::Memory,
    ];

    /// `last` is the end of the log if this node leads.
    pub(in crate::replica) fn of(numbers: &Numbers, last: Option<Index>, has_delayed_writes: bool) -> Wait {
        match last {
            _ if numbers.leader.is_none() => Wait::Election,
            _ if numbers.needs_snapshot => Wait::Snapshot,
            _ if has_delayed_writes => Wait::Memory,
            _ if numbers.applied < numbers.leader_commit.unwrap_or_default() => Wait::Apply,
            None => Wait::Leader,
            Some(last) if last <= numbers.commit => Wait::Nothing,
            Some(_) if numbers.durable <= numbers.commit => Wait::Sync,
            Some(_) => Wait::Replicate,
        }
    }
}

impl Waits {
    #[inline]
    pub(in crate::replica) fn set(&self, now: Time, wait: Wait) {
        let newest = self.newest.load(Ordering::Relaxed);
        if self.changes[newest].load(Ordering::Relaxed) & WAIT_MASK != wait as u64 {
            let next = (newest + 1) % WAITS_KEPT;
            self.changes[next].store(now.0 & !WAIT_MASK | wait as u64, Ordering::Relaxed);
            self.newest.store(next, Ordering::Release); // partner: `longest`
        }
    }

    /// The wait that took the largest part of this interval, as far as it is remembered.
    pub fn longest(&self, from: Time, mut until: Time) -> Wait {
        let newest = self.newest.load(Ordering::Acquire);
        let mut spent = [Span::ZERO; Wait::ALL.len()];
        for back in 0..WAITS_KEPT {
            let change = self.changes[(newest + WAITS_KEPT - back) % WAITS_KEPT].load(Ordering::Relaxed);
            let began = Time(change & !WAIT_MASK).max(from);
            let total = &mut spent[(change & WAIT_MASK) as usize];
            *total = *total + until.since(began);
            until = until.min(began);
            if began == from {
                break;
            }
        }
        let waits = Wait::ALL.into_iter().filter(|wait| spent[*wait as usize] > Span::ZERO);
        waits.max_by_key(|wait| spent[*wait as usize]).unwrap_or(Wait::Nothing)
    }
}

impl Default for Waits {
    fn default() -> Waits {
        Waits { changes: std::array::from_fn(|_| AtomicU64::new(0)), newest: AtomicUsize::new(0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Time {
        Time(0) + Span::millis(ms)
    }

    #[test]
    fn only_the_time_within_the_interval_counts_and_short_waits_add_up() {
        let waits = Waits::default();
        assert_eq!(waits.longest(at(5), at(900)), Wait::Election);
        waits.set(at(1_000), Wait::Apply);
        for round in 0..10 {
            waits.set(at(1_100 + 30 * round), Wait::Sync);
            waits.set(at(1_120 + 30 * round), Wait::Replicate);
        }
        waits.set(at(1_400), Wait::Nothing);
        assert_eq!(waits.longest(at(950), at(1_450)), Wait::Sync);
        assert_eq!(waits.longest(at(950), at(1_150)), Wait::Apply);
        assert_eq!(waits.longest(at(1_300), at(2_000)), Wait::Nothing);
    }

    #[test]
    fn an_interval_beyond_the_memory_is_judged_by_its_end() {
        let waits = Waits::default();
        for round in 0..WAITS_KEPT as u64 {
            waits.set(at(9_000 + 3 * round), Wait::Sync);
            waits.set(at(9_001 + 3 * round), Wait::Replicate);
        }
        assert_eq!(waits.longest(at(0), at(9_000 + 3 * WAITS_KEPT as u64)), Wait::Replicate);
    }
}
