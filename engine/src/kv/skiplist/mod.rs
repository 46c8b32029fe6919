//! An ordered map of many versions with one writer and lock-free readers: the skip list behind [`super::Store`].
//!
//! **Seeing.** The writer links all versions of an entry and then publishes `applied` (release). A reader that holds a
//! pin at revision R takes, per key, the newest version at or below R; a removal is a version. Nodes and versions that
//! are linked but not published are skipped by their revision (C-19).
//!
//! **Unlinking** (C-20). After publishing and a `fence(SeqCst)` the writer reads all slots; m is the lowest of them and
//! of `applied`. Every pin reads at m or above: if the writer saw its slot, R is at or above the slot; if not, the
//! reader's fence came after the writer's, so R is at least what was published. So a version that was superseded at
//! r2 <= m is wanted by no pin, only by views at a revision below r2, and is unlinked or hung on such a view (C-21).
//! A tombstone at or below m that is its key's only version says nothing anymore and goes with its node.
//!
//! **Freeing.** What was unlinked while A was applied is freed once every slot is above A, read after a later fence.
//! A reader whose slot is above A has acquired a revision above A, and with it the unlinking, before it walked; one
//! whose slot was still idle has its fence after the writer's, and sees the unlinking too. A walk starts at the head
//! and loads each pointer anew, so it cannot reach what it must see as unlinked; and all that it stands on has only
//! pointers to what was linked when the pin began, or later.
//!
//! **The writer's own walks** need not start at the head: it alone unlinks, so it may keep pointers to nodes until then. It
//! has fingers on the tall ones (`fingers.rs`), shortcuts to those that are written again (`shortcuts.rs`), and the ends of
//! the walks that [`Writer::warm`] made ([`Walked`]).

mod blocks;
mod builder;
#[cfg(all(test, not(loom)))]
mod finger_tests;
mod fingers;
mod list;
mod node;
mod reader;
mod replaced;
mod shared;
mod shortcuts;
mod warm;

use std::mem;
use std::ptr::NonNull;

pub use builder::{Builder, Built, OutOfOrder};
pub use reader::{Pinned, Range, Reader, ViewPinned, WithEnds};
pub use replaced::ReplacedList;

use self::fingers::Fingers;
use self::list::{along, descend, free_unlinked, Heights, List, Retired, Unlinked, WholeList};
use self::node::{prefetch_version, Mark, Memory, NewVersion, Node, NodeRef, Version, VersionRef, Wanted};
use self::shared::Shared;
use self::shortcuts::{Shortcuts, Tag};
use self::warm::{Lanes, LANES};
use super::changes::{Cause, Changes};
use super::digest;
use super::fifo::Fifo;
use super::operations::{Found, Write};
use super::sync::{fence, Arc, Ordering, FINGER_HEIGHT, LEVELS};
use super::users::Shelf;
use super::view::{Purpose, ViewCounts, Views, ViewsFull};
use crate::limits;
use protocol::request::ViewId;
use protocol::transaction::Ends;
use protocol::Index;

/// Retired versions have left the processor's caches when they are freed: each is asked for so many steps before.
const LOOK_AHEAD: usize = 8;

/// The one writer: everything that changes the list, and the bookkeeping of what may be unlinked and freed.
pub(super) struct Writer {
    shared: Arc<Shared>,
    list: NonNull<List>,
    memory: Memory,
    /// Published.
    applied: u64,
    /// The newest revision that was written, published or not.
    written: u64,
    /// Commands since the last publication: reclaiming keeps pace with them.
    changes: usize,
    /// The keys' part of the state's digest, as of `written`.
    digest: u64,
    heights: Heights,
    fingers: Fingers,
    shortcuts: Shortcuts,
    walked: Walked,
    superseded: Fifo<Superseded>,
    retired: Fifo<Retired>,
    views: Views<Held>,
    /// What is written, for those who watch; none: nobody does.
    noted: Option<Changes>,
    /// Why keys are removed now.
    cause: Cause,
}

/// The ends of the walks that [`Writer::warm`] made, for the changes that follow in the same order. All these nodes are
/// linked: what unlinks one forgets them all.
struct Walked {
    ways: [Way; LANES],
    /// Those of `ways` that were not asked for yet.
    left: std::ops::Range<usize>,
}

/// A walk's end.
#[derive(Clone, Copy)]
struct Way {
    /// Of its key.
    mark: Mark,
    /// The last node before the key on each of the lowest levels.
    before: [NonNull<Node>; FINGER_HEIGHT],
}

