//! Reads a backup at an earlier revision of its history, and writes that state as a backup of its own (C-156).
//!
//! A file has its changes before its keys. The changes tell what each key that changed after the revision was at that
//! revision. These values are kept in memory, and take the place of the file's keys as those stream by.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use kv::snapshot::{Header, Piece, fold};
use kv::{Found, Item, KeyChange, Session, StampRecord, Stamps, Versioned, upper_bound};
use protocol::timeline::RevisionAt;
use protocol::transaction::Expiry;
use protocol::watch::Happened;
use protocol::{ClusterId, Index, LogTime};

use super::blocking_writer::BlockingWriter;
use super::reader::SnapshotReader;
use super::{Backup, SnapshotError};

/// The revisions at which a backup can be read, and their times.
#[derive(Clone, Debug)]
pub struct Past {
    /// Without history, this is the same as `last`.
    pub first: Index,
    pub last: Index,
    pub stamps: Stamps,
    /// The time of the last entry in seconds since 1970. The file knows nothing about any later time.
    pub end: Option<u64>,
    /// The log time of the last entry.
    pub log_time: LogTime,
}

/// The state that a return to an earlier revision has left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rewound {
    pub revision: Index,
    /// The keys whose lease has ended, or whose time to live has passed, by the end of the backup.
    pub ended_keys: u64,
}

