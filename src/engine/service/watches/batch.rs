//! Builds batches of changes for watches. The changes come from the buffer of recent changes if it has them, and otherwise from the history.
//! Both list the same changes in the same order, so a watch can move from one to the other at any point (C-88).

use std::sync::Arc;

use kv::{Cursor, LoggedChange, Pinned, RecordedChange, Revised, Window};
use protocol::Index;
use protocol::reply::{Item, Versioned};
use protocol::watch::{Change, Happened, Part};

use super::{Hit, WatchId, WatchedRange};
use crate::limits;
use crate::replica::RecentChanges;
use crate::service::{Events, Respond, Response};

/// The places where changes are found.
pub(super) struct Sources<'a> {
    pub(super) recent: &'a RecentChanges,
    pub(super) pinned: &'a Pinned<'a>,
    /// The iteration's count of visited keys, to which visits to the history are added.
    pub(super) scanned: &'a mut u64,
    /// The compaction revision when the watch began.
    pub(super) compacted: Index,
}

/// A batch of changes being encoded.
#[derive(Debug, Default)]
pub(super) struct EventBatch {
    encoded: Vec<u8>,
    count: usize,
    /// See [`Events::changed`].
    changed: Option<(Index, Index)>,
    window: Option<Window>,
    /// The number of changes that were examined.
    visited: u64,
    /// The batch has ended before a change that did not fit into its frame.
    is_cut: bool,
}

/// The most recently built batch of changes. Watches of the same range at the same revision reuse it (C-47).
#[derive(Debug, Default)]
pub(super) struct SharedBatch {
    batch: EventBatch,
    /// Incremented whenever the batch is rebuilt.
    serial: u64,
    /// The batch's key range, and the point at which it begins.
    of: Option<(Arc<WatchedRange>, Cursor)>,
    end: Cursor,
    /// Whether the batch reached its size limit, so that newer changes would not be added.
    is_full: bool,
    /// The changes that were examined for all batches since [`SharedBatch::take_visits`].
    visits: u64,
}

/// A change in one of the [`Sources`].
trait Event: Revised {
    fn key(&self) -> &[u8];
    fn add_to(&self, batch: &mut EventBatch, range: &WatchedRange);
}

impl SharedBatch {
    /// Builds the batch that begins at `from`, unless it is already cached. Returns its end, or `None` if its changes are no longer known.
    pub(super) fn gather(
        &mut self,
        range: &Arc<WatchedRange>,
        from: Cursor,
        hit: Option<Hit>,
        sources: &mut Sources<'_>,
    ) -> Option<Cursor> {
        let is_alike = self.of.as_ref().is_some_and(|(own, begin)| *begin == from && own == range);
        if !is_alike || !self.is_full && self.end.revision != sources.recent.up_to() {
            (self.serial, self.of) = (self.serial + 1, None);
            self.batch.clear();
            self.end = self.batch.gather(range, from, hit, sources, |_, _| true)?;
            self.visits += self.batch.visited;
            self.is_full = self.batch.is_full() && self.end.revision < sources.recent.up_to();
            self.of = Some((Arc::clone(range), from));
        }
        Some(self.end)
    }

    /// Whether the next change does not even fit into a frame of its own, because of its previous value (C-263).
    pub(super) fn is_stuck(&self) -> bool {
        self.batch.is_cut && self.batch.is_empty()
    }

    pub(super) fn send(&self, id: WatchId, respond: Respond<'_>) {
        // A batch that ends inside a revision completes nothing.
        let part = if self.end.is_inside_revision() { Part::More } else { Part::Changes };
        if part == Part::Changes || !self.batch.is_empty() {
            let events = self.batch.events(part, self.end.revision);
            respond(id.tag, Response::Events(Events { serial: Some(self.serial), ..events }));
        }
    }

    #[inline]
    pub(super) fn take_visits(&mut self) -> u64 {
        std::mem::take(&mut self.visits)
    }

    #[inline]
    pub(super) fn capacity(&self) -> usize {
        self.batch.encoded.capacity()
    }

    /// Forgets the batch and frees its memory. Serial numbers are never used twice.
    pub(super) fn reset(&mut self) {
        *self = SharedBatch { serial: self.serial, ..SharedBatch::default() };
    }
}

impl EventBatch {
    pub(super) fn of_revisions(first: Index, last: Index) -> EventBatch {
        EventBatch { changed: Some((first, last)), ..EventBatch::default() }
    }

    /// Adds the wanted changes of the range, starting at `from`. Returns the end of the batch, or `None` if the changes are no longer known. With a
    /// `hit`, no change outside of it concerns the range.
    pub(super) fn gather(
        &mut self,
        range: &WatchedRange,
        from: Cursor,
        hit: Option<Hit>,
        sources: &mut Sources<'_>,
        wants: impl Fn(&[u8], Index) -> bool,
    ) -> Option<Cursor> {
        let (recent, after) = (sources.recent, from.revision);
        let up_to = recent.up_to();
        if after >= up_to {
            return Some(from);
        }
        let hit = hit.and_then(|hit| {
            Some((hit, recent.blocks_after(after).next().filter(|changes| changes.up_to() == hit.block)?))
        });
        self.window = hit.map(|(Hit { first, last, .. }, changes)| {
            let before = |place| {
                let revision = changes.at(place).revision.previous();
                Cursor { revision, skip: (place - changes.first_after(revision)) as u64 }
            };
            Window { first: before(first), last: before(last) }
        });
        let from = from.entering(self.window);
        let has_values = range.keys_only || recent.has_values_after(after);
        let is_buffered = !range.with_previous && recent.goes_back_to(after) && has_values;
        // Only the history can leap over the changes of other keys.
        if !is_buffered || up_to.0 - after.0 > limits::FAR_BEHIND_REVISIONS {
            let end = self.gather_logged(range, from, sources, &wants);
            if end.is_some() || !is_buffered {
                return end;
            }
        }
        // One revision is never spread over two blocks.
        let mut skip = from.skip as usize;
        let changes = recent.blocks_after(after).flat_map(|changes| {
            (changes.first_after(after) + std::mem::take(&mut skip)..changes.len()).map(|place| changes.at(place))
        });
        Some(self.fill(changes, from, up_to, range, wants))
    }

