//! Recovers a node's state from disk at startup: first the identity, then the newest readable snapshot, then the log, which is
//! reconciled with that snapshot (C-5).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::disk::Disk;
use base::exit;
use base::limits::memory::Budgets;
use kv::{Prediction, Restored, Store, Users};
use log::{info, warn};
use protocol::configuration::Configuration;
use protocol::format::ClusterIdentity;
use protocol::{EntryId, Incarnation, Index, Position};
use storage::losses::{self, Cause};
use storage::snapshot::{self, RunBoth, SnapshotError, Snapshots, Summary};
use storage::wal::{self, Directory, LogReader, Wal, WalError};

use super::download::entries_after;
use super::start_history::Starts;
use crate::replica::{self, SnapshotFile};

/// A node's storage after recovery.
pub struct Storage {
    pub wal: Wal,
    pub snapshots: Snapshots,
    /// The state of the newest snapshot; empty without one.
    pub store: Store,
    /// The recovered state for the replica.
    pub recovered: replica::Recovered,
    /// The disk id, which identifies this data directory.
    pub incarnation: Incarnation,
    /// The start history. Call [`Starts::begin`] before the node contacts any peer.
    pub starts: Starts,
    /// The provisional cluster identity from the backup, if the node was restored and belongs to no cluster yet (C-42).
    pub beginning: Option<ClusterIdentity>,
    /// Whether this recovery truncated a torn tail of the log.
    pub is_torn: bool,
    /// The Unix time of the log's last entry in milliseconds, if a leader has logged its clock.
    pub written_ms: Option<u64>,
}

#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The identity or the log could not be opened.
    #[error("{0}{remedy}", remedy = if .0.is_no_space() { "; free some disk space and start again" } else { "" })]
    Wal(WalError),
    /// The log does not begin where a snapshot ends, and newer snapshots were set aside because they are damaged.
    #[error(
        "{0}. Newer snapshots are damaged and were set aside (snapshot-*.damaged). Restore an undamaged copy of one"
    )]
    SnapshotsDamaged(WalError),
    /// A snapshot could not be opened.
    #[error(transparent)]
    Snapshot(SnapshotError),
    /// There is a snapshot, although the meta files say that the node belongs to no cluster.
    #[error(
        "the data directory has a snapshot of cluster {:016x}, but its meta files say that this node belongs to no \
         cluster yet: the files do not belong together. To create a new cluster from a snapshot, use `raftkv snapshot \
         restore`",
        .0.cluster.0
    )]
    StraySnapshot(Summary),
    /// The node in this directory was restored from a backup, but its snapshot is missing.
    #[error(
        "{0} was restored from a backup, and its snapshot is damaged or missing: remove the directory and restore it \
         again"
    )]
    NotRestored(PathBuf),
}

/// Opens the node's files in `dir`. The log and the snapshots may use separate `Disk` handles.
pub fn open(
    log: &Disk,
    snapshots: &Disk,
    dir: &Path,
    options: wal::Options,
    budgets: Budgets,
    run_both: RunBoth,
) -> Result<Storage, StorageError> {
    let attempt = || open_files(log, snapshots, dir, options.clone(), budgets, run_both);
    match attempt() {
        Err(StorageError::Wal(error) | StorageError::SnapshotsDamaged(error))
            if error.is_loss() && resolve_with_safety_copy(snapshots, dir, &error)? =>
        {
            attempt()
        }
        opened => opened,
    }
}

/// Makes the safety copy a snapshot if the node can then start (C-201), or removes one that is only in the way (C-225).
/// Returns whether the start should be repeated.
fn resolve_with_safety_copy(disk: &Disk, dir: &Path, loss: &WalError) -> Result<bool, StorageError> {
    let Ok(Some(locked)) = wal::OfflineDirectory::open(disk, dir) else { return Ok(false) };
    let Some(identity) = &locked.meta().identity else { return Ok(false) };
    let is_behind = matches!(loss, WalError::BehindSafetyCopy { .. });
    let was_read_later = is_behind && locked.is_live_copy().map_err(StorageError::Wal)?;
    let open_snapshots = || Snapshots::open(disk, dir).map_err(StorageError::Snapshot);
    if let Some(copy) = snapshot::find_safety_copy(disk, dir, identity.cluster).map_err(StorageError::Snapshot)? {
        let end = copy.summary().position;
        if !locked.starts_from_safety_copy(end).map_err(StorageError::Wal)? {
            return Ok(false);
        }
        if open_snapshots()?.promote_copy(&copy).map_err(StorageError::Snapshot)? {
            if was_read_later {
                warn!("the safety copy was copied later than the log, so it becomes the newest snapshot");
            } else {
                warn!(
                    "a file is damaged or missing, so the safety copy becomes the newest snapshot: {}",
                    loss.without_remedy()
                );
            }
            return Ok(true);
        }
    }
    if was_read_later {
        warn!("the safety copy is removed, because it is damaged or a snapshot has all its entries");
        open_snapshots()?.remove_copy().map_err(StorageError::Snapshot)?;
    }
    Ok(was_read_later)
}

