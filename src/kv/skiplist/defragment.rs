//! Defragmentation: the writer moves nodes and versions out of sparse spans, so that the spans can be unmapped (C-96).
//!
//! A move allocates a copy, points everything to the copy, and retires the original like anything else that is
//! unlinked. Readers may meet either of the two. That is safe, because the original keeps the pointers that it had when
//! it was copied. They lead to what was linked then, and only a pin that began before the move can reach the original.
//! Such a pin needs nothing that was written after the move.
//!
//! A block has no pointer back to what refers to it, so a *cycle* visits all references in bounded steps, between which
//! entries are applied:
//!
//! | pass | visits | moves | redirects |
//! |---|---|---|---|
//! | 1 | the change log | each record's version | the record, the next newer version or the node, and the jumps |
//! | 2 | the keys | the version that is older than the log, and the node | the same without a record; the predecessors and the fingers |
//! | 3 | the change log | nothing | the records that still point to a moved node |
//!
//! A version whose record expires before pass 1 reaches it is found by pass 2. Between passes 2 and 3 a record can
//! point to a moved node. Readers then use only its key, the writer looks the key up, and the node is retired after
//! pass 3.
//!
//! Views and the queue of superseded versions also point to nodes and versions. Pass 2 skips the keys that they can
//! refer to, which have two versions older than the log. A later cycle moves those.

use std::ptr::NonNull;

use super::Writer;
use super::list::Unlinked;
use super::node::{Node, NodeRef, VersionRef, Wanted};
use crate::fifo::Fifo;

/// Copying this many bytes counts as one step.
const STEP_BYTES: usize = 512;
/// Moving a block counts as this many steps, because it needs a search.
const MOVE_STEPS: usize = 4;

/// A cycle in progress.
pub(super) struct Cycle {
    pass: Pass,
    /// The moved nodes to which records may still point.
    moved: Fifo<NonNull<Node>>,
}

enum Pass {
    /// The positions of the records that are left.
    Versions(std::ops::Range<u64>),
    /// The key at which to continue.
    Keys(Vec<u8>),
    Records(std::ops::Range<u64>),
    /// The moved nodes are being retired.
    Retiring,
    /// The cycle ends when everything that was retired up to this epoch is freed.
    Freeing(u64),
}

impl Cycle {
    /// The bytes of the list of moved nodes.
    pub(super) fn bytes(&self) -> usize {
        self.moved.bytes()
    }
}

impl Writer {
    /// See [`crate::Store::begin_defragmenting`].
    pub(crate) fn begin_defragmenting(&mut self, unused_bytes: usize, free_bytes: usize) -> bool {
        assert!(self.cycle.is_none(), "one cycle at a time");
        if self.memory.blocks.begin_drain(unused_bytes, free_bytes) {
            self.cycle = Some(Cycle { pass: Pass::Versions(self.log.positions()), moved: Fifo::default() });
        }
        self.cycle.is_some()
    }

    /// Runs a whole cycle over the heap of the fingers. Returns false if no span is sparse.
    pub(crate) fn defragment_fingers(&mut self, unused_bytes: usize, free_bytes: usize) -> bool {
        self.fingers.defragment(unused_bytes, free_bytes)
    }

    pub(crate) fn is_defragmenting(&self) -> bool {
        self.cycle.is_some()
    }

    /// Continues the cycle for about `steps` steps. Unless `may_move`, the cycle only finishes what it has begun.
    pub(crate) fn defragment(&mut self, steps: usize, may_move: bool) {
        // The originals are freed as fast as they arise.
        self.reclaim(steps);
        let Some(Cycle { pass, mut moved }) = self.cycle.take() else { return };
        let pass = match pass {
            Pass::Versions(_) | Pass::Keys(_) if !may_move => Pass::Records(self.log.positions()),
            Pass::Versions(left) => {
                self.visit_records(left, steps, Self::move_logged).map_or(Pass::Keys(Vec::new()), Pass::Versions)
            }
            Pass::Keys(from) => {
                self.move_keys(&from, steps, &mut moved).map_or(Pass::Records(self.log.positions()), Pass::Keys)
            }
            Pass::Records(_) if moved.is_empty() => Pass::Freeing(self.epoch),
            Pass::Records(left) => {
                self.visit_records(left, steps, Self::redirect).map_or(Pass::Retiring, Pass::Records)
            }
            Pass::Retiring if moved.is_empty() => Pass::Freeing(self.epoch),
            Pass::Retiring => {
                std::iter::from_fn(|| moved.pop()).take(steps).for_each(|node| self.retire(Unlinked::MovedNode(node)));
                Pass::Retiring
            }
            Pass::Freeing(epoch) if self.retired.front().is_some_and(|retired| retired.epoch <= epoch) => pass,
            Pass::Freeing(_) => return self.memory.blocks.end_drain(),
        };
        self.cycle = Some(Cycle { pass, moved });
    }

