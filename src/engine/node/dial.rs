//! Schedules connection attempts to a peer, with exponential backoff and jitter.

use crate::limits;
use crate::random::SplitMix64;
use crate::time::{Span, Time};

/// The retry state for connecting to one peer.
#[derive(Debug)]
pub struct Dial {
    /// The peer's possible addresses, each as `host:port`.
    addresses: Vec<String>,
    /// The index of the address to try next.
    next: usize,
    /// The time of the next attempt, or [`Time::NEVER`] while an attempt is in progress or a connection is open.
    due: Time,
    /// The delay after the next failure, before jitter.
    delay: Span,
    has_failed: bool,
    /// An extra delay that lets the peer dial first.
    yields: Span,
    random: SplitMix64,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The address as `host:port`, where the host is an IP address or a name to resolve.
    pub address: String,
    /// The previous attempt failed, so another IP address should be tried if the name has several.
    pub again: bool,
}

impl Dial {
    /// Creates the state. The first attempt is due at once. If `yields` is set, the attempt is delayed so that the peer can dial first.
    pub fn new(now: Time, address: String, yields: bool, seed: u64) -> Dial {
        let (delay, random) = (Span::millis(limits::PEER_RETRY_MS_MIN), SplitMix64::new(seed));
        let yields = if yields { Span::millis(limits::PEER_YIELD_MS) } else { Span::ZERO };
        let addresses = vec![address];
        Dial { addresses, next: 0, due: now + yields, delay, has_failed: false, yields, random }
    }

    /// Replaces the peer's addresses. They are tried in order until one works.
    pub fn set_addresses(&mut self, addresses: Vec<String>) {
        if self.addresses != addresses {
            (self.addresses, self.next, self.has_failed) = (addresses, 0, false);
        }
    }

    /// Whether the current attempt uses the first address.
    pub fn is_at_first_address(&self) -> bool {
        self.next == 0
    }

    pub fn due(&self) -> Time {
        self.due
    }

    pub fn is_due(&self, now: Time) -> bool {
        self.due <= now
    }

    /// Starts an attempt. A call to [`Dial::failed`] or [`Dial::succeeded`] must follow.
    pub fn start(&mut self) -> Attempt {
        self.due = Time::NEVER;
        Attempt { address: self.addresses[self.next].clone(), again: self.has_failed }
    }

    /// Records a failed attempt, and schedules one to the next address with a longer delay.
    pub fn failed(&mut self, now: Time) {
        self.next = (self.next + 1) % self.addresses.len();
        self.has_failed = true;
        self.wait(now);
    }

    /// Schedules the next attempt after the peer was reached but one side refused the other.
    pub fn refused(&mut self, now: Time) {
        self.delay = Span::millis(limits::PEER_REFUSED_RETRY_MS);
        self.has_failed = true;
        self.due = now + self.jittered();
    }

    /// Schedules the next attempt after a long delay, because no change is expected soon.
    pub fn rest(&mut self, now: Time) {
        self.delay = Span::millis(limits::PEER_CHECK_MS);
        self.due = now + self.jittered();
    }

    /// Schedules an early attempt after an open connection was lost.
    pub fn lost(&mut self, now: Time) {
        self.delay = Span::millis(limits::PEER_RETRY_MS_MIN);
        self.wait(now);
    }

    /// Records that a connection is open, and resets the backoff.
    pub fn succeeded(&mut self) {
        self.due = Time::NEVER;
        self.delay = Span::millis(limits::PEER_RETRY_MS_MIN);
        self.has_failed = false;
    }

    fn wait(&mut self, now: Time) {
        self.due = now + self.yields + self.jittered();
        self.delay = Span(self.delay.times(2).0.min(Span::millis(limits::PEER_RETRY_MS_MAX).0));
    }

    /// The delay, reduced by a random amount of up to a quarter.
    fn jittered(&mut self) -> Span {
        Span(self.delay.0 - self.random.below(self.delay.0 / 4))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_slow_down_to_the_limit_and_start_over() {
        let mut dial = Dial::new(Time(0), "127.0.0.1:7401".to_owned(), false, 1);
        let now = Time(1_000_000_000_000);
        assert!(dial.is_due(now));
        assert_eq!(dial.start(), Attempt { address: "127.0.0.1:7401".to_owned(), again: false });
        assert!(!dial.is_due(now + Span::secs(3600)), "an attempt is under way");
        let mut delays = Vec::new();
        for _ in 0..12 {
            dial.failed(now);
            delays.push((dial.due() - now).0);
        }
        assert!(delays[0] <= Span::millis(limits::PEER_RETRY_MS_MIN).0);
        assert!(delays[11] <= Span::millis(limits::PEER_RETRY_MS_MAX).0);
        assert!(delays[11] >= Span::millis(limits::PEER_RETRY_MS_MAX).0 * 3 / 4);
        assert!(delays[10] != delays[11], "jitter");
        dial.succeeded();
        dial.lost(now);
        assert!(dial.due() - now <= Span::millis(limits::PEER_RETRY_MS_MIN));
    }

    #[test]
    fn another_address_is_tried_after_a_failure() {
        let name = "node-1.example:7401";
        let mut dial = Dial::new(Time(0), name.to_owned(), false, 1);
        let attempt = |again| Attempt { address: name.to_owned(), again };
        assert_eq!(dial.start(), attempt(false));
        dial.failed(Time(0));
        assert_eq!(dial.start(), attempt(true), "another address, if there is one");
        dial.succeeded();
        dial.lost(Time(0));
        assert_eq!(dial.start(), attempt(false), "where it was reached before");
    }
}
