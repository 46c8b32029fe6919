//! The readers' side: pinning a revision and reading at it.

use protocol::Index;
use protocol::request::ViewId;
use protocol::transaction::Expiry;
use protocol::watch::Happened;

use super::change_log::{LogCache, SharedLog};
use super::history::{History, LoggedChanges};
use super::list::{List, descend};
use super::node::{NodeRef, VersionRef, Wanted};
use super::shared::Shared;
use super::warm::{LANES, Lanes, Warmed};
use crate::sync::{Arc, Ordering, fence};
use crate::view::snapshot_slot;
use crate::{Found, Hold, Item, Stamps, Users, Versioned};

/// One thread's handle for reading the store. Reading takes no lock and allocates nothing. A reader may outlive the store.
pub struct Reader {
    shared: Arc<Shared>,
    slot: usize,
    /// The users as of the last pinned revision.
    users: std::sync::Arc<Users>,
    log: LogCache,
}

impl Reader {
    /// Creates a reader. Returns `None` if all slots are taken.
    pub(super) fn new(shared: Arc<Shared>) -> Option<Self> {
        let slot = shared.take_slot()?;
        Some(Self { shared, slot, users: Default::default(), log: LogCache::default() })
    }

    /// Pins the newest published state until the result is dropped. Hold a pin for one batch at most, because versions that are
    /// overwritten meanwhile cannot be freed.
    pub fn pin(&mut self) -> Pinned<'_> {
        // C-19. The first load only determines the revision to announce. That revision may be stale by the time it is announced, but is
        // never newer than the second load.
        let root = self.shared.root();
        let announced = root.applied();
        self.shared.slot(self.slot).announce(announced, root.epoch());
        // Pairs with the fence in `Writer::reclaim`: either the writer sees the slot, or the loads below see everything that the writer
        // had published and unlinked.
        fence(Ordering::SeqCst);
        let (list, revision) = loop {
            let list = self.shared.root();
            let revision = list.applied();
            if !self.shared.users.is_newest(&self.users) {
                let Some(users) = self.shared.users.at(Index(revision)) else { continue };
                self.users = users;
            }
            break (list, revision);
        };
        assert!(revision >= announced, "applied went back from {announced} to {revision}");
        self.log.renew(&list.log);
        // SAFETY: the pin has begun, and lasts as long as the reader is borrowed.
        let head = unsafe { list.head() };
        // SAFETY: a version is unlinked only once a newer one is visible to all pins.
        let state = unsafe { State::new(list, head, revision) };
        Pinned { reader: self, state, warmed: Warmed::new() }
    }

    /// Releases the users of the last pin, which an idle reader would keep long after they were replaced.
    pub fn release_users(&mut self) {
        self.users = std::sync::Arc::default();
    }

    /// Asks the store to keep compacted changes, until the next call (C-97). [`History::held_from`] reads what it has
    /// kept.
    pub fn hold_history(&self, hold: Option<Hold>) {
        self.shared.slot(self.slot).hold(hold);
    }

    /// Whether the snapshot in progress should be written at full speed, because it holds memory that is needed (C-21).
    pub fn is_snapshot_urgent(&self) -> bool {
        self.shared.is_snapshot_urgent.load(Ordering::Relaxed)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.shared.slot(self.slot).release();
    }
}

/// A list at a revision.
#[derive(Clone, Copy)]
pub(super) struct State<'a> {
    list: &'a List,
    head: NodeRef<'a>,
    revision: u64,
    /// No version above this revision was unlinked before `'a` began, so jumps to such versions may be followed.
    intact: u64,
}

impl<'a> State<'a> {
    /// # Safety
    /// No version above `revision` was unlinked before `'a` began.
    pub(super) unsafe fn new(list: &'a List, head: NodeRef<'a>, revision: u64) -> Self {
        Self { list, head, revision, intact: revision }
    }

    /// # Safety
    /// As for [`State::new`].
    pub(super) unsafe fn intact_above(self, revision: u64) -> Self {
        Self { intact: self.intact.min(revision), ..self }
    }

    /// Returns the state at an earlier revision. It is complete only if a view or the history keeps that revision's versions.
    pub(super) fn at(self, revision: u64) -> Self {
        Self { revision, ..self }
    }

