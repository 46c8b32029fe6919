//! When to try the next connection to a peer: soon at first, then less often, never in step with others.

use crate::limits;
use crate::random::SplitMix64;
use crate::time::{Span, Time};

/// The attempts to reach one peer.
#[derive(Debug)]
pub struct Dial {
    /// `host:port`, and where else the peer may be.
    addresses: Vec<String>,
    /// Which of them is tried next.
    next: usize,
    /// The next attempt; [`Time::NEVER`] while one is under way or a connection is open.
    due: Time,
    /// What the next failure will wait, before jitter.
    delay: Span,
    /// The last attempt came to nothing.
    has_failed: bool,
    /// The other side dials first: this one waits so much longer.
    yields: Span,
    /// State of a small generator (SplitMix64): only spreads attempts.
    random: SplitMix64,
}

/// An attempt that begins.
#[derive(Debug, PartialEq, Eq)]
pub struct Attempt {
    /// `host:port`: numbers, or a name to be looked up first.
    pub address: String,
    /// The address that was found last led nowhere: another one, if the name has several.
    pub again: bool,
}

impl Dial {
    /// The first attempt is due at once, or when the other side should have dialled (`yields`).
    pub fn new(now: Time, address: String, yields: bool, seed: u64) -> Dial {
        let (delay, random) = (Span::millis(limits::PEER_RETRY_MS_MIN), SplitMix64::new(seed));
        let yields = if yields { Span::millis(limits::PEER_YIELD_MS) } else { Span::ZERO };
        let addresses = vec![address];
        Dial { addresses, next: 0, due: now + yields, delay, has_failed: false, yields, random }
    }

    /// These are the peer's addresses from now on; the first that leads to it is taken.
    pub fn set_addresses(&mut self, addresses: Vec<String>) {
        if self.addresses != addresses {
            (self.addresses, self.next, self.has_failed) = (addresses, 0, false);
        }
    }

    /// Whether the attempt under way goes to the first address.
    pub fn is_at_first_address(&self) -> bool {
        self.next == 0
    }

    /// When the next attempt is due.
    pub fn due(&self) -> Time {
        self.due
    }

    /// Whether it is.
    pub fn is_due(&self, now: Time) -> bool {
        self.due <= now
    }

    /// An attempt begins; [`Dial::failed`] or [`Dial::succeeded`] must follow.
    pub fn start(&mut self) -> Attempt {
        self.due = Time::NEVER;
        Attempt { address: self.addresses[self.next].clone(), again: self.has_failed }
    }

    /// The next attempt follows later than the last time.
    pub fn failed(&mut self, now: Time) {
        self.next = (self.next + 1) % self.addresses.len();
        self.has_failed = true;
        self.wait(now);
    }

    /// The peer is there, and one side refuses the other.
    pub fn refused(&mut self, now: Time) {
        self.delay = Span::millis(limits::PEER_REFUSED_RETRY_MS);
        self.has_failed = true;
        self.due = now + self.jittered();
    }

    /// Nothing changes soon: the next attempt has time.
    pub fn rest(&mut self, now: Time) {
        self.delay = Span::millis(limits::PEER_CHECK_MS);
        self.due = now + self.jittered();
    }

    /// An open connection was lost: try soon.
    pub fn lost(&mut self, now: Time) {
        self.delay = Span::millis(limits::PEER_RETRY_MS_MIN);
        self.wait(now);
    }

    /// A connection is open.
    pub fn succeeded(&mut self) {
        self.due = Time::NEVER;
        self.delay = Span::millis(limits::PEER_RETRY_MS_MIN);
        self.has_failed = false;
    }

    fn wait(&mut self, now: Time) {
        self.due = now + self.yields + self.jittered();
        self.delay = Span(self.delay.times(2).0.min(Span::millis(limits::PEER_RETRY_MS_MAX).0));
    }

    /// The delay, less up to a quarter.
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
    fn where_one_address_leads_nowhere_another_is_tried() {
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
