//! Shortcuts: the writer's cache of the nodes whose values it has replaced, by the hashes of their keys (D-44).
//!
//! A key that is written again needs its node and no place in the order, so a hit spares the whole walk. A miss says nothing, and a full
//! bucket forgets a node: keys that were chosen to collide cost one bucket more than their walks. Readers know nothing of it.

use std::mem;
use std::ptr::NonNull;

use super::node::{prefetch, Node, NodeRef, Wanted};
use crate::limits;

/// Nodes of a bucket: with their tags they fill a cache line.
const WAYS: usize = 5;
const BUCKETS_MAX: usize = limits::SHORTCUT_BYTES_MAX / size_of::<Bucket>();
const _: () = assert!(BUCKETS_MAX.is_power_of_two());
/// Nodes per bucket at which the table doubles. One node in a hundred finds its bucket full then.
const LOAD_MAX: usize = 2;

/// Invariant: each node is linked, and stands once, in the bucket of its key's tag.
pub(super) struct Shortcuts {
    /// A power of two of them.
    buckets: Vec<Bucket>,
    len: usize,
}

/// A short hash of a key. Its low bits choose the bucket, so the table grows without a look at the nodes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tag(u32);

/// The newest first.
#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct Bucket {
    tags: [Tag; WAYS],
    nodes: [Option<NonNull<Node>>; WAYS],
}

impl Tag {
    /// From the key's [`digest::of_bytes`](crate::kv::digest::of_bytes), which a write needs anyway.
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

    /// Asks the processor to fetch the tag's bucket.
    #[inline]
    pub(super) fn prefetch(&self, tag: Tag) {
        prefetch((&raw const self.buckets[self.place(tag)]).cast());
    }

    /// A node with this tag, which may be another key's. `_head` says that nothing that is linked is freed during `'a`.
    #[inline]
    pub(super) fn guess<'a>(&self, _head: NodeRef<'a>, tag: Tag) -> Option<NodeRef<'a>> {
        let bucket = &self.buckets[self.place(tag)];
        let node = bucket.nodes[bucket.way_of(tag)?]?;
        // SAFETY: it is linked (`Shortcuts::insert`), and the head vouches for those.
        Some(unsafe { NodeRef::new(node) })
    }

    /// The wanted key's node, if it is here.
    #[inline]
    pub(super) fn find<'a>(&self, head: NodeRef<'a>, tag: Tag, wanted: &Wanted<'_>) -> Option<NodeRef<'a>> {
        self.guess(head, tag).filter(|node| node.is(wanted))
    }

    /// Remembers a node, in place of any other with its tag.
    ///
    /// # Safety
    /// The node is linked, and [`Shortcuts::remove`] is called with this tag before it is not.
    pub(super) unsafe fn insert(&mut self, tag: Tag, node: NodeRef<'_>) {
        if self.len >= LOAD_MAX * self.buckets.len() && self.buckets.len() < BUCKETS_MAX {
            self.double();
        }
        self.remove(tag);
        self.push(tag, node.pointer());
    }

    /// Forgets every node with this tag.
    pub(super) fn remove(&mut self, tag: Tag) {
        let place = self.place(tag);
        let Bucket { tags, nodes } = &mut self.buckets[place];
        for (_, node) in tags.iter().zip(nodes).filter(|(other, _)| **other == tag) {
            self.len -= usize::from(node.take().is_some());
        }
    }

    /// Puts the node first in its bucket. The others move up into a gap, or push the oldest out.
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
        assert!(nodes.len() == self.len && size_of_val(&self.buckets[..]) <= limits::SHORTCUT_BYTES_MAX);
        nodes
    }
}

impl Default for Shortcuts {
    fn default() -> Self {
        Self { buckets: vec![Bucket::default()], len: 0 }
    }
}

impl Bucket {
    /// The first way with this tag. Without a branch for each: which one it is cannot be predicted.
    #[inline]
    fn way_of(&self, tag: Tag) -> Option<usize> {
        let hits = (0..WAYS).fold(0, |hits, way| hits | u32::from(self.tags[way] == tag) << way);
        (hits != 0).then(|| hits.trailing_zeros() as usize)
    }
}