    pub(super) fn revision(self) -> u64 {
        self.revision
    }

    pub(super) fn log(self) -> &'a SharedLog {
        &self.list.log
    }

    #[inline]
    pub(super) fn node(self, key: &[u8]) -> Option<NodeRef<'a>> {
        let wanted = Wanted::new(key);
        descend(self.head, self.list.levels(), &wanted, |_, _| {}).filter(|node| node.is(&wanted))
    }

    /// Returns `version` or the newest older one at or below `revision`, which may be a tombstone.
    pub(super) fn version_at(self, version: VersionRef<'a>, revision: u64) -> Option<VersionRef<'a>> {
        // SAFETY: see `intact`.
        unsafe { version.at(revision, self.intact) }
    }

    /// Returns the first revision after `revision` that has changed a key in `from..to`, or `u64::MAX`, and the number of nodes visited.
    /// Returns `None` if the range has more than `nodes_max` nodes. The history must reach back to `revision`.
    pub(super) fn next_change(self, from: &[u8], to: &[u8], revision: u64, nodes_max: u64) -> Option<(u64, u64)> {
        let nodes = std::iter::successors(self.list.seek(self.head, from, |_, _| {}), |node| node.next(0));
        let (mut first, mut visited) = (u64::MAX, 0);
        for node in nodes.take_while(|node| to.is_empty() || node.key() < to) {
            visited += 1;
            if visited > nodes_max {
                return None;
            }
            let Some(newest) = node.newest().filter(|newest| newest.revision() > revision) else { continue };
            // SAFETY: see `intact`.
            first = first.min(unsafe { newest.oldest_after(revision, self.intact) }.revision());
        }
        Some((first, visited))
    }

    fn get(self, key: &[u8]) -> Option<Versioned<'a>> {
        self.version(key).map(VersionRef::versioned)
    }

    #[inline]
    fn version(self, key: &[u8]) -> Option<VersionRef<'a>> {
        self.version_of(self.node(key)?)
    }

    #[inline]
    fn version_of(self, node: NodeRef<'a>) -> Option<VersionRef<'a>> {
        // SAFETY: see `intact`.
        unsafe { node.at(self.revision, self.intact) }
    }

    pub(super) fn range(self, from: &[u8], to: Option<&'a [u8]>) -> Range<'a> {
        let (next, State { revision, intact, .. }) = (self.list.seek(self.head, from, |_, _| {}), self);
        Range { next, to, revision, intact, looked: 0, most: u64::MAX }
    }
}

/// The published state at one revision, protected from reclamation while this value lives.
pub struct Pinned<'a> {
    reader: &'a Reader,
    state: State<'a>,
    /// Holds only nodes that were reached from the head of `state`.
    warmed: Warmed,
}