    /// Ends the cycle of a list that is given up, so that its moved nodes are freed with it.
    pub(super) fn abandon_cycle(&mut self) {
        let Some(mut cycle) = self.cycle.take() else { return };
        while let Some(node) = cycle.moved.pop() {
            self.retire(Unlinked::MovedNode(node));
        }
        self.memory.blocks.end_drain();
    }

    /// Returns the node that is linked in place of the node of an unexpired record. That is the node itself unless it
    /// has been moved.
    #[inline]
    pub(super) fn linked_node<'a>(&self, node: NodeRef<'a>) -> NodeRef<'a> {
        if !self.memory.blocks.is_draining(node.pointer()) {
            return node;
        }
        // SAFETY: the caller frees nothing during `'a`.
        let head = unsafe { self.list().head() };
        self.place(head, &Wanted::new(node.key()), None)
            .node
            .expect("a key stays linked until its records have expired")
    }

    /// Calls `visit` with the unexpired records among `positions`, until it has returned `steps` steps in all. Returns
    /// the rest, if any.
    fn visit_records(
        &mut self,
        mut positions: std::ops::Range<u64>,
        mut steps: usize,
        visit: fn(&mut Self, u64) -> usize,
    ) -> Option<std::ops::Range<u64>> {
        positions.start = positions.start.max(self.log.positions().start);
        while steps > 0 {
            steps = steps.saturating_sub(1 + visit(self, positions.next()?));
        }
        Some(positions)
    }

    /// Pass 1: moves the version of a record. Returns the steps taken.
    fn move_logged(&mut self, position: u64) -> usize {
        // SAFETY: the record has not expired, and nothing is freed in this function.
        let (node, version) = unsafe { self.log.record(position).change() };
        if !self.memory.blocks.is_draining(version.pointer()) {
            return 0;
        }
        let (copy, steps) = self.move_version(node, version);
        self.log.record(position).redirect(node, copy);
        steps
    }

    /// Pass 2: moves nodes and the versions that are older than the log, from the key `from` on. Returns the key at
    /// which to continue.
    fn move_keys(&mut self, from: &[u8], mut steps: usize, moved: &mut Fifo<NonNull<Node>>) -> Option<Vec<u8>> {
        // SAFETY: nothing is freed in this function.
        let mut node = self.list().seek(unsafe { self.list().head() }, from, |_, _| {})?;
        while steps > 0 {
            steps = steps.saturating_sub(1 + self.move_key(node, moved));
            // A node that was just moved still points to its successor.
            node = node.next(0)?;
        }
        Some(node.key().to_vec())
    }

    /// Returns the steps taken.
    fn move_key(&mut self, node: NodeRef<'_>, moved: &mut Fifo<NonNull<Node>>) -> usize {
        let newest = node.newest().expect("a linked node has a version");
        let first_logged = self.log.front_revision().filter(|first| *first <= newest.revision());
        // SAFETY: see `intact`.
        let oldest_logged = first_logged.map(|first| unsafe { newest.oldest_after(first - 1, self.intact()) });
        let base = oldest_logged.map_or(Some(newest), VersionRef::older);
        // In a half-expired revision, the versions do not show which of them still have a record.
        let is_unclear = oldest_logged.is_some_and(|version| self.log.is_half_expired(version.revision()));
        if is_unclear || base.and_then(VersionRef::older).is_some() {
            return 0;
        }
        let base = base.filter(|base| self.memory.blocks.is_draining(base.pointer()));
        let steps = base.map_or(0, |base| self.move_version(node, base).1);
        if !self.memory.blocks.is_draining(node.pointer()) {
            return steps;
        }
        // SAFETY: the copy was just allocated.
        let copy = unsafe { NodeRef::new(self.memory.copy_node(node)) };
        node.mark_moved();
        self.bypass(node, |_| Some(copy));
        // SAFETY: the copy is linked, and `bypass` removes its finger.
        unsafe { self.fingers.insert(copy) };
        match first_logged {
            Some(_) => moved.push(node.pointer()),
            None => self.retire(Unlinked::MovedNode(node.pointer())),
        }
        steps + MOVE_STEPS + node.key().len() / STEP_BYTES
    }

    /// Pass 3: points a record to the linked node of its key. Returns the steps taken.
    fn redirect(&mut self, position: u64) -> usize {
        let record = self.log.record(position);
        // SAFETY: the record has not expired, and nothing is freed in this function.
        let (node, version) = unsafe { record.change() };
        let linked = self.linked_node(node);
        record.redirect(linked, version);
        usize::from(linked != node) * MOVE_STEPS
    }

    /// Replaces a version of a linked node with a copy. Returns the copy, and the steps taken.
    ///
    /// Jumps never cross, so the search from the newest version down to this one passes every version that jumps to it.
    fn move_version<'a>(&mut self, node: NodeRef<'a>, version: VersionRef<'a>) -> (VersionRef<'a>, usize) {
        base::mark!("kv: version moved");
        // SAFETY: the copy was just allocated.
        let copy = unsafe { VersionRef::new(self.memory.copy_version(version)) };
        let mut steps = MOVE_STEPS + version.bytes() / STEP_BYTES;
        let intact = self.intact();
        let mut newer = node.newest().expect("a linked node has a version");
        if newer == version {
            node.set_newest(copy);
        }
        while newer != version {
            newer.redirect_jump(version, copy);
            // One entry can write a key several times, so the last steps go from version to version.
            // SAFETY: see `intact`.
            let older = unsafe { newer.step_towards(version.revision(), intact) }.or(newer.older());
            let older = older.expect("the version is linked");
            if older == version {
                newer.set_older(Some(copy));
            }
            newer = older;
            steps += 1;
        }
        self.retire(Unlinked::Version(version.pointer()));
        (copy, steps)
    }
}

