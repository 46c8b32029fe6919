//! The nodes of a history that is being loaded. They are found by their keys while the changes arrive, and then sorted
//! once.

use std::cmp::Reverse;
use std::hash::{BuildHasher, RandomState};
use std::mem;
use std::ptr::NonNull;

use hashbrown::hash_table::{Entry, HashTable};

use crate::skiplist::node::{Node, NodeRef};

/// The nodes are scattered in memory, so each is prefetched this many keys ahead, and what it points to half as many.
const LOOK_AHEAD: usize = 16;
/// The bytes of a key by which one round sorts.
const PIECE_BYTES: usize = 15;

/// The unlinked nodes of the keys that a history has changed. Its owner frees none of them before it has taken it out.
#[derive(Default)]
pub(super) struct ChangedNodes {
    /// The nodes, until the first is taken. A search tree would read a node for each comparison, which took half the
    /// time of a start.
    by_key: HashTable<Changed>,
    /// Clients choose the keys, so the hash function is keyed.
    hasher: RandomState,
    /// From then on, the remaining nodes in descending order.
    sorted: Vec<Changed>,
}

#[derive(Clone, Copy)]
pub(super) struct Changed {
    pub(super) node: NonNull<Node>,
    /// The node's newest version has not got its value yet.
    pub(super) is_blank: bool,
    /// The hash of the key, so that the table grows without reading the nodes.
    hash: u32,
}

impl ChangedNodes {
    /// Returns the entry of `key`, and whether its node had to be created.
    ///
    /// # Safety
    /// `create` returns a node with this key, which is not freed while it is in this collection.
    pub(super) unsafe fn find_or_create(
        &mut self,
        key: &[u8],
        create: impl FnOnce() -> NonNull<Node>,
    ) -> (&mut Changed, bool) {
        let hash = self.hasher.hash_one(key) as u32;
        let widened = |hash: u32| u64::from(hash).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let is_same = |other: &Changed| other.hash == hash && other.key() == key;
        match self.by_key.entry(widened(hash), is_same, |other| widened(other.hash)) {
            Entry::Occupied(entry) => (entry.into_mut(), false),
            Entry::Vacant(entry) => (entry.insert(Changed { node: create(), is_blank: false, hash }).into_mut(), true),
        }
    }

    /// Takes the node with the smallest key, unless that key is above `last`. No node may be added afterwards.
    pub(super) fn pop_up_to(&mut self, last: Option<&[u8]>) -> Option<Changed> {
        if !self.by_key.is_empty() {
            // The table is freed before the sort takes its memory.
            let nodes = mem::take(&mut self.by_key).into_iter().collect();
            self.sorted = sorted_descending(nodes);
        }
        let first = self.sorted.pop_if(|first| last.is_none_or(|last| first.key() <= last))?;
        if let Some(next) = self.sorted.last_chunk::<LOOK_AHEAD>() {
            next[0].node().prefetch(0);
            next[LOOK_AHEAD / 2].node().prefetch_found();
        }
        if self.sorted.len() < self.sorted.capacity() / 2 {
            self.sorted.shrink_to_fit();
        }
        Some(first)
    }

    /// Takes all nodes, in any order.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = NonNull<Node>> + '_ {
        self.by_key.drain().chain(self.sorted.drain(..)).map(|changed| changed.node)
    }

    /// The most memory that this collection takes at its present size. The table is copied when it grows, and its sort
    /// needs a piece of each key.
    pub(super) fn memory(&self) -> usize {
        (3 * self.by_key.capacity() + self.sorted.capacity()) * size_of::<Changed>()
    }
}

impl Changed {
    fn node(&self) -> NodeRef<'_> {
        // SAFETY: the node is freed only after its entry has been given up (`ChangedNodes::find_or_create`).
        unsafe { NodeRef::new(self.node) }
    }

    pub(super) fn key(&self) -> &[u8] {
        self.node().key()
    }

    /// Returns the key's bytes from `start` as a number. Its last byte is their count, which orders a key before the
    /// same key with more zero bytes.
    fn piece(&self, start: usize) -> u128 {
        let (rest, mut piece) = (&self.key()[start..], [0; PIECE_BYTES + 1]);
        match rest.first_chunk::<PIECE_BYTES>() {
            Some(whole) => piece[..PIECE_BYTES].copy_from_slice(whole),
            None => piece[..rest.len()].copy_from_slice(rest),
        }
        piece[PIECE_BYTES] = rest.len().min(PIECE_BYTES) as u8;
        u128::from_be_bytes(piece)
    }
}

/// Sorts nodes with distinct keys. It sorts by copies of the keys' first bytes, and then each run of equal copies by
/// the next bytes, so that a node is read once per round instead of once per comparison.
fn sorted_descending(nodes: Vec<Changed>) -> Vec<Changed> {
    let mut pieces: Vec<(u128, Changed)> = nodes.into_iter().map(|node| (0, node)).collect();
    let mut runs = vec![(&mut pieces[..], 0)];
    while let Some((run, start)) = runs.pop() {
        for at in 0..run.len() {
            if let Some(next) = run[at..].first_chunk::<LOOK_AHEAD>() {
                next[LOOK_AHEAD - 1].1.node().prefetch(0);
                next[LOOK_AHEAD / 2].1.node().prefetch_key();
            }
            run[at].0 = run[at].1.piece(start);
        }
        run.sort_unstable_by_key(|(piece, _)| Reverse(*piece));
        let equal = run.chunk_by_mut(|one, other| one.0 == other.0).filter(|run| run.len() > 1);
        runs.extend(equal.map(|run| (run, start + PIECE_BYTES)));
    }
    pieces.into_iter().map(|(_, node)| node).collect()
}
