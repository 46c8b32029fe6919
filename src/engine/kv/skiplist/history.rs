//! The readers' side of the history: past revisions, the changes since a revision, and the versions of a key.
//!
//! **Why this is safe.** A [`History`] knows the *retained* revision that the change log had at some moment of its pin. The writer lets the
//! records below a new retained revision expire only once all pins have begun after it was set. While the pin lasts, every record from
//! its retained revision on is therefore unexpired, and no version that such a record created or superseded is unlinked.

use protocol::watch::Happened;
use protocol::Index;

use super::change_log::{Cursor, RELEASED};
use super::node::{NodeRef, VersionRef};
use super::reader::{State, ViewPinned};
use crate::kv::history::{Bounds, KeyChange};
use crate::kv::{Found, Refusal};

/// The history as of one revision.
#[derive(Clone, Copy)]
pub struct History<'a> {
    state: State<'a>,
    bounds: Bounds,
    /// The compaction revision that applies to reads. It is that of `bounds`, except for a reader that holds compacted changes.
    compacted: Index,
    /// The lowest compaction revision that the store can still serve.
    retained: Index,
}

/// An iterator over changes, in the order in which they were made.
pub struct LoggedChanges<'a> {
    cursor: Cursor<'a>,
    up_to: u64,
    /// The first revision of the history. Its changes have no previous values.
    first: u64,
}

/// One change in the history. Its key and its values are read only on demand, because each is a cache miss.
#[derive(Clone, Copy)]
pub struct LoggedChange<'a> {
    pub revision: Index,
    node: NodeRef<'a>,
    version: VersionRef<'a>,
    seconds: u32,
    first: u64,
}

impl<'a> History<'a> {
    /// # Safety
    /// The records of the state's list from `retained` on do not expire during `'a`.
    pub(super) unsafe fn new(state: State<'a>, bounds: Bounds, retained: Index) -> History<'a> {
        // SAFETY: see the module docs.
        let state = unsafe { state.intact_above(retained.max(bounds.enabled_at).0) };
        History { state, bounds, compacted: bounds.compacted, retained }
    }

    /// Returns the history for a reader that began when the compaction revision was `compacted`. Later compactions apply to that
    /// reader only as far as the store has not held their changes (C-97).
    pub fn held_from(self, compacted: Index) -> History<'a> {
        History {
            compacted: sabotage!(ReadersHoldNothing, compacted, self.compacted)
                .clamp(self.retained, self.bounds.compacted),
            ..self
        }
    }

