//! A byte rate limit, which keeps background work from taking disk and network bandwidth from urgent work.

use crate::time::{Span, Time};

/// A rate limiter without bursts: idle time earns no credit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rate {
    bytes_per_second: u64,
    /// The earliest time for the next transfer.
    due: Time,
}

impl Rate {
    /// Creates a limiter. A rate of zero is raised to one byte a second.
    pub(super) fn new(bytes_per_second: u64) -> Rate {
        Rate { bytes_per_second: bytes_per_second.max(1), due: Time(0) }
    }

    /// The earliest time for the next transfer.
    pub(super) fn due(&self) -> Time {
        self.due
    }

    /// Records that `bytes` were transferred at `now`.
    pub(super) fn spend(&mut self, now: Time, bytes: u64) {
        let nanoseconds = u128::from(bytes) * 1_000_000_000 / u128::from(self.bytes_per_second);
        self.due = self.due.max(now) + Span(u64::try_from(nanoseconds).unwrap_or(u64::MAX / 2));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfers_are_paced_and_idle_time_earns_no_credit() {
        let mut rate = Rate::new(1000);
        let start = Time(5_000_000_000);
        assert!(rate.due() <= start);
        rate.spend(start, 500);
        assert_eq!(rate.due(), start + Span::millis(500));
        rate.spend(start, 500);
        assert_eq!(rate.due(), start + Span::secs(1), "what was spent early is paid back");
        let later = start + Span::secs(60);
        rate.spend(later, 1000);
        assert_eq!(rate.due(), later + Span::secs(1));
    }
}
