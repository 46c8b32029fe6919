//! The watches of one io loop's clients (C-45 to C-47). This module decides which changes to send to each watch, and sends the range's
//! current keys when the changes that a watch needs are no longer in the history.
//!
//! A watch is *live* once it has received all changes known to the loop. A live watch costs nothing until its range changes. A watch
//! that is new, or whose client reads too slowly, catches up from the history one batch at a time. If the history does not reach back
//! far enough, the watch receives the range's current keys instead. They are sent in pages, each at the newest revision, interleaved with
//! changes to the keys already sent. No read view is held open for these pages.

mod by_range;
mod delivery;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol::reply::Item;
use protocol::users::Rights;
use protocol::watch::{self, Change, Happened, Part, Start};
use protocol::{Index, RequestId, UserId};

use super::ranges::{upper_bound, walk};
use super::{Events, Respond, Response, Tag};
use crate::kv::{Changes, Pinned, RecordedChange, Users};
use crate::limits;
use crate::replica::{ConnectionId, History};
use by_range::ByRange;
pub(super) use delivery::Progress;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatchId {
    connection: ConnectionId,
    tag: Tag,
}

/// All watches of one io loop.
#[derive(Debug, Default)]
pub(super) struct Watches {
    watches: BTreeMap<WatchId, Watch>,
    index: ByRange,
    /// Recent changes. `None` until they have been requested and received from the replica.
    history: Option<History>,
    /// Total size of the bounds of the watched ranges.
    key_bytes: usize,
    /// Watches that cannot continue until more changes arrive.
    waiting: BTreeSet<WatchId>,
    shared: SharedBatch,
}

#[derive(Debug)]
struct Watch {
    range: Arc<WatchedRange>,
    stage: Stage,
    /// All changes up to at least this revision have been sent.
    delivered: Index,
}

/// The key range and options of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WatchedRange {
    from: Box<[u8]>,
    /// The exclusive upper bound; empty if there is none.
    to: Box<[u8]>,
    keys_only: bool,
}

#[derive(Clone, Debug)]
enum Stage {
    /// All changes in the history have been sent, except those in `hit`.
    Live { hit: Option<Hit> },
    /// All changes up to `delivered` have been sent.
    Behind,
    /// The range's keys are being sent in pages.
    Reading(Reading),
}

/// A block of the history that has changes for a live watch.
#[derive(Clone, Copy, Debug)]
struct Hit {
    /// The last revision of the block.
    block: Index,
    /// The indexes in the block of the first and last matching change.
    first: usize,
    last: usize,
}

#[derive(Clone, Debug)]
struct Reading {
    /// The first key not yet sent, or `None` if all keys were sent.
    next: Option<Box<[u8]>>,
    /// The first key and the revision of the last page sent. That page already reflects changes to its keys up to that revision.
    page: Option<(Box<[u8]>, Index)>,
}

/// The next step for a watch after a call to [`Watches::send`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// The watch has nothing to send for now.
    Wait,
    /// The watch has more to send.
    Continue,
}

impl WatchId {
    pub(super) fn new(connection: ConnectionId, tag: Tag) -> WatchId {
        WatchId { connection, tag }
    }

    pub(super) fn connection(&self) -> ConnectionId {
        self.connection
    }

    pub(super) fn tag(&self) -> Tag {
        self.tag
    }
}

impl WatchedRange {
    pub(super) fn new(watch: &watch::Watch<'_>) -> WatchedRange {
        WatchedRange { from: watch.from.into(), to: watch.to.into(), keys_only: watch.keys_only }
    }

    pub(super) fn is_permitted(&self, users: &Users, user: UserId) -> bool {
        users.may_range(user, Rights::READ, &self.from, &self.to)
    }

    fn key_bytes(&self) -> usize {
        self.from.len() + self.to.len()
    }

    fn has(&self, key: &[u8]) -> bool {
        key >= &*self.from && (self.to.is_empty() || key < &*self.to)
    }
}

impl Watches {
    /// Whether the limits allow the connection to add a watch of this range.
    pub(super) fn has_capacity(&self, connection: ConnectionId, range: &WatchedRange) -> bool {
        let [first, last] = [0, u64::MAX].map(|request| WatchId::new(connection, RequestId(request)));
        self.watches.len() < limits::WATCHES_MAX
            && self.key_bytes + range.key_bytes() <= limits::WATCHED_KEY_BYTES_MAX
            && self.watches.range(first..=last).count() < limits::WATCHES_PER_CONNECTION_MAX
            && self.index.has_capacity(range)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }

