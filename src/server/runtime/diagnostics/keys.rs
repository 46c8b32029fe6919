//! The reports that read keys: the count by prefix, and the key browser.

use std::sync::Arc;

use diagnostics::{KeyDetails, KeyEntry, KeyPage, Query, Text, Usage, UsageCounter, Version};
use engine::kv::{Found, Reader};
use engine::limits::diagnostics::{COUNTS_MAX, COUNT_IDLE_MS, COUNT_PAUSE_US, COUNT_STEP_MS, DEPTH_MAX, KEYS_PER_PIN};
use engine::service::Refusal;
use engine::time::{Span, Time};
use protocol::keys::prefix_end;
use protocol::reply::Reason;
use protocol::transaction::Expiry;
use protocol::watch::Happened;
use protocol::{LogTime, UserId};

use super::access::Asker;
use super::{to_json, Reported};
use crate::runtime::process::Process;
use crate::system;

const KEYS_PER_PAGE: usize = 50;
/// The most keys that one page visits. Removed keys that the history keeps count too.
const VISITS_PER_PAGE: u64 = 100_000;
const VERSIONS_MAX: usize = 50;
/// How much of a value is shown: in a list, and on its own.
const LISTED_BYTES: usize = 200;
const SHOWN_BYTES: usize = 16 * 1024;

pub(super) struct Keys {
    process: Arc<Process>,
    reader: Reader,
    /// The counts in progress, the least recently continued first.
    counts: Vec<Count>,
    last_cursor: u64,
}

/// A count of keys. It holds no view between its steps, so it costs nothing while it waits, and keys that change meanwhile may be missed.
struct Count {
    cursor: u64,
    user: UserId,
    counter: UsageCounter,
    /// The first key that is not counted yet.
    next: Vec<u8>,
    continued: Time,
}

impl Keys {
    pub(super) fn new(process: Arc<Process>, reader: Reader) -> Keys {
        // A cursor of an earlier process must not name a count of this one. JavaScript's numbers hold 53 bits.
        Keys { process, reader, counts: Vec::new(), last_cursor: system::wall_clock_ms() * 1_000 }
    }

    pub(super) fn report(&mut self, query: &Query, mut asker: Asker) -> Reported {
        let now = system::now();
        self.counts.retain(|count| now.since(count.continued) < Span::millis(COUNT_IDLE_MS));
        match query {
            Query::Usage { depth, .. } if !(1..=DEPTH_MAX).contains(depth) => {
                Err(Refusal::invalid(Reason::Malformed, format!("the depth must be from 1 to {DEPTH_MAX}")))
            }
            Query::Usage { prefix, depth } => {
                self.last_cursor += 1;
                let counter = UsageCounter::new(prefix, *depth as usize);
                let count =
                    Count { cursor: self.last_cursor, user: asker.user, counter, next: prefix.clone(), continued: now };
                self.count(count, &mut asker).map(|usage| to_json(&usage))
            }
            Query::MoreUsage { cursor } => {
                let position = self.counts.iter().position(|count| (count.cursor, count.user) == (*cursor, asker.user));
                let gone = || {
                    Refusal::Expired(
                        Reason::None,
                        "the count was given up, because it was idle or too many were begun".into(),
                    )
                };
                let count = self.counts.remove(position.ok_or_else(gone)?);
                self.count(count, &mut asker).map(|usage| to_json(&usage))
            }
            Query::Keys { prefix, from } => self.page(prefix, from.max(prefix), &mut asker).map(|page| to_json(&page)),
            Query::Key { key } => self.details(key, &mut asker).map(|details| to_json(&details)),
            _ => unreachable!("the survey thread gets the other queries"),
        }
    }

    /// Continues a count for a short while.
    fn count(&mut self, mut count: Count, asker: &mut Asker) -> Result<Usage, Refusal> {
        let (end, until) = (prefix_end(count.counter.prefix()), system::now() + Span::millis(COUNT_STEP_MS));
        let is_complete = loop {
            let pinned = self.reader.pin();
            asker.check_read(pinned.users(), count.counter.prefix(), &end)?;
            let mut keys = pinned.range(&count.next, bound(&end)).at_most(KEYS_PER_PIN);
            keys.by_ref().for_each(|item| count.counter.add(item.key, item.versioned.value.len()));
            let Some(next) = keys.rest() else { break true };
            next.clone_into(&mut count.next);
            drop(pinned);
            // On few cores, a thread that only yields still more than doubles the p99 of writes.
            std::thread::sleep(std::time::Duration::from_micros(COUNT_PAUSE_US));
            count.continued = system::now();
            if count.continued >= until {
                break false;
            }
        };
        let cursor = (!is_complete).then_some(count.cursor);
        let usage = Usage { store_keys: self.process.published.keys(), cursor, ..count.counter.usage() };
        self.counts.extend((!is_complete).then_some(count));
        self.counts.drain(..self.counts.len().saturating_sub(COUNTS_MAX));
        Ok(usage)
    }

    fn page(&mut self, prefix: &[u8], from: &[u8], asker: &mut Asker) -> Result<KeyPage, Refusal> {
        let (log_time, end, pinned) =
            (self.process.published.log_time(system::now()), prefix_end(prefix), self.reader.pin());
        asker.check_read(pinned.users(), prefix, &end)?;
        let mut range = pinned.range(from, bound(&end)).at_most(VISITS_PER_PAGE);
        let found = std::iter::from_fn(|| range.next_with_expiry()).take(KEYS_PER_PAGE);
        let keys = found
            .map(|(item, ends)| entry(item.key, Found { versioned: item.versioned, ends }, LISTED_BYTES, log_time))
            .collect();
        Ok(KeyPage { keys, next: range.rest().map(Text::from) })
    }

    fn details(&mut self, key: &[u8], asker: &mut Asker) -> Result<KeyDetails, Refusal> {
        let (log_time, pinned) = (self.process.published.log_time(system::now()), self.reader.pin());
        asker.check_read(pinned.users(), key, &[key, &[0]].concat())?;
        let mut versions = pinned.history().and_then(|history| history.versions(key, pinned.applied()).ok());
        let history = versions.as_mut().map(|versions| versions.take(VERSIONS_MAX).map(version).collect());
        let has_more = versions.and_then(|mut versions| versions.next()).is_some();
        Ok(KeyDetails {
            current: pinned.found(key).map(|found| entry(key, found, SHOWN_BYTES, log_time)),
            history,
            has_more,
        })
    }
}

/// The end of a range, which is empty if there is none.
fn bound(end: &[u8]) -> Option<&[u8]> {
    Some(end).filter(|end| !end.is_empty())
}

fn entry(key: &[u8], Found { versioned, ends }: Found<'_>, bytes_max: usize, log_time: LogTime) -> KeyEntry {
    KeyEntry {
        key: key.into(),
        value: Text::start_of(versioned.value, bytes_max),
        value_bytes: versioned.value.len(),
        revision: versioned.revision.0,
        create_revision: versioned.create_revision.0,
        version: versioned.version,
        left_ms: if let Expiry::At(deadline) = ends { Some(deadline.0.saturating_sub(log_time.0)) } else { None },
        lease: ends.lease().map(|lease| lease.0),
    }
}

fn version(happened: Happened<'_>) -> Version {
    let value = if let Happened::Written(versioned) = happened { Some(versioned.value) } else { None };
    Version {
        revision: happened.revision().0,
        value: value.map(|value| Text::start_of(value, LISTED_BYTES)),
        value_bytes: value.map_or(0, <[u8]>::len),
    }
}
