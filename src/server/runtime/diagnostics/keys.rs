//! The reports that read keys: the count by prefix, and the key browser.

use std::sync::Arc;

use base::time::{Span, Time};
use diagnostics::{Folder, KeyDetails, KeyEntry, KeyPage, Query, Text, ToJson, Usage, UsageCounter, Version};
use engine::service::Refusal;
use kv::{Found, Pinned, Reader, Timeline};
use protocol::downtime::KeyClock;
use protocol::keys::prefix_end;
use protocol::reply::Reason;
use protocol::timeline::Stamp;
use protocol::watch::Happened;
use protocol::{Index, UserId};

use super::access::Asker;
use super::values::{self, SHOWN_BYTES, object_text};
use super::{Reported, revisions};
use crate::limits::diagnostics::{
    COUNT_IDLE_MS, COUNT_PAUSE_US, COUNT_STEP_MS, COUNTS_MAX, DEPTH_MAX, KEYS_PER_PIN, PAGE_BYTES,
};
use crate::runtime::shared::process::Process;
use crate::system;

/// The most keys and folders of one page.
const ENTRIES_PER_PAGE: usize = 100;
/// The most keys that one page visits. Removed keys that the history keeps count too.
const VISITS_PER_PAGE: u64 = 100_000;
/// The most keys of one folder that a page counts. A large folder must not hide the folders after it.
const VISITS_PER_FOLDER: u64 = 1_000;
const VERSIONS_MAX: usize = 20;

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

    pub(super) fn report(&mut self, query: &Query, asker: Asker) -> Reported {
        let reported = self.build(query, asker);
        self.reader.release_users();
        reported
    }

    fn build(&mut self, query: &Query, mut asker: Asker) -> Reported {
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
                self.count(count, &mut asker).map(|usage| usage.to_json())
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
                self.count(count, &mut asker).map(|usage| usage.to_json())
            }
            Query::Keys { prefix, from } => self.page(prefix, from.max(prefix), &mut asker).map(|page| page.to_json()),
            Query::Key { key, revision } => {
                self.details(key, Index(*revision), &mut asker).map(|details| details.to_json())
            }
            Query::Value { key, revision, form, offset } => {
                let pinned = self.reader.pin();
                asker.check_read(pinned.users(), key, &[&key[..], &[0]].concat())?;
                values::part(&pinned, key, Index(*revision), *form, *offset).map(|part| part.to_json())
            }
            Query::Changes { prefix, revision, skip } => {
                revisions::changes(&mut self.reader, &mut asker, prefix, Index(*revision), *skip)
                    .map(|page| page.to_json())
            }
            Query::Revisions { prefix, revision, only_removals } => {
                revisions::list(&mut self.reader, &mut asker, prefix, Index(*revision), *only_removals)
                    .map(|list| list.to_json())
            }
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
        let (clock, end) = (self.process.published.key_clock(system::now()), prefix_end(prefix));
        let (mut page, mut next, mut visits) = (KeyPage::default(), Some(from.to_vec()), 0);
        while page.keys.len() + page.folders.len() < ENTRIES_PER_PAGE && visits < VISITS_PER_PAGE {
            let Some(from) = next.take() else { break };
            let pinned = self.reader.pin();
            asker.check_read(pinned.users(), prefix, &end)?;
            let mut range = pinned.range(&from, bound(&end)).at_most(KEYS_PER_PIN);
            let first = range.next_with_expiry();
            visits += range.looked().max(1);
            next = range.rest().map(<[u8]>::to_vec);
            let Some((item, ends)) = first else { continue };
            let Some(name) = folder_of(item.key, prefix.len()) else {
                page.keys.push(entry(item.key, Found { versioned: item.versioned, ends }, clock));
                continue;
            };
            let after = prefix_end(name);
            page.folders.push(count_folder(&pinned, name, item.key, &after));
            next = bound(&end).is_none_or(|end| *after < *end).then_some(after);
        }
        // A last page that is full must not lead to an empty one.
        let pinned = self.reader.pin();
        let has_more = |from: &Vec<u8>| {
            let mut range = pinned.range(from, bound(&end)).at_most(KEYS_PER_PIN);
            range.next().is_some() || range.rest().is_some()
        };
        Ok(KeyPage { next: next.filter(has_more).map(Text), ..page })
    }

    fn details(&mut self, key: &[u8], from: Index, asker: &mut Asker) -> Result<KeyDetails, Refusal> {
        let (clock, pinned) = (self.process.published.key_clock(system::now()), self.reader.pin());
        asker.check_read(pinned.users(), key, &[key, &[0]].concat())?;
        let found = pinned.found(key);
        let mut details = KeyDetails {
            current: found.map(|found| entry(key, found, clock)),
            value: found.map(|found| Text::start_of(found.versioned.value, SHOWN_BYTES)),
            object: found.and_then(|found| object_text(found.versioned.value)),
            history: None,
            has_more: false,
        };
        let Some(history) = pinned.history() else { return Ok(details) };
        // A page begins with the last version of the page before it, which may be older than the compaction revision.
        let from =
            if from == Index(0) { pinned.applied() } else { from.max(history.bounds().first()).min(pinned.applied()) };
        let (listed, mut bytes) = (details.history.insert(Vec::new()), 0);
        let timeline = Timeline::new(&pinned, history, asker.user);
        for happened in history.versions(key, from).into_iter().flatten() {
            // The last version of a page is also the first of the next, so a page needs two.
            if listed.len() == VERSIONS_MAX || bytes >= PAGE_BYTES && listed.len() > 1 {
                details.has_more = true;
                break;
            }
            listed.push(version(happened, asker.shown(timeline.stamp_of(key, happened))));
            // An object is decoded whole, while the store is pinned.
            bytes += match happened {
                Happened::Written(written) if listed.last().is_some_and(|version| version.object.is_some()) => {
                    notation::uncompressed_len(written.value)
                }
                Happened::Written(written) => written.value.len().min(SHOWN_BYTES),
                _ => 0,
            };
        }
        Ok(details)
    }
}