/// Where a key is, or would be.
struct Place<'a> {
    /// If it has no node: the last node before it on each of the lowest levels.
    before: [NodeRef<'a>; FINGER_HEIGHT],
    node: Option<NodeRef<'a>>,
}

/// The version below `by` was superseded by it. Both stay linked as long as this stands in its queue: only the records
/// of their own node unlink them, and those are taken in order.
struct Superseded {
    node: NonNull<Node>,
    by: NonNull<Version>,
}

/// A version that a view holds back. It stays linked until it is taken off that view.
struct Held {
    node: NonNull<Node>,
    version: NonNull<Version>,
}

// SAFETY: the pointers are to memory that only this writer frees, and nothing in it is bound to a thread.
unsafe impl Send for Writer {}

impl Writer {
    /// The writer of a list that nobody has seen yet.
    pub(super) fn over(built: Built) -> Self {
        let (applied, digest) = (built.applied().0, built.digest());
        let (list, memory, fingers) = built.into_parts();
        // SAFETY: not published yet, so nothing of it is freed meanwhile.
        let head = unsafe { list.as_ref().head() }.pointer();
        Self {
            shared: Arc::new(Shared::new(list)),
            list,
            memory,
            applied,
            written: applied,
            changes: 0,
            digest,
            heights: Heights::default(),
            fingers,
            shortcuts: Shortcuts::default(),
            walked: Walked { ways: [Way { mark: Mark::default(), before: [head; FINGER_HEIGHT] }; LANES], left: 0..0 },
            superseded: Fifo::default(),
            retired: Fifo::default(),
            views: Views::default(),
            noted: None,
            cause: Cause::default(),
        }
    }

    /// Publishes `built` in place of the list, whose views end. What it shows must be newer.
    pub(super) fn replace(&mut self, built: Built) -> ReplacedList {
        let applied = built.applied().0;
        assert!(applied > self.applied, "a list of {applied} replaces one of {}", self.applied);
        assert!(self.written <= self.applied, "revision {} was written and not published", self.written);
        self.digest = built.digest();
        let (list, memory, fingers) = built.into_parts();
        self.views.close_all(&self.shared.views);
        self.shared.replace_root(list);
        self.shortcuts = Shortcuts::default();
        self.walked.forget();
        let mut whole = WholeList::new(mem::replace(&mut self.list, list), mem::replace(&mut self.memory, memory));
        whole.retired = mem::take(&mut self.retired);
        whole.fingers = Box::new(mem::replace(&mut self.fingers, fingers));
        // What these name stays linked, and is freed with the list.
        self.superseded = Fifo::default();
        let last = mem::replace(&mut self.applied, applied);
        (self.written, self.changes) = (applied, 0);
        ReplacedList::new(Arc::clone(&self.shared), last, whole)
    }

    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    /// Bytes of nodes and versions, retired ones included.
    pub(super) fn bytes(&self) -> usize {
        self.memory.bytes()
    }

    /// Old versions and nodes that are still to be unlinked or freed.
    pub(super) fn backlog(&self) -> usize {
        self.superseded.len() + self.retired.len()
    }

    pub(super) fn view_counts(&self) -> ViewCounts {
        self.views.counts()
    }

    /// Bytes that open views for snapshots hold back.
    pub(super) fn snapshot_held_bytes(&self) -> usize {
        self.views.snapshot_held_bytes()
    }

    pub(super) fn restrict_views(&mut self, bytes: usize) {
        self.views.restriction = bytes;
    }

    pub(super) fn set_view_bytes_max(&mut self, bytes: usize) {
        self.views.set_bytes_max(bytes);
    }

    /// Where readers find the users.
    pub(super) fn users(&self) -> &Shelf {
        &self.shared.users
    }

    pub(super) fn reader(&self) -> Option<Reader> {
        Reader::new(Arc::clone(&self.shared))
    }

