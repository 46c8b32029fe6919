//! A token bucket for lines of the server log, in one number.

use crate::time::{Span, Time};

/// A number of events that may happen at once, and the interval at which one more may follow.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    pub burst: u64,
    pub interval: Span,
}

/// The time by which the events so far are paid for. The default has the whole burst left.
#[derive(Clone, Copy, Debug, Default)]
pub struct Allowance(Time);

impl Allowance {
    /// Takes one event, unless that would exceed the rate.
    pub fn take(&mut self, now: Time, rate: Rate) -> bool {
        let paid_by = self.0.max(now) + rate.interval;
        let is_allowed = paid_by <= now + rate.interval.times(rate.burst);
        if is_allowed {
            self.0 = paid_by;
        }
        is_allowed
    }

    /// Whether the whole burst is left.
    pub fn is_full(self, now: Time) -> bool {
        self.0 <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_passes_at_once_and_idle_time_saves_no_more_than_that() {
        let rate = Rate { burst: 3, interval: Span::secs(2) };
        let mut allowance = Allowance::default();
        let mut taken_at = |second| (0..9).filter(|_| allowance.take(Time(0) + Span::secs(second), rate)).count();
        assert_eq!([0, 1, 2, 6, 100].map(&mut taken_at), [3, 0, 1, 2, 3]);
    }
}
