//! The writer's steps that unlink and free old versions. The module docs of `skiplist` say when that is safe.

use super::change_log::RELEASED;
use super::list::{Retired, Unlinked, descend, free_unlinked};
use super::node::{NodeRef, VersionRef, Wanted, prefetch_version};
use super::shortcuts::Tag;
use super::{Held, Writer};
use crate::digest;
use crate::sync::{FINGER_HEIGHT, Ordering, fence};

/// Retired versions are no longer in the CPU caches when they are freed, so each is prefetched this many steps ahead.
const LOOK_AHEAD: usize = 8;

impl Writer {
    /// Returns whether there is anything to unlink or free, now or once readers release it. Versions that open views retain do not count.
    pub(crate) fn is_reclaiming(&self) -> bool {
        !self.superseded.is_empty() || !self.retired.is_empty() || self.log.has_compacted() || self.views.any_closing()
    }

    /// Returns the number of old versions and nodes that only wait for pins to end and for the writer's steps. What a partly applied
    /// entry has superseded does not count, and neither does what views, snapshots and readers hold.
    pub(crate) fn backlog(&self) -> usize {
        let is_published = self.superseded_revision().is_some_and(|revision| revision <= self.applied);
        let superseded = if is_published { self.superseded.len() } else { 0 };
        superseded + self.retired.len() + self.log.backlog(self.needed_by_snapshots(), self.applied)
    }

    /// Frees and unlinks as much as C-20 allows, in about `steps` steps.
    pub(crate) fn reclaim(&mut self, mut steps: usize) {
        if !self.is_reclaiming() {
            return;
        }
        self.epoch += 1;
        self.list().begin_epoch(self.epoch);
        // Pairs with the fence in `Reader::pin`: a pin that `oldest` misses sees everything stored before this fence.
        fence(Ordering::SeqCst);
        let oldest = self.shared.oldest();
        let visible = oldest.revision.min(self.applied);
        // Free first: anything retired below is unlinked after this fence, and needs another fence before it is freed.
        self.free_retired(oldest.epoch, &mut steps);
        self.views.settle(oldest.epoch);
        self.unlink_superseded(visible, &mut steps);
        if self.log.has_compacted() {
            self.log.leave_epochs(oldest.epoch);
            self.log.settle(visible);
            self.log.release(|| self.shared.oldest_hold(), self.held_memory_max, self.unseen, self.epoch);
            self.expire_changes(visible, &mut steps);
        }
        self.drain_views(visible, &mut steps);
    }

    fn free_retired(&mut self, oldest_epoch: u64, steps: &mut usize) {
        while *steps > 0 && self.retired.front().is_some_and(|retired| retired.epoch < oldest_epoch) {
            let retired = self.retired.pop().expect("it has a front");
            if let Some(Retired { what: Unlinked::Version(soon), .. }) = self.retired.get(LOOK_AHEAD) {
                prefetch_version(soon.as_ptr());
            }
            // SAFETY: the item was unlinked before the fence, and every pin began in a later epoch, so no pin can reach it (see the
            // module docs). It was retired only once.
            unsafe { free_unlinked(&mut self.memory, retired.what) };
            *steps -= 1;
        }
        self.memory.trim();
    }

    fn unlink_superseded(&mut self, visible: u64, steps: &mut usize) {
        while *steps > 0 {
            let Some(record) = self.superseded.front() else { return };
            // SAFETY: both are linked as long as the record is queued, and nothing is freed in this function.
            let (node, by) = unsafe { (NodeRef::new(record.node), VersionRef::new(record.by)) };
            if by.revision() > visible {
                return;
            }
            self.superseded.pop();
            let old = by.older().expect("a superseded version is linked until its record is processed");
            self.hold_or_unlink(node, by, old, visible);
            *steps -= 1;
        }
    }

    /// Unlinks the versions that compacted changes have superseded.
    fn expire_changes(&mut self, visible: u64, steps: &mut usize) {
        let needed = self.needed_by_snapshots();
        while *steps > 0 && self.superseded.is_empty() {
            // SAFETY: nothing is freed in this function.
            let Some((node, by)) = (unsafe { self.log.expire(visible, needed) }) else { return };
            let node = self.linked_node(node);
            match by.older() {
                Some(old) => self.hold_or_unlink(node, by, old, visible),
                // A snapshot does not store the previous value of a removal at the compaction revision.
                None if by.is_tombstone() && node.newest() == Some(by) => self.unlink_node(node),
                None => {}
            }
            *steps -= 1;
        }
    }

