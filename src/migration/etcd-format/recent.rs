//! Chooses the part of etcd's history that a takeover keeps (C-215).
//!
//! Every founder must choose the same changes. So the choice depends only on the revision of etcd's last compaction, on
//! the versions that this revision has left, on the records after it, and on the values that these replace. All members
//! have those, however far they have come with that compaction.

use std::collections::BTreeSet;

use kv::snapshot::fold;
use protocol::Index;

use super::key_index::reserve;
use super::records::Extent;

/// The version of this choice, and of all else that decides the state of a conversion. Founders that differ in it form
/// no cluster.
pub(crate) const RULE_VERSION: u64 = 2;
/// The bytes that a change counts beside its key and its value. This is part of the rule, so it does not follow the
/// store's own figure.
const CHANGE_BYTES: usize = 104;

/// The history that a takeover keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MovedHistory {
    /// The oldest revision from which a watch can resume. It follows the file's last revision if nothing moves.
    pub first: Index,
    pub changes: u64,
    /// The size as `history-bytes-max` counts it.
    pub bytes: u64,
    /// The history stays behind only because etcd has had no write since its revisions jumped.
    pub awaits_write: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    pub(super) revision: Index,
    pub(super) extent: Extent,
    pub(super) is_removal: bool,
    pub(super) replaced: Option<Extent>,
    /// The result of [`size_of_change`].
    pub(super) bytes: u32,
    /// The length of the longer of the written and the replaced value.
    pub(super) value_bytes: u32,
    /// The hash of the written and the replaced version.
    pub(super) hash: u64,
}

/// The newest whole revisions among the changes so far.
pub(super) struct RecentChanges {
    /// The changes up to this revision stay behind.
    floor: Index,
    /// The changes before `start` have been dropped.
    changes: Vec<Change>,
    start: usize,
    bytes: u64,
    bytes_max: u64,
    awaits_write: bool,
}

/// The writes of the revision at which etcd was compacted. The waiter for a lock watches from its own key's revision,
/// and in a quiet cluster that is this one.
#[derive(Default)]
pub(super) struct CompactedWrites {
    /// A write that raftkv cannot store has no change.
    writes: Vec<(Extent, Option<Change>)>,
    /// The offsets of the records that the revision has replaced. A member that has compacted them no longer has them.
    replaced: BTreeSet<u64>,
}

impl CompactedWrites {
    pub(super) fn replace(&mut self, extent: Extent) {
        self.replaced.insert(extent.offset);
    }

    pub(super) fn add(&mut self, extent: Extent, change: Option<Change>) {
        self.writes.push((extent, change));
    }
}

impl RecentChanges {
    pub(super) fn after(compacted: Index, bytes_max: u64) -> RecentChanges {
        RecentChanges { floor: compacted, changes: Vec::new(), start: 0, bytes: 0, bytes_max, awaits_write: false }
    }

    /// Begins the history one revision earlier, if the compacted revision has left keys. Call this before any other
    /// change is added.
    pub(super) fn begin_with(&mut self, CompactedWrites { writes, replaced }: CompactedWrites) {
        let left = writes.into_iter().filter(|(extent, _)| !replaced.contains(&extent.offset));
        let changes: Vec<Change> = left.map(|(_, change)| change).collect::<Option<_>>().unwrap_or_default();
        if !changes.is_empty() {
            self.floor = Index(self.floor.0 - 1);
        }
        for change in changes {
            if self.wants(change.revision) {
                self.push(change);
            }
        }
    }

    /// Whether a change of this revision may still be kept.
    pub(super) fn wants(&self, revision: Index) -> bool {
        revision > self.floor
    }

    /// Adds a wanted change, which is not older than any before it.
    pub(super) fn push(&mut self, change: Change) {
        if self.changes.len() == self.changes.capacity() && self.start > self.changes.len() / 8 {
            self.changes.drain(..std::mem::take(&mut self.start));
        }
        reserve(&mut self.changes, 1);
        self.changes.push(change);
        self.bytes += u64::from(change.bytes);
        while self.bytes > self.bytes_max {
            self.drop_up_to(self.changes[self.start].revision);
        }
    }

    /// Leaves this revision behind, and all before it.
    pub(super) fn drop_up_to(&mut self, revision: Index) {
        self.floor = self.floor.max(revision);
        while let Some(oldest) = self.changes.get(self.start).filter(|oldest| oldest.revision <= revision) {
            self.bytes -= u64::from(oldest.bytes);
            self.start += 1;
        }
    }

    /// Ends the history of a file whose revision is `last`. The last change gives the store its revision (C-81), which
    /// must not be below etcd's.
    pub(super) fn end_at(&mut self, last: Index) {
        if self.changes().last().map_or(Index(1), |newest| newest.revision) < last {
            self.awaits_write = self.wants(last);
            self.drop_up_to(last);
        }
    }

    pub(super) fn changes(&self) -> &[Change] {
        &self.changes[self.start..]
    }

    pub(super) fn summary(&self) -> MovedHistory {
        let changes = self.changes().len() as u64;
        MovedHistory { first: self.floor.next(), changes, bytes: self.bytes, awaits_write: self.awaits_write }
    }

    pub(super) fn hash(&self) -> u64 {
        let add =
            |hash, change: &Change| fold(hash, [change.revision.0, change.hash].map(u64::to_le_bytes).as_flattened());
        self.changes().iter().fold(self.floor.0, add)
    }

    /// The most memory that the changes have taken, with the list of replaced records that their writer makes.
    pub(super) fn memory(&self) -> usize {
        self.changes.capacity() * size_of::<Change>() + self.changes().len() * size_of::<u64>()
    }
}

/// Returns the size of a change, given the larger of its old and its new value.
pub(super) fn size_of_change(key_bytes: usize, value_bytes: usize) -> u32 {
    u32::try_from(CHANGE_BYTES + key_bytes + value_bytes).expect("a page is bounded")
}
