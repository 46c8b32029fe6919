//! Builds a list from keys in ascending order, on any single thread, while another list is being read. An append needs no search, because
//! the last node of each level is known.

use std::mem;
use std::ptr::NonNull;

use super::fingers::Fingers;
use super::list::{Heights, List, WholeList};
use super::node::{Memory, NewVersion, Node, NodeRef, VersionRef};
use crate::kv::expiries::Expiries;
use crate::kv::sync::LEVELS;
use crate::kv::{digest, Item};
use protocol::transaction::Expiry;
use protocol::Index;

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
}

/// A finished list at some revision that is not published yet. Dropping it frees the list, in time proportional to its size.
pub struct Built {
    own: Unpublished,
    fingers: Fingers,
    applied: Index,
    keys: u64,
    digest: u64,
    expiries: Expiries,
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
        let mut memory = Memory::default();
        let list = List::new(&mut memory);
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
        }
    }

    /// Appends a key that never expires.
    pub fn push(&mut self, item: &Item<'_>) -> Result<(), OutOfOrder> {
        self.push_with_expiry(item, Expiry::Never)
    }

    /// Appends a key with its value and expiry, in constant time. A refused item leaves the list unchanged.
    pub fn push_with_expiry(&mut self, item: &Item<'_>, ends: Expiry) -> Result<(), OutOfOrder> {
        // SAFETY: no linked node is freed before `own` is dropped.
        let last = self.last.map(|node| unsafe { NodeRef::new(node) });
        if self.keys > 0 && item.key <= last[0].key() {
            return Err(OutOfOrder);
        }
        let whole = self.own.whole();
        let version = whole.memory.version(&NewVersion::of(&item.versioned, ends), None);
        let height = self.heights.draw();
        let node = whole.memory.node(item.key, height, Some(version), |_| None);
        whole.list().raise(height);
        for (level, before) in last.into_iter().enumerate().take(height) {
            // SAFETY: as above.
            before.set_next(level, Some(unsafe { NodeRef::new(node) }));
        }
        // SAFETY: the node is linked, and the builder unlinks nothing. The writer that receives the list maintains the fingers from then on.
        unsafe { self.fingers.insert(NodeRef::new(node)) };
        self.last[..height].fill(node);
        self.keys += 1;
        self.newest = self.newest.max(item.versioned.revision);
        // SAFETY: the version was just allocated, and nothing is freed here.
        let hash = unsafe { VersionRef::new(version) }.hash(digest::of_bytes(item.key));
        self.digest = self.digest.wrapping_add(hash);
        if ends != Expiry::Never {
            self.expiries.moved(item.key, Expiry::Never, ends);
        }
        Ok(())
    }

    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Finishes the list as the state at revision `applied`. Panics if a value has a higher revision, so validate data from files first.
    pub fn finish(mut self, applied: Index) -> Built {
        assert!(self.newest <= applied, "a value of revision {} in a list of {applied}", self.newest);
        let own = mem::replace(&mut self.own, Unpublished(None));
        own.as_ref().list().publish(applied.0);
        let (fingers, expiries) = (mem::take(&mut self.fingers), mem::take(&mut self.expiries));
        Built { own, fingers, applied, keys: self.keys, digest: self.digest, expiries }
    }
}

impl Built {
    /// Returns the revision of this state.
    pub fn applied(&self) -> Index {
        self.applied
    }

    pub fn keys(&self) -> u64 {
        self.keys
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

    /// Returns the list to publish, its allocator, and the writer's search index (`Fingers`).
    pub(super) fn into_parts(mut self) -> (NonNull<List>, Memory, Fingers) {
        let whole = self.own.0.take().expect("the list is taken only once");
        (whole.list_pointer(), whole.memory, self.fingers)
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
