//! The counts and latencies of one run of the load.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::kubernetes::plan::Resource;
use crate::latencies::Latencies;

/// Times are in nanoseconds. Latencies and rates cover the measured interval; errors also count during the warm-up.
#[derive(Default)]
pub struct Tally {
    pub(super) interval: Range<u64>,
    /// The latencies of the lease renewals and of all writes that were due in the interval.
    pub small_writes: Latencies,
    pub writes: Latencies,
    /// The times from when a put was due until its event arrived.
    pub delays: Latencies,
    /// The times by which the generator sent writes later than it could have.
    pub lateness: Latencies,
    /// The latencies of counts and key lists.
    pub counts: Latencies,
    /// The writes that were acknowledged, and the events that arrived, in the interval.
    pub acknowledged: u64,
    pub events: u64,
    /// All events, including those outside the interval.
    pub(super) delivered: u64,
    /// Events that a later event of the same slot has overtaken.
    pub skipped: u64,
    /// Events that had not arrived when the watches fell silent.
    pub undelivered: u64,
    /// Events that were repeated or out of order, or whose key, value or previous value was wrong.
    pub wrong: u64,
    /// Watches that the store has cancelled.
    pub cancelled: u64,
    /// Writes that were due, but could not be sent before the end.
    pub unsent: u64,
    pub compactions: u64,
    /// The reason why the store was not compacted.
    pub not_compacted: Option<&'static str>,
    /// Failure counts by error message.
    pub failures: BTreeMap<String, u64>,
}

/// The most error messages that are kept apart. A server may put a key or a number into each.
const MESSAGES_MAX: usize = 20;

impl Tally {
    pub fn new(interval: Range<u64>) -> Tally {
        Tally { interval, ..Tally::default() }
    }

    pub(super) fn written(&mut self, resource: Resource, due: u64, now: u64) {
        self.acknowledged += u64::from(self.interval.contains(&now));
        if !self.interval.contains(&due) {
            return;
        }
        self.writes.record(now - due);
        if resource == Resource::Lease {
            self.small_writes.record(now - due);
        }
    }

    /// Counts an event. A removal has no value that could tell when it was due.
    pub(super) fn arrived(&mut self, now: u64, due: Option<u64>) {
        self.delivered += 1;
        self.events += u64::from(self.interval.contains(&now));
        if let Some(due) = due.filter(|due| self.interval.contains(due)) {
            self.delays.record(now.saturating_sub(due));
        }
    }

    pub fn failed(&mut self, why: String) {
        let is_kept_apart = self.failures.len() < MESSAGES_MAX || self.failures.contains_key(&why);
        *self.failures.entry(if is_kept_apart { why } else { "other errors".to_owned() }).or_default() += 1;
    }

    pub fn missed(&self) -> u64 {
        self.skipped + self.undelivered
    }

    pub fn failed_requests(&self) -> u64 {
        self.failures.values().sum::<u64>() + self.unsent
    }
}