#[cfg(all(test, not(loom)))]
impl Writer {
    /// Checks that every pointer that can be followed leads to something that is linked, and that the keys' bytes are
    /// counted right.
    pub(crate) fn check_pointers(&self) {
        use std::collections::BTreeSet;
        use std::iter::successors;

        // SAFETY: nothing is freed in this function.
        let nodes: Vec<_> = successors(unsafe { self.list().head() }.next(0), |node| node.next(0)).collect();
        let versions: Vec<_> =
            nodes.iter().flat_map(|node| successors(node.newest(), |version| version.older())).collect();
        let linked_nodes: BTreeSet<_> = nodes.iter().map(|node| node.pointer()).collect();
        let linked: BTreeSet<_> = versions.iter().map(|version| version.pointer()).collect();
        let moved = self.cycle.iter().flat_map(|cycle| (0..).map_while(|position| cycle.moved.get(position)));
        let moved: BTreeSet<_> = moved.copied().collect();
        for position in self.log.positions() {
            // SAFETY: the record has not expired, and only its pointers are used.
            let (node, version) = unsafe { self.log.record(position).change() };
            assert!(
                linked_nodes.contains(&node.pointer()) || moved.contains(&node.pointer()),
                "C-96: record {position}"
            );
            assert!(linked.contains(&version.pointer()), "C-96: record {position}");
        }
        // SAFETY: see `intact`.
        let targets = versions.iter().filter_map(|version| unsafe { version.step_towards(0, self.intact()) });
        assert!(targets.map(VersionRef::pointer).all(|target| linked.contains(&target)), "C-96: a jump");
        let superseded =
            (0..).map_while(|position| self.superseded.get(position)).map(|record| (record.node, record.by));
        for (node, version) in self.views.held().map(|held| (held.node, held.version)).chain(superseded) {
            assert!(linked_nodes.contains(&node) && linked.contains(&version), "C-96: a view or a superseded version");
        }
        let live: usize = nodes.iter().filter_map(|node| Some(node.bytes() + node.current()?.bytes())).sum();
        assert_eq!(self.memory.live().bytes, live, "C-96: the live bytes");
    }
}
