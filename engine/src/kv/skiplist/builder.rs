//! A list that is built from keys in ascending order, by any one thread, beside a list that is being read: an append
//! needs no search, because the last node of each level is known.

use std::mem;
use std::ptr::NonNull;

use super::fingers::Fingers;
use super::list::{Heights, List, WholeList};
use super::node::{Memory, NewVersion, Node, NodeRef, VersionRef};
use crate::kv::endings::Endings;
use crate::kv::sync::LEVELS;
use crate::kv::{digest, Item};
use protocol::transaction::Ends;
use protocol::Index;

/// A key that is not above the one before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutOfOrder;

/// Appends keys to a list that nobody else sees yet.
pub struct Builder {
    own: Own,
    /// The last node on each level; the head where there is none.
    last: [NonNull<Node>; LEVELS],
    heights: Heights,
    fingers: Fingers,
    keys: u64,
    /// The highest revision of any value.
    newest: Index,
    digest: u64,
    endings: Endings,
}

/// A finished list, applied up to some revision, that is not published yet. Dropping it frees it, which takes as long as
/// it is large.
pub struct Built {
    own: Own,
    fingers: Fingers,
    applied: Index,
    keys: u64,
    digest: u64,
    endings: Endings,
}

// SAFETY: the pointers are to memory that only this builder reads, and nothing in it is bound to a thread.
unsafe impl Send for Builder {}

impl Default for Builder {
    fn default() -> Self {
        Self::new()
    }
}

impl Builder {
    /// A list without keys.
    pub fn new() -> Self {
        let mut memory = Memory::default();
        let list = List::new(&mut memory);
        // SAFETY: the list was just made, and nothing of it is freed before `own` is.
        let head = unsafe { list.as_ref().head() }.pointer();
        let own = Own(Some(WholeList::new(list, memory)));
        Self {
            own,
            last: [head; LEVELS],
            heights: Heights::default(),
            fingers: Fingers::default(),
            keys: 0,
            newest: Index(0),
            digest: 0,
            endings: Endings::default(),
        }
    }

    /// Appends a key that never ends by itself.
    pub fn push(&mut self, item: &Item<'_>) -> Result<(), OutOfOrder> {
        self.push_ending(item, Ends::Never)
    }

    /// Appends a key with its one value; takes as long for the last as for the first. An item that is refused leaves the
    /// list as it was.
    pub fn push_ending(&mut self, item: &Item<'_>, ends: Ends) -> Result<(), OutOfOrder> {
        // SAFETY: nothing that is linked is freed before `own` is.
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
        // SAFETY: linked, and nothing is unlinked here; the writer that it is given to goes on with the fingers.
        unsafe { self.fingers.insert(NodeRef::new(node)) };
        self.last[..height].fill(node);
        self.keys += 1;
        self.newest = self.newest.max(item.versioned.revision);
        // SAFETY: just made, and nothing is freed here.
        let hash = unsafe { VersionRef::new(version) }.hash(digest::of_bytes(item.key));
        self.digest = self.digest.wrapping_add(hash);
        if ends != Ends::Never {
            self.endings.moved(item.key, Ends::Never, ends);
        }
        Ok(())
    }

    /// Keys so far.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// The list as the state after the entry at `applied`. No value may be newer: who reads a file checks that before.
    pub fn finish(mut self, applied: Index) -> Built {
        assert!(self.newest <= applied, "a value of revision {} in a list of {applied}", self.newest);
        let own = mem::replace(&mut self.own, Own(None));
        own.as_ref().list().publish(applied.0);
        let (fingers, endings) = (mem::take(&mut self.fingers), mem::take(&mut self.endings));
        Built { own, fingers, applied, keys: self.keys, digest: self.digest, endings }
    }
}

impl Built {
    /// The revision whose state this is.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// Keys in it.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// The keys' part of the state's digest.
    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    /// Takes out when its keys end.
    pub(in crate::kv) fn take_endings(&mut self) -> Endings {
        mem::take(&mut self.endings)
    }

    /// Bytes allocated for nodes and versions.
    pub fn bytes(&self) -> u64 {
        self.own.as_ref().memory.bytes() as u64
    }

    /// Gives the list away, to be published, with the memory that it came from and its writer's fingers.
    pub(super) fn into_parts(mut self) -> (NonNull<List>, Memory, Fingers) {
        let whole = self.own.0.take().expect("it is given away once");
        (whole.list_pointer(), whole.memory, self.fingers)
    }
}

/// What nobody else has seen, and frees itself.
struct Own(Option<WholeList>);

impl Own {
    fn whole(&mut self) -> &mut WholeList {
        self.0.as_mut().expect("it is given away when its owner ends")
    }

    fn as_ref(&self) -> &WholeList {
        self.0.as_ref().expect("it is given away when its owner ends")
    }
}

impl Drop for Own {
    fn drop(&mut self) {
        if let Some(whole) = self.0.take() {
            // SAFETY: it was never published.
            unsafe { whole.free() };
        }
    }
}