/// Takes keys in ascending order, and returns whether it wants more.
type Visit<'v> = &'v mut dyn FnMut(&[(Item<'_>, Expiry)]) -> Result<bool, SnapshotError>;

/// A key at the wanted revision, as far as the changes so far tell.
#[derive(Default)]
struct Earlier {
    /// `None` if the key was missing.
    value: Option<(Vec<u8>, Found<'static>)>,
    has_changed_since: bool,
}

impl Past {
    pub(super) fn of(header: &Header, stamps: Stamps) -> Past {
        let last = header.position.id.index;
        let first = header.features.history.map_or(last, |bounds| bounds.first());
        let log_time = header.position.log_time;
        Past { first, last, end: stamps.time_at(log_time), stamps, log_time }
    }

    /// Looks up the last revision whose time is at most `time`.
    pub fn revision_at(&self, time: u64) -> RevisionAt {
        match self.stamps.revision_at(time, self.last, Some(self.log_time)) {
            RevisionAt::TooEarly { revision, time } => {
                RevisionAt::TooEarly { revision: revision.max(self.first), time }
            }
            found => found,
        }
    }

    /// The times of the first and the last revision that have one, in seconds since 1970.
    pub fn times(&self) -> Option<(u64, u64)> {
        Some((self.stamps.first()?.time.into(), self.stamps.last()?.time.into()))
    }
}

impl Backup {
    /// The leader's wall clock minus the file's key time in milliseconds, if the file has the time.
    pub fn key_time_offset(&self) -> Option<i64> {
        self.past.stamps.offset()?.checked_sub_unsigned(self.header.features.downtime_ms)
    }

    /// Passes the keys in `from..to` to `visit`, as they were at a revision of [`Backup::past`].
    pub fn keys_at(&self, revision: Index, (from, to): (&[u8], &[u8]), visit: Visit<'_>) -> Result<(), SnapshotError> {
        assert!((self.past.first..=self.past.last).contains(&revision), "the backup has revision {revision}");
        let is_before_end = |key: &[u8]| upper_bound(to).is_none_or(|to| key < to);
        let mut earlier: BTreeMap<Vec<u8>, Earlier> = BTreeMap::new();
        let mut reader = self.reader()?;
        loop {
            match reader.next()? {
                Piece::Changes(changes) if revision < self.past.last => {
                    let wanted = changes.filter(|change| from <= change.key && is_before_end(change.key));
                    wanted.for_each(|change| note(&mut earlier, &change, revision));
                }
                Piece::Items(items) => {
                    let Some((last, _)) = items.clone().last() else { continue };
                    let later = earlier.split_off(&[last.key, &[0]].concat());
                    let block = std::mem::replace(&mut earlier, later);
                    let is_current = |key: &[u8]| block.get(key).is_none_or(|earlier| !earlier.has_changed_since);
                    let kept =
                        items.filter(|(item, _)| from <= item.key && is_before_end(item.key) && is_current(item.key));
                    let mut keys: Vec<_> = kept.chain(changed_since(&block)).collect();
                    keys.sort_by_key(|(item, _)| item.key);
                    if !visit(&keys)? || !is_before_end(last.key) {
                        return Ok(());
                    }
                }
                Piece::Sessions(_) | Piece::End(_) => {
                    return visit(&changed_since(&earlier).collect::<Vec<_>>()).map(drop);
                }
                _ => {}
            }
        }
    }

    /// Writes the keys of an earlier revision to `path`, with this backup's users and leases.
    pub fn rewind(&self, revision: Index, path: &Path) -> Result<Rewound, SnapshotError> {
        let mut sessions = Vec::new();
        let mut reader = self.reader()?;
        loop {
            match reader.next()? {
                Piece::Sessions(block) => sessions.extend(block),
                Piece::End(_) => {
                    return self.rewind_with(
                        revision,
                        (&self.header, self.past.stamps.offset()),
                        sessions.iter(),
                        path,
                    );
                }
                _ => {}
            }
        }
    }

    /// Like [`Backup::rewind`], with the position, the clock's offset, the users and the leases of a later state. The file
    /// keeps that position, so that a cluster that is restored from it uses no revision again.
    pub fn rewind_with<'s>(
        &self,
        revision: Index,
        (header, offset): (&Header, Option<i64>),
        sessions: impl Iterator<Item = &'s Session>,
        path: &Path,
    ) -> Result<Rewound, SnapshotError> {
        let mut header = header.clone();
        let log_time = header.position.log_time;
        header.features.history =
            header.features.history.map(|bounds| bounds.restarted_at(header.position.id.index, log_time));
        // The cluster has never had this state, so the file must not pass for one of its snapshots.
        header.identity.cluster = ClusterId(fold(header.cluster().0, &revision.0.to_le_bytes()).max(1));
        let leases: Vec<Session> = sessions.filter_map(Session::lease_without_results).collect();
        let open: BTreeSet<_> = leases.iter().map(Session::id).collect();
        let clock = header.features.clock(log_time);
        let lives =
            |expiry: Expiry| !clock.has_passed(expiry) && expiry.lease().is_none_or(|lease| open.contains(&lease));
        let mut rewound = Rewound { revision, ended_keys: 0 };
        let mut writer = BlockingWriter::create(&self.disk, path, &header)?;
        writer.stamps(offset.map(StampRecord::Offset).into_iter())?;
        self.keys_at(revision, (&[], &[]), &mut |keys| {
            rewound.ended_keys += keys.iter().filter(|(_, expiry)| !lives(*expiry)).count() as u64;
            writer.items(keys.iter().copied().filter(|(_, expiry)| lives(*expiry))).map(|()| true)
        })?;
        writer.sessions(leases.iter())?;
        writer.finish().map(|_| rewound)
    }

    fn reader(&self) -> Result<SnapshotReader, SnapshotError> {
        assert!(self.log().is_none(), "the log is applied first");
        SnapshotReader::open_start(&self.disk, self.path().to_owned(), self.summary().bytes)
    }
}

/// Takes the next change of the file. The value that a key's first change has replaced is stored with that change.
fn note(earlier: &mut BTreeMap<Vec<u8>, Earlier>, change: &KeyChange<'_>, revision: Index) {
    let owned = |found: Found<'_>| {
        (
            found.versioned.value.to_vec(),
            Found { versioned: Versioned { value: &[], ..found.versioned }, ends: found.ends },
        )
    };
    let first = || Earlier { value: change.base.map(owned), has_changed_since: false };
    let key = earlier.entry(change.key.to_vec()).or_insert_with(first);
    match change.what {
        what if what.revision() > revision => key.has_changed_since = true,
        Happened::Written(versioned) => key.value = Some(owned(Found { versioned, ends: change.ends })),
        _ => key.value = None,
    }
}

/// Returns the keys that existed at the wanted revision, and have changed since.
fn changed_since(earlier: &BTreeMap<Vec<u8>, Earlier>) -> impl Iterator<Item = (Item<'_>, Expiry)> {
    earlier.iter().filter(|(_, earlier)| earlier.has_changed_since).filter_map(|(key, earlier)| {
        let (value, found) = earlier.value.as_ref()?;
        Some((Item { key, versioned: Versioned { value, ..found.versioned } }, found.ends))
    })
}
