//! Decides whether a client that the node waits for is slow (C-181).

use base::time::{Span, Time};

use crate::limits::{CLIENT_RATE_MIN, CLIENT_SLOW_AFTER_MS, SWEEP_MS};

/// The progress of a connection or of one of its calls, which is sampled at least once per sweep.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pace {
    observed: Time,
    moved: u64,
    /// The value of `moved` at which the client has done all that the node awaited at the last observation.
    goal: u64,
    /// The client is slow from this time on. Each byte that it moves postpones that.
    deadline: Time,
}

impl Pace {
    /// The value of `awaited` for a client that has yet to send an unknown number of bytes.
    pub(crate) const UNKNOWN: u64 = u64::MAX;

    /// Takes the total that the client has sent and received, and the bytes for which the node now waits. Returns
    /// whether the client has fallen behind the minimum rate.
    pub(crate) fn is_slow(&mut self, now: Time, moved: u64, awaited: u64) -> bool {
        let moved = moved.max(self.moved);
        let earned = Span((moved - self.moved).saturating_mul(Span::secs(1).0) / CLIENT_RATE_MIN);
        let fresh = now + Span::millis(CLIENT_SLOW_AFTER_MS);
        // Nothing is known about a time in which the node did not look, perhaps because it had stalled itself.
        let is_unobserved = now.since(self.observed) > Span::millis(2 * SWEEP_MS);
        let deadline = if moved >= self.goal || is_unobserved { fresh } else { fresh.min(self.deadline + earned) };
        *self = Pace { observed: now, moved, goal: moved.saturating_add(awaited), deadline };
        awaited > 0 && deadline <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the tenth of a second in which a client that moves `rate` bytes per second is first found slow.
    fn slow_at(rate: u64, awaited: u64) -> Option<u64> {
        let mut pace = Pace::default();
        (0..600).find(|tenth| pace.is_slow(Time(0) + Span::millis(100 * tenth), rate * tenth / 10, awaited))
    }

    #[test]
    fn a_client_is_slow_once_it_is_a_second_behind_the_rate_c181() {
        let rates = [0, CLIENT_RATE_MIN / 4, CLIENT_RATE_MIN];
        assert_eq!(rates.map(|rate| slow_at(rate, 1 << 30)), [Some(10), Some(14), None]);
    }

    #[test]
    fn a_client_that_does_all_that_is_awaited_is_never_slow_c181() {
        assert_eq!([slow_at(0, 0), slow_at(1_000, 100)], [None, None]);
    }
}