    /// Like [`EventBatch::gather`], but from the history.
    fn gather_logged(
        &mut self,
        range: &WatchedRange,
        from: Cursor,
        sources: &mut Sources<'_>,
        wants: impl Fn(&[u8], Index) -> bool,
    ) -> Option<Cursor> {
        let history = sources.pinned.history()?.held_from(sources.compacted);
        if range.with_previous && from.revision < history.oldest_state() {
            return None;
        }
        let up_to = sources.recent.up_to().min(sources.pinned.applied());
        let end = self.fill(history.changes_of([&range.from, &range.to], from, up_to)?, from, up_to, range, wants);
        *sources.scanned += self.visited;
        base::mark!("service: watch served from the history");
        Some(end)
    }

    /// Adds changes until the batch is full, and returns the point reached. A revision is split only if it is very large (C-45).
    fn fill(
        &mut self,
        changes: impl Iterator<Item = impl Event>,
        from: Cursor,
        up_to: Index,
        range: &WatchedRange,
        wants: impl Fn(&[u8], Index) -> bool,
    ) -> Cursor {
        // The batch's totals at the start of the current revision.
        let (mut visited, mut bytes) = (0, 0);
        from.walk(changes, (up_to, self.window), |change, before| {
            if !before.is_inside_revision() {
                if self.is_full() {
                    return false;
                }
                visited = self.visited;
                bytes = self.encoded.len();
            }
            let is_too_large = self.visited - visited >= kv::limits::PAGE_VISITED_KEYS_MAX
                || self.encoded.len() - bytes >= limits::WATCH_REVISION_BYTES_MAX;
            if is_too_large {
                return false;
            }
            self.visited += 1;
            if range.has(change.key()) && wants(change.key(), change.revision()) {
                self.add(&change, range);
            }
            !self.is_cut
        })
    }

    #[inline]
    fn add(&mut self, change: &impl Event, range: &WatchedRange) {
        if range.revisions_only {
            let first = self.changed.map_or(change.revision(), |(first, _)| first);
            self.changed = Some((first, change.revision()));
        } else {
            let before = (self.encoded.len(), self.count);
            change.add_to(self, range);
            if self.encoded.len() > kv::limits::REPLY_BYTES_MAX {
                self.encoded.truncate(before.0);
                self.count = before.1;
                self.is_cut = true;
            }
        }
    }

    /// Adds a current key of the range, unless the page is full.
    pub(super) fn push_item(&mut self, item: &Item<'_>, keys_only: bool) -> bool {
        let fits = self.encoded.len() < kv::limits::PAGE_BYTES_MAX;
        if fits {
            self.push(item.key, Happened::Written(shown(item.versioned, keys_only)));
        }
        fits
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0 && self.changed.is_none()
    }

    pub(super) fn send(&self, id: WatchId, part: Part, revision: Index, respond: Respond<'_>) {
        respond(id.tag, Response::Events(self.events(part, revision)));
    }

    fn is_full(&self) -> bool {
        self.encoded.len() >= limits::WATCH_FRAME_BYTES || self.visited >= kv::limits::PAGE_VISITED_KEYS_MAX
    }

    fn clear(&mut self) {
        (self.count, self.visited, self.changed) = (0, 0, None);
        (self.is_cut, self.window) = (false, None);
        self.encoded.clear();
    }

    fn push(&mut self, key: &[u8], what: Happened<'_>) {
        Change { key, what }.encode(&mut self.encoded);
        self.count += 1;
    }

    fn events(&self, part: Part, revision: Index) -> Events<'_> {
        Events {
            revision,
            part,
            count: self.count,
            changed: self.changed,
            window: self.window,
            changes: &self.encoded,
            serial: None,
        }
    }
}

impl Event for RecordedChange<'_> {
    fn key(&self) -> &[u8] {
        self.key
    }

    fn add_to(&self, batch: &mut EventBatch, range: &WatchedRange) {
        self.encode(range.keys_only, &mut batch.encoded);
        batch.count += 1;
    }
}

impl Event for LoggedChange<'_> {
    fn key(&self) -> &[u8] {
        LoggedChange::key(self)
    }

    fn add_to(&self, batch: &mut EventBatch, range: &WatchedRange) {
        if let Some(previous) = range.with_previous.then(|| self.previous()).flatten() {
            batch.push(&[], Happened::Previous(shown(previous.versioned, range.keys_only)));
        }
        match self.what() {
            Happened::Written(versioned) => {
                batch.push(self.key(), Happened::Written(shown(versioned, range.keys_only)))
            }
            removal => batch.push(self.key(), removal),
        }
    }
}

fn shown(versioned: Versioned<'_>, keys_only: bool) -> Versioned<'_> {
    Versioned { value: if keys_only { &[] } else { versioned.value }, ..versioned }
}
