//! The skip list that backs [`super::Store`]: an ordered multi-version map with one writer and lock-free readers.
//!
//! **Visibility.** The writer links all versions of an entry and then publishes `applied` (release). A reader that holds a pin at revision
//! R reads, for each key, the newest version at or below R. A removal is a version too (a tombstone). Nodes and versions that are linked
//! but not yet published are skipped because of their revision (C-19).
//!
//! **Unlinking** (C-20). Each reader announces a lower bound of its pinned revision in its slot. After publishing and a `fence(SeqCst)`,
//! the writer reads all slots. Let m be the minimum of the slots and `applied`. Every pin reads at a revision R >= m. If the writer saw the
//! pin's slot, R is at or above the slot's value. If the writer missed the slot, the reader's fence came after the writer's, so R is at
//! least the published revision. So no pin needs a version that was superseded at a revision r2 <= m. Only a view at a revision below r2
//! can need that version. The version is attached to such a view if there is one (C-21), and is unlinked otherwise. A tombstone at or
//! below m that is its key's only version carries no information and is unlinked together with its node.
//!
//! With history on, a superseded version also waits until the change that superseded it is compacted (`change_log.rs`).
//!
//! **Freeing.** Each round of reclamation begins a new *epoch*, which readers announce beside their revision. Revisions could not serve for
//! this, because memory must be freed while no entry is applied (C-95). Suppose that a node or version was unlinked in epoch E. The writer
//! frees it once it has issued another fence and then found every slot idle or above E. A reader whose slot is above E loaded a later epoch
//! with acquire ordering before it began to walk the list, so that reader sees the unlinking. A reader whose slot was still idle has its
//! fence after the writer's, and so sees the unlinking too. A walk starts at the head and loads each pointer afresh, so it cannot reach
//! anything whose unlinking it is guaranteed to see. Everything that the walk does reach points only to nodes and versions that were linked
//! when the pin began, or later.
//!
//! **Moving.** The writer can replace a node or a version with a copy, and then frees the original in the same way (`defragment.rs`).
//!
//! **The writer's own walks** need not start at the head. Only the writer unlinks, so it may keep a pointer to a node until it unlinks
//! that node. The writer keeps an index of the tall nodes (`fingers.rs`), a cache of rewritten nodes (`shortcuts.rs`), and the search
//! paths that [`Writer::warm`] found ([`Walked`]).

mod blocks;
mod builder;
mod change_log;
mod defragment;
#[cfg(all(test, not(loom)))]
mod finger_tests;
mod fingers;
mod history;
mod ledger;
mod list;
mod node;
mod reader;
mod reclaim;
mod replaced;
mod shared;
mod shortcuts;
mod warm;

use std::mem;
use std::ptr::NonNull;

pub use builder::{Builder, Built, OutOfOrder};
pub use history::{History, LoggedChange};
pub(super) use ledger::REMOVAL_BYTES;
pub use ledger::write_bytes_max;
pub use reader::{Pinned, Range, Reader, ViewPinned, WithExpiry};
pub use replaced::ReplacedList;

use protocol::request::ViewId;
use protocol::{Index, LogTime};

use self::change_log::ChangeLog;
use self::defragment::Cycle;
use self::fingers::Fingers;
use self::list::{Heights, List, Retired, WholeList, along, descend};
use self::node::{Fingerprint, Memory, NewVersion, Node, NodeRef, Version, VersionRef, Wanted};
use self::reader::State;
use self::shared::Shared;
use self::shortcuts::{Shortcuts, Tag};
use self::warm::{LANES, Lanes};
use super::changes::{Cause, ChangeCounts, Changes};
use super::digest;
use super::fifo::Fifo;
use super::history::{Bounds, seconds};
use super::operations::{Found, Write, Written};
use super::stamps::SharedStamps;
use super::sync::{Arc, FINGER_HEIGHT, LEVELS};
use super::tables::Tables;
use super::users::RecentUsers;
use super::view::{Purpose, Views, ViewsFull};
use crate::limits;

