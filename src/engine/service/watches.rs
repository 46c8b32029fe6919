//! The watches of one io loop's clients (C-45 to C-47, C-88). This module decides which changes to send to each watch, and sends the range's
//! current keys when the changes that a watch needs are no longer known.
//!
//! A watch is *live* once it has received all changes known to the loop. A live watch costs nothing until its range changes. A watch that is
//! new, or whose client reads too slowly, catches up one batch at a time, from the buffer of recent changes or else from the history. If neither
//! reaches back far enough, the watch receives the range's current keys instead. They are sent in pages, each at the newest revision,
//! interleaved with changes to the keys already sent. No read view is held open for these pages.

mod batch;
mod by_range;
mod delivery;
mod intervals;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::account::{LIGHT_BYTES, Ledger, Share, WATCH_BYTES};
use kv::{Changes, Cursor, Gap, Pinned, Users};
use protocol::reply::Reason;
use protocol::watch::{self, Part, Start};
use protocol::{Index, RequestId, UserId};

use super::ranges::{upper_bound, walk};
use super::{Caller, Identity, Keys, Refusal, Respond, Tag};
use crate::limits;
use crate::replica::{ConnectionId, RecentChanges};
use batch::{EventBatch, SharedBatch, Sources};
use by_range::ByRange;
pub(super) use delivery::Progress;

/// The number of changes that are visited to learn the size of a watch's next batch.
const MEASURED_CHANGES_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatchId {
    connection: ConnectionId,
    tag: Tag,
}

/// All watches of one io loop.
#[derive(Debug, Default)]
pub(super) struct Watches {
    watches: BTreeMap<WatchId, Watch>,
    /// The watches that get events, and not only revisions.
    of_events: BTreeSet<WatchId>,
    index: ByRange,
    /// Recent changes. `None` until they have been requested and received from the replica.
    recent: Option<RecentChanges>,
    /// Total size of the bounds of the watched ranges.
    key_bytes: usize,
    /// Watches that cannot continue until more changes arrive.
    waiting: BTreeSet<WatchId>,
    shared: SharedBatch,
    /// The replica has been asked to record values.
    has_asked_for_values: bool,
}

#[derive(Debug)]
struct Watch {
    range: Arc<WatchedRange>,
    login: Identity,
    stage: Stage,
    /// All changes up to at least this point have been sent.
    delivered: Cursor,
    /// The compaction revision when the watch began. Later compactions do not end the watch while the store holds their changes (C-97).
    compacted: Index,
}

/// The key range and options of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WatchedRange {
    from: Box<[u8]>,
    /// The exclusive upper bound; empty if there is none.
    to: Box<[u8]>,
    keys_only: bool,
    with_previous: bool,
    /// The watch gets only the revisions of its changes. Such watches have no limit per connection.
    revisions_only: bool,
}

#[derive(Clone, Debug)]
enum Stage {
    /// All changes in the buffer have been sent, except those in `hit`.
    Live { hit: Option<Hit> },
    /// All changes up to `delivered` have been sent.
    Behind,
    /// The range's keys are being sent in pages.
    Reading(Reading),
}

/// A block of the buffer that has changes for a live watch.
#[derive(Clone, Copy, Debug)]
struct Hit {
    /// The last revision of the block.
    block: Index,
    /// No matching change of the block is outside of these indexes.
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
    /// The watch asks for previous values, but history is off.
    NeedsHistory,
    /// The watch must end, because its next change and the previous value do not fit into a frame.
    ExceedsFrame,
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
    pub(super) fn keys(&self) -> super::Keys<'_> {
        super::Keys::Range(&self.from, &self.to)
    }

    pub(super) fn new(watch: &watch::Watch<'_>, with_previous: bool) -> WatchedRange {
        WatchedRange {
            from: watch.from.into(),
            to: watch.to.into(),
            keys_only: watch.keys_only,
            with_previous,
            revisions_only: false,
        }
    }

    pub(super) fn of_revisions(from: &[u8], to: &[u8]) -> WatchedRange {
        WatchedRange { from: from.into(), to: to.into(), keys_only: true, with_previous: false, revisions_only: true }
    }

    pub(super) fn is_permitted(&self, users: &Users, user: UserId) -> bool {
        Keys::Range(&self.from, &self.to).may_be_read_by(users, user)
    }

    pub(super) fn key_bytes(&self) -> usize {
        self.from.len() + self.to.len()
    }

    fn has(&self, key: &[u8]) -> bool {
        key >= &*self.from && (self.to.is_empty() || key < &*self.to)
    }

    fn overlaps(&self, gap: &Gap) -> bool {
        *self.from <= *gap.last_key && (self.to.is_empty() || *gap.first_key < *self.to)
    }
}