    /// Returns the first record of the change log that a snapshot has yet to write.
    pub(super) fn needed_by_snapshots(&self) -> u64 {
        self.views.snapshot_slots().map(|slot| self.log.shared().needed_by(slot)).min().unwrap_or(RELEASED)
    }

    /// Returns a revision above which no version has been unlinked.
    pub(super) fn intact(&self) -> u64 {
        self.superseded_revision().or(self.log.front_revision()).unwrap_or(self.applied)
    }

    /// Returns the revision of the oldest change in `superseded`.
    fn superseded_revision(&self) -> Option<u64> {
        // SAFETY: the version is linked as long as its record is queued, and nothing is freed in this function.
        self.superseded.front().map(|record| unsafe { VersionRef::new(record.by) }.revision())
    }

    fn drain_views(&mut self, visible: u64, steps: &mut usize) {
        while *steps > 0 {
            let Some(held) = self.views.drain() else { return };
            // SAFETY: a held version, and so its node, is linked, and nothing is freed in this function.
            let (node, old) = unsafe { (NodeRef::new(held.node), VersionRef::new(held.version)) };
            let newest = node.newest().expect("a linked node has a version");
            // SAFETY: see `intact`.
            let mut by = unsafe { newest.oldest_after(old.revision(), self.intact()) };
            // One entry can write a key several times.
            while let Some(older) = by.older().filter(|&older| older != old) {
                by = older;
                *steps = steps.saturating_sub(1);
            }
            self.hold_or_unlink(node, by, old, visible);
            *steps = steps.saturating_sub(1);
        }
    }

    /// Attaches `old` to a view that needs it, or else unlinks it. `old` must be directly below `by`, and `by` must be visible to all pins.
    fn hold_or_unlink(&mut self, node: NodeRef<'_>, by: VersionRef<'_>, old: VersionRef<'_>, visible: u64) {
        assert!(by.older() == Some(old), "a version is unlinked from the one above it");
        let needing = self.views.needing(old.revision(), by.revision());
        if let Some(place) = needing {
            let held = Held { node: node.pointer(), version: old.pointer() };
            self.views.hold(&self.shared.views, place, held, old.bytes(), self.epoch);
            return;
        }
        by.set_older(old.older());
        self.retire(Unlinked::Version(old.pointer()));
        let only = node.newest() == Some(by) && by.older().is_none();
        if only && by.is_tombstone() && by.revision() <= visible {
            self.unlink_node(node);
        }
    }

    fn unlink_node(&mut self, node: NodeRef<'_>) {
        self.bypass(node, |level| node.next(level));
        self.retire(Unlinked::Node(node.pointer()));
    }

    /// Points the predecessors of `node` to `successor(level)`, and removes the node from the writer's indexes.
    pub(super) fn bypass<'a>(&mut self, node: NodeRef<'a>, successor: impl Fn(usize) -> Option<NodeRef<'a>>) {
        self.walked.forget();
        self.fingers.remove(node);
        self.shortcuts.remove(Tag::of(digest::of_bytes(node.key())));
        let list = self.list();
        // SAFETY: nothing is freed in this function.
        let head = unsafe { list.head() };
        let wanted = Wanted::new(node.key());
        let unlink = |level, before: NodeRef<'_>| {
            if level < node.height() {
                assert!(before.next(level) == Some(node), "a node is linked on each of its levels (C-96)");
                before.set_next(level, successor(level));
            }
        };
        if node.height() > FINGER_HEIGHT {
            self.fingers.passed(head, &wanted, node.height(), unlink);
        }
        descend(self.fingers.before(head, &wanted), list.levels().min(FINGER_HEIGHT), &wanted, unlink);
    }

    pub(super) fn retire(&mut self, what: Unlinked) {
        self.retired.push(Retired { epoch: self.epoch, what });
    }
}
