//! Fills etcd's bucket `key`, which has one record for each change, in the order of the revisions (C-114, C-340).
//!
//! ```text
//! | older versions | changes of the kept history | empty record |
//!                  ^ the compaction revision     ^ the revision after the jump
//! ```
//!
//! The older versions are the keys as of the compaction revision, except those that this revision has written. Without
//! history, they are the current keys, and the compaction revision is that of the empty record.

use std::collections::BTreeSet;
use std::io;

use etcd_format::bolt::Bucket;
use etcd_format::limits::MOVED_HISTORY_BYTES_MAX;
use etcd_wire::messages::KeyValue;
use kv::{Found, HistoryLimit, LoggedChange, Pinned, Store, ViewPinned};
use protocol::Index;

use super::leases::Leases;
use super::progress::Progress;

const POSITION_BYTES: usize = 17;

/// The part of a backup's history that the file has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeptHistory {
    /// The oldest revision from which a watch can resume, or 0 if no change was ever discarded.
    pub first: Index,
    /// The most history that was allowed, as `history-bytes-max` counts it.
    pub budget: u64,
    /// A budget of [`MOVED_HISTORY_BYTES_MAX`] would have kept more.
    pub is_shortened: bool,
    /// The budget would have kept more, but the first revision creates a key anew.
    pub begins_with_recreation: bool,
}

/// The keys of a backup, and the revisions that etcd will have.
#[derive(Clone, Copy)]
pub(super) struct Keys<'a> {
    pub(super) pinned: &'a Pinned<'a>,
    pub(super) count: u64,
    /// The number of keys that one pass over the state sorts by revision.
    pub(super) per_pass: usize,
    /// etcd's compaction revision, or 0 for none.
    pub(super) compacted: Index,
    /// The revision from which etcd continues.
    pub(super) last: Index,
}

/// Appends records to the bucket, and numbers those of each revision.
struct Records<'r, 'w, 'f> {
    bucket: &'r mut Bucket<'w, 'f>,
    revision: Index,
    sequence: u64,
    encoded: Vec<u8>,
}

impl KeptHistory {
    /// Chooses the newest whole revisions that fit the budget, and of which only the first creates a key anew. Returns
    /// `None` if history is off.
    pub(super) fn within(store: &Store, pinned: &Pinned<'_>, budget: u64) -> Option<KeptHistory> {
        let compacted = store.history_bounds()?.compacted;
        // A watch that has seen the last discarded change resumes right after it, which may be long before the next.
        let first_within = |bytes| {
            let discarded = store.last_change_before(store.compaction_to_keep(HistoryLimit::Bytes(bytes)));
            discarded.map_or(compacted, Index::next)
        };
        let by_budget = first_within(budget);
        let usual = first_within(MOVED_HISTORY_BYTES_MAX);
        let recreation = last_recreation(pinned, usual.min(by_budget)).unwrap_or(Index(0));
        Some(KeptHistory {
            first: by_budget.max(recreation),
            budget,
            is_shortened: by_budget > usual.max(recreation),
            begins_with_recreation: recreation > by_budget,
        })
    }
}

/// Returns the last revision above `after` that creates a key which existed before it, or earlier in it.
///
/// Such a revision needs a removal and then a version of one key, which etcd itself never writes. If etcd is compacted
/// at exactly that revision, its newer versions keep the removal and lose the key. No compaction can name the first
/// revision of the file, so that is the only safe place for one.
fn last_recreation(pinned: &Pinned<'_>, after: Index) -> Option<Index> {
    let history = pinned.history()?;
    let changes = history.changes_after(after.max(history.first()), 0, pinned.applied());
    let mut last = None;
    let mut revision = Index(0);
    let mut removed = BTreeSet::new();
    for change in changes.expect("no later revision than the first is compacted") {
        if change.revision != revision {
            revision = change.revision;
            removed.clear();
        }
        if change.written().is_none() {
            removed.insert(change.key());
        } else if is_creation(&change) && (change.previous().is_some() || removed.contains(change.key())) {
            last = Some(revision);
        }
    }
    last
}