impl Watches {
    /// The memory of all watches. The index has a second copy of the bounds.
    pub(super) fn bytes(&self) -> usize {
        self.watches.len() * WATCH_BYTES + 2 * self.key_bytes + self.index.node_bytes()
    }

    /// The memory of the last batch of changes, which is kept for other watches.
    #[inline]
    pub(super) fn buffer_bytes(&self) -> usize {
        self.shared.capacity()
    }

    pub(super) fn release_buffers(&mut self) {
        self.shared.reset();
    }

    /// Refuses a watch of this range if it would exceed a limit, or if there is no memory for it.
    pub(super) fn check_capacity(&self, id: WatchId, range: &WatchedRange, ledger: &Ledger) -> Result<(), Refusal> {
        let free_bytes = ledger.free(Share::Connections);
        let connection = id.connection;
        let [first, last] = [0, u64::MAX].map(|request| WatchId::new(connection, RequestId(request)));
        let of_connection = || self.of_events.range(first..=last).count();
        // A watch that replaces another is not new, so a waiting lock does not lose its place to a flood of watches.
        let lacks_memory = WATCH_BYTES + 2 * range.key_bytes() > free_bytes && !self.watches.contains_key(&id);
        let text = if lacks_memory {
            ledger.note_refusal();
            "too many watches for this node's memory: use another node, or give this one more memory (client-bytes)"
        } else if !range.revisions_only && of_connection() >= limits::WATCHES_PER_CONNECTION_MAX {
            "too many watches on this connection: open another connection"
        } else {
            return Ok(());
        };
        Err(Refusal::not_now(Reason::Overload, text))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }

    pub(super) fn is_of_revisions(&self, id: WatchId) -> bool {
        self.watches.get(&id).is_some_and(|watch| watch.range.revisions_only)
    }

    /// Whether the watch's next batch is a scan of the keys or of the history. A watch that keeps up waits for no scan.
    pub(super) fn scans(&self, id: WatchId) -> bool {
        let (Some(watch), Some(recent)) = (self.watches.get(&id), &self.recent) else { return false };
        match watch.stage {
            Stage::Live { .. } => false,
            Stage::Behind => recent.up_to().0.saturating_sub(watch.delivered.revision.0) > limits::FAR_BEHIND_REVISIONS,
            Stage::Reading(_) => true,
        }
    }

    /// An upper bound of the changes in the watch's next batch, in bytes, if they are few and quickly found.
    pub(super) fn next_batch_bytes(&self, id: WatchId) -> Option<usize> {
        let (Some(watch), Some(recent)) = (self.watches.get(&id), &self.recent) else { return Some(0) };
        let hit = match watch.stage {
            Stage::Live { hit: None } => return Some(0),
            Stage::Live { hit } => hit,
            Stage::Behind => None,
            Stage::Reading(_) => return None,
        };
        let after = watch.delivered.revision;
        if watch.range.with_previous || !recent.goes_back_to(after) || !recent.has_values_after(after) {
            return None;
        }
        let mut changes = recent.blocks_after(after).flat_map(|block| {
            let places = hit
                .map_or(0..block.len(), |hit| if hit.block == block.up_to() { hit.first..hit.last + 1 } else { 0..0 });
            places.map(|place| block.at(place))
        });
        let wanted = changes.by_ref().take(MEASURED_CHANGES_MAX).filter(|change| watch.range.has(change.key));
        let bytes = wanted.map(|change| change.encoded.len()).sum();
        (bytes <= LIGHT_BYTES && changes.next().is_none()).then_some(bytes)
    }

