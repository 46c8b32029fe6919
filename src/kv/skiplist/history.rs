//! The readers' side of the history: past revisions, the changes since a revision, and the versions of a key.
//!
//! **Why this is safe.** A [`History`] knows the *retained* revision that the change log had at some moment of its pin.
//! The writer lets the records below a new retained revision expire only once all pins have begun after it was set.
//! While the pin lasts, every record from its retained revision on is therefore unexpired, and no version that such a
//! record created or superseded is unlinked.

use protocol::Index;
use protocol::configuration::RECORDED_LEVEL;
use protocol::watch::Happened;

use super::change_log::{Cursor, PinnedLog, RELEASED, Retained};
use super::node::{NodeRef, VersionRef};
use super::reader::{State, ViewPinned};
use crate::history::{Bounds, KeyChange, OmittedValue};
use crate::{Found, Refusal, Versioned};

/// A walk through the changes of a range first looks at the range's keys after this many changes.
const CHANGES_BEFORE_A_LEAP: u64 = 64;
/// Looking at the versions of one key takes about as long as looking at this many changes.
const CHANGES_PER_KEY: u64 = 4;

/// The history as of one revision.
#[derive(Clone, Copy)]
pub struct History<'a> {
    state: State<'a>,
    log: PinnedLog<'a>,
    bounds: Bounds,
    /// The compaction revision that applies to reads. It is that of `bounds`, except for a reader that holds compacted
    /// changes.
    compacted: Index,
    /// See [`History::oldest_state`].
    oldest_state: Index,
    retained: Retained,
}

/// An iterator over changes, in the order in which they were made.
pub struct LoggedChanges<'a> {
    state: State<'a>,
    cursor: Cursor<'a>,
    up_to: u64,
    /// The changes up to this revision have no previous values.
    first: u64,
}

/// An iterator over the changes of all revisions that concern a range of keys. It may also yield other revisions, each
/// of them whole.
///
/// The versions of a range's keys tell which revision concerns it next, so a walk can leap there. That costs a visit to
/// each key, and is tried only after the walk itself has cost as much. A wide or busy range is thus hardly slower than
/// without leaps.
pub struct RangeChanges<'a, 'k> {
    log: PinnedLog<'a>,
    changes: LoggedChanges<'a>,
    from: &'k [u8],
    to: &'k [u8],
    /// The revision of the last change that was yielded.
    last: u64,
    /// The work that the next leap may take, and the changes to yield before it.
    allowance: u64,
    left: u64,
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
    pub(super) unsafe fn new(state: State<'a>, log: PinnedLog<'a>, bounds: Bounds, retained: Retained) -> History<'a> {
        // SAFETY: see the module docs.
        let state = unsafe { state.intact_above(retained.revision.max(bounds.enabled_at).0) };
        History { state, log, bounds, compacted: bounds.compacted, oldest_state: bounds.compacted, retained }
    }

    /// Returns the history for a reader that began when the compaction revision was `wanted`. Later compactions
    /// apply to that reader only as far as the store has not held their changes (C-97).
    pub fn held_from(self, wanted: Index) -> History<'a> {
        let compacted = wanted.clamp(self.retained.revision, self.bounds.compacted);
        let has_previous = wanted < compacted && self.retained.has_previous && compacted > self.bounds.enabled_at;
        History { compacted, oldest_state: if has_previous { compacted.previous() } else { compacted }, ..self }
    }

    /// Accepts reads from `compacted` on, although their keys may be missing. See [`crate::Store::shed_history`].
    pub(super) fn pretending(self, compacted: Index) -> History<'a> {
        History { compacted, oldest_state: compacted, ..self }
    }

    /// The compaction revision that applies to this reader.
    pub fn compacted(&self) -> Index {
        self.compacted
    }

    /// The oldest revision at which this reader can read the keys. All later changes have their previous values.
    ///
    /// This is the compaction revision, or the revision before it for a reader that began earlier. Such a reader thus
    /// goes on after a revision whose own changes were too many to hold (C-97).
    pub fn oldest_state(&self) -> Index {
        self.oldest_state
    }

    /// The first revision whose changes this reader can read.
    pub fn first(&self) -> Index {
        self.compacted.max(self.retained.revision).max(self.bounds.enabled_at)
    }

    /// Returns an iterator that begins at `cursor`.
    fn changes_from(&self, cursor: Cursor<'a>, up_to: u64) -> LoggedChanges<'a> {
        let first = self.first().0 - (self.compacted.0 - self.oldest_state.0);
        LoggedChanges { state: self.state, cursor, up_to: up_to.min(self.state.revision()), first }
    }

    pub(super) fn state(self) -> State<'a> {
        self.state
    }

    pub fn bounds(&self) -> Bounds {
        self.bounds
    }

    /// Returns the store revision: that of the last change, or the first revision of the history if that is later (C-81).
    pub fn store_revision(&self) -> Index {
        self.store_revision_at(Index(u64::MAX))
    }

    /// Returns the store revision as of the entry at `index`. If that is compacted, it returns a later revision up to
    /// `index`, at which the keys were the same.
    pub fn store_revision_at(&self, index: Index) -> Index {
        let last = self.log.last_revision_up_to(index.0.min(self.state.revision()));
        Index(last.unwrap_or(0)).max(self.bounds.first().min(index))
    }

    /// Returns the state at `revision`.
    pub fn at(&self, revision: Index) -> Result<ViewPinned<'a>, Refusal> {
        self.check(revision)?;
        // No key has revision 0.
        let revision = if revision < self.bounds.enabled_at { 0 } else { revision.0 };
        Ok(ViewPinned::new(self.state.at(revision)))
    }

    /// Returns the changes after `revision` and up to `up_to`, without the first `skip` of them. Returns `None` if some are compacted.
    ///
    /// A history that began with an empty store has all changes after revision 0, as far as a client that knows no key can tell.
    /// The same holds for revision 1, which is the first leader's no-op. At any later revision, a key may have existed.
    pub fn changes_after(&self, revision: Index, skip: u64, up_to: Index) -> Option<LoggedChanges<'a>> {
        let first = self.first();
        let is_from_start = revision <= Index(1) && self.compacted == Index(0);
        if revision.next() < first && !is_from_start {
            return None;
        }
        let mut cursor = self.log.seek(revision.next().max(first).0);
        cursor.position += skip;
        Some(self.changes_from(cursor, up_to.0))
    }

    /// Like [`History::changes_after`], but may leave out the revisions that change no key in `from..to`. An empty `to`
    /// is no bound.
    pub fn changes_of<'k>(
        &self,
        [from, to]: [&'k [u8]; 2],
        after: crate::Cursor,
        up_to: Index,
    ) -> Option<RangeChanges<'a, 'k>> {
        let changes = self.changes_after(after.revision, after.skip, up_to)?;
        let allowance = CHANGES_BEFORE_A_LEAP;
        Some(RangeChanges { log: self.log, changes, from, to, last: 0, allowance, left: allowance })
    }

    /// Returns all changes of the history.
    pub fn changes(&self) -> LoggedChanges<'a> {
        self.changes_from(self.log.seek(self.first().0), u64::MAX)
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
            _ if revision < self.oldest_state => Err(Refusal::Compacted),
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
        let mut changes = LoggedChanges { state, cursor: log.cursor(from), up_to: state.revision(), first: first.0 };
        let result = write(&mut changes);
        let position = changes.cursor.position;
        log.release(slot, if changes.next().is_some() { position } else { RELEASED });
        result
    }

    /// Returns the changes for a snapshot of a state with this feature level. From [`RECORDED_LEVEL`] on, a snapshot
    /// stores a value that is still current only with its key.
    pub fn stored(&mut self, level: u32) -> impl Iterator<Item = KeyChange<'a>> + '_ {
        let state = self.state;
        self.map(move |change| match change.stored() {
            stored @ KeyChange { what: Happened::Written(versioned), .. }
                if level >= RECORDED_LEVEL
                    && versioned.value.len() > OmittedValue::BYTES
                    && change.is_current(state) =>
            {
                let what = Happened::Written(Versioned { value: &[], ..versioned });
                KeyChange { what, omitted: Some(change.version.omitted_value()), ..stored }
            }
            stored => stored,
        })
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

impl<'a> Iterator for RangeChanges<'a, '_> {
    type Item = LoggedChange<'a>;

    #[inline]
    fn next(&mut self) -> Option<LoggedChange<'a>> {
        let mut change = self.changes.next()?;
        if self.left == 0 && change.revision.0 > self.last && self.leap() {
            change = self.changes.next()?;
        }
        self.left = self.left.saturating_sub(1);
        self.last = change.revision.0;
        Some(change)
    }
}

