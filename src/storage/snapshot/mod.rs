//! Snapshot files: taking, keeping, serving, receiving and loading them. This module starts no threads. The caller calls `step` until an
//! operation other than loading is done, and can do other work in between. A step reads or writes one block (about 256 KiB, or one
//! value of maximum size), or a piece of it.
//!
//! ```text
//! data directory
//!   snapshot-0000000000000abc                    complete; holds the state after the entry at that index
//!   snapshot-0000000000000abc.taking             being written; removed at startup
//!   snapshot-<index>-<bytes>-<hash>.receiving    partly received; the transfer resumes at its end
//!   snapshot-0000000000000abc.damaged            set aside for the operator to inspect, while there is space
//!   snapshot-safety.copy                         a sole member's safety copy; it stands in for a damaged or older log
//! ```
//!
//! A file gets its final name once it is fully synced, and is used once the directory is synced too. The header is authoritative, and the name
//! only repeats its index. Layout: [`kv::snapshot`].

mod backup_file;
mod blocking_writer;
mod error;
mod fallback;
mod foreign;
mod inspect;
mod loader;
mod offline;
mod output;
mod past;
mod reader;
mod receiver;
mod restore;
mod safety_copy;
mod sender;
#[cfg(test)]
mod tests;
mod verifier;
mod writer;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use base::disk::{Disk, File};
use base::limits::memory::Budgets;
use kv::snapshot::Header;
use kv::{Restored, provisional};
use protocol::{ClusterId, Index, Position};

use crate::limits;
use crate::unlinked::Unlinked;
use reader::SnapshotReader;

pub use backup_file::{LogTail, Trailer, prelude, read_stream};
pub use error::SnapshotError;
pub use fallback::ReadBack;
pub use foreign::{
    ForeignChange, ForeignKey, ForeignOutline, ForeignState, ForeignVersion, ForeignWriter, is_continuation,
};
pub use inspect::{Report, inspect, verify, verify_stream, witness_json, witness_name};
pub use loader::{RunBoth, SnapshotLoader, in_turn};
pub use offline::{Loaded, Newest, keep_only, load, load_within, newest_damaged, restored_member, write, write_into};
pub use past::{Past, Rewound};
pub use receiver::{Offer, SnapshotReceiver};
pub use restore::position_in;
pub use restore::{Backup, Jump, RestorePoint, is_restore_point};
pub use safety_copy::{find_safety_copy, last_copied};
pub use sender::{Checked, Rechecks, SnapshotSender};
pub use verifier::{DownloadVerifier, StreamVerifier};
pub use writer::{Destination, IncrementalWriter, Taker};

/// The result of one step of a snapshot operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress<T> {
    /// More steps are needed.
    More,
    /// The operation is complete.
    Done(T),
    /// The operation was abandoned and its file removed, because the point-in-time view of the store that it was reading is gone (C-21).
    Abandoned,
}

/// The metadata of a complete snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The cluster whose state the snapshot holds.
    pub cluster: ClusterId,
    /// The last entry that the snapshot includes.
    pub position: Position,
    /// The size of the file in bytes.
    pub bytes: u64,
    pub keys: u64,
    pub sessions: u64,
    /// A hash of the whole file.
    pub hash: u64,
}

/// The snapshots in a data directory, owned by a single thread.
#[derive(Debug)]
pub struct Snapshots {
    disk: Disk,
    dir: PathBuf,
    /// Ascending by index.
    kept: Vec<Kept>,
    /// The senders and the sizes of removed snapshots.
    removed: Vec<(Weak<()>, u64)>,
    unlinked: Unlinked,
    /// The size of the files that were set aside.
    damaged_bytes: u64,
    copy_bytes: u64,
    /// The memory into which [`Snapshots::load_newest`] loads.
    budgets: Budgets,
    run_both: RunBoth,
    /// New snapshots are written with direct I/O if the file system is suitable.
    prefers_direct: bool,
}

#[derive(Debug)]
struct Kept {
    summary: Summary,
    path: PathBuf,
    /// The snapshot was found damaged or unreadable. The node still tries to load it after a restart.
    is_suspect: bool,
    /// Each [`SnapshotSender`] of the file has a clone, and so has a recheck. Until they end, it is not written over.
    senders: Arc<()>,
}

impl Kept {
    fn new(summary: Summary, path: PathBuf) -> Kept {
        Kept { summary, path, is_suspect: false, senders: Arc::default() }
    }

    fn is_being_read(&self) -> bool {
        Arc::strong_count(&self.senders) > 1
    }
}