/// The single writer. Makes all changes to the list, and tracks which nodes and versions may be unlinked and freed.
pub(super) struct Writer {
    shared: Arc<Shared>,
    list: NonNull<List>,
    memory: Memory,
    applied: u64,
    /// The newest revision that was written, published or not.
    written: u64,
    /// The current round of reclamation.
    epoch: u64,
    /// Number of changes since the last publication. The reclamation budget grows with it.
    changes: usize,
    /// The keys' part of the state's digest, as of `written`.
    digest: u64,
    heights: Heights,
    fingers: Fingers,
    shortcuts: Shortcuts,
    pub(super) shortcut_bytes_max: usize,
    walked: Walked,
    /// All of these are older than the records in `log`.
    superseded: Fifo<Superseded>,
    log: ChangeLog,
    /// The bounds that the cluster has, while this node has shed history (C-99). Only their revisions are kept up to date.
    pub(super) agreed: Option<Bounds>,
    /// The log time of the entry being applied.
    log_time: LogTime,
    retired: Fifo<Retired>,
    views: Views<Held>,
    /// The memory that readers may hold in compacted changes (C-97).
    held_memory_max: u64,
    /// See [`crate::ReaderLimits::unseen`].
    unseen: u64,
    /// The defragmentation in progress.
    cycle: Option<Cycle>,
    /// The changes recorded for watches, or `None` if recording is off.
    noted: Option<Changes>,
    /// See [`super::Store::record_values`].
    pub(super) are_values_wanted: bool,
    /// A revision with more bytes of changes is not recorded.
    noted_revision_bytes_max: usize,
    /// The cause that is recorded for key removals.
    cause: Cause,
    pub(super) counts: ChangeCounts,
}

/// The search paths that [`Writer::warm`] found, in the order of the expected changes. Unlinking any node discards all paths, so they
/// contain only linked nodes.
struct Walked {
    paths: [SearchPath; LANES],
    /// The indices in `paths` of the paths that have not been used yet.
    left: std::ops::Range<usize>,
}

/// The lowest levels of the search path to a key.
#[derive(Clone, Copy)]
struct SearchPath {
    fingerprint: Fingerprint,
    /// The last node before the key on each of the lowest levels.
    before: [NonNull<Node>; FINGER_HEIGHT],
}

/// The position where a key is, or would be inserted.
struct KeyPosition<'a> {
    /// The last node before the key on each of the lowest levels. Meaningful only if the key has no node.
    before: [NodeRef<'a>; FINGER_HEIGHT],
    node: Option<NodeRef<'a>>,
}

/// A queue record stating that version `by` superseded the version below it. Both versions stay linked while the record is queued: a
/// node's versions are unlinked only when a record for that node is processed, and records are processed in order.
struct Superseded {
    node: NonNull<Node>,
    by: NonNull<Version>,
}

/// A version that a view retains. The version stays linked until it is removed from that view.
struct Held {
    node: NonNull<Node>,
    version: NonNull<Version>,
}

// SAFETY: the pointers refer to memory that only this writer frees, and nothing in the writer is bound to a thread.
unsafe impl Send for Writer {}

impl Writer {
    /// Creates the writer for a list that has not been published yet.
    pub(super) fn over(built: Built) -> Self {
        let (applied, digest, agreed) = (built.applied().0, built.digest(), built.agreed);
        let (list, memory, fingers, log) = built.into_parts();
        // SAFETY: the list is not published yet, so no part of it is freed meanwhile.
        let head = unsafe { list.as_ref().head() }.pointer();
        Self {
            shared: Arc::new(Shared::new(list)),
            list,
            memory,
            applied,
            written: applied,
            epoch: 0,
            changes: 0,
            digest,
            heights: Heights::default(),
            fingers,
            shortcuts: Shortcuts::default(),
            shortcut_bytes_max: base::limits::SHORTCUT_BYTES_MAX,
            walked: Walked {
                paths: [SearchPath { fingerprint: Fingerprint::default(), before: [head; FINGER_HEIGHT] }; LANES],
                left: 0..0,
            },
            superseded: Fifo::default(),
            log,
            agreed,
            log_time: LogTime(0),
            retired: Fifo::default(),
            views: Views::default(),
            held_memory_max: limits::HELD_HISTORY_BYTES_MAX,
            unseen: u64::MAX,
            cycle: None,
            noted: None,
            are_values_wanted: false,
            noted_revision_bytes_max: base::limits::RECORDED_REVISION_BYTES_MAX,
            cause: Cause::default(),
            counts: ChangeCounts::default(),
        }
    }

