//! A limit that ignores short peaks of the buffers, because clients do not retry a refusal for lack of space (C-98).
//! That adds no risk: the keys reach only a size that they could have had before the peak.

use crate::time::{Span, Time};

/// A lower limit takes effect once it has lasted for one to two of these periods. Each has several measurements of the
/// process.
const PERIOD: Span = Span::millis(250);

#[derive(Debug)]
pub(super) struct LastingLimit {
    /// The highest limit in the last period, and in the current one.
    highest: [u64; 2],
    period_ends: Time,
}

impl LastingLimit {
    pub(super) fn new(now: Time) -> LastingLimit {
        LastingLimit { highest: [0; 2], period_ends: now + PERIOD }
    }

    /// Notes the limit of this moment, and returns the one in force. The period does not end while `is_passing`.
    pub(super) fn update(&mut self, now: Time, limit: u64, is_passing: bool) -> u64 {
        if is_passing {
            self.period_ends = now + PERIOD;
        } else if now >= self.period_ends {
            (self.highest, self.period_ends) = ([self.highest[1], 0], now + PERIOD);
        }
        self.highest[1] = self.highest[1].max(limit);
        self.highest[0].max(self.highest[1])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_rises_at_once_and_falls_only_if_that_lasts_c98() {
        let mut lasting = LastingLimit::new(Time(0));
        let moments = [(0, 50), (200, 60), (250, 10), (300, 59), (500, 10), (750, 10), (800, 70)];
        let limits = moments.map(|(millis, limit)| lasting.update(Time(0) + Span::millis(millis), limit, false));
        assert_eq!(limits, [50, 60, 60, 60, 59, 10, 70]);
    }
}