impl Pinned<'_> {
    /// Returns the pinned revision. A linearizable read must check `applied() >= read index` on the same pin that it reads from (C-18).
    pub fn applied(&self) -> Index {
        Index(self.state.revision)
    }

    /// Returns the number of keys at this revision, or `None` if that number has changed since the pin began.
    pub fn keys(&self) -> Option<u64> {
        self.state.list.keys_at(self.state.revision)
    }

    /// Returns the user table at this revision. Its permissions decide who may read the keys at this revision (C-59).
    pub fn users(&self) -> &Users {
        &self.reader.users
    }

    /// The revision before which a client has had the changes discarded, as far as this process has applied that. Unlike
    /// a trim, that also bars new watches from the buffer of recent changes (C-46).
    pub fn forgotten(&self) -> Index {
        Index(self.reader.shared.forgotten.load(Ordering::Relaxed))
    }

    /// Locks the times and authors, for one lookup. They cover this revision, but follow a later compaction at once.
    pub fn stamps(&self) -> impl std::ops::Deref<Target = Stamps> + '_ {
        self.reader.shared.stamps.lock()
    }

    pub fn get(&self, key: &[u8]) -> Option<Versioned<'_>> {
        self.version(key).map(VersionRef::versioned)
    }

    /// Returns the value of `key` and its expiry.
    pub fn found(&self, key: &[u8]) -> Option<Found<'_>> {
        self.version(key).map(VersionRef::found)
    }

    #[inline]
    fn version(&self, key: &[u8]) -> Option<VersionRef<'_>> {
        let Some(node) = self.next_warmed().filter(|node| node.is(&Wanted::new(key))) else {
            return self.state.version(key);
        };
        self.warmed.remove_first();
        self.next_warmed().and_then(NodeRef::newest).into_iter().for_each(VersionRef::prefetch_value);
        self.state.version_of(node)
    }

    #[inline]
    fn next_warmed(&self) -> Option<NodeRef<'_>> {
        // SAFETY: the node was reached during this pin, so it lives as long as the pin.
        self.warmed.first().map(|node| unsafe { NodeRef::new(node) })
    }

    /// Searches for these keys in an interleaved way. Lookups that follow in the same order need no search of their own
    /// for the first [`WARM_KEYS_KEPT`](crate::limits::WARM_KEYS_KEPT) keys. Any others find their paths in the cache.
    pub fn warm<'k>(&self, mut keys: impl Iterator<Item = &'k [u8]>) {
        let State { list, head, .. } = self.state;
        self.warmed.clear();
        loop {
            let mut lanes = Lanes::new(head, list.levels(), &mut keys, |_, _| {});
            // A single search gains nothing from interleaving.
            if lanes.len() > 1 {
                lanes.walk(|_, _, _| {});
                lanes.found().for_each(|node| self.warmed.push(node));
            }
            if lanes.len() < LANES {
                return;
            }
        }
    }

    /// Iterates over the keys in `from..to` in bytewise ascending order. `to = None` means no upper bound.
    pub fn range<'r>(&'r self, from: &[u8], to: Option<&'r [u8]>) -> Range<'r> {
        self.state.range(from, to)
    }

    /// Returns the state at an open view's revision, or `None` if the view is closed. The returned state stays complete for the life of
    /// this pin, even if the view is closed meanwhile.
    pub fn at_view(&self, view: ViewId) -> Option<ViewPinned<'_>> {
        let shared = &self.reader.shared;
        // If another list has replaced the pinned one, its views were opened after it became the root, so a reader that sees such a view
        // open also sees that root. The views of the pinned list are closed when it is replaced.
        let open = shared.views.is_open(view) && std::ptr::eq(shared.root(), self.state.list);
        open.then(|| {
            let state = self.history().map_or(self.state, History::state);
            ViewPinned { state: state.at(view.revision.0), snapshot_slot: snapshot_slot(view) }
        })
    }

    /// Returns the pinned state, in the form that views and past revisions have.
    pub fn current(&self) -> ViewPinned<'_> {
        ViewPinned::new(self.state)
    }

    /// Returns the history up to the pinned revision, or `None` if history is off.
    pub fn history(&self) -> Option<History<'_>> {
        let log = self.reader.log.of(self.state.log());
        let (bounds, retained) = self.reader.log.bounds_at(self.state.revision)?;
        // SAFETY: the log had this retained revision when the pin renewed its cache.
        Some(unsafe { History::new(self.state, log, bounds, retained) })
    }
}

impl Drop for Pinned<'_> {
    fn drop(&mut self) {
        self.reader.shared.slot(self.reader.slot).retract();
    }
}

/// The state at the revision of a view, or at a revision of the history.
#[derive(Clone, Copy)]
pub struct ViewPinned<'a> {
    state: State<'a>,
    snapshot_slot: Option<usize>,
}

impl<'a> ViewPinned<'a> {
    pub(super) fn new(state: State<'a>) -> Self {
        Self { state, snapshot_slot: None }
    }

    /// Calls `write` with the history's changes that this snapshot view has not yielded yet. The changes that `write` takes are not kept for the
    /// view any longer (C-83). `first` is the first revision of the history when the view was opened. Panics if this is no snapshot view.
    pub fn take_changes<R>(&self, first: Index, write: impl FnOnce(&mut LoggedChanges<'a>) -> R) -> R {
        let slot = self.snapshot_slot.expect("only snapshot views keep changes");
        // SAFETY: the slot is set only by `Pinned::at_view`, which found the view open.
        unsafe { LoggedChanges::of_snapshot(self.state, slot, first, write) }
    }

    /// Returns the value of `key` and its expiry.
    pub fn found(&self, key: &[u8]) -> Option<Found<'a>> {
        self.state.version(key).map(VersionRef::found)
    }

    pub fn revision(&self) -> Index {
        Index(self.state.revision)
    }

