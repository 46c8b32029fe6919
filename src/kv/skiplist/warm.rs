//! Interleaved searches for several keys, so that their memory fetches overlap.
//!
//! A search through a list that is larger than the CPU caches stalls on memory at each node, because the next node is known only once the
//! current one is loaded. Searches for different keys are independent, though. Here each search takes one step while the next nodes of the
//! other searches are being prefetched.
//!
//! With sixteen keys at a time and 1,024 puts in flight, the CPU time of a put falls from 46 to 16 us.

use std::array;
use std::cell::Cell;
use std::ptr::NonNull;

use super::node::{Node, NodeRef, Wanted};
use crate::limits;

/// Number of searches that are interleaved.
pub(super) const LANES: usize = limits::WARM_KEYS;

/// A set of interleaved searches. Each lane is at a node and a level, and is about to compare the next node.
pub(super) struct Lanes<'a, 'k> {
    len: usize,
    wanted: [Wanted<'k>; LANES],
    node: [NodeRef<'a>; LANES],
    next: [Option<NodeRef<'a>>; LANES],
    level: [usize; LANES],
}

impl<'a, 'k> Lanes<'a, 'k> {
    /// Starts searches for the first [`LANES`] of these keys on the lowest `levels` levels. Each search starts at the head, unless `start`
    /// replaces it with a node that precedes the key and has at least `levels` levels.
    pub(super) fn new(
        head: NodeRef<'a>,
        levels: usize,
        keys: &mut impl Iterator<Item = &'k [u8]>,
        start: impl FnOnce(&[Wanted<'k>], &mut [NodeRef<'a>]),
    ) -> Self {
        let mut lanes = Self {
            len: 0,
            wanted: [Wanted::new(&[]); LANES],
            node: [head; LANES],
            next: [None; LANES],
            level: [levels - 1; LANES],
        };
        for (lane, key) in keys.take(LANES).enumerate() {
            lanes.wanted[lane] = Wanted::new(key);
            lanes.len = lane + 1;
        }
        let len = lanes.len;
        start(&lanes.wanted[..len], &mut lanes.node[..len]);
        lanes.node[..len].iter().for_each(|node| node.prefetch(levels - 1));
        for lane in 0..lanes.len {
            lanes.load_next(lane);
        }
        lanes
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn wanted(&self, lane: usize) -> &Wanted<'k> {
        &self.wanted[lane]
    }

    /// Returns the nodes that have the lanes' keys, in the order of the lanes. Call this after [`Lanes::walk`].
    pub(super) fn found(&self) -> impl Iterator<Item = NodeRef<'a>> + '_ {
        (0..self.len).filter_map(|lane| self.next[lane].filter(|node| node.is(&self.wanted[lane])))
    }

    /// Runs all searches to completion. Calls `passed` with the lane, the level and the last node before the lane's key on that level.
    #[inline]
    pub(super) fn walk(&mut self, mut passed: impl FnMut(usize, usize, NodeRef<'a>)) {
        // The unfinished lanes, in any order.
        let mut walking: [usize; LANES] = array::from_fn(|lane| lane);
        let mut count = self.len;
        while count > 0 {
            let mut at = 0;
            while at < count {
                let lane = walking[at];
                if self.step(lane, &mut passed) {
                    at += 1;
                } else {
                    count -= 1;
                    walking[at] = walking[count];
                }
            }
        }
    }

    /// Moves a lane one node to the right, or down past all levels that stop at the same node. Returns false when its search is finished.
    #[inline]
    fn step(&mut self, lane: usize, passed: &mut impl FnMut(usize, usize, NodeRef<'a>)) -> bool {
        let next = self.next[lane];
        if let Some(next) = next.filter(|next| next.is_before(&self.wanted[lane])) {
            self.node[lane] = next;
            self.load_next(lane);
            return true;
        }
        loop {
            let level = self.level[lane];
            passed(lane, level, self.node[lane]);
            if level == 0 {
                next.into_iter().for_each(NodeRef::prefetch_found);
                return false;
            }
            self.level[lane] = level - 1;
            if self.node[lane].next(level - 1) != next {
                self.load_next(lane);
                return true;
            }
        }
    }

    #[inline]
    fn load_next(&mut self, lane: usize) {
        let level = self.level[lane];
        self.next[lane] = self.node[lane].next(level);
        self.next[lane].into_iter().for_each(|next| next.prefetch_for(level, &self.wanted[lane]));
    }
}

/// A queue of the nodes that a reader's interleaved searches have found, so that their keys are not searched again.
pub(super) struct Warmed {
    nodes: [Cell<Option<NonNull<Node>>>; limits::WARM_KEYS_KEPT],
    first: Cell<usize>,
    end: Cell<usize>,
}

impl Warmed {
    pub(super) fn new() -> Self {
        Self { nodes: [const { Cell::new(None) }; limits::WARM_KEYS_KEPT], first: Cell::new(0), end: Cell::new(0) }
    }

    pub(super) fn clear(&self) {
        self.first.set(0);
        self.end.set(0);
    }

    /// Does nothing if the queue is full.
    pub(super) fn push(&self, node: NodeRef<'_>) {
        let Some(slot) = self.nodes.get(self.end.get()) else { return };
        slot.set(Some(node.pointer()));
        self.end.set(self.end.get() + 1);
    }

    #[inline]
    pub(super) fn first(&self) -> Option<NonNull<Node>> {
        self.nodes[..self.end.get()].get(self.first.get())?.get()
    }

    #[inline]
    pub(super) fn remove_first(&self) {
        self.first.set(self.first.get() + 1);
    }
}