impl Snapshots {
    /// Opens the snapshots in `dir`, creating the directory if needed. Reads all headers and footers, and sets aside files in which either is
    /// damaged. Removes unfinished snapshots, except partly received ones that are newer than the newest complete snapshot. The snapshots
    /// found are durable when this returns.
    pub fn open(disk: &Disk, dir: &Path) -> Result<Snapshots, SnapshotError> {
        disk.create_dir(dir)?;
        let mut snapshots = Snapshots {
            disk: disk.clone(),
            dir: dir.to_owned(),
            kept: Vec::new(),
            removed: Vec::new(),
            unlinked: Unlinked::default(),
            damaged_bytes: 0,
            copy_bytes: 0,
            budgets: Budgets::UNLIMITED,
            run_both: in_turn,
            prefers_direct: true,
        };
        for name in snapshots.names()? {
            let path = dir.join(&name);
            match name.rsplit_once('.') {
                None => match SnapshotReader::open(disk, path.clone()).and_then(|mut reader| reader.summary()) {
                    Ok(summary) => snapshots.kept.push(Kept::new(summary, path)),
                    Err(error) if error.is_corruption() => snapshots.set_aside_file(&path, &error)?,
                    Err(error) => return Err(error),
                },
                Some((_, TAKING)) => disk.recycle(&path).map_err(SnapshotError::io("remove", &path))?,
                Some(_) if name == safety_copy::NAME => snapshots.copy_bytes = snapshots.size_of(&path),
                Some(_) => {}
            }
        }
        snapshots.kept.sort_by_key(|kept| kept.summary.position.id.index);
        snapshots.remove_parts_up_to_newest()?;
        snapshots.keep_damaged(limits::SNAPSHOTS_DAMAGED_KEPT)?;
        // A process that was killed may have renamed a file and not synced the directory.
        snapshots.sync_dir()?;
        Ok(snapshots)
    }

