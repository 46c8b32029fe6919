//! The counts and latencies of one run of the load.

use std::collections::BTreeMap;
use std::ops::Range;

use hdrhistogram::Histogram;

use crate::kubernetes::plan::Resource;
use crate::measured::histogram;

/// Times are in nanoseconds. Latencies and rates cover the measured interval; errors also count during the warm-up.
pub(in crate::kubernetes) struct Tally {
    pub(super) interval: Range<u64>,
    /// The latencies of the lease renewals and of all writes that were due in the interval.
    pub(in crate::kubernetes) small_writes: Histogram<u64>,
    pub(in crate::kubernetes) writes: Histogram<u64>,
    /// The times from when a put was due until its event arrived.
    pub(in crate::kubernetes) delays: Histogram<u64>,
    /// The times by which the generator sent writes later than it could have.
    pub(in crate::kubernetes) lateness: Histogram<u64>,
    /// The latencies of counts and key lists.
    pub(in crate::kubernetes) counts: Histogram<u64>,
    /// The writes that were acknowledged, and the events that arrived, in the interval.
    pub(in crate::kubernetes) acknowledged: u64,
    pub(in crate::kubernetes) events: u64,
    /// All events, including those outside the interval.
    pub(super) delivered: u64,
    /// Events that a later event of the same slot has overtaken.
    pub(in crate::kubernetes) skipped: u64,
    /// Events that had not arrived when the watches fell silent.
    pub(in crate::kubernetes) undelivered: u64,
    /// Events that were repeated or out of order, or whose key, value or previous value was wrong.
    pub(in crate::kubernetes) wrong: u64,
    /// Watches that the store has cancelled.
    pub(in crate::kubernetes) cancelled: u64,
    /// Writes that were due, but could not be sent before the end.
    pub(in crate::kubernetes) unsent: u64,
    pub(in crate::kubernetes) compactions: u64,
    /// The reason why the store was not compacted.
    pub(in crate::kubernetes) not_compacted: Option<&'static str>,
    /// Failure counts by error message.
    pub(in crate::kubernetes) failures: BTreeMap<String, u64>,
}

/// The most error messages that are kept apart. A server may put a key or a number into each.
const MESSAGES_MAX: usize = 20;

impl Tally {
    pub(in crate::kubernetes) fn new(interval: Range<u64>) -> Tally {
        Tally {
            interval,
            small_writes: histogram(),
            writes: histogram(),
            delays: histogram(),
            lateness: histogram(),
            counts: histogram(),
            acknowledged: 0,
            events: 0,
            delivered: 0,
            skipped: 0,
            undelivered: 0,
            wrong: 0,
            cancelled: 0,
            unsent: 0,
            compactions: 0,
            not_compacted: None,
            failures: BTreeMap::new(),
        }
    }

    pub(super) fn written(&mut self, resource: Resource, due: u64, now: u64) {
        self.acknowledged += u64::from(self.interval.contains(&now));
        if !self.interval.contains(&due) {
            return;
        }
        self.writes.saturating_record(now - due);
        if resource == Resource::Lease {
            self.small_writes.saturating_record(now - due);
        }
    }

    /// Counts an event. A removal has no value that could tell when it was due.
    pub(super) fn arrived(&mut self, now: u64, due: Option<u64>) {
        self.delivered += 1;
        self.events += u64::from(self.interval.contains(&now));
        if let Some(due) = due.filter(|due| self.interval.contains(due)) {
            self.delays.saturating_record(now.saturating_sub(due));
        }
    }

    pub(in crate::kubernetes) fn failed(&mut self, why: String) {
        let is_kept_apart = self.failures.len() < MESSAGES_MAX || self.failures.contains_key(&why);
        *self.failures.entry(if is_kept_apart { why } else { "other errors".to_owned() }).or_default() += 1;
    }

    pub(in crate::kubernetes) fn missed(&self) -> u64 {
        self.skipped + self.undelivered
    }

    pub(in crate::kubernetes) fn failed_requests(&self) -> u64 {
        self.failures.values().sum::<u64>() + self.unsent
    }
}
