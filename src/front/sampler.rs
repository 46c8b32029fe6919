//! Draws a random sample of requests, from which the hottest keys and the busiest clients are estimated.
//!
//! The sampler runs only for a few seconds after someone has asked for its samples. Otherwise a request costs it one subtraction.

use core::net::IpAddr;
use std::collections::BTreeMap;

use base::random::SplitMix64;
use base::time::{Span, Time};
use engine::service::{Connection, Service};
use protocol::UserId;

use crate::Protocol;
use crate::limits::{SAMPLED_KEY_BYTES_MAX, SAMPLES_MAX, SAMPLING_MS};
use crate::requests::RequestKind;

/// The number of clients whose traffic an io thread counts in one period.
const CLIENTS_MAX: usize = 16 * 1024;

/// The requests that were sampled in a period.
#[derive(Clone, Debug)]
pub struct Samples {
    pub period: Span,
    /// The number of requests that each sample stands for.
    pub weight: u64,
    pub requests: Vec<SampledRequest>,
    pub traffic: Vec<Traffic>,
}

/// The work of one client in a period. It is counted, because a sample would miss a rare but expensive request.
#[derive(Clone, Debug)]
pub struct Traffic {
    pub host: Option<IpAddr>,
    pub user: UserId,
    pub protocol: Protocol,
    pub bytes: u64,
    pub visited: u64,
    /// A request had to wait for a rate limit.
    pub was_delayed: bool,
}

#[derive(Clone, Debug)]
pub struct SampledRequest {
    /// `None` on the Unix socket.
    pub host: Option<IpAddr>,
    pub user: UserId,
    pub protocol: Protocol,
    pub kind: RequestKind,
    /// The start of the request's first key. Empty if the request has no key.
    pub key: Box<[u8]>,
}

#[derive(Debug)]
pub(crate) struct Sampler {
    /// The number of requests to skip before the next sample.
    skip: u64,
    /// The start of the period, or `None` while the sampler is off.
    since: Option<Time>,
    /// The mean distance between samples. It doubles whenever the buffer is full, so the work grows only with the logarithm of the load.
    stride: u64,
    requests: Vec<SampledRequest>,
    traffic: BTreeMap<(Option<IpAddr>, UserId, &'static str), Traffic>,
    random: SplitMix64,
}

impl Sampler {
    pub(crate) fn new(seed: u64) -> Sampler {
        Sampler {
            skip: u64::MAX,
            since: None,
            stride: 1,
            requests: Vec::new(),
            traffic: BTreeMap::new(),
            random: SplitMix64::new(seed),
        }
    }

    /// Counts a request. Returns true if the caller must pass it to [`Sampler::add`].
    #[inline]
    pub(crate) fn is_due(&mut self) -> bool {
        let is_due;
        (self.skip, is_due) = self.skip.overflowing_sub(1);
        is_due
    }

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.since.is_some()
    }

    #[cold]
    pub(crate) fn add(
        &mut self,
        service: &mut Service,
        connection: &mut Connection,
        protocol: Protocol,
        kind: RequestKind,
        key: &[u8],
    ) {
        let (host, user) = (connection.caller.host(), connection.caller.user(&service.known_users().users));
        self.push(SampledRequest {
            host,
            user,
            protocol,
            kind,
            key: key[..key.len().min(SAMPLED_KEY_BYTES_MAX)].into(),
        });
    }

    /// Adds the work of a connection to that of its client.
    pub(crate) fn add_traffic(&mut self, traffic: Traffic) {
        let client = (traffic.host, traffic.user, traffic.protocol.name());
        if let Some(sum) = self.traffic.get_mut(&client) {
            sum.bytes += traffic.bytes;
            sum.visited += traffic.visited;
            sum.was_delayed |= traffic.was_delayed;
        } else if self.is_on() && self.traffic.len() < CLIENTS_MAX {
            self.traffic.insert(client, traffic);
        }
    }

    /// Returns the samples since the last call, or `None` if the sampler was off. Starts a new period.
    pub(crate) fn take(&mut self, now: Time) -> Option<Samples> {
        let (weight, requests) = (self.stride, std::mem::take(&mut self.requests));
        // Under steady load, the next period can begin with nearly the stride that this one has reached.
        self.stride = (weight * requests.len() as u64 / SAMPLES_MAX as u64).max(1);
        self.skip = self.random.draw() % self.stride;
        let traffic = std::mem::take(&mut self.traffic).into_values().collect();
        self.since.replace(now).map(|since| Samples { period: now.since(since), weight, requests, traffic })
    }

    /// Turns the sampler off if nobody has taken its samples for a while.
    #[inline]
    pub(crate) fn expire(&mut self, now: Time) {
        if self.since.take_if(|since| now.since(*since) > Span::millis(SAMPLING_MS)).is_some() {
            (self.skip, self.requests) = (u64::MAX, Vec::new());
            self.traffic.clear();
        }
    }

    fn push(&mut self, request: SampledRequest) {
        self.requests.push(request);
        while self.requests.len() >= SAMPLES_MAX {
            self.requests.retain(|_| self.random.draw().is_multiple_of(2));
            self.stride *= 2;
        }
        // A fixed distance would always pick the same request from a client that repeats a pattern.
        self.skip = self.random.draw() % (2 * self.stride - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(sampler: &mut Sampler, requests: u32) {
        for number in 0..requests {
            if sampler.is_due() {
                let key = [u8::from(number % 4 == 0)].into();
                sampler.push(SampledRequest {
                    host: None,
                    user: UserId::ANONYMOUS,
                    protocol: Protocol::Native,
                    kind: RequestKind::Read,
                    key,
                });
            }
        }
    }

    #[test]
    fn samples_are_bounded_and_estimate_a_repeating_pattern() {
        let mut sampler = Sampler::new(1);
        assert!(sampler.take(Time(0)).is_none());
        for requests in [100, 1_000_000, 400_000] {
            run(&mut sampler, requests);
            let samples = sampler.take(Time(1)).expect("it is on");
            let estimate =
                samples.requests.iter().filter(|request| *request.key == [1]).count() as u64 * samples.weight;
            assert!(samples.requests.len() < SAMPLES_MAX);
            assert!(estimate.abs_diff(u64::from(requests) / 4) <= u64::from(requests) / 25, "{estimate} of {requests}");
        }
    }

    #[test]
    fn nothing_is_sampled_while_nobody_asks() {
        let mut sampler = Sampler::new(1);
        run(&mut sampler, 1_000);
        assert!(sampler.requests.is_empty());
        sampler.take(Time(0));
        sampler.expire(Time(0) + Span::millis(SAMPLING_MS));
        run(&mut sampler, 10);
        assert_eq!(sampler.requests.len(), 10);
        sampler.expire(Time(0) + Span::millis(SAMPLING_MS + 1));
        run(&mut sampler, 1_000);
        assert!(sampler.requests.is_empty() && sampler.take(Time(0)).is_none());
    }
}
