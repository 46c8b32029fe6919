//! Schedules connection attempts to a peer, with exponential backoff and jitter (C-176).
//!
//! A *pass* tries each of the peer's addresses in order. An address with a host name is resolved anew in each pass, and
//! then stands for all of its IP addresses.

use std::collections::VecDeque;

use base::random::SplitMix64;
use base::time::{Span, Time};

use crate::limits;

/// The retry state for connecting to one peer.
#[derive(Debug)]
pub struct Dial {
    /// The peer's possible addresses, each as `host:port`. Never empty.
    addresses: Vec<String>,
    /// The index of the address that is being tried, or is next.
    position: usize,
    /// The IP addresses of that address that have not failed yet. Empty until its name is resolved.
    resolved: VecDeque<String>,
    /// The IP address that was in use at the last success. It is tried first, because name servers rotate their
    /// answers.
    preferred: Option<String>,
    /// The time of the next attempt, or [`Time::NEVER`] while an attempt is in progress or a connection is open.
    due: Time,
    /// The delay after the next failure, before jitter.
    delay: Span,
    /// An extra delay that lets the peer dial first.
    yields: Span,
    random: SplitMix64,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The address as `host:port`, where the host is an IP address or a name to resolve.
    pub address: String,
    /// The peer has other addresses, so a slow name server should not be waited for.
    pub has_alternative: bool,
}

impl Dial {
    /// Creates the state. The first attempt is due at once. If `yields` is set, the attempt is delayed so that the peer can dial first.
    pub fn new(now: Time, addresses: Vec<String>, yields: bool, seed: u64) -> Dial {
        assert!(!addresses.is_empty(), "a peer has an address");
        let yields = if yields { Span::millis(limits::PEER_YIELD_MS) } else { Span::ZERO };
        Dial {
            addresses,
            position: 0,
            resolved: VecDeque::new(),
            preferred: None,
            due: now + yields,
            delay: Span::millis(limits::PEER_RETRY_MS_MIN),
            yields,
            random: SplitMix64::new(seed),
        }
    }

    /// Replaces the peer's addresses, and begins a new pass if they have changed.
    pub fn set_addresses(&mut self, addresses: Vec<String>) {
        assert!(!addresses.is_empty(), "a peer has an address");
        if self.addresses != addresses {
            self.addresses = addresses;
            self.position = 0;
            self.resolved.clear();
        }
    }

    /// The address of the current attempt, before its name was resolved.
    pub fn address(&self) -> &str {
        &self.addresses[self.position]
    }

    /// The address of the current attempt, with the IP address in place of a name that has been resolved.
    pub fn resolved_address(&self) -> &str {
        self.resolved.front().map_or(self.address(), String::as_str)
    }

    /// Whether the next attempt begins a pass.
    pub fn begins_pass(&self) -> bool {
        self.position == 0 && self.resolved.is_empty()
    }

    /// Whether the failure of the current attempt ends a pass.
    pub fn ends_pass(&self) -> bool {
        self.position + 1 == self.addresses.len() && self.resolved.len() <= 1
    }

    pub fn due(&self) -> Time {
        self.due
    }

    pub fn is_due(&self, now: Time) -> bool {
        self.due <= now
    }

    /// Starts an attempt. A call to [`Dial::resolved`], [`Dial::failed`] or [`Dial::succeeded`] must follow.
    pub fn start(&mut self) -> Attempt {
        self.due = Time::NEVER;
        Attempt { address: self.resolved_address().to_owned(), has_alternative: self.addresses.len() > 1 }
    }

    /// Records the IP addresses of the name in `address`. The next attempt is due at once, and goes to the first of
    /// them.
    pub fn resolved(&mut self, now: Time, address: &str, mut found: Vec<String>) {
        self.due = now;
        // The peer's addresses may have changed during the lookup.
        if address == self.address() {
            found.sort_by_key(|found| Some(found) != self.preferred.as_ref());
            self.resolved = found.into();
        }
    }

    /// Records a failed attempt, and schedules one to the next address with a longer delay.
    pub fn failed(&mut self, now: Time) {
        self.advance();
        self.wait(now);
    }

    /// Schedules the next attempt after a node was reached but one side refused the other.
    pub fn refused(&mut self, now: Time) {
        self.delay = Span::millis(limits::PEER_REFUSED_RETRY_MS);
        self.due = now + self.jittered();
    }

    /// Schedules the next attempt after a long delay, because no change is expected soon.
    pub fn rest(&mut self, now: Time) {
        self.delay = Span::millis(limits::PEER_CHECK_MS);
        self.due = now + self.jittered();
    }

    /// Schedules an early attempt after an open connection was lost.
    pub fn lost(&mut self, now: Time) {
        self.keep_preferred();
        self.delay = Span::millis(limits::PEER_RETRY_MS_MIN);
        self.wait(now);
    }

    /// Records that a connection is open, and resets the backoff.
    pub fn succeeded(&mut self) {
        self.due = Time::NEVER;
        self.delay = Span::millis(limits::PEER_RETRY_MS_MIN);
        self.keep_preferred();
    }

    /// Notes the IP address in use, and makes the next attempt resolve its name again.
    fn keep_preferred(&mut self) {
        self.preferred = self.resolved.pop_front().or(self.preferred.take());
        self.resolved.clear();
    }

    fn advance(&mut self) {
        self.resolved.pop_front();
        if self.resolved.is_empty() {
            self.position = (self.position + 1) % self.addresses.len();
        }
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

    fn texts(all: &[&str]) -> Vec<String> {
        all.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn attempts_slow_down_to_the_limit_and_start_over() {
        let mut dial = Dial::new(Time(0), texts(&["127.0.0.1:7401"]), false, 1);
        let now = Time(1_000_000_000_000);
        assert!(dial.is_due(now));
        assert_eq!(dial.start(), Attempt { address: "127.0.0.1:7401".to_owned(), has_alternative: false });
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
    fn a_pass_tries_each_ip_address_of_each_address_c176() {
        let [name, six, four, other] = ["db.example:1", "[2001:db8::1]:1", "192.0.2.1:1", "192.0.2.9:1"];
        let mut dial = Dial::new(Time(0), texts(&[other, name]), false, 1);
        let mut tried = Vec::new();
        for _ in 0..6 {
            let begins_pass = dial.begins_pass();
            let mut address = dial.start().address;
            if address == name {
                dial.resolved(Time(0), name, texts(&[six, four]));
                address = dial.start().address;
            }
            tried.push((begins_pass, address, dial.ends_pass()));
            if tried.len() < 6 {
                dial.failed(Time(0));
            }
        }
        let pass = [(true, other, false), (false, six, false), (false, four, true)];
        let pass = pass.map(|(begins, address, ends)| (begins, address.to_owned(), ends));
        assert_eq!(tried, [pass.clone(), pass].concat());

        dial.succeeded();
        dial.lost(Time(0));
        assert_eq!(dial.start().address, name, "the name may have another address by now");
        dial.resolved(Time(0), name, texts(&[six, four]));
        assert_eq!(dial.start().address, four, "where it was reached before");
    }
}
