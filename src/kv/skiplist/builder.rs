//! Builds a list from keys in ascending order, on any single thread, while another list is being read. An append needs no search, because
//! the last node of each level is known.
//!
//! A history is loaded before the keys, in the order of its changes. Its nodes wait unlinked. They are sorted once, and
//! merged in as the keys arrive.

mod changed;

use std::mem;
use std::ptr::NonNull;

use protocol::Index;
use protocol::transaction::Expiry;
use protocol::watch::Happened;

use self::changed::{Changed, ChangedNodes};
use super::change_log::ChangeLog;
use super::fingers::Fingers;
use super::list::{Heights, List, Unlinked, WholeList, free_unlinked};
use super::node::{Memory, NewVersion, Node, NodeRef, VersionRef};
use crate::changes::Cause;
use crate::sessions::Sessions;
use crate::sync::LEVELS;
use crate::tables::Tables;
use crate::{Bounds, Features, Found, Item, KeyChange, Session, Stamps, Versioned, digest};

/// The error for a key that is not greater than the previous key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutOfOrder;

/// Appends keys to a list that has not been published yet.
pub struct Builder {
    own: Unpublished,
    /// The last node on each level, or the head if the level is empty.
    last: [NonNull<Node>; LEVELS],
    heights: Heights,
    fingers: Fingers,
    keys: u64,
    /// The highest revision of any value.
    newest: Index,
    digest: u64,
    tables: Tables,
    log: ChangeLog,
    /// The nodes of the history that are not linked yet.
    changed: ChangedNodes,
    is_consistent: bool,
    level: u32,
    has_large: bool,
    downtime_ms: u64,
    agreed: Option<Bounds>,
}

/// A finished list at some revision that is not published yet. Dropping it frees the list, in time proportional to its size.
pub struct Built {
    own: Unpublished,
    fingers: Fingers,
    pub stamps: Stamps,
    applied: Index,
    keys: u64,
    digest: u64,
    tables: Tables,
    log: ChangeLog,
    is_consistent: bool,
    pub(crate) level: u32,
    pub(crate) has_large: bool,
    pub(crate) downtime_ms: u64,
    /// The bounds in the snapshot, if the list has less history than that (C-99).
    pub(crate) agreed: Option<Bounds>,
}

// SAFETY: the pointers refer to memory that only this builder reads, and nothing in the builder is bound to a thread.
unsafe impl Send for Builder {}

impl Default for Builder {
    fn default() -> Self {
        Self::new()
    }
}

impl Builder {
    pub fn new() -> Self {
        Self::with_features(Features::default())
    }

    /// Creates the builder for a snapshot with these features.
    pub fn with_features(features: Features) -> Self {
        let mut log = ChangeLog::default();
        log.set_bounds(0, features.history);
        log.settle(0);
        let list = List::new(log.shared().clone());
        // SAFETY: the list was just created, and no part of it is freed before `own` is dropped.
        let head = unsafe { list.as_ref().head() }.pointer();
        let own = Unpublished(Some(WholeList::new(list, Memory::default())));
        Self {
            own,
            last: [head; LEVELS],
            heights: Heights::default(),
            fingers: Fingers::default(),
            keys: 0,
            newest: Index(0),
            digest: 0,
            tables: Tables::new(),
            log,
            changed: ChangedNodes::default(),
            is_consistent: true,
            level: features.level,
            has_large: features.has_large,
            downtime_ms: features.downtime_ms,
            agreed: None,
        }
    }

    /// Creates a builder that leaves out the changes below `revision`, because the whole history would not fit into memory (C-99). The
    /// snapshot must have a change at `revision`. `since` is the time of the last change before that one, if there is one.
    pub fn shedding(features: Features, revision: Index, since: Option<u32>) -> Self {
        let agreed = features.history.expect("only a history has changes");
        let bounds = Bounds { compacted: revision, since: since.unwrap_or(agreed.since), is_trimmed: true, ..agreed };
        if revision <= agreed.first() {
            return Self::with_features(features);
        }
        let mut builder = Self::with_features(Features { history: Some(bounds), ..features });
        builder.agreed = Some(agreed);
        builder
    }