fn open_files(
    log: &Disk,
    snapshots: &Disk,
    dir: &Path,
    mut options: wal::Options,
    budgets: Budgets,
    run_both: RunBoth,
) -> Result<Storage, StorageError> {
    let mut directory = Directory::open(log, dir, &options).map_err(StorageError::Wal)?;
    if let wal::Meta { identity: Some(identity), incarnation, .. } = directory.meta() {
        options.copied =
            snapshot::last_copied(snapshots, dir, identity.cluster, *incarnation).map_err(StorageError::Snapshot)?;
    }
    let snapshots = Snapshots::open(snapshots, dir).map_err(StorageError::Snapshot)?;
    let is_direct = options.writes == wal::Writes::Direct;
    let mut snapshots = snapshots.within(budgets).loading_with(run_both).with_direct_io(is_direct);
    let is_restored = directory.meta().is_restored();
    let (mut loaded, mut segments) = (None, None);
    run_both(&mut || loaded = Some(load(&directory, &mut snapshots, dir)), &mut || {
        segments = Some(directory.read_segments())
    });
    let (loaded, segments) = loaded.zip(segments).expect("both tasks have run");
    let loaded = loaded?;
    let beginning = loaded.as_ref().filter(|_| is_restored).map(|(_, restored)| restored.identity.clone());
    let applied = loaded.as_ref().map(|(_, restored)| restored.position);
    let file = loaded.as_ref().map(|(summary, _)| SnapshotFile { position: summary.position, bytes: summary.bytes });
    // A snapshot with a provisional position is never offered to peers.
    let file = file.filter(|file| Some(file.position) == applied);
    options.snapshot = applied;
    let configuration = loaded.as_ref().and_then(|(_, restored)| restored.configuration.clone());
    let store = loaded.map_or_else(Store::new, |(_, restored)| Store::restore(restored));
    // The node may have stopped after it received the snapshot, and before it recorded the level.
    let level = configuration.as_ref().map_or(0, |configuration| configuration.level).max(store.level());
    directory.require_level(level).map_err(StorageError::Wal)?;
    let (wal, found) =
        Wal::open_in(directory, segments, options).map_err(|error| classify_log_error(error, log, dir))?;
    let starts = Starts::open(log, dir);
    let (incarnation, is_torn) = (found.meta.incarnation, found.is_torn);
    let predicted_users = predict_users(&store, &wal.reader(), applied.unwrap_or(found.base), found.last_user_change)
        .map_err(|cause| format!("cannot read the changes of users from the log in {}: {cause}", dir.display()))
        .map_err(|reason| StorageError::Wal(WalError::Refused { reason }))?;
    let written_ms = time_of_last_entry(&found, &store);
    let is_known_copy = losses::may_have(log, dir, Cause::Copy) || super::suspected_copy::read(log, dir);
    let recovered =
        replica::Recovered { predicted_users, is_known_copy, ..for_replica(found, applied, file, configuration) };
    Ok(Storage { wal, snapshots, store, recovered, incarnation, starts, beginning, is_torn, written_ms })
}

/// Dates the log by its contents (C-150), because a start or a copy changes the times of its files.
fn time_of_last_entry(found: &wal::Recovered, store: &Store) -> Option<u64> {
    let after_snapshot = found.time_entry.filter(|entry| entry.id.index > store.applied() && entry.sequence.0 != 0);
    let logged = after_snapshot.map(|entry| entry.sequence.0.wrapping_sub(entry.log_time.0).cast_signed());
    let offset = logged.or_else(|| store.capture_stamps().offset())?;
    found.last.log_time.0.checked_add_signed(offset)
}

/// Loads the newest readable snapshot. A node without a cluster must have a snapshot if and only if it was restored.
fn load(
    directory: &Directory,
    snapshots: &mut Snapshots,
    dir: &Path,
) -> Result<Option<(Summary, Restored)>, StorageError> {
    let meta = directory.meta();
    let (cluster, is_restored) = (meta.identity.as_ref().map(|identity| identity.cluster), meta.is_restored());
    if let (None, false, Some(stray)) = (cluster, is_restored, snapshots.newest()) {
        return Err(StorageError::StraySnapshot(stray));
    }
    let loaded = snapshots.load_newest(cluster).map_err(StorageError::Snapshot)?;
    match &loaded {
        Some((summary, restored)) if is_restored && !snapshot::is_restore_point(&restored.identity) => {
            return Err(StorageError::StraySnapshot(*summary));
        }
        Some((summary, _)) => info!("snapshot up to index {}: {} keys", summary.position.id.index, summary.keys),
        None if is_restored => return Err(StorageError::NotRestored(dir.to_owned())),
        None => {}
    }
    Ok(loaded)
}