    /// Whether the watch exists and the user may not read its range.
    pub(super) fn is_denied(&self, id: WatchId, users: &Users, user: UserId) -> bool {
        !users.are_initial() && self.watches.get(&id).is_some_and(|watch| !watch.range.is_permitted(users, user))
    }

    /// The watches of a connection.
    pub(super) fn of(&self, connection: ConnectionId) -> Vec<WatchId> {
        let [first, last] = [0, u64::MAX].map(|request| WatchId::new(connection, RequestId(request)));
        self.watches.range(first..=last).map(|(id, _)| *id).collect()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = WatchId> + '_ {
        self.watches.keys().copied()
    }

    /// Starts a watch. `permitted` is the revision of its read permit; all entries committed before the request are already published.
    pub(super) fn begin(&mut self, id: WatchId, range: WatchedRange, start: Start, permitted: Index) {
        let reading = Stage::Reading(Reading { next: Some(range.from.clone()), page: None });
        let (stage, delivered) = match start {
            Start::Now => (Stage::Behind, permitted),
            Start::State => (reading, Index(0)),
            // A revision that this cluster has not reached must come from another cluster.
            Start::After(revision) if revision > permitted => (reading, Index(0)),
            Start::After(revision) => (Stage::Behind, sabotage!(WatchSkips, revision, permitted)),
        };
        // If a client reuses a request id, the newer watch replaces the older one.
        if let Some(old) = self.watches.remove(&id) {
            self.forget(id, &old.range);
        }
        self.key_bytes += range.key_bytes();
        self.index.add(&range);
        self.watches.insert(id, Watch { range: Arc::new(range), stage, delivered });
    }

    pub(super) fn end(&mut self, id: WatchId) -> bool {
        let Some(watch) = self.watches.remove(&id) else { return false };
        self.forget(id, &watch.range);
        if self.watches.is_empty() {
            self.history = None;
            self.shared.reset();
        }
        true
    }

    fn forget(&mut self, id: WatchId, range: &WatchedRange) {
        self.key_bytes -= range.key_bytes();
        self.index.remove(id, range);
        self.waiting.remove(&id);
    }

    /// Installs the history received from the replica. All watches are appended to `due`, so that each can resume from the new history.
    pub(super) fn take_history(&mut self, history: History, due: &mut Vec<WatchId>) {
        if self.watches.is_empty() {
            return; // the last watch was closed in the meantime
        }
        self.waiting.clear();
        self.shared.reset();
        due.extend(self.watches.keys());
        let known = self.history.as_ref().map(History::up_to);
        for watch in self.watches.values_mut() {
            watch.fall_behind(known);
        }
        self.history = Some(history);
    }

    /// Adds the changes of newly applied entries, and appends the watches that have something to send to `due`.
    pub(super) fn take_changes(&mut self, changes: Arc<Changes>, due: &mut Vec<WatchId>) {
        let Some(history) = &mut self.history else { return };
        let (before, block) = (history.up_to(), changes.up_to());
        self.index.each_hit(&changes, |id, first, last| {
            let watch = self.watches.get_mut(&id).expect("what is in the index is a watch");
            match &mut watch.stage {
                // The watch is already due, and will find both blocks in the history.
                Stage::Live { hit: Some(_) } => watch.stage = Stage::Behind,
                Stage::Live { hit } => {
                    *hit = Some(Hit { block, first, last });
                    watch.delivered = before;
                    due.push(id);
                }
                Stage::Behind | Stage::Reading(_) => {}
            }
            watch.is_live()
        });
        history.push(changes);
        due.extend(std::mem::take(&mut self.waiting));
    }

    /// Postpones a watch whose client's send buffer is full. The watch catches up from the history later.
    pub(super) fn postpone(&mut self, id: WatchId) {
        let known = self.history.as_ref().map(History::up_to);
        if let Some(watch) = self.watches.get_mut(&id) {
            watch.fall_behind(known);
        }
    }

    /// Sends the next batch of a watch, if there is one.
    pub(super) fn send(&mut self, id: WatchId, pinned: &Pinned<'_>, respond: Respond<'_>) -> Next {
        let (Some(watch), Some(history)) = (self.watches.get_mut(&id), &self.history) else { return Next::Wait };
        let was_live = watch.is_live();
        let next = watch.send(id, history, &mut self.shared, respond, pinned);
        if watch.is_live() && !was_live {
            self.index.arm(id, &watch.range);
        }
        if next == Next::Wait && !watch.is_live() {
            self.waiting.insert(id);
        }
        next
    }