    /// Appends a change to the history. All changes must be appended before the first key, in the order of their revisions.
    pub fn push_change(&mut self, change: &KeyChange<'_>) {
        assert!(self.keys == 0 && self.newest <= change.what.revision(), "changes come first, and in order");
        self.newest = change.what.revision();
        let intact = self.log.bounds().expect("only a history has changes").first().0;
        if self.agreed.is_some() && self.newest.0 < intact {
            return;
        }
        // Changes at the compaction revision have no previous values.
        let base = change.base.filter(|_| self.agreed.is_none());
        let memory = &mut self.own.whole().memory;
        let create = || {
            let base = base.map(|base| NewVersion::of(&base.versioned, base.ends));
            new_node(memory, change.key, self.heights.draw(), base.as_ref())
        };
        // SAFETY: the node has this key, and the builder frees it only after it has taken it out.
        let (changed, is_new) = unsafe { self.changed.find_or_create(change.key, create) };
        let was_blank = mem::replace(&mut changed.is_blank, change.omitted.is_some());
        self.is_consistent &= is_new || base.is_none() && !was_blank;
        let node = changed.node;
        let new = match change.what {
            Happened::Written(versioned) => NewVersion::of(&versioned, change.ends),
            removal => NewVersion::tombstone(self.newest.0, Cause::of(removal)),
        };
        // SAFETY: the builder frees nothing before it is dropped, and unlinks no version.
        let (node, version) = unsafe {
            let node = NodeRef::new(node);
            let jump = node.newest().and_then(|older| older.next_jump(&new, intact));
            let older = node.newest().map(VersionRef::pointer);
            let version = match change.omitted {
                Some(omitted) => memory.blank_version(&new, omitted, older, jump),
                None => memory.version(&new, older, jump),
            };
            (node, VersionRef::new(version))
        };
        let old_bytes = memory.count_change(node, node.current(), version);
        node.set_newest(version);
        self.log.push(node, version, digest::of_bytes(change.key), change.seconds, old_bytes);
    }

    /// Appends a key that never expires.
    pub fn push(&mut self, item: &Item<'_>) -> Result<(), OutOfOrder> {
        self.push_with_expiry(item, Expiry::Never)
    }

    /// Appends a key with its value and expiry, in constant time. A refused item leaves the list unchanged.
    pub fn push_with_expiry(&mut self, item: &Item<'_>, ends: Expiry) -> Result<(), OutOfOrder> {
        // SAFETY: no linked node is freed before `own` is dropped.
        if self.keys > 0 && item.key <= unsafe { NodeRef::new(self.last[0]) }.key() {
            return Err(OutOfOrder);
        }
        let of_history = self.link_removed_before(Some(item.key));
        let node = match of_history {
            Some(of_history) => self.complete(of_history, Found { versioned: item.versioned, ends }),
            None => {
                let value = NewVersion::of(&item.versioned, ends);
                new_node(&mut self.own.whole().memory, item.key, self.heights.draw(), Some(&value))
            }
        };
        let hash = self.link(node).current().map_or(0, |version| version.hash(digest::of_bytes(item.key)));
        self.keys += 1;
        self.newest = self.newest.max(item.versioned.revision);
        self.digest = self.digest.wrapping_add(hash);
        if ends != Expiry::Never {
            self.tables.expiries.insert(item.key, ends);
        }
        Ok(())
    }

    /// Adds a session or a lease, whose number no earlier one may have.
    pub fn push_session(&mut self, session: Session) {
        self.tables.load(session);
    }

    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Returns the bytes allocated for nodes and versions so far.
    pub fn bytes(&self) -> u64 {
        self.own.as_ref().memory.bytes() as u64
    }

    /// Returns the memory that the builder takes so far, as a store would count it, and that of its own index.
    pub fn memory(&self) -> u64 {
        let indexes = self.log.record_bytes() + self.fingers.bytes() + self.changed.memory();
        self.bytes() + indexes as u64 + self.tables.bytes()
    }

    /// Finishes the list as the state at revision `applied`. Panics if a value has a higher revision, so validate data from files first.
    pub fn finish(mut self, applied: Index) -> Built {
        assert!(self.newest <= applied, "a value of revision {} in a list of {applied}", self.newest);
        self.link_removed_before(None);
        self.log.publish();
        let own = mem::replace(&mut self.own, Unpublished(None));
        own.as_ref().list().publish(applied.0, self.keys);
        let Builder { keys, digest, is_consistent, level, has_large, downtime_ms, agreed, .. } = self;
        Built {
            own,
            fingers: mem::take(&mut self.fingers),
            stamps: Stamps::default(),
            applied,
            keys,
            digest,
            tables: mem::take(&mut self.tables),
            log: mem::take(&mut self.log),
            is_consistent,
            level,
            has_large,
            downtime_ms,
            agreed,
        }
    }