/// The start of a key up to the first slash after its prefix. A slash that begins the key ends no folder.
fn folder_of(key: &[u8], prefix_len: usize) -> Option<&[u8]> {
    (prefix_len.max(1)..key.len()).find(|position| key[*position] == b'/').map(|slash| &key[..=slash])
}

fn count_folder(pinned: &Pinned<'_>, name: &[u8], first: &[u8], end: &[u8]) -> Folder {
    let mut folder = Folder { prefix: name.into(), ..Folder::default() };
    let mut range = pinned.range(first, Some(end)).at_most(VISITS_PER_FOLDER);
    for item in range.by_ref() {
        folder.keys += 1;
        folder.bytes += (item.key.len() + item.versioned.value.len()) as u64;
    }
    Folder { has_more: range.rest().is_some(), ..folder }
}

/// The end of a range, which is empty if there is none.
fn bound(end: &[u8]) -> Option<&[u8]> {
    Some(end).filter(|end| !end.is_empty())
}

fn entry(key: &[u8], Found { versioned, ends }: Found<'_>, clock: KeyClock) -> KeyEntry {
    KeyEntry {
        key: key.into(),
        value_bytes: versioned.value.len(),
        revision: versioned.revision.0,
        create_revision: versioned.create_revision.0,
        version: versioned.version,
        left_ms: clock.left_ms(ends),
        lease: ends.lease().map(|lease| lease.0),
    }
}

fn version(happened: Happened<'_>, stamp: Stamp) -> Version {
    let value = if let Happened::Written(versioned) = happened { Some(versioned.value) } else { None };
    Version {
        revision: happened.revision().0,
        time: stamp.time,
        author: stamp.author,
        value: value.map(|value| Text::start_of(value, SHOWN_BYTES)),
        value_bytes: value.map_or(0, <[u8]>::len),
        object: value.and_then(object_text),
    }
}