    /// Sends an empty batch with the current revision if the watch is live. The history must include all committed entries.
    pub(super) fn send_progress(&self, id: WatchId, respond: Respond<'_>) {
        let is_live = matches!(self.watches.get(&id), Some(Watch { stage: Stage::Live { hit: None }, .. }));
        if let Some(history) = self.history.as_ref().filter(|_| is_live) {
            EventBatch::default().send(id, Part::Changes, history.up_to(), respond);
        }
    }
}

impl Watch {
    fn is_live(&self) -> bool {
        matches!(self.stage, Stage::Live { .. })
    }

    fn send(
        &mut self,
        id: WatchId,
        history: &History,
        shared: &mut SharedBatch,
        respond: Respond<'_>,
        pinned: &Pinned<'_>,
    ) -> Next {
        match &self.stage {
            Stage::Live { hit: None } => return Next::Wait,
            Stage::Reading(Reading { page: None, .. }) => {}
            _ if history.goes_back_to(self.delivered) => {}
            // The changes that the watch needs are no longer in the history (C-46).
            _ => self.stage = Stage::Reading(Reading { next: Some(self.range.from.clone()), page: None }),
        }
        match self.stage.clone() {
            Stage::Reading(reading) => self.read(id, reading, history, respond, pinned),
            _ => self.catch_up(id, history, shared, respond),
        }
    }

    /// Moves a live watch to [`Stage::Behind`]. Unless it has a pending [`Hit`], the watch resumes after `known`, the history's newest revision.
    fn fall_behind(&mut self, known: Option<Index>) {
        if let Stage::Live { hit } = self.stage {
            if let (None, Some(known)) = (hit, known) {
                self.delivered = known;
            }
            self.stage = Stage::Behind;
        }
    }

    /// Sends the next batch of changes. The watch becomes live when none are left.
    fn catch_up(&mut self, id: WatchId, history: &History, shared: &mut SharedBatch, respond: Respond<'_>) -> Next {
        if history.up_to() < self.delivered {
            return Next::Wait; // the history has not yet caught up with the published state
        }
        shared.gather(self, history);
        shared.send(id, respond);
        self.delivered = shared.up_to;
        if self.delivered < history.up_to() {
            self.stage = Stage::Behind;
            return Next::Continue;
        }
        self.stage = Stage::Live { hit: None };
        Next::Wait
    }

    /// Sends any changes that affect keys which the client has already received, and then the next page of the range.
    fn read(
        &mut self,
        id: WatchId,
        mut reading: Reading,
        history: &History,
        respond: Respond<'_>,
        pinned: &Pinned<'_>,
    ) -> Next {
        let is_first = reading.next.as_ref().is_some_and(|next| *next == self.range.from) && reading.page.is_none();
        if !is_first {
            let (next, page) = (reading.next.as_deref(), reading.page.as_ref());
            let wants = |key: &[u8], revision: Index| {
                let was_sent = next.is_none_or(|next| key < next);
                was_sent && page.is_none_or(|(first, of)| key < &**first || revision > *of)
            };
            let mut batch = EventBatch::default();
            let changes = changes_after(history, self.delivered).filter(|change| wants(change.key, change.revision));
            let up_to = batch.fill(changes, &self.range).unwrap_or(history.up_to());
            let is_all = up_to == history.up_to() && page.is_none_or(|(_, of)| up_to >= *of);
            if reading.next.is_none() && is_all {
                batch.send(id, Part::Changes, up_to, respond);
                (self.stage, self.delivered) = (Stage::Live { hit: None }, up_to);
                return Next::Wait;
            }
            if batch.count > 0 {
                batch.send(id, Part::More, up_to, respond);
            }
            self.delivered = up_to;
            if !is_all {
                self.stage = Stage::Reading(reading);
                return if up_to < history.up_to() { Next::Continue } else { Next::Wait };
            }
        } else {
            self.delivered = history.up_to();
        }
        let Some(from) = reading.next.take() else { return Next::Wait };
        let mut batch = EventBatch::default();
        let walked =
            walk(pinned.range(&from, upper_bound(&self.range.to)), limits::PAGE_VISITED_KEYS_MAX, |item, _| {
                let fits = batch.encoded.len() < limits::PAGE_BYTES_MAX;
                if fits {
                    batch.push_item(&item, self.range.keys_only);
                }
                fits
            });
        reading.next = walked.resume.map(Into::into);
        batch.send(id, if is_first { Part::First } else { Part::More }, pinned.applied(), respond);
        reading.page = Some((from, pinned.applied()));
        self.stage = Stage::Reading(reading);
        Next::Continue
    }
}