    /// Gives a node of the history the value that its last change has omitted, and checks that this change leads to `expected`.
    fn complete(&mut self, Changed { node, is_blank, .. }: Changed, expected: Found<'_>) -> NonNull<Node> {
        // SAFETY: the builder frees nothing before it is dropped.
        let current = unsafe { NodeRef::new(node) }.current();
        self.is_consistent &= match current {
            Some(blank) if is_blank => {
                // SAFETY: as above, and the builder keeps no reference to a value.
                let is_filled = unsafe { self.own.whole().memory.fill(blank.pointer(), expected.versioned.value) };
                is_filled && without_value(blank.found()) == without_value(expected)
            }
            _ => current.map(VersionRef::found) == Some(expected),
        };
        node
    }

    /// Links the history's nodes before `key`, or all of them. They belong to removed keys. Returns the history's node for `key` itself.
    fn link_removed_before(&mut self, key: Option<&[u8]>) -> Option<Changed> {
        while let Some(first) = self.changed.pop_up_to(key) {
            if key == Some(first.key()) {
                return Some(first);
            }
            let is_removed = self.link(first.node).current().is_none();
            self.is_consistent &= is_removed;
        }
        None
    }

    /// Links a node of this builder after all others.
    fn link(&mut self, pointer: NonNull<Node>) -> NodeRef<'_> {
        // SAFETY: the builder frees nothing before it is dropped.
        let node = unsafe { NodeRef::new(pointer) };
        self.own.whole().list().raise(node.height());
        for (level, last) in self.last.iter_mut().enumerate().take(node.height()) {
            // SAFETY: as above.
            unsafe { NodeRef::new(mem::replace(last, pointer)) }.set_next(level, Some(node));
        }
        // SAFETY: the node is linked, and the builder unlinks nothing. The writer that receives the list maintains the fingers from then on.
        unsafe { self.fingers.insert(node) };
        node
    }
}

impl Drop for Builder {
    fn drop(&mut self) {
        for node in self.changed.drain() {
            // SAFETY: the list was never published, and the node is not linked.
            unsafe { free_unlinked(&mut self.own.whole().memory, Unlinked::Node(node)) };
        }
    }
}

/// Allocates an unlinked node, with `value` as its only version.
fn new_node(memory: &mut Memory, key: &[u8], height: usize, value: Option<&NewVersion<'_>>) -> NonNull<Node> {
    let version = value.map(|value| memory.version(value, None, None));
    let node = memory.node(key, height, version, |_| None);
    if let Some(version) = version {
        // SAFETY: both were just allocated.
        unsafe { memory.count_change(NodeRef::new(node), None, VersionRef::new(version)) };
    }
    node
}

fn without_value(found: Found<'_>) -> Found<'_> {
    Found { versioned: Versioned { value: &[], ..found.versioned }, ..found }
}

impl Built {
    /// Returns the revision of this state.
    pub fn applied(&self) -> Index {
        self.applied
    }

    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Whether the history's last change of each key agrees with the keys. If not, the list must not be used.
    pub fn is_consistent(&self) -> bool {
        self.is_consistent
    }

    /// Returns the keys' part of the state digest.
    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    /// Takes the sessions, and the index of the expiring keys.
    pub(crate) fn take_tables(&mut self) -> Tables {
        mem::take(&mut self.tables)
    }

    pub fn sessions(&self) -> &Sessions {
        &self.tables.sessions
    }

    /// Returns the bytes allocated for nodes and versions.
    pub fn bytes(&self) -> u64 {
        self.own.as_ref().memory.bytes() as u64
    }

    /// Returns the list to publish, its allocator, the writer's search index (`Fingers`), and the change log.
    pub(super) fn into_parts(mut self) -> (NonNull<List>, Memory, Fingers, ChangeLog) {
        let whole = self.own.0.take().expect("the list is taken only once");
        (whole.list_pointer(), whole.memory, self.fingers, self.log)
    }
}

/// An unpublished list that is freed on drop.
struct Unpublished(Option<WholeList>);

impl Unpublished {
    fn whole(&mut self) -> &mut WholeList {
        self.0.as_mut().expect("the list is taken only when its owner is consumed")
    }

    fn as_ref(&self) -> &WholeList {
        self.0.as_ref().expect("the list is taken only when its owner is consumed")
    }
}

impl Drop for Unpublished {
    fn drop(&mut self) {
        if let Some(whole) = self.0.take() {
            // SAFETY: the list was never published.
            unsafe { whole.free() };
        }
    }
}