    /// Publishes `built` in place of the current list, and closes all views. `built` must have a newer revision. The
    /// store's `old_tables` are freed with the old list.
    pub(super) fn replace(&mut self, built: Built, old_tables: Tables) -> ReplacedList {
        let applied = built.applied().0;
        assert!(applied > self.applied, "a list of {applied} replaces one of {}", self.applied);
        assert!(self.written <= applied, "a list of {applied} replaces the unpublished revision {}", self.written);
        (self.digest, self.agreed) = (built.digest(), built.agreed);
        let (list, memory, fingers, log) = built.into_parts();
        self.abandon_cycle();
        self.views.close_all(&self.shared.views);
        // SAFETY: the list is not published yet, so it is not freed meanwhile.
        unsafe { list.as_ref() }.begin_epoch(self.epoch);
        self.shared.replace_root(list);
        self.shortcuts = Shortcuts::default();
        self.walked.forget();
        let mut whole = WholeList::new(mem::replace(&mut self.list, list), mem::replace(&mut self.memory, memory));
        whole.retired = mem::take(&mut self.retired);
        whole.fingers = Box::new(mem::replace(&mut self.fingers, fingers));
        // The versions in these records stay linked, and are freed with the old list.
        (self.superseded, self.log) = (Fifo::default(), log);
        self.noted = self.noted.as_ref().map(|_| Changes::default());
        let last = mem::replace(&mut self.applied, applied);
        (self.written, self.changes) = (applied, 0);
        ReplacedList::new(Arc::clone(&self.shared), last, whole, old_tables)
    }

    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    pub(super) fn digest(&self) -> u64 {
        self.digest.wrapping_add(self.log.digest())
    }

    /// Returns the bytes of all nodes and versions, including retired ones, and of the change log.
    pub(super) fn bytes(&self) -> usize {
        self.memory.bytes() + self.log.record_bytes()
    }

    pub(super) fn log(&self) -> &ChangeLog {
        &self.log
    }

    /// Sets the bounds of the history, as of the entry at `revision`.
    pub(super) fn set_bounds(&mut self, revision: Index, bounds: Option<Bounds>) {
        let before = self.log.size().memory;
        self.log.set_bounds(revision.0, bounds);
        // The readers' limit is what the history has left free, so it rises by what the history gives up (C-97).
        let compacted = before.saturating_sub(self.log.size().memory);
        self.held_memory_max = self.held_memory_max.saturating_add(compacted);
    }

    #[inline]
    pub(super) fn set_log_time(&mut self, log_time: LogTime) {
        self.log_time = log_time;
    }

    /// Iterates over the newest values in `from..to`, published or not.
    pub(super) fn range<'r>(&'r self, from: &[u8], to: Option<&'r [u8]>) -> Range<'r> {
        self.state(u64::MAX).range(from, to)
    }

