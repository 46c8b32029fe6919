//! A token bucket whose state is one number: the time by which all charges so far are paid for. It limits the requests
//! of clients, and the lines of the server log.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::time::{Span, Time};

/// A token bucket that can be shared without a lock. A new one is full.
#[derive(Debug)]
pub struct Bucket {
    /// The bucket gains `tokens` in each `period`.
    tokens: u64,
    period: Span,
    /// A charge need not wait while the earlier ones are paid for within this time.
    credit: Span,
    paid_by: AtomicU64,
}

impl Bucket {
    pub fn per_second(tokens: u64, credit: Span) -> Bucket {
        Bucket { tokens, period: Span::secs(1), credit, paid_by: AtomicU64::new(0) }
    }

    /// A bucket for `burst` events at once, and one more after each `interval`.
    pub fn of_events(burst: u64, interval: Span) -> Bucket {
        Bucket { tokens: 1, period: interval, credit: interval.times(burst - 1), paid_by: AtomicU64::new(0) }
    }

    /// Takes tokens, on credit if necessary. Returns the time until which their use must wait.
    pub fn charge(&self, now: Time, tokens: u64) -> Time {
        let price = self.price(tokens);
        let before = self.update(|paid_by| paid_by.max(now.0).saturating_add(price));
        Time(before.saturating_sub(self.credit.0))
    }

    pub fn refund(&self, tokens: u64) {
        let price = self.price(tokens);
        self.update(|paid_by| paid_by.saturating_sub(price));
    }

    /// Takes one token, unless its use would have to wait.
    pub fn take(&mut self, now: Time) -> bool {
        let is_allowed = self.allows(now, 1);
        if is_allowed {
            self.charge(now, 1);
        }
        is_allowed
    }

    /// Whether this many calls of [`Bucket::take`], at least one, would succeed now.
    pub fn allows(&self, now: Time, calls: u64) -> bool {
        let before_last = self.paid_by().max(now) + Span(self.price(calls - 1));
        before_last <= now + self.credit
    }

    pub fn is_full(&self, now: Time) -> bool {
        self.paid_by() <= now
    }

    fn paid_by(&self) -> Time {
        Time(self.paid_by.load(Ordering::Relaxed))
    }

    /// Returns the former value.
    fn update(&self, change: impl Fn(u64) -> u64) -> u64 {
        self.paid_by.update(Ordering::Relaxed, Ordering::Relaxed, change)
    }

    /// In nanoseconds.
    fn price(&self, tokens: u64) -> u64 {
        u64::try_from(u128::from(tokens) * u128::from(self.period.0) / u128::from(self.tokens)).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_passes_at_once_and_idle_time_saves_no_more_than_that() {
        let mut bucket = Bucket::of_events(3, Span::secs(2));
        assert!(bucket.allows(Time(0), 3) && !bucket.allows(Time(0), 4));
        let mut taken_at = |second| (0..9).filter(|_| bucket.take(Time(0) + Span::secs(second))).count();
        assert_eq!([0, 1, 2, 6, 100].map(&mut taken_at), [3, 0, 1, 2, 3]);
    }
}