    pub fn get(&self, key: &[u8]) -> Option<Versioned<'a>> {
        self.state.get(key)
    }

    /// Iterates over the keys in `from..to` in bytewise ascending order. `to = None` means no upper bound.
    pub fn range(&self, from: &[u8], to: Option<&'a [u8]>) -> Range<'a> {
        self.state.range(from, to)
    }
}

/// An iterator over keys and values in ascending key order.
pub struct Range<'a> {
    next: Option<NodeRef<'a>>,
    to: Option<&'a [u8]>,
    revision: u64,
    /// See [`State::intact`].
    intact: u64,
    /// Number of nodes visited, including those without a version at the revision.
    looked: u64,
    /// Maximum number of nodes to visit.
    most: u64,
}

impl<'a> Range<'a> {
    /// Stops the iteration after visiting `nodes` nodes, including those newer than the revision. [`Range::rest`] returns where it stopped.
    pub fn at_most(self, nodes: u64) -> Range<'a> {
        Range { most: nodes, ..self }
    }

    pub fn looked(&self) -> u64 {
        self.looked
    }

    /// After the iteration has stopped, returns the first key in the range that was not visited because of [`Range::at_most`].
    pub fn rest(&self) -> Option<&'a [u8]> {
        self.next.map(NodeRef::key).filter(|key| self.to.is_none_or(|to| *key < to))
    }
}

/// A range iterator that also yields each key's expiry.
pub struct WithExpiry<'a>(Range<'a>);

impl<'a> Range<'a> {
    /// Converts this into an iterator that also yields each key's expiry.
    pub fn with_expiry(self) -> WithExpiry<'a> {
        WithExpiry(self)
    }

    #[inline]
    pub fn next_with_expiry(&mut self) -> Option<(Item<'a>, Expiry)> {
        let (key, version) = self.next_version()?;
        Some((Item { key, versioned: version.versioned() }, version.ends()))
    }

    /// Like [`Range::next_with_expiry`], but takes back some changes of the range's revision. `is_undone` is asked about
    /// each key that this revision has changed. An expiry is never taken back, because it precedes the steps of its
    /// entry (C-50). The history must have the revision before it.
    #[inline]
    pub fn next_undoing(&mut self, mut is_undone: impl FnMut(&[u8]) -> bool) -> Option<(Item<'a>, Expiry)> {
        loop {
            let (key, node) = self.next_node()?;
            // SAFETY: see `intact`.
            let mut version = node.newest().and_then(|newest| unsafe { newest.at(self.revision, self.intact) });
            if let Some(changed) = version.filter(|version| version.revision() == self.revision && is_undone(key)) {
                // SAFETY: see `intact`.
                let first = unsafe { changed.oldest_after(self.revision - 1, self.intact) };
                version = first.older().filter(|_| !matches!(first.happened(), Happened::Expired(_)));
            }
            if let Some(version) = version.filter(|version| !version.is_tombstone()) {
                return Some((Item { key, versioned: version.versioned() }, version.ends()));
            }
        }
    }

    #[inline]
    fn next_version(&mut self) -> Option<(&'a [u8], VersionRef<'a>)> {
        loop {
            let (key, node) = self.next_node()?;
            // SAFETY: see `intact`.
            if let Some(version) = unsafe { node.at(self.revision, self.intact) } {
                return Some((key, version));
            }
        }
    }

    #[inline(always)]
    fn next_node(&mut self) -> Option<(&'a [u8], NodeRef<'a>)> {
        let node = self.next.filter(|_| self.looked < self.most)?;
        let key = node.key();
        if self.to.is_some_and(|to| key >= to) {
            self.next = None;
            return None;
        }
        self.looked += 1;
        self.next = node.next(0);
        Some((key, node))
    }
}

impl<'a> Iterator for Range<'a> {
    type Item = Item<'a>;

    #[inline]
    fn next(&mut self) -> Option<Item<'a>> {
        self.next_version().map(|(key, version)| Item { key, versioned: version.versioned() })
    }
}

impl<'a> Iterator for WithExpiry<'a> {
    type Item = (Item<'a>, Expiry);

    fn next(&mut self) -> Option<(Item<'a>, Expiry)> {
        self.0.next_with_expiry()
    }
}