    /// The revision up to which the watch has received all changes.
    pub(super) fn position(&self, id: WatchId) -> Option<Index> {
        let watch = self.watches.get(&id)?;
        match (&watch.stage, &self.recent) {
            (Stage::Live { hit: None }, Some(recent)) => Some(recent.up_to()),
            _ => Some(watch.delivered.revision),
        }
    }

    /// The revision after which some watch may still need changes, leaving out the watches that are behind `floor`. A
    /// watch that has nothing to send is never behind, and needs only the changes that are on their way here.
    pub(super) fn needed_after(&self, floor: Index) -> Option<Index> {
        let needed = |watch: &Watch| match (&watch.stage, &self.recent) {
            (Stage::Live { hit: None }, Some(recent)) => Some(recent.up_to()),
            _ => Some(watch.delivered.revision.max(watch.compacted)).filter(|needed| *needed >= floor),
        };
        self.watches.values().filter_map(needed).min()
    }

    /// Returns the user of the watch if that user may not read its range.
    pub(super) fn denied_user(&self, id: WatchId, caller: &mut Caller, users: &Users) -> Option<UserId> {
        if users.are_initial() {
            return None;
        }
        let watch = self.watches.get(&id)?;
        let user = caller.user_of(watch.login, users);
        (!watch.range.is_permitted(users, user)).then_some(user)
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
    /// `compacted` is the current compaction revision.
    pub(super) fn begin(
        &mut self,
        id: WatchId,
        login: Identity,
        range: WatchedRange,
        start: Start,
        [permitted, compacted]: [Index; 2],
    ) {
        let reading = Stage::Reading(Reading { next: Some(range.from.clone()), page: None });
        let (stage, delivered) = match start {
            Start::Now => (Stage::Behind, permitted),
            Start::State => (reading, Index(0)),
            // A revision that this cluster has not reached must come from another cluster.
            Start::After(revision) if revision > permitted => (reading, Index(0)),
            Start::After(revision) => (Stage::Behind, revision),
        };
        // If a client reuses a request id, the newer watch replaces the older one.
        if let Some(old) = self.watches.remove(&id) {
            self.forget(id, &old.range);
        }
        self.key_bytes += range.key_bytes();
        self.of_events.extend((!range.revisions_only).then_some(id));
        self.index.add(&range);
        self.watches
            .insert(id, Watch { range: Arc::new(range), login, stage, delivered: Cursor::after(delivered), compacted });
    }

    pub(super) fn end(&mut self, id: WatchId) -> bool {
        let Some(watch) = self.watches.remove(&id) else { return false };
        self.forget(id, &watch.range);
        if self.watches.is_empty() {
            self.recent = None;
            self.shared.reset();
        }
        true
    }

    fn forget(&mut self, id: WatchId, range: &WatchedRange) {
        self.key_bytes -= range.key_bytes();
        self.index.remove(id, range);
        self.waiting.remove(&id);
        self.of_events.remove(&id);
    }

    /// Installs the buffer received from the replica. All watches are appended to `due`, so that each can resume from the new buffer.
    pub(super) fn take_recent(&mut self, recent: RecentChanges, due: &mut Vec<WatchId>) {
        if self.watches.is_empty() {
            return; // the last watch was closed in the meantime
        }
        self.waiting.clear();
        self.shared.reset();
        due.extend(self.watches.keys());
        let known = self.recent.as_ref().map(RecentChanges::up_to);
        for watch in self.watches.values_mut() {
            watch.fall_behind(known);
        }
        self.recent = Some(recent);
    }

    /// Adds the changes of newly applied entries, and appends the watches that have something to send to `due`.
    pub(super) fn take_changes(&mut self, changes: Arc<Changes>, due: &mut Vec<WatchId>) {
        let Some(recent) = &mut self.recent else { return };
        let (before, block) = (recent.up_to(), changes.up_to());
        let has_missed_all = !recent.goes_back_to(before);
        if changes.gap().is_some() || has_missed_all {
            // A watch that stays live needs none of the unrecorded changes, whose memory the store may soon take back (C-97).
            for (id, watch) in &mut self.watches {
                let is_idle = matches!(watch.stage, Stage::Live { hit: None });
                if !is_idle || has_missed_all || changes.gap().is_some_and(|gap| watch.range.overlaps(gap)) {
                    due.extend(is_idle.then_some(*id));
                    watch.fall_behind(Some(before));
                }
            }
        }
        self.index.each_hit(&changes, |id, first, last| {
            let watch = self.watches.get_mut(&id).expect("what is in the index is a watch");
            match &mut watch.stage {
                // The watch is already due, and will find both blocks in the buffer.
                Stage::Live { hit: Some(_) } => watch.stage = Stage::Behind,
                Stage::Live { hit } => {
                    *hit = Some(Hit { block, first, last });
                    watch.delivered = Cursor::after(changes.at(first).revision.previous());
                    due.push(id);
                }
                Stage::Behind | Stage::Reading(_) => {}
            }
            watch.is_live()
        });
        recent.push(changes);
        due.extend(std::mem::take(&mut self.waiting));
    }

    /// Postpones a watch whose client's send buffer is full. The watch catches up from the buffer later.
    pub(super) fn postpone(&mut self, id: WatchId) {
        let known = self.recent.as_ref().map(RecentChanges::up_to);
        if let Some(watch) = self.watches.get_mut(&id) {
            watch.fall_behind(known);
        }
    }

    /// Sends the next batch of a watch, if there is one. The keys and the changes of the history that it visits are added to `scanned`.
    pub(super) fn send(&mut self, id: WatchId, pinned: &Pinned<'_>, scanned: &mut u64, respond: Respond<'_>) -> Next {
        let (Some(watch), Some(recent)) = (self.watches.get_mut(&id), &self.recent) else { return Next::Wait };
        let was_live = watch.is_live();
        let next =
            watch.send(id, Sources { recent, pinned, scanned, compacted: watch.compacted }, &mut self.shared, respond);
        if watch.is_live() && !was_live {
            self.index.arm(id, &watch.range);
        }
        if next == Next::Wait && !watch.is_live() {
            self.waiting.insert(id);
        }
        next
    }

    /// Sends an empty batch with the current revision if the watch is live. A majority must just have confirmed this node (C-45).
    pub(super) fn send_progress(&self, id: WatchId, respond: Respond<'_>) {
        let is_live = matches!(self.watches.get(&id), Some(Watch { stage: Stage::Live { hit: None }, .. }));
        if let Some(recent) = self.recent.as_ref().filter(|_| is_live) {
            EventBatch::default().send(id, Part::Changes, recent.up_to(), respond);
        }
    }
}

impl Watch {
    fn is_live(&self) -> bool {
        matches!(self.stage, Stage::Live { .. })
    }

