//! Shortcuts: the writer's cache of the nodes that it has overwritten, indexed by key hash.
//!
//! Overwriting a key needs only its node and not its position in the list, so a hit saves the whole search. After a miss, the writer
//! searches the list as usual. A full bucket evicts a node instead of growing, so even keys that are chosen to collide cost only one bucket
//! lookup more than a normal search. Readers do not use this cache.
//!
//! With pipelined SETs of 100,000 keys, searching falls from 14 % to 4 % of the machine's CPU time.

use std::mem;
use std::ptr::NonNull;

use super::node::{Node, NodeRef, Wanted, prefetch};

/// Nodes per bucket. Together with their tags they fill a cache line.
const WAYS: usize = 5;
/// The table doubles when buckets hold this many nodes on average. At that load, one insertion in a hundred finds its bucket full.
const LOAD_MAX: usize = 2;

/// The shortcut table. Invariant: each node is linked, and appears once, in the bucket of its key's tag.
pub(super) struct Shortcuts {
    /// The number of buckets is a power of two.
    buckets: Vec<Bucket>,
    len: usize,
}

/// A short hash of a key. Its low bits select the bucket, so the table can grow without reading the nodes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tag(u32);

/// One cache line of entries, newest first.
#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct Bucket {
    tags: [Tag; WAYS],
    nodes: [Option<NonNull<Node>>; WAYS],
}

impl Tag {
    /// Derives a tag from the key's [`digest::of_bytes`](crate::digest::of_bytes), which a write needs anyway.
    #[inline]
    pub(super) fn of(hash: u64) -> Tag {
        Tag((hash.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) as u32)
    }
}

impl Shortcuts {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Prefetches the tag's bucket.
    #[inline]
    pub(super) fn prefetch(&self, tag: Tag) {
        prefetch((&raw const self.buckets[self.place(tag)]).cast());
    }

    /// Returns a node with this tag, which may belong to another key. `_head` guarantees that no linked node is freed during `'a`.
    #[inline]
    pub(super) fn guess<'a>(&self, _head: NodeRef<'a>, tag: Tag) -> Option<NodeRef<'a>> {
        let bucket = &self.buckets[self.place(tag)];
        let node = bucket.nodes[bucket.way_of(tag)?]?;
        // SAFETY: the node is linked (`Shortcuts::insert`), and the head guarantees that linked nodes are not freed.
        Some(unsafe { NodeRef::new(node) })
    }

    /// Returns the node of the wanted key, if it is cached.
    #[inline]
    pub(super) fn find<'a>(&self, head: NodeRef<'a>, tag: Tag, wanted: &Wanted<'_>) -> Option<NodeRef<'a>> {
        self.guess(head, tag).filter(|node| node.is(wanted))
    }

    /// Caches a node, replacing any other node with the same tag. The table does not grow beyond `bytes_max`.
    ///
    /// # Safety
    /// The node is linked, and [`Shortcuts::remove`] is called with this tag before it is unlinked.
    pub(super) unsafe fn insert(&mut self, tag: Tag, node: NodeRef<'_>, bytes_max: usize) {
        if self.len >= LOAD_MAX * self.buckets.len() && 2 * size_of_val(&self.buckets[..]) <= bytes_max {
            self.double();
        }
        self.remove(tag);
        self.push(tag, node.pointer());
    }

    /// Removes every node with this tag.
    pub(super) fn remove(&mut self, tag: Tag) {
        let place = self.place(tag);
        let Bucket { tags, nodes } = &mut self.buckets[place];
        for (_, node) in tags.iter().zip(nodes).filter(|(other, _)| **other == tag) {
            self.len -= usize::from(node.take().is_some());
        }
    }

    /// Inserts the node at the front of its bucket, shifting the other entries back. If the bucket is full, its oldest entry is evicted.
    fn push(&mut self, mut tag: Tag, node: NonNull<Node>) {
        let (place, mut node) = (self.place(tag), Some(node));
        let bucket = &mut self.buckets[place];
        for way in 0..WAYS {
            mem::swap(&mut bucket.tags[way], &mut tag);
            mem::swap(&mut bucket.nodes[way], &mut node);
            if node.is_none() {
                self.len += 1;
                return;
            }
        }
    }

    #[cold]
    fn double(&mut self) {
        let larger = Shortcuts { buckets: vec![Bucket::default(); 2 * self.buckets.len()], len: 0 };
        for Bucket { tags, nodes } in mem::replace(self, larger).buckets {
            for (tag, node) in tags.into_iter().zip(nodes).rev() {
                node.into_iter().for_each(|node| self.push(tag, node));
            }
        }
    }

    #[inline]
    fn place(&self, tag: Tag) -> usize {
        tag.0 as usize & (self.buckets.len() - 1)
    }

    #[cfg(all(test, not(loom)))]
    pub(super) fn nodes(&self) -> Vec<NonNull<Node>> {
        let nodes: Vec<_> = self.buckets.iter().flat_map(|bucket| bucket.nodes).flatten().collect();
        assert!(nodes.len() == self.len && size_of_val(&self.buckets[..]) <= base::limits::SHORTCUT_BYTES_MAX);
        nodes
    }
}

impl Default for Shortcuts {
    fn default() -> Self {
        Self { buckets: vec![Bucket::default()], len: 0 }
    }
}

impl Bucket {
    /// Returns the first entry with this tag. The comparison is branch-free, because the matching entry is unpredictable.
    #[inline]
    fn way_of(&self, tag: Tag) -> Option<usize> {
        let hits = (0..WAYS).fold(0, |hits, way| hits | u32::from(self.tags[way] == tag) << way);
        (hits != 0).then(|| hits.trailing_zeros() as usize)
    }
}