    /// Accepts reads from `compacted` on, although their keys may be missing. See [`crate::kv::Store::shed_history`].
    pub(super) fn pretending(self, compacted: Index) -> History<'a> {
        History { compacted, ..self }
    }

    /// The compaction revision that applies to this reader.
    pub fn compacted(&self) -> Index {
        self.compacted
    }

    /// The first revision whose changes this reader can read.
    pub fn first(&self) -> Index {
        self.compacted.max(self.retained).max(self.bounds.enabled_at)
    }

    pub(super) fn state(self) -> State<'a> {
        self.state
    }

    pub fn bounds(&self) -> Bounds {
        self.bounds
    }

    /// Returns the store revision: that of the last change, or the first revision of the history if that is later (C-81).
    pub fn store_revision(&self) -> Index {
        sabotage!(StoreRevisionIsApplied, self.store_revision_at(Index(u64::MAX)), Index(self.state.revision()))
    }

    /// Returns the store revision as of the entry at `index`, but not less than the first revision of the history.
    pub fn store_revision_at(&self, index: Index) -> Index {
        let last = self.state.log().last_revision_up_to(index.0.min(self.state.revision()));
        Index(last.unwrap_or(0)).max(self.bounds.first())
    }

    /// Returns the state at `revision`.
    pub fn at(&self, revision: Index) -> Result<ViewPinned<'a>, Refusal> {
        self.check(revision)?;
        // No key has revision 0.
        let revision =
            if revision < sabotage!(OldKeysBeforeHistory, self.bounds.enabled_at, Index(0)) { 0 } else { revision.0 };
        Ok(ViewPinned::new(self.state.at(revision)))
    }

    /// Returns the changes after `revision` and up to `up_to`, without the first `skip` of them. Returns `None` if some are compacted.
    ///
    /// A history that began with an empty store has all changes after revision 0, as far as a client that knows no key can tell.
    /// The same holds for revision 1, which is the first leader's no-op. At any later revision, a key may have existed.
    pub fn changes_after(&self, revision: Index, skip: u64, up_to: Index) -> Option<LoggedChanges<'a>> {
        let first = self.first();
        let is_from_start = revision <= Index(1) && self.compacted == Index(0);
        if sabotage!(CompactedChangesSkipped, revision.next() < first, false) && !is_from_start {
            return None;
        }
        let mut cursor =
            self.state.log().seek(revision.next().max(sabotage!(ChangeAtBoundLost, first, first.next())).0);
        cursor.position += skip;
        Some(LoggedChanges { cursor, up_to: up_to.0.min(self.state.revision()), first: first.0 })
    }

    /// Returns all changes of the history.
    pub fn changes(&self) -> LoggedChanges<'a> {
        let first = self.first().0;
        LoggedChanges { cursor: self.state.log().seek(first), up_to: self.state.revision(), first }
    }

    /// Returns the versions of `key`, newest first, starting with the one at `revision`. Each revision appears once, with its last change.
    pub fn versions(
        &self,
        key: &[u8],
        revision: Index,
    ) -> Result<impl Iterator<Item = Happened<'a>> + use<'a>, Refusal> {
        self.check(revision)?;
        let (state, first) = (self.state, self.first().0);
        let newest = state.node(key).and_then(NodeRef::newest).filter(|_| revision.0 >= first);
        let older = move |version: &VersionRef<'a>| {
            (version.revision() > first).then(|| state.version_at(*version, version.revision() - 1))?
        };
        let versions = std::iter::successors(newest.and_then(|newest| state.version_at(newest, revision.0)), older);
        Ok(versions
            .filter(move |version| version.revision() >= first || !version.is_tombstone())
            .map(VersionRef::happened))
    }

    fn check(&self, revision: Index) -> Result<(), Refusal> {
        match revision {
            _ if revision.0 > self.state.revision() => Err(Refusal::FutureRevision),
            _ if revision < sabotage!(CompactedRevisionRead, self.compacted, Index(0)) => Err(Refusal::Compacted),
            _ => Ok(()),
        }
    }
}

impl<'a> LoggedChanges<'a> {
    /// Calls `write` with the changes that a snapshot has yet to write, and releases those that it takes. Once none are left, releases the log.
    ///
    /// # Safety
    /// `state` is that of the snapshot view in `slot`, which was found open by a pin that lasts for `'a`.
    pub(super) unsafe fn of_snapshot<R>(
        state: State<'a>,
        slot: usize,
        first: Index,
        write: impl FnOnce(&mut Self) -> R,
    ) -> R {
        let log = state.log();
        let from = log.needed_by(slot);
        let mut changes = LoggedChanges { cursor: log.cursor(from), up_to: state.revision(), first: first.0 };
        let result = write(&mut changes);
        let position = changes.cursor.position;
        log.release(slot, if changes.next().is_some() { position } else { RELEASED });
        result
    }
}

impl<'a> Iterator for LoggedChanges<'a> {
    type Item = LoggedChange<'a>;

    fn next(&mut self) -> Option<LoggedChange<'a>> {
        let record = self.cursor.next_up_to(self.up_to)?;
        // SAFETY: the cursor began at a record that the pin's bounds or its snapshot view kept from expiring, and later records expire later.
        let (node, version) = unsafe { record.change() };
        Some(LoggedChange {
            revision: Index(record.revision()),
            node,
            version,
            seconds: record.seconds(),
            first: self.first,
        })
    }
}

impl<'a> LoggedChange<'a> {
    pub fn key(&self) -> &'a [u8] {
        self.node.key()
    }

    pub fn what(&self) -> Happened<'a> {
        self.version.happened()
    }

    /// Returns the written value, or `None` for a removal.
    pub fn written(&self) -> Option<Found<'a>> {
        (!self.version.is_tombstone()).then(|| self.version.found())
    }

    /// Returns the value that the change replaced. Returns `None` if the key did not exist, or if the change is at the compaction revision.
    pub fn previous(&self) -> Option<Found<'a>> {
        let older = self.version.older().filter(|older| self.revision.0 > self.first && !older.is_tombstone());
        older.map(VersionRef::found)
    }

    /// Returns the change in the form that a snapshot stores.
    pub fn stored(&self) -> KeyChange<'a> {
        let base = self
            .previous()
            .filter(|previous| sabotage!(SnapshotWithoutBase, previous.versioned.revision.0 < self.first, false));
        KeyChange { key: self.key(), what: self.what(), ends: self.version.ends(), base, seconds: self.seconds }
    }
}
