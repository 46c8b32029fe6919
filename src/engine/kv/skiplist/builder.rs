//! Builds a list from keys in ascending order, on any single thread, while another list is being read. An append needs no search, because
//! the last node of each level is known.
//!
//! A history is loaded before the keys, in the order of its changes. Its nodes wait unlinked. They are sorted once, and
//! merged in as the keys arrive.

use std::borrow::Borrow;
use std::cell::Cell;
use std::cmp::Reverse;
use std::hash::{Hash, Hasher};
use std::mem;
use std::ptr::NonNull;

use super::change_log::ChangeLog;
use super::fingers::Fingers;
use super::list::{free_unlinked, Heights, List, Unlinked, WholeList};
use super::node::{Memory, NewVersion, Node, NodeRef, VersionRef};
use crate::kv::changes::Cause;
use crate::kv::expiries::Expiries;
use crate::kv::sync::LEVELS;
use crate::kv::{digest, Bounds, Features, Found, Item, KeyChange, Stamps};
use protocol::transaction::Expiry;
use protocol::watch::Happened;
use protocol::Index;

/// The history's nodes are scattered in memory, so each is prefetched this many keys ahead, and its version half as many.
const LOOK_AHEAD: usize = 8;

/// A search tree would read a node for each comparison, which took half the time of a start.
#[allow(clippy::disallowed_types, reason = "the nodes are sorted before their order matters")]
type NodeSet = std::collections::HashSet<ByKey>;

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
    expiries: Expiries,
    log: ChangeLog,
    /// The nodes of the history, until the first key arrives.
    changed: NodeSet,
    /// From then on, those that are not linked yet, in descending order.
    unlinked: Vec<ByKey>,
    is_consistent: bool,
    level: u32,
    agreed: Option<Bounds>,
}

/// A node of a builder, identified by its key.
struct ByKey {
    node: NonNull<Node>,
    /// The node's newest version has not got its value yet.
    is_blank: Cell<bool>,
}