impl RangeChanges<'_, '_> {
    /// Moves to the first revision after the last one that concerns the range. Returns false if the range has too many
    /// keys.
    #[cold]
    fn leap(&mut self) -> bool {
        let keys_max = self.allowance / CHANGES_PER_KEY;
        let Some((revision, keys)) = self.changes.state.next_change(self.from, self.to, self.last, keys_max) else {
            self.allowance *= 4;
            self.left = self.allowance;
            return false;
        };
        base::mark!("kv: leap through the history");
        let cursor = self.log.seek(revision.min(self.changes.up_to + 1));
        let is_gain = cursor.position.saturating_sub(self.changes.cursor.position) >= self.allowance;
        self.left = if is_gain { (keys + 1) * CHANGES_PER_KEY } else { 4 * self.allowance };
        self.changes.cursor = cursor;
        true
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

    /// Returns the revision of the key's previous change, which may be a removal. Returns 0 if none is known.
    pub fn preceded_at(&self) -> Index {
        Index(self.version.older().filter(|_| self.revision.0 > self.first).map_or(0, VersionRef::revision))
    }

    /// Whether the change has written the key's value in `state`. The answer can be a false no while the key is being
    /// moved.
    fn is_current(&self, state: State<'a>) -> bool {
        let newest = Some(self.node).filter(|node| !node.is_moved()).and_then(NodeRef::newest);
        newest.and_then(|newest| state.version_at(newest, state.revision())) == Some(self.version)
    }

    /// Returns the change in the form that a snapshot stores, with its value.
    pub fn stored(&self) -> KeyChange<'a> {
        let base = self.previous().filter(|previous| previous.versioned.revision.0 < self.first);
        let ends = self.version.ends();
        KeyChange { key: self.key(), what: self.what(), omitted: None, ends, base, seconds: self.seconds }
    }
}