    /// Loads the newest readable snapshot. A damaged snapshot is set aside with a warning, and the previous one is tried.
    ///
    /// If `cluster` is given, a snapshot of any other cluster is an error. If `cluster` is `None`, any snapshot is accepted, and the caller must
    /// check [`Summary::cluster`] before using the state. The summary has the position stored in the file. [`Restored::position`] is the
    /// corresponding position in the log of `cluster`, which can differ for a snapshot written by a restore.
    pub fn load_newest(&mut self, cluster: Option<ClusterId>) -> Result<Option<(Summary, Restored)>, SnapshotError> {
        while let Some(Kept { summary, path, .. }) = self.kept.last() {
            let summary = *summary;
            let foreign = |expected| SnapshotError::Foreign { path: path.clone(), cluster: summary.cluster, expected };
            if let Some(expected) = cluster.filter(|&cluster| !provisional::becomes(summary.cluster, cluster)) {
                return Err(foreign(expected));
            }
            match self.load(summary.position.id.index) {
                Ok(restored) => {
                    let cluster = cluster.unwrap_or(summary.cluster);
                    let position = restore::position_in(cluster, &restored.identity, restored.position);
                    return Ok(Some((
                        summary,
                        Restored { position: position.ok_or_else(|| foreign(cluster))?, ..restored },
                    )));
                }
                Err(error) if error.is_corruption() => self.set_aside(summary.position.id.index, &error)?,
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Makes [`Snapshots::load_newest`] keep within the largest store that the node can hold.
    pub fn within(self, budgets: Budgets) -> Snapshots {
        Snapshots { budgets, ..self }
    }

    /// Makes [`Snapshots::load_newest`] read the file and build the state as two tasks of `run_both`.
    pub fn loading_with(self, run_both: RunBoth) -> Snapshots {
        Snapshots { run_both, ..self }
    }

    /// Sets whether [`IncrementalWriter`] may bypass the page cache.
    pub fn with_direct_io(self, prefers_direct: bool) -> Snapshots {
        Snapshots { prefers_direct, ..self }
    }

    /// Loads a snapshot with its whole history, or else with as little as possible (C-99).
    fn load(&self, index: Index) -> Result<Restored, SnapshotError> {
        let begin = || SnapshotLoader::begin(self, index);
        if let Some(restored) = begin()?.run_within(self.budgets.store_max(), None, self.run_both)? {
            return Ok(restored);
        }
        let survey = begin()?.survey()?;
        let too_large = || SnapshotError::TooLarge {
            index,
            memory: self.budgets.memory,
            missing: self.budgets.missing_for(survey.bytes()),
        };
        let restored =
            begin()?.run_within(self.budgets.store_max(), Some(survey), self.run_both)?.ok_or_else(too_large)?;
        base::mark!("snapshot: loaded without its history");
        log::warn!(
            "the history in the snapshot at index {index} does not fit into memory: this node asks the leader to compact it"
        );
        Ok(restored)
    }

    pub fn newest(&self) -> Option<Summary> {
        self.kept.last().map(|kept| kept.summary)
    }

    /// The removed snapshots whose blocks are not all free yet.
    pub fn unlinked(&self) -> &Unlinked {
        &self.unlinked
    }

    /// Reads the header of the snapshot at `index`.
    pub fn header(&self, index: Index) -> Result<Header, SnapshotError> {
        SnapshotReader::open(&self.disk, self.find(index)?.path.clone())?.header()
    }

    /// All snapshots, oldest first.
    pub fn kept(&self) -> impl DoubleEndedIterator<Item = Summary> + '_ {
        self.kept.iter().map(|kept| kept.summary)
    }

    /// Marks the snapshot at `index` as suspect after a read error or failed check, so that [`Snapshots::prune`] does not count it as good.
    /// The file is kept until there are enough good snapshots, because the error may be transient and the file may be the only copy.
    pub fn mark_suspect(&mut self, index: Index) {
        let is_suspect = self.kept.iter_mut().rfind(|kept| kept.summary.position.id.index == index);
        if let Some(kept) = is_suspect {
            kept.is_suspect = true;
        }
    }

    /// Removes all but the newest `keep` good snapshots. Once there are `keep` good snapshots, all suspect snapshots are set aside. Until then,
    /// at most `keep` suspect snapshots stay. Returns the number of snapshots removed or set aside.
    pub fn prune(&mut self, keep: usize) -> Result<usize, SnapshotError> {
        let mut removed = Vec::new();
        for is_suspect in [false, true] {
            let trusted = self.kept.iter().filter(|kept| !kept.is_suspect).count();
            let alike = self.kept.iter().filter(|kept| kept.is_suspect == is_suspect).count();
            let stay = if is_suspect && trusted >= keep { 0 } else { keep };
            for _ in stay..alike {
                removed.push(self.remove_oldest(is_suspect)?);
            }
        }
        let surplus = removed.len();
        if surplus > 0 {
            self.remove_parts_up_to_newest()?;
            self.sync_dir()?;
        }
        removed.into_iter().for_each(|file| self.unlinked.free_later(file));
        Ok(surplus)
    }

    /// Returns the file if its blocks are to be freed later.
    fn remove_oldest(&mut self, is_suspect: bool) -> Result<Option<File>, SnapshotError> {
        let place =
            self.kept.iter().position(|kept| kept.is_suspect == is_suspect).expect("the caller has counted them");
        let path = self.kept[place].path.clone();
        let mut removed = None;
        if is_suspect {
            log::warn!("{} was found damaged and is not needed any more: set aside", path.display());
            unless_gone(self.rename_damaged(&path))?;
        } else if self.kept[place].is_being_read() {
            unless_gone(self.disk.unlink(&path).map_err(SnapshotError::io("remove", &path)))?;
        } else {
            removed = self.remove_unread(&path)?;
        }
        self.forget(place);
        Ok(removed)
    }

    /// See [`Unlinked::remove`].
    fn remove_unread(&self, path: &Path) -> Result<Option<File>, SnapshotError> {
        unless_gone(self.unlinked.remove(&self.disk, path).map_err(SnapshotError::io("remove", path)))
    }

    /// Takes a snapshot whose name is gone off the list.
    fn forget(&mut self, place: usize) {
        let Kept { summary, senders, .. } = self.kept.remove(place);
        self.removed.retain(|(senders, _)| senders.strong_count() > 0);
        self.removed.push((Arc::downgrade(&senders), summary.bytes));
    }

    /// Renames the unreadable snapshot at `index` to `.damaged`, and logs `why`.
    pub fn set_aside(&mut self, index: Index, why: &SnapshotError) -> Result<(), SnapshotError> {
        let place = self.kept.iter().rposition(|kept| kept.summary.position.id.index == index);
        let kept = self.kept.remove(place.ok_or(SnapshotError::Missing)?);
        self.set_aside_file(&kept.path, why)
    }

    fn set_aside_file(&mut self, path: &Path, why: &SnapshotError) -> Result<(), SnapshotError> {
        log::warn!("{why}; it is set aside as .{DAMAGED} and an older one is used");
        self.rename_damaged(path)?;
        self.sync_dir()
    }

    fn rename_damaged(&mut self, path: &Path) -> Result<(), SnapshotError> {
        let mut aside = path.as_os_str().to_owned();
        aside.push(".");
        aside.push(DAMAGED);
        self.disk.rename(path, Path::new(&aside)).map_err(SnapshotError::io("rename", path))?;
        self.keep_damaged(limits::SNAPSHOTS_DAMAGED_KEPT)
    }

    /// Keeps only the newest `count` `.damaged` files, and measures them. Their names sort in index order.
    fn keep_damaged(&mut self, count: usize) -> Result<(), SnapshotError> {
        let mut damaged = self.names()?;
        damaged.retain(|name| name.rsplit_once('.').is_some_and(|(_, ending)| ending == DAMAGED));
        damaged.sort();
        for name in damaged.iter().rev().skip(count) {
            let path = self.dir.join(name);
            self.disk.unlink(&path).map_err(SnapshotError::io("remove", &path))?;
        }
        self.damaged_bytes = damaged.iter().rev().take(count).map(|name| self.size_of(&self.dir.join(name))).sum();
        Ok(())
    }

    /// The size of a file, or 0 if it cannot be opened.
    fn size_of(&self, path: &Path) -> u64 {
        self.disk.open_to_read(path).and_then(|file| file.size()).unwrap_or(0)
    }

    /// Gives a finished file its final name and adds it to the snapshots. On an error the file is removed.
    fn adopt(&mut self, unfinished: &Path, summary: Summary) -> Result<(), SnapshotError> {
        let path = self.path_of(summary.position.id.index);
        let named = self.disk.rename(unfinished, &path).map_err(SnapshotError::io("rename", unfinished));
        let named = named.and_then(|()| self.sync_dir());
        if let Err(error) = named {
            let _ = self.disk.unlink(unfinished).or_else(|_| self.disk.unlink(&path));
            self.kept.retain(|kept| kept.path != path);
            return Err(error);
        }
        self.kept.retain(|kept| kept.path != path);
        let place = self.kept.partition_point(|kept| kept.summary.position.id.index <= summary.position.id.index);
        self.kept.insert(place, Kept::new(summary, path));
        Ok(())
    }

    fn path_of(&self, index: Index) -> PathBuf {
        self.dir.join(format!("{PREFIX}{:016x}", index.0))
    }

    fn find(&self, index: Index) -> Result<&Kept, SnapshotError> {
        self.kept.iter().rfind(|kept| kept.summary.position.id.index == index).ok_or(SnapshotError::Missing)
    }

    fn sync_dir(&self) -> Result<(), SnapshotError> {
        self.disk.sync_dir(&self.dir).map_err(SnapshotError::io("sync", &self.dir))
    }

    /// The names of all snapshot files in the directory, complete or not.
    fn names(&self) -> Result<Vec<String>, SnapshotError> {
        let names = self.disk.list(&self.dir).map_err(SnapshotError::io("list", &self.dir))?;
        let names = names.into_iter().filter_map(|name| name.into_os_string().into_string().ok());
        Ok(names.filter(|name| name.starts_with(PREFIX)).collect())
    }

    /// The partly received snapshots, each with its index.
    fn parts(&self) -> Result<Vec<(Index, PathBuf)>, SnapshotError> {
        let part = |name: &String| {
            let stem = name.strip_prefix(PREFIX)?.strip_suffix(RECEIVING)?;
            let index = u64::from_str_radix(stem.get(..16)?, 16).ok()?;
            Some((Index(index), self.dir.join(name)))
        };
        Ok(self.names()?.iter().filter_map(part).collect())
    }

    fn remove_parts_up_to_newest(&self) -> Result<(), SnapshotError> {
        self.newest().map_or(Ok(()), |newest| self.remove_parts_up_to(newest.position.id.index))
    }

    fn remove_parts_up_to(&self, last: Index) -> Result<(), SnapshotError> {
        for (_, path) in self.parts()?.into_iter().filter(|(index, _)| *index <= last) {
            self.disk.unlink(&path).map_err(SnapshotError::io("remove", &path))?;
        }
        Ok(())
    }
}

/// Ignores the failure to remove a file that an operator has removed already.
fn unless_gone<T: Default>(removed: Result<T, SnapshotError>) -> Result<T, SnapshotError> {
    removed.or_else(|error| if error.is_not_found() { Ok(T::default()) } else { Err(error) })
}

const PREFIX: &str = "snapshot-";
const TAKING: &str = "taking";
const RECEIVING: &str = ".receiving";
const DAMAGED: &str = "damaged";

/// Whether the file is a snapshot that was still being written or received.
pub fn is_unfinished(name: &str) -> bool {
    name.starts_with(PREFIX) && (name.ends_with(RECEIVING) || name.rsplit('.').next() == Some(TAKING))
}