/// Reads the entries after `position` and up to `last` again. Returns the users after them, if they differ from the
/// store's (C-59).
fn predict_users(
    store: &Store,
    reader: &LogReader,
    mut position: Position,
    last: Index,
) -> Result<Option<Arc<Users>>, String> {
    let mut prediction = Prediction::new(store.users().clone());
    while position.id.index < last {
        for entry in entries_after(position, last, reader)? {
            prediction.add(&entry);
            position = entry.header.position();
        }
    }
    let has_changed = !Arc::ptr_eq(prediction.users(), store.users());
    Ok(has_changed.then(|| prediction.users().clone()))
}

/// Converts the log's recovered state to the replica's types, so that neither module depends on the other.
/// `configuration` is the snapshot's configuration, if the membership had changed.
fn for_replica(
    found: wal::Recovered,
    applied: Option<Position>,
    snapshot: Option<SnapshotFile>,
    configuration: Option<Arc<Configuration>>,
) -> replica::Recovered {
    let of_format = || Arc::new(found.meta.identity.as_ref().map(Configuration::of).unwrap_or_default());
    let log = raft::Recovered {
        hard_state: found.meta.hard_state,
        applied: applied.unwrap_or(found.base),
        base: found.base,
        runs: found.runs.into_iter().map(|(term, first)| raft::TermRun { term, first }).collect(),
        last: found.last,
        configuration: configuration.unwrap_or_else(of_format),
        changes: found.configurations.into_iter().map(|(index, changed)| (index, Arc::new(changed))).collect(),
        growth: found.growth,
        mark: found.mark,
        commit: found.commit.entry.index,
        term_start: found.commit.term_start.map(|index| EntryId { index, ..found.commit.entry }),
        is_refusing: found.commit.is_refusing,
        tail: found.tail,
    };
    replica::Recovered { identity: found.meta.identity, log, snapshot, predicted_users: None, is_known_copy: false }
}

/// Classifies a log error. If the log begins after the loaded snapshot and snapshots were set aside as damaged, that damage is the cause.
fn classify_log_error(error: WalError, disk: &Disk, dir: &Path) -> StorageError {
    let names = disk.list(dir).unwrap_or_default(); // only affects the error message
    let damaged = names.iter().any(|name| name.extension().is_some_and(|end| end == "damaged"));
    if matches!(error, WalError::Uncovered { .. }) && damaged {
        StorageError::SnapshotsDamaged(error)
    } else {
        StorageError::Wal(error)
    }
}

impl StorageError {
    /// Whether the node has lost data that it acknowledged (C-34).
    pub fn is_loss(&self) -> bool {
        match self {
            StorageError::Wal(error) | StorageError::SnapshotsDamaged(error) => error.is_loss(),
            _ => false,
        }
    }

    pub fn exit_code(&self) -> i32 {
        match self {
            StorageError::Wal(error) | StorageError::SnapshotsDamaged(error) => error.exit_code(),
            StorageError::Snapshot(error) => error.exit_code(),
            StorageError::StraySnapshot(_) | StorageError::NotRestored(_) => exit::REFUSED,
        }
    }
}

#[cfg(test)]
mod tests {
    use base::disk::VirtualDisk;

    use super::*;

    /// Damaged snapshots are kept forever, so their presence must not be blamed for every later error.
    #[test]
    fn snapshots_are_blamed_only_for_a_log_that_lacks_one() {
        let (disk, dir) = (Disk::virtual_(VirtualDisk::new()), Path::new("/data"));
        disk.create_dir(dir).expect("a directory");
        disk.create(&dir.join("snapshot-7.damaged")).expect("a file");
        let uncovered = || WalError::Uncovered { begin: Index(7), snapshot: None };
        assert!(matches!(classify_log_error(uncovered(), &disk, dir), StorageError::SnapshotsDamaged(_)));
        let damaged = WalError::Damaged { path: dir.join("log-1"), offset: 512, reason: "a bad checksum".to_owned() };
        assert!(matches!(classify_log_error(damaged, &disk, dir), StorageError::Wal(_)));
        assert!(matches!(classify_log_error(uncovered(), &disk, Path::new("/other")), StorageError::Wal(_)));
    }
}