    fn send(&mut self, id: WatchId, mut sources: Sources<'_>, shared: &mut SharedBatch, respond: Respond<'_>) -> Next {
        if self.range.with_previous && sources.pinned.history().is_none() {
            return Next::NeedsHistory;
        }
        let next = match self.stage.clone() {
            Stage::Live { hit: None } => Some(Next::Wait),
            Stage::Reading(reading) => self.read(id, reading, &mut sources, respond),
            _ => self.catch_up(id, &mut sources, shared, respond),
        };
        next.unwrap_or_else(|| {
            if self.range.revisions_only {
                let (first, last) = (self.delivered.revision.next(), sources.recent.up_to());
                EventBatch::of_revisions(first, last).send(id, Part::Changes, last, respond);
                self.stage = Stage::Live { hit: None };
                return Next::Wait;
            }
            // The changes that the watch needs are no longer known (C-46).
            let reading = Reading { next: Some(self.range.from.clone()), page: None };
            self.read(id, reading, &mut sources, respond).expect("the first page needs no changes")
        })
    }

    /// Moves a live watch to [`Stage::Behind`]. Unless it has a pending [`Hit`], the watch resumes after `known`, the buffer's newest revision.
    fn fall_behind(&mut self, known: Option<Index>) {
        if let Stage::Live { hit } = self.stage {
            if let (None, Some(known)) = (hit, known) {
                self.delivered = Cursor::after(known);
            }
            self.stage = Stage::Behind;
        }
    }

