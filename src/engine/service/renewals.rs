//! Tells the clients that renew their leases *in turn* from those that renew them on a timer (C-44).
//!
//! ```text
//! in turn      send ---- answer send ---- answer send ---- answer      each wait delays all further leases
//! on a timer   send   send   send   answer   send   send   answer      a wait delays nothing
//! ```
//!
//! The leader proposes a renewal at once if its client awaits it, and lets the others share entries. No protocol says
//! which kind a client is, so this module judges by the times on its connection. A wrong "awaited" costs a sync, like any
//! write. A wrong "not awaited" can make leases expire, so doubt means "awaited".

use base::time::{Span, Time};

const SHARED_WAIT: Span = Span::millis(crate::limits::LEASES_GATHERED_MS);
/// A renewal that arrives this soon after an answer may be a reaction to that answer. A client that needs longer loses
/// at most half of its rate by waiting for the next shared entry.
const REACTION: Span = Span(SHARED_WAIT.0 / 2);
/// The same for a client that may have used other connections meanwhile, each with a wait. etcd's Go client opens each
/// stream at the next of its endpoints.
const ROTATION: Span = Span::secs(1);
/// How long a connection counts as having a timer after it has last shown one.
const TIMER_REMEMBERED: Span = Span::secs(1);

/// The stream on which a renewal has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalStream {
    /// The client has opened the stream for this renewal. The stream may share its connection with other programs, whose
    /// timers say nothing about it.
    New,
    /// The stream has renewed only this lease.
    OfOneLease,
    /// The stream renews several leases, or the protocol has no streams.
    Shared,
}

/// The timing of one connection's renewals.
#[derive(Debug, Default)]
pub(super) struct RenewalPace {
    in_flight: u32,
    /// When the last answer was given, or the first renewal arrived.
    answered: Option<Time>,
    has_timer_until: Time,
    /// The checksum of the last renewal, which stands for its leases.
    last_checksum: u32,
}

impl RenewalPace {
    /// Records a renewal, and returns whether its client awaits it.
    pub(super) fn submit(&mut self, now: Time, checksum: u32, stream: RenewalStream) -> bool {
        self.in_flight += 1;
        let is_other_lease = std::mem::replace(&mut self.last_checksum, checksum) != checksum;
        let Some(answered) = self.answered else {
            // The connection may exist for this renewal alone. If more follow, one wait shows whether it has a timer.
            self.answered = Some(now);
            self.has_timer_until = now + SHARED_WAIT;
            return true;
        };
        let pause = now.since(answered);
        if self.in_flight > 1 && pause > REACTION {
            self.has_timer_until = now + TIMER_REMEMBERED;
        }
        let may_rotate = is_other_lease && stream != RenewalStream::Shared;
        let follows_answer = pause <= if may_rotate { ROTATION } else { REACTION };
        let has_timer = now < self.has_timer_until;
        follows_answer && (stream == RenewalStream::New || !has_timer)
    }

    pub(super) fn answer(&mut self, now: Time) {
        self.in_flight -= 1;
        self.answered = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::RenewalStream::{New, Shared};
    use super::*;

    fn at(ms: u64) -> Time {
        Time(0) + Span::millis(ms)
    }

    #[test]
    fn threads_that_renew_in_turn_on_one_connection_are_awaited_c44() {
        let mut pace = RenewalPace::default();
        for round in 0..100 {
            let awaited = (0..4).filter(|thread| pace.submit(at(40 * round + thread), 0, Shared)).count();
            assert!(awaited == 4 || round < 3, "{round}");
            (0..4).for_each(|_| pace.answer(at(40 * round + 10)));
        }
    }

    #[test]
    fn only_the_first_renewal_after_a_pause_waits_c44() {
        let mut pace = RenewalPace::default();
        let mut renew = |sent, answered| {
            let is_awaited = pace.submit(at(sent), 0, Shared);
            pace.answer(at(answered));
            is_awaited
        };
        assert!(renew(0, 1), "a new connection may exist for this renewal alone");
        assert!(!renew(3_000, 3_100) && !renew(6_000, 6_100));
        assert!(renew(6_101, 6_102));
    }

    #[test]
    fn a_connection_that_sends_while_it_waits_is_not_awaited_except_in_new_streams_c44() {
        let mut pace = RenewalPace::default();
        for window in 0..50 {
            let awaited = (0..10).filter(|tick| pace.submit(at(100 * window + 10 * tick), 0, Shared)).count();
            assert_eq!(awaited, usize::from(window == 0), "the first wait shows the timer");
            (0..10).for_each(|_| pace.answer(at(100 * window + 99)));
        }
        assert!(pace.submit(at(5_000), 0, New));
        pace.answer(at(6_000));
        assert!(pace.submit(at(6_001), 0, Shared), "the timer has stopped");
    }
}