    /// The newest value of `key`, published or not.
    pub(super) fn found(&self, key: &[u8]) -> Option<Found<'_>> {
        // SAFETY: `self` is borrowed during the lifetime of the result, so nothing is freed meanwhile.
        let head = unsafe { self.list().head() };
        let wanted = Wanted::new(key);
        let known = self.shortcuts.find(head, Tag::of(digest::of_bytes(key)), &wanted);
        let node = known.or_else(|| self.place(head, &wanted, None).node)?;
        node.at(u64::MAX).map(VersionRef::found)
    }

    /// Walks to the first [`limits::WARM_KEYS`] of these keys, beside each other: call it before a batch of changes to them,
    /// which then find what they need near, and their places known.
    pub(super) fn warm<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) {
        if self.shortcuts.is_empty() {
            return self.walk_to(keys);
        }
        // SAFETY: nothing is freed in this function.
        let head = unsafe { self.list().head() };
        // Buckets, nodes, versions: each pass asks for what the next one reads.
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
        let ways = &mut self.walked.ways;
        for (lane, way) in ways.iter_mut().enumerate().take(lanes.len()) {
            *way = Way { mark: lanes.wanted(lane).mark(), before: [head.pointer(); FINGER_HEIGHT] };
        }
        lanes.walk(|lane, level, node| ways[lane].before[level] = node.pointer());
        self.walked.left = 0..lanes.len();
    }

    /// Asks `decide`, who is told the newest value, what to write to it at `revision`.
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
        let Place { before, node } = self.place_to_change(head, Tag::of(key), &wanted);
        let value = node.and_then(|node| node.at(u64::MAX));
        let (result, write) = decide(value.map(VersionRef::found));
        if let Some(write) = write {
            let new = describe(revision, value, &write);
            let new = match node {
                Some(node) => self.supersede(node, &new),
                None => self.insert(head, &before, &wanted, &new),
            };
            let replaced = value.map_or(0, |value| value.hash(key));
            self.digest = self.digest.wrapping_sub(replaced).wrapping_add(new.hash(key));
            if let Some(noted) = &mut self.noted {
                let value = (!new.is_tombstone()).then(|| new.versioned());
                noted.note(Index(revision), wanted.key(), value, self.cause);
            }
        }
        result
    }

    /// Notes what is written from now on.
    pub(super) fn record(&mut self) {
        self.noted.get_or_insert_default();
    }

    /// What was noted since this was called last.
    pub(super) fn take_changes(&mut self) -> Changes {
        self.noted.as_mut().map(mem::take).unwrap_or_default().finish(Index(self.applied))
    }

    pub(super) fn set_cause(&mut self, cause: Cause) {
        self.cause = cause;
    }

    /// C-19, then reclaims.
    pub(super) fn publish(&mut self, applied: u64) {
        assert!(applied >= self.applied, "applied went back from {} to {applied}", self.applied);
        assert!(
            applied >= sabotage!(HalfVisibleEntry, self.written, applied),
            "revision {} was written, {applied} is published",
            self.written
        );
        self.applied = applied;
        self.list().publish(applied);
        // Each change leaves at most a version to unlink, a version to free, a node to unlink and a node to free.
        let steps = limits::RECLAIM_STEPS + 4 * mem::take(&mut self.changes);
        self.reclaim(steps);
    }

    /// Whether there is something to unlink or free that no open view holds.
    pub(super) fn is_reclaiming(&self) -> bool {
        !self.superseded.is_empty() || !self.retired.is_empty() || self.views.any_closing()
    }

    pub(super) fn open_view(&mut self, boot: u64, purpose: Purpose) -> Result<ViewId, ViewsFull> {
        self.reclaim(limits::RECLAIM_STEPS); // closed views may have places to give back
        self.views.open(&self.shared.views, boot, self.applied, purpose)
    }

    pub(super) fn view_is_open(&self, view: ViewId) -> bool {
        self.views.is_open(view)
    }

    pub(super) fn close_view(&mut self, view: ViewId) -> bool {
        let was_open = self.views.close(&self.shared.views, view, self.applied);
        self.reclaim(limits::RECLAIM_STEPS);
        was_open
    }

    fn list<'a>(&self) -> &'a List {
        // SAFETY: the header is freed with `shared`, of which this writer has a share.
        unsafe { self.list.as_ref() }
    }

    fn supersede<'a>(&mut self, node: NodeRef<'a>, new: &NewVersion<'_>) -> VersionRef<'a> {
        let version = self.memory.version(new, node.newest().map(VersionRef::pointer));
        self.superseded.push(Superseded { node: node.pointer(), by: version });
        // SAFETY: just made, and freed after its node's versions are looked at.
        let version = unsafe { VersionRef::new(version) };
        node.set_newest(version);
        version
    }

    /// Where `wanted` is, by a shortcut or by a walk, which leaves a shortcut if it finds the key.
    fn place_to_change<'a>(&mut self, head: NodeRef<'a>, tag: Tag, wanted: &Wanted<'_>) -> Place<'a> {
        if let Some(node) = self.shortcuts.find(head, tag, wanted) {
            return Place { before: [head; FINGER_HEIGHT], node: Some(node) };
        }
        let way = self.walked.take(wanted.mark());
        let place = self.place(head, wanted, way);
        if let Some(node) = place.node {
            // SAFETY: linked, and `unlink_node` removes its tag.
            unsafe { self.shortcuts.insert(tag, node) };
        }
        place
    }

    /// Where `wanted` is. `way` is the end of a walk to it, or to a key with the same mark, since when nothing was unlinked.
    fn place<'a>(&self, head: NodeRef<'a>, wanted: &Wanted<'_>, way: Option<Way>) -> Place<'a> {
        if let Some(place) = way.and_then(|way| self.place_along(head, wanted, way)) {
            return place;
        }
        let levels = self.list().levels().min(FINGER_HEIGHT);
        let start = self.fingers.before(head, wanted);
        let mut before = [start; FINGER_HEIGHT];
        let behind = descend(start, levels, wanted, |level, node| before[level] = node);
        Place { before, node: behind.filter(|node| node.is(wanted)) }
    }

    /// The same from the end of `way`. What was inserted since lies between, and the changes of a batch are few; None: it is
    /// further, so the way is another key's.
    fn place_along<'a>(&self, head: NodeRef<'a>, wanted: &Wanted<'_>, way: Way) -> Option<Place<'a>> {
        // SAFETY: linked still (`Walked`), and `head` vouches for what is linked.
        let mut before = way.before.map(|node| unsafe { NodeRef::new(node) });
        let mut steps = 2 * LANES;
        let mut node = None;
        for level in (0..self.list().levels().min(FINGER_HEIGHT)).rev() {
            if !before[level].is_before(wanted) && before[level] != head {
                return None;
            }
            node = along(&mut before[level], level, wanted, &mut steps)?;
        }
        Some(Place { before, node: node.filter(|node| node.is(wanted)) })
    }

    fn insert<'a>(
        &mut self,
        head: NodeRef<'a>,
        lowest: &[NodeRef<'a>; FINGER_HEIGHT],
        wanted: &Wanted<'_>,
        new: &NewVersion<'_>,
    ) -> VersionRef<'a> {
        assert!(new.version != 0, "a missing key is not removed");
        let height = self.heights.draw();
        let mut before = [head; LEVELS];
        before[..FINGER_HEIGHT].copy_from_slice(lowest);
        if height > FINGER_HEIGHT {
            self.fingers.passed(head, wanted, height, |level, node| before[level] = node);
        }
        let version = self.memory.version(new, None);
        let node = self.memory.node(wanted.key(), height, Some(version), |level| before[level].next(level));
        // SAFETY: just made.
        let node = unsafe { NodeRef::new(node) };
        self.list().raise(height);
        // From below, so that a node on any level is on all lower ones.
        for (level, before) in before.iter().enumerate().take(height) {
            before.set_next(level, Some(node));
        }
        // SAFETY: linked, and `unlink_node` removes it.
        unsafe { self.fingers.insert(node) };
        // SAFETY: the node's, which `head` vouches for.
        unsafe { VersionRef::new(version) }
    }

    /// Frees and unlinks what C-20 allows, in about `steps` steps.
    pub(super) fn reclaim(&mut self, mut steps: usize) {
        if !self.is_reclaiming() {
            return;
        }
        // Partner of the fence in `Reader::pin`: a pin that `oldest` misses sees all that was stored before this.
        fence(Ordering::SeqCst);
        let oldest = self.shared.oldest();
        let visible = oldest.min(self.applied);
        // First: what is retired below was unlinked after the fence, and must see another one before it is freed.
        self.free_retired(oldest, &mut steps);
        self.views.settle(oldest);
        self.unlink_superseded(visible, &mut steps);
        self.drain_views(visible, &mut steps);
    }

    fn free_retired(&mut self, oldest: u64, steps: &mut usize) {
        while *steps > 0 && self.retired.front().is_some_and(|retired| retired.applied < oldest) {
            let retired = self.retired.pop().expect("it has a front");
            if let Some(Retired { what: Unlinked::Version(soon), .. }) = self.retired.get(LOOK_AHEAD) {
                prefetch_version(soon.as_ptr());
            }
            // SAFETY: it was unlinked, before the fence, while `retired.applied` was applied, and every slot is above
            // that: no pin can reach it (module text). It was retired once.
            unsafe { free_unlinked(&mut self.memory, retired.what) };
            *steps -= 1;
        }
    }

    fn unlink_superseded(&mut self, visible: u64, steps: &mut usize) {
        while *steps > 0 {
            let Some(record) = self.superseded.front() else { return };
            // SAFETY: both are linked as long as the record stands, and nothing is freed in this function.
            let (node, by) = unsafe { (NodeRef::new(record.node), VersionRef::new(record.by)) };
            if by.revision() > visible {
                return;
            }
            self.superseded.pop();
            let old = by.older().expect("what was superseded is linked until its record is taken");
            self.hold_or_unlink(node, by, old, visible);
            *steps -= 1;
        }
    }

    fn drain_views(&mut self, visible: u64, steps: &mut usize) {
        while *steps > 0 {
            let Some(held) = self.views.drain() else { return };
            // SAFETY: a held version, and so its node, is linked, and nothing is freed in this function.
            let (node, old) = unsafe { (NodeRef::new(held.node), VersionRef::new(held.version)) };
            let mut by = node.newest().expect("a linked node has a version");
            // Short, as a rule: the versions that readers or views need. A view walks once per key that it held.
            while let Some(older) = by.older().filter(|&older| older != old) {
                by = older;
                *steps = steps.saturating_sub(1);
            }
            self.hold_or_unlink(node, by, old, visible);
            *steps = steps.saturating_sub(1);
        }
    }

    /// `old` lies right below `by`, which is visible to all pins. Hangs it on a view that needs it, or unlinks it.
    fn hold_or_unlink(&mut self, node: NodeRef<'_>, by: VersionRef<'_>, old: VersionRef<'_>, visible: u64) {
        assert!(by.older() == Some(old), "a version is unlinked from the one above it");
        let needing = sabotage!(ViewHoldsNothing, self.views.needing(old.revision(), by.revision()), None);
        if let Some(place) = needing {
            let held = Held { node: node.pointer(), version: old.pointer() };
            self.views.hold(&self.shared.views, place, held, old.bytes(), self.applied);
            return;
        }
        by.set_older(old.older());
        self.retire(Unlinked::Version(old.pointer()));
        let only = node.newest() == Some(by) && by.older().is_none();
        if only && by.is_tombstone() && by.revision() <= visible {
            self.unlink_node(node);
        }
    }

    fn unlink_node(&mut self, node: NodeRef<'_>) {
        self.walked.forget();
        self.fingers.remove(node);
        self.shortcuts.remove(Tag::of(digest::of_bytes(node.key())));
        let list = self.list();
        // SAFETY: nothing is freed in this function.
        let head = unsafe { list.head() };
        let wanted = Wanted::new(node.key());
        let unlink = |level, before: NodeRef<'_>| {
            if level < node.height() {
                assert!(before.next(level) == Some(node), "a node is linked on each of its levels");
                before.set_next(level, node.next(level));
            }
        };
        if node.height() > FINGER_HEIGHT {
            self.fingers.passed(head, &wanted, node.height(), unlink);
        }
        descend(self.fingers.before(head, &wanted), list.levels().min(FINGER_HEIGHT), &wanted, unlink);
        self.retire(Unlinked::Node(node.pointer()));
    }

    fn retire(&mut self, what: Unlinked) {
        self.retired.push(Retired { applied: self.applied, what });
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let mut whole = WholeList::new(self.list, mem::take(&mut self.memory));
        whole.retired = mem::take(&mut self.retired);
        self.shared.retire(whole);
    }
}

impl Walked {
    /// The next way to such a key. Those before it are left out: their changes were not made.
    fn take(&mut self, mark: Mark) -> Option<Way> {
        let at = self.ways[self.left.clone()].iter().position(|way| way.mark == mark)?;
        let way = self.ways[self.left.start + at];
        self.left.start += at + 1;
        Some(way)
    }

    fn forget(&mut self) {
        self.left = 0..0;
    }
}

/// The version that `write` makes of a key whose value is `old`.
fn describe<'w>(revision: u64, old: Option<VersionRef<'w>>, write: &'w Write<'_>) -> NewVersion<'w> {
    let old = old.map(VersionRef::versioned);
    match write.value.value(old.map(|old| old.value)) {
        None => NewVersion { revision, create_revision: 0, version: 0, ends: Ends::Never, value: &[] },
        Some(value) => {
            let old = old.filter(|_| !write.is_anew);
            let create_revision = old.map_or(revision, |old| old.create_revision.0);
            let version = 1 + old.map_or(0, |old| old.version);
            NewVersion { revision, create_revision, version, ends: write.ends, value }
        }
    }
}