    /// Sends the next batch of changes. The watch becomes live when none are left. Returns `None` if the changes are no longer known.
    fn catch_up(
        &mut self,
        id: WatchId,
        sources: &mut Sources<'_>,
        shared: &mut SharedBatch,
        respond: Respond<'_>,
    ) -> Option<Next> {
        if sources.recent.up_to() < self.delivered.revision {
            return Some(Next::Wait); // the buffer has not yet caught up with the published state
        }
        let hit = if let Stage::Live { hit } = self.stage { hit } else { None };
        self.delivered = shared.gather(&self.range, self.delivered, hit, sources)?;
        if shared.is_stuck() {
            return Some(Next::ExceedsFrame);
        }
        shared.send(id, respond);
        if self.delivered.revision < sources.recent.up_to() {
            self.stage = Stage::Behind;
            return Some(Next::Continue);
        }
        self.stage = Stage::Live { hit: None };
        Some(Next::Wait)
    }

    /// Sends any changes that affect keys which the client has already received, and then the next page of the range. Returns `None` if those
    /// changes are no longer known.
    fn read(
        &mut self,
        id: WatchId,
        mut reading: Reading,
        sources: &mut Sources<'_>,
        respond: Respond<'_>,
    ) -> Option<Next> {
        let (known, pinned) = (sources.recent.up_to(), sources.pinned);
        let is_first = reading.page.is_none();
        if let Some((first, of)) = &reading.page {
            if known < self.delivered.revision {
                return Some(Next::Wait);
            }
            let next = reading.next.as_deref();
            let wants =
                |key: &[u8], revision: Index| next.is_none_or(|next| key < next) && (key < &**first || revision > *of);
            let (mut batch, range) =
                (EventBatch::default(), WatchedRange { with_previous: false, ..WatchedRange::clone(&self.range) });
            self.delivered = batch.gather(&range, self.delivered, None, sources, wants)?;
            let up_to = self.delivered.revision;
            let is_all = up_to == known && up_to >= *of;
            if reading.next.is_none() && is_all {
                batch.send(id, Part::Changes, up_to, respond);
                self.stage = Stage::Live { hit: None };
                return Some(Next::Wait);
            }
            if !batch.is_empty() {
                batch.send(id, Part::More, up_to, respond);
            }
            if !is_all {
                return Some(if up_to < known { Next::Continue } else { Next::Wait });
            }
        } else {
            self.delivered = Cursor::after(known);
        }
        let Some(from) = reading.next.take() else { return Some(Next::Wait) };
        let mut batch = EventBatch::default();
        let keys = pinned.range(&from, upper_bound(&self.range.to));
        let walked =
            walk(keys, kv::limits::PAGE_VISITED_KEYS_MAX, |item, _| batch.push_item(&item, self.range.keys_only));
        *sources.scanned += walked.visited;
        reading.next = walked.resume.map(Into::into);
        batch.send(id, if is_first { Part::First } else { Part::More }, pinned.applied(), respond);
        reading.page = Some((from, pinned.applied()));
        self.stage = Stage::Reading(reading);
        Some(Next::Continue)
    }
}

#[cfg(test)]
mod tests;