impl Keys<'_> {
    pub(super) fn write(
        &self,
        bucket: &mut Bucket<'_, '_>,
        leases: &mut Leases,
        phase: &'static str,
    ) -> io::Result<()> {
        let history = self.pinned.history().filter(|_| self.compacted <= self.pinned.applied());
        let older = history.map_or(self.pinned.current(), |history| {
            history.at(self.compacted).expect("the kept history is a part of the backup's")
        });
        let mut records = Records { bucket, revision: Index(0), sequence: 0, encoded: Vec::new() };
        let mut progress = Progress::new(phase, self.count);
        let mut current = 0;
        let mut write = |records: &mut Records<'_, '_, '_>, key: &[u8], found: Found<'_>| {
            // etcd attaches a key to the lease of its last record, so an older one may name a lease that has ended.
            let is_current = history.is_none() || self.pinned.found(key) == Some(found);
            progress.add(is_current.into());
            current += u64::from(is_current);
            records.version(key, found, if is_current { leases.id_for(found.ends) } else { found.ends.lease_name() })
        };

        let mut last = (Index(0), &[][..]);
        loop {
            let next = keys_between(&older, last, self.compacted, self.per_pass);
            next.iter().try_for_each(|(_, key)| write(&mut records, key, older.found(key).expect("it was listed")))?;
            let Some(end) = next.get(self.per_pass - 1) else { break };
            last = *end;
        }

        if let Some(history) = history {
            let opening = self.compacted.max(history.first());
            // Only the opening revision creates keys anew, and the file has no older version of a key that it changes.
            let mut opened = BTreeSet::new();
            let changes = history.changes_after(opening.previous(), 0, self.pinned.applied());
            for change in changes.expect("the opening revision is not compacted") {
                let exists = change.revision == opening
                    && match change.written() {
                        Some(_) => !opened.insert(change.key()),
                        None => opened.remove(change.key()),
                    };
                if change.written().is_none() || exists && is_creation(&change) {
                    records.removal(change.revision, change.key())?;
                }
                change.written().map_or(Ok(()), |found| write(&mut records, change.key(), found))?;
            }
        }

        assert!(current >= self.count, "the file has the current version of every key");

        // etcd's tools take the last record for the revision of the file. Their own jump leaves an empty one too. If
        // watches pass over it, it is marked as a removal. etcd takes the revision of any other event from the record,
        // and versions that reuse events send the history again after one of revision 0.
        if self.compacted < self.last {
            return records.removal(self.last, &[]);
        }
        records.bucket.put(&position(self.last, 0), &[])
    }
}

/// Whether the change begins its key's versions anew. A rename does so even if the key exists. etcd needs a removal
/// before that, because it counts a key's versions, and takes its create revision, from the first record after one.
fn is_creation(change: &LoggedChange<'_>) -> bool {
    change.written().is_some_and(|found| found.versioned.version == 1)
}

impl Records<'_, '_, '_> {
    fn version(&mut self, key: &[u8], Found { versioned, .. }: Found<'_>, lease: u64) -> io::Result<()> {
        let position = self.next_position(versioned.revision);
        self.encoded.clear();
        KeyValue::write(&mut self.encoded)
            .key(key)
            .create_revision(versioned.create_revision)
            .mod_revision(versioned.revision)
            .version(versioned.version)
            .value(versioned.value)
            .lease(lease);
        self.bucket.put(&position, &self.encoded)
    }

    fn removal(&mut self, revision: Index, key: &[u8]) -> io::Result<()> {
        let mut marked = [b't'; POSITION_BYTES + 1];
        marked[..POSITION_BYTES].copy_from_slice(&self.next_position(revision));
        self.encoded.clear();
        KeyValue::write(&mut self.encoded).key(key);
        self.bucket.put(&marked, &self.encoded)
    }

    fn next_position(&mut self, revision: Index) -> [u8; POSITION_BYTES] {
        self.sequence = if revision == self.revision { self.sequence + 1 } else { 0 };
        self.revision = revision;
        position(revision, self.sequence)
    }
}

/// Returns up to `count` keys that follow `last` in etcd's order, which is by revision, and precede the revision `end`.
fn keys_between<'a>(state: &ViewPinned<'a>, last: (Index, &[u8]), end: Index, count: usize) -> Vec<(Index, &'a [u8])> {
    let mut first: Vec<(Index, &[u8])> = Vec::new();
    let mut too_late = (end, &[][..]);
    for item in state.range(&[], None) {
        let place = (item.versioned.revision, item.key);
        if place > last && place < too_late {
            first.push(place);
        }
        if first.len() == 2 * count {
            too_late = *first.select_nth_unstable(count).1;
            first.truncate(count);
        }
    }
    first.sort_unstable();
    first.truncate(count);
    first
}

/// The key under which etcd stores a change: its revision, and its number within that revision.
pub(super) fn position(revision: Index, sequence: u64) -> [u8; POSITION_BYTES] {
    let mut position = [b'_'; POSITION_BYTES];
    position[..8].copy_from_slice(&revision.0.to_be_bytes());
    position[9..].copy_from_slice(&sequence.to_be_bytes());
    position
}