/// A finished list at some revision that is not published yet. Dropping it frees the list, in time proportional to its size.
pub struct Built {
    own: Unpublished,
    fingers: Fingers,
    pub stamps: Stamps,
    applied: Index,
    keys: u64,
    digest: u64,
    expiries: Expiries,
    log: ChangeLog,
    is_consistent: bool,
    pub(in crate::kv) level: u32,
    /// The bounds in the snapshot, if the list has less history than that (C-99).
    pub(in crate::kv) agreed: Option<Bounds>,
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
        let (mut memory, mut log) = (Memory::default(), ChangeLog::default());
        log.set_bounds(0, features.history);
        log.settle(0);
        let list = List::new(&mut memory, log.shared().clone());
        // SAFETY: the list was just created, and no part of it is freed before `own` is dropped.
        let head = unsafe { list.as_ref().head() }.pointer();
        let own = Unpublished(Some(WholeList::new(list, memory)));
        Self {
            own,
            last: [head; LEVELS],
            heights: Heights::default(),
            fingers: Fingers::default(),
            keys: 0,
            newest: Index(0),
            digest: 0,
            expiries: Expiries::default(),
            log,
            changed: NodeSet::default(),
            unlinked: Vec::new(),
            is_consistent: true,
            level: features.level,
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
        let node = match self.changed.get(change.key) {
            Some(ByKey { node, is_blank }) => {
                let was_blank = is_blank.replace(change.omitted.is_some());
                self.is_consistent &= base.is_none() && !was_blank;
                *node
            }
            None => {
                let base = base.map(|base| NewVersion::of(&base.versioned, base.ends));
                let node = new_node(memory, change.key, self.heights.draw(), base.as_ref());
                self.changed.insert(ByKey { node, is_blank: Cell::new(change.omitted.is_some()) });
                node
            }
        };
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
            self.expiries.moved(item.key, Expiry::Never, ends);
        }
        Ok(())
    }

    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Returns the bytes allocated for nodes and versions so far.
    pub fn bytes(&self) -> u64 {
        self.own.as_ref().memory.bytes() as u64
    }

    /// Returns the memory that the builder takes so far, including its indexes.
    pub fn memory(&self) -> u64 {
        // The set is copied when it grows, and its sort needs a piece of each key.
        let unlinked = (3 * self.changed.capacity() + self.unlinked.capacity()) * size_of::<ByKey>();
        let fingers = self.fingers.mapped().saturating_sub(crate::pool::SPAN_BYTES);
        self.bytes() + (self.log.record_bytes() + fingers + unlinked) as u64 + self.expiries.bytes()
    }

    /// Finishes the list as the state at revision `applied`. Panics if a value has a higher revision, so validate data from files first.
    pub fn finish(mut self, applied: Index) -> Built {
        assert!(self.newest <= applied, "a value of revision {} in a list of {applied}", self.newest);
        self.link_removed_before(None);
        self.log.publish();
        let own = mem::replace(&mut self.own, Unpublished(None));
        own.as_ref().list().publish(applied.0);
        let (fingers, expiries) = (mem::take(&mut self.fingers), mem::take(&mut self.expiries));
        let Builder { keys, digest, is_consistent, level, agreed, .. } = self;
        Built {
            own,
            fingers,
            stamps: Stamps::default(),
            applied,
            keys,
            digest,
            expiries,
            log: mem::take(&mut self.log),
            is_consistent,
            level,
            agreed,
        }
    }

    /// Gives a node of the history the value that its last change has omitted, and checks that this change leads to `expected`.
    fn complete(&mut self, ByKey { node, is_blank }: ByKey, expected: Found<'_>) -> NonNull<Node> {
        // SAFETY: the builder frees nothing before it is dropped.
        let current = unsafe { NodeRef::new(node) }.current();
        if let Some(blank) = current.filter(|_| is_blank.get()) {
            // SAFETY: as above, and the builder keeps no reference to a value.
            self.is_consistent &= unsafe { self.own.whole().memory.fill(blank.pointer(), expected.versioned.value) };
        }
        self.is_consistent &= current.map(VersionRef::found) == Some(expected);
        node
    }

    /// Links the history's nodes before `key`, or all of them. They belong to removed keys. Returns the history's node for `key` itself.
    fn link_removed_before(&mut self, key: Option<&[u8]>) -> Option<ByKey> {
        if !self.changed.is_empty() {
            self.unlinked = mem::take(&mut self.changed).into_iter().collect();
            sort_descending(&mut self.unlinked);
        }
        while let Some(first) = self.unlinked.pop_if(|first| key.is_none_or(|key| first.key() <= key)) {
            if let Some(next) = self.unlinked.last_chunk::<LOOK_AHEAD>() {
                next[0].node().prefetch(0);
                next[LOOK_AHEAD / 2].node().prefetch_found();
            }
            if self.unlinked.len() < self.unlinked.capacity() / 2 {
                self.unlinked.shrink_to_fit();
            }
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
        for ByKey { node, .. } in self.changed.drain().chain(self.unlinked.drain(..)) {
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

/// Sorts nodes with distinct keys. It sorts by copies of the keys' first bytes, and then each run of equal copies by the next bytes, so
/// that a node is read a few times instead of once per comparison.
fn sort_descending(nodes: &mut [ByKey]) {
    const PIECE_BYTES: usize = size_of::<u128>() - 1;
    let mut runs = vec![(nodes, 0)];
    while let Some((run, start)) = runs.pop() {
        // The last byte holds the length, which orders a key before the same key with more zero bytes.
        let piece = |node: &ByKey| {
            let (rest, mut piece) = (&node.key()[start..], [0; PIECE_BYTES + 1]);
            let length = rest.len().min(PIECE_BYTES);
            piece[..length].copy_from_slice(&rest[..length]);
            piece[PIECE_BYTES] = length as u8;
            Reverse(u128::from_be_bytes(piece))
        };
        run.sort_by_cached_key(piece);
        let equal = run.chunk_by_mut(|one, other| piece(one) == piece(other)).filter(|run| run.len() > 1);
        runs.extend(equal.map(|run| (run, start + PIECE_BYTES)));
    }
}

impl ByKey {
    fn node(&self) -> NodeRef<'_> {
        // SAFETY: the builder frees a node only after it has given up this entry.
        unsafe { NodeRef::new(self.node) }
    }

    fn key(&self) -> &[u8] {
        self.node().key()
    }
}

impl Borrow<[u8]> for ByKey {
    fn borrow(&self) -> &[u8] {
        self.key()
    }
}

impl Hash for ByKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key().hash(state);
    }
}

impl PartialEq for ByKey {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for ByKey {}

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

    /// Takes the expiry index of the list's keys.
    pub(in crate::kv) fn take_expiries(&mut self) -> Expiries {
        mem::take(&mut self.expiries)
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