/// A batch of changes being encoded.
#[derive(Debug, Default)]
struct EventBatch {
    encoded: Vec<u8>,
    count: usize,
}

/// The most recently built batch of changes. Watches of the same range at the same revision reuse it (C-47).
#[derive(Debug, Default)]
struct SharedBatch {
    batch: EventBatch,
    /// Incremented whenever the batch is rebuilt.
    serial: u64,
    /// The batch's key range, and the revision after which it begins.
    of: Option<(Arc<WatchedRange>, Index)>,
    /// The revision up to which the batch is complete.
    up_to: Index,
    /// Whether the batch reached its size limit, so that newer changes would not be added.
    is_full: bool,
}

impl SharedBatch {
    /// Builds the watch's next batch, unless it is already cached. The history must reach back to the watch's `delivered` revision.
    fn gather(&mut self, watch: &Watch, history: &History) {
        let is_alike =
            self.of.as_ref().is_some_and(|(range, after)| *after == watch.delivered && *range == watch.range);
        if is_alike && (self.is_full || self.up_to == history.up_to()) {
            return;
        }
        self.serial += 1;
        self.batch.clear();
        let full_at = match watch.stage {
            Stage::Live { hit: Some(Hit { block, first, last }) } => {
                let changes = history.blocks_after(watch.delivered).take(1).filter(|changes| changes.up_to() == block);
                self.batch.fill(changes.flat_map(|changes| (first..=last).map(|place| changes.at(place))), &watch.range)
            }
            _ => self.batch.fill(changes_after(history, watch.delivered), &watch.range),
        };
        self.of = Some((Arc::clone(&watch.range), watch.delivered));
        (self.up_to, self.is_full) = (full_at.unwrap_or(history.up_to()), full_at.is_some());
    }

    fn send(&self, id: WatchId, respond: Respond<'_>) {
        let events = self.batch.events(Part::Changes, self.up_to);
        respond(id.tag, Response::Events(Events { serial: Some(self.serial), ..events }));
    }

    /// Forgets the batch and frees its memory. Serial numbers are never used twice.
    fn reset(&mut self) {
        *self = SharedBatch { serial: self.serial, ..SharedBatch::default() };
    }
}

/// All changes of the history after this revision.
fn changes_after(history: &History, revision: Index) -> impl Iterator<Item = RecordedChange<'_>> {
    history.blocks_after(revision).flat_map(move |changes| {
        // Use binary search, because a large block is sent in many batches.
        let (mut first, mut end) = (0, changes.len());
        while first < end && changes.at(first).revision <= revision {
            let middle = first.midpoint(end);
            (first, end) = if changes.at(middle).revision <= revision { (middle + 1, end) } else { (first, middle) };
        }
        (first..changes.len()).map(|place| changes.at(place))
    })
}

impl EventBatch {
    /// Adds the range's changes, never splitting a revision (C-45). If the batch fills up early, returns the last revision added.
    fn fill<'a>(&mut self, changes: impl Iterator<Item = RecordedChange<'a>>, range: &WatchedRange) -> Option<Index> {
        let mut last = Index(0);
        for change in changes.filter(|change| range.has(change.key)) {
            if change.revision > last && self.encoded.len() >= limits::WATCH_FRAME_BYTES {
                return Some(last);
            }
            last = change.revision;
            self.push(change, range);
        }
        None
    }

    fn clear(&mut self) {
        self.count = 0;
        self.encoded.clear();
        self.encoded.shrink_to(limits::WATCH_BUFFER_BYTES_KEPT);
    }

    fn push(&mut self, change: RecordedChange<'_>, range: &WatchedRange) {
        change.encode(range.keys_only, &mut self.encoded);
        self.count += 1;
    }

    fn push_item(&mut self, item: &Item<'_>, keys_only: bool) {
        let value = if keys_only { &[] } else { item.versioned.value };
        let versioned = protocol::reply::Versioned { value, ..item.versioned };
        Change { key: item.key, what: Happened::Written(versioned) }.encode(&mut self.encoded);
        self.count += 1;
    }

    fn send(&self, id: WatchId, part: Part, revision: Index, respond: Respond<'_>) {
        respond(id.tag, Response::Events(self.events(part, revision)));
    }

    fn events(&self, part: Part, revision: Index) -> Events<'_> {
        Events { revision, part, count: self.count, changes: &self.encoded, serial: None }
    }
}

#[cfg(test)]
mod tests;