    /// Returns the history up to `revision`, which must not be below the published revision.
    pub(super) fn history(&self, revision: Index) -> Option<History<'_>> {
        let bounds = self.log.bounds()?;
        let compacted = self.agreed.unwrap_or(bounds).compacted;
        // SAFETY: these are the newest bounds, and `self` is borrowed, so no record expires meanwhile.
        Some(
            unsafe {
                History::new(self.state(revision.0), self.log.pinned(), bounds, change_log::Retained::initially(bounds))
            }
            .pretending(compacted),
        )
    }

    fn state(&self, revision: u64) -> State<'_> {
        assert!(revision >= self.applied, "revision {revision} may have lost versions");
        // SAFETY: `self` is borrowed, so nothing is freed, and no version above the published revision is ever unlinked.
        unsafe { State::new(self.list(), self.list().head(), revision) }
    }

    pub(super) fn set_view_bytes_max(&mut self, bytes: usize) {
        self.views.bytes_max = bytes;
    }

    /// Returns the user tables that are shared with the readers.
    pub(super) fn users(&self) -> &RecentUsers {
        &self.shared.users
    }

    /// Notes that a client has asked to discard the changes before `revision`.
    pub(super) fn forget(&self, revision: Index) {
        self.shared.forgotten.fetch_max(revision.0, crate::sync::Ordering::Relaxed);
    }

    pub(super) fn stamps(&self) -> &SharedStamps {
        &self.shared.stamps
    }

    pub(super) fn reader(&self) -> Option<Reader> {
        Reader::new(Arc::clone(&self.shared))
    }

    /// Returns the newest value of `key`, published or not.
    pub(super) fn found(&self, key: &[u8]) -> Option<Found<'_>> {
        // SAFETY: `self` is borrowed during the lifetime of the result, so nothing is freed meanwhile.
        let head = unsafe { self.list().head() };
        let wanted = Wanted::new(key);
        let known = self.shortcuts.find(head, Tag::of(digest::of_bytes(key)), &wanted);
        let node = known.or_else(|| self.place(head, &wanted, None).node)?;
        node.current().map(VersionRef::found)
    }

    /// Searches for the first [`limits::WARM_KEYS`] of these keys in an interleaved way. Call this before a batch of changes to them, so
    /// that their nodes are in the CPU cache and their positions are known.
    pub(super) fn warm<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) {
        if self.shortcuts.is_empty() {
            return self.walk_to(keys);
        }
        // SAFETY: nothing is freed in this function.
        let head = unsafe { self.list().head() };
        // Three passes, over buckets, nodes and versions. Each pass prefetches the memory that the next one reads.
        let (mut sought, mut count) = ([(&[][..], Tag::default(), None); LANES], 0);
        for key in keys.take(LANES) {
            let tag = Tag::of(digest::of_bytes(key));
            self.shortcuts.prefetch(tag);
            sought[count] = (key, tag, None);
            count += 1;
        }
        let sought = &mut sought[..count];
        for (_, tag, node) in &mut *sought {
            *node = self.shortcuts.guess(head, *tag).inspect(|node| node.prefetch(0));
        }
        self.walk_to(sought.iter().filter(|(_, _, node)| node.is_none()).map(|(key, _, _)| *key));
        sought.iter().filter_map(|(_, _, node)| *node).for_each(NodeRef::prefetch_found);
    }

    fn walk_to<'k>(&mut self, mut keys: impl Iterator<Item = &'k [u8]>) {
        let list = self.list();
        // SAFETY: nothing is freed in this function.
        let head = unsafe { list.head() };
        let levels = list.levels().min(FINGER_HEIGHT);
        let mut lanes = Lanes::new(head, levels, &mut keys, |wanted, nodes| self.fingers.before_each(wanted, nodes));
        let paths = &mut self.walked.paths;
        for (lane, path) in paths.iter_mut().enumerate().take(lanes.len()) {
            *path =
                SearchPath { fingerprint: lanes.wanted(lane).fingerprint(), before: [head.pointer(); FINGER_HEIGHT] };
        }
        lanes.walk(|lane, level, node| paths[lane].before[level] = node.pointer());
        self.walked.left = 0..lanes.len();
    }

    /// Passes the newest value of `key` to `decide`, and applies the write that it returns, if any, at `revision`.
    pub(super) fn change<'w, R>(
        &mut self,
        revision: u64,
        key: &[u8],
        decide: impl FnOnce(Option<Found<'_>>) -> (R, Option<Write<'w>>),
    ) -> R {
        assert!(revision > self.applied, "revision {revision} is published already: {}", self.applied);
        assert!(revision >= self.written, "revision {revision} comes after {}", self.written);
        self.written = revision;
        self.changes += 1;
        // SAFETY: nothing is freed in this function.
        let head = unsafe { self.list().head() };
        let wanted = Wanted::new(key);
        let key = digest::of_bytes(key);
        let KeyPosition { before, node } = self.place_to_change(head, Tag::of(key), &wanted);
        let value = node.and_then(NodeRef::current);
        let (result, write) = decide(value.map(VersionRef::found));
        if let Some(write) = write {
            if matches!(write.value, Written::Tombstone) {
                self.counts.removed += 1;
                self.counts.expired += u64::from(self.cause != Cause::Asked);
            } else {
                self.counts.written += 1;
            }
            let new = describe(revision, value, &write, self.cause);
            let (node, new) = match node {
                Some(node) => (node, self.supersede(node, &new)),
                None => self.insert(head, &before, &wanted, &new),
            };
            let old_bytes = self.memory.count_change(node, value, new);
            if self.log.is_in_use() {
                self.log.push(node, new, key, seconds(self.log_time), old_bytes);
            }
            let replaced = value.map_or(0, |value| value.hash(key));
            self.digest = self.digest.wrapping_sub(replaced).wrapping_add(new.hash(key));
            if let Some(noted) = &mut self.noted {
                let has_value = self.are_values_wanted || self.log.bounds().is_none();
                noted.note(wanted.key(), new.happened(), has_value, self.noted_revision_bytes_max);
            }
        }
        result
    }

    /// Starts recording changes for watches.
    pub(super) fn record(&mut self) {
        self.noted.get_or_insert_default();
    }

    pub(super) fn limit_recording(&mut self, revision_bytes_max: usize) {
        self.noted_revision_bytes_max = revision_bytes_max;
    }

    /// Takes the published changes that were recorded since the last call.
    pub(super) fn take_changes(&mut self) -> Changes {
        self.noted.as_mut().unwrap_or(&mut Changes::default()).take_up_to(Index(self.applied))
    }

    pub(super) fn set_cause(&mut self, cause: Cause) {
        self.cause = cause;
    }

    /// Makes all revisions up to `applied` visible to readers (C-19), then reclaims old versions. If `is_unfinished`, the next entry is partly
    /// applied, and stays invisible. `keys` is the number of keys at `applied`.
    pub(super) fn publish(&mut self, applied: u64, keys: u64, is_unfinished: bool) {
        assert!(applied >= self.applied, "applied went back from {} to {applied}", self.applied);
        assert!(
            applied + u64::from(is_unfinished) >= self.written,
            "revision {} was written, {applied} is published",
            self.written
        );
        self.applied = applied;
        self.log.publish();
        self.list().publish(applied, keys);
        // Each change leaves at most a version to unlink, a version to free, a node to unlink and a node to free.
        let steps = limits::RECLAIM_STEPS + 4 * mem::take(&mut self.changes);
        self.reclaim(steps);
    }

    pub(super) fn open_view(&mut self, boot: u64, purpose: Purpose) -> Result<ViewId, ViewsFull> {
        self.reclaim(limits::RECLAIM_STEPS); // closed views may still occupy slots
        self.views.open(&self.shared.views, boot, self.applied, purpose, |slot| self.log.keep_for(slot))
    }

    pub(super) fn view_is_open(&self, view: ViewId) -> bool {
        self.views.is_open(view)
    }

    pub(super) fn close_view(&mut self, view: ViewId) -> bool {
        let was_open = self.views.close(&self.shared.views, view, self.epoch);
        self.reclaim(limits::RECLAIM_STEPS);
        was_open
    }

    fn list<'a>(&self) -> &'a List {
        // SAFETY: the list header is freed with `shared`, to which this writer holds a reference.
        unsafe { self.list.as_ref() }
    }

    fn supersede<'a>(&mut self, node: NodeRef<'a>, new: &NewVersion<'_>) -> VersionRef<'a> {
        let older = node.newest();
        // SAFETY: no record from the first revision of the history on has expired, so no version above that revision is unlinked.
        let jump =
            self.log.bounds().zip(older).and_then(|(bounds, older)| unsafe { older.next_jump(new, bounds.first().0) });
        let version = self.memory.version(new, older.map(VersionRef::pointer), jump);
        if !self.log.is_in_use() {
            self.superseded.push(Superseded { node: node.pointer(), by: version });
        }
        // SAFETY: the version was just allocated, and is freed only after its node's versions have been examined.
        let version = unsafe { VersionRef::new(version) };
        node.set_newest(version);
        version
    }

    /// Finds the position of `wanted` through a shortcut or a search. A search that finds the key adds a shortcut.
    fn place_to_change<'a>(&mut self, head: NodeRef<'a>, tag: Tag, wanted: &Wanted<'_>) -> KeyPosition<'a> {
        if let Some(node) = self.shortcuts.find(head, tag, wanted) {
            return KeyPosition { before: [head; FINGER_HEIGHT], node: Some(node) };
        }
        let path = self.walked.take(wanted.fingerprint());
        let place = self.place(head, wanted, path);
        if let Some(node) = place.node {
            // SAFETY: the node is linked, and `unlink_node` removes its tag.
            unsafe { self.shortcuts.insert(tag, node, self.shortcut_bytes_max) };
        }
        place
    }

    /// Finds the position of `wanted`. `path` is a search path to this key or to one with the same fingerprint. No node may have been
    /// unlinked since that search.
    fn place<'a>(&self, head: NodeRef<'a>, wanted: &Wanted<'_>, path: Option<SearchPath>) -> KeyPosition<'a> {
        if let Some(place) = path.and_then(|path| self.place_along(head, wanted, path)) {
            return place;
        }
        let levels = self.list().levels().min(FINGER_HEIGHT);
        let start = self.fingers.before(head, wanted);
        let mut before = [start; FINGER_HEIGHT];
        let after = descend(start, levels, wanted, |level, node| before[level] = node);
        KeyPosition { before, node: after.filter(|node| node.is(wanted)) }
    }

    /// Finds the position of `wanted`, starting from `path`. If the path was computed for this key, the position is only a few steps away,
    /// because only nodes inserted by the current batch can lie in between. Otherwise the search gives up after those few steps and returns
    /// `None`.
    fn place_along<'a>(&self, head: NodeRef<'a>, wanted: &Wanted<'_>, path: SearchPath) -> Option<KeyPosition<'a>> {
        // SAFETY: the nodes are still linked (see `Walked`), and `head` guarantees that linked nodes are not freed during `'a`.
        let mut before = path.before.map(|node| unsafe { NodeRef::new(node) });
        let mut steps = 2 * LANES;
        let mut node = None;
        for level in (0..self.list().levels().min(FINGER_HEIGHT)).rev() {
            if !before[level].is_before(wanted) && before[level] != head {
                return None;
            }
            node = along(&mut before[level], level, wanted, &mut steps)?;
        }
        Some(KeyPosition { before, node: node.filter(|node| node.is(wanted)) })
    }

    fn insert<'a>(
        &mut self,
        head: NodeRef<'a>,
        lowest: &[NodeRef<'a>; FINGER_HEIGHT],
        wanted: &Wanted<'_>,
        new: &NewVersion<'_>,
    ) -> (NodeRef<'a>, VersionRef<'a>) {
        assert!(new.version != 0, "a missing key is not removed");
        let height = self.heights.draw();
        let mut before = [head; LEVELS];
        before[..FINGER_HEIGHT].copy_from_slice(lowest);
        if height > FINGER_HEIGHT {
            self.fingers.passed(head, wanted, height, |level, node| before[level] = node);
        }
        let version = self.memory.version(new, None, None);
        let node = self.memory.node(wanted.key(), height, Some(version), |level| before[level].next(level));
        // SAFETY: the node was just allocated.
        let node = unsafe { NodeRef::new(node) };
        self.list().raise(height);
        // Link bottom-up, so that a node on any level is also on all lower levels.
        for (level, before) in before.iter().enumerate().take(height) {
            before.set_next(level, Some(node));
        }
        // SAFETY: the node is linked, and `unlink_node` removes its finger.
        unsafe { self.fingers.insert(node) };
        // SAFETY: the version belongs to a linked node, and `head` guarantees that such a node is not freed during `'a`.
        (node, unsafe { VersionRef::new(version) })
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.abandon_cycle();
        let mut whole = WholeList::new(self.list, mem::take(&mut self.memory));
        whole.retired = mem::take(&mut self.retired);
        self.shared.retire(whole);
    }
}

impl Walked {
    /// Takes the next path with this fingerprint. Earlier paths are skipped, because their changes were not made.
    fn take(&mut self, fingerprint: Fingerprint) -> Option<SearchPath> {
        let at = self.paths[self.left.clone()].iter().position(|path| path.fingerprint == fingerprint)?;
        let path = self.paths[self.left.start + at];
        self.left.start += at + 1;
        Some(path)
    }

    fn forget(&mut self) {
        self.left = 0..0;
    }
}

/// Returns the version that results from applying `write` to a key whose current version is `old`.
fn describe<'w>(revision: u64, old: Option<VersionRef<'w>>, write: &'w Write<'_>, cause: Cause) -> NewVersion<'w> {
    let old = old.map(VersionRef::versioned);
    match write.value.value(old.map(|old| old.value)) {
        None => NewVersion::tombstone(revision, cause),
        Some(value) => {
            let old = old.filter(|_| !write.resets_history);
            let create_revision = old.map_or(revision, |old| old.create_revision.0);
            let version = 1 + old.map_or(0, |old| old.version);
            NewVersion { revision, create_revision, version, ends: write.ends, value }
        }
    }
}
