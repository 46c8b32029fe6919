//! Handles a node whose state has diverged from the majority's (C-43). Before it stops, the node marks its data directory, so that
//! a restart cannot serve that state, vote with it or send it to others. A restore into a marked directory replaces only the
//! state. The node keeps its identity, vote and log, so it forgets nothing that it has acknowledged.

use std::path::{Path, PathBuf};

use engine::disk::Disk;
use engine::snapshot::{Backup, RestorePoint, Taker};
use engine::wal::{self, Directory};
use log::error;
use protocol::NodeId;

use super::{remove, Origin, RestoreError, RestoredNode};

/// The marker file of a diverged node. Its contents describe the divergence.
pub(super) const MARKER: &str = "DIVERGED";
/// The marker file of a node that was removed from its cluster.
pub(super) const REMOVED: &str = "REMOVED";
/// The marker file of a data directory that was copied or rolled back (C-38).
pub(super) const STALE: &str = "STALE";
const SNAPSHOTS: &str = "snapshot-";
/// The operator's instructions for repairing a diverged node.
const REMEDY: &str =
    "Take a good state from the other nodes with `raftkv snapshot save good.snap`, put it in place of this one with \
                      `raftkv snapshot restore good.snap` and this node's settings, and start the node";

/// Marks the directory as diverged because of `why`. Returns the message for the operator.
pub fn mark(disk: &Disk, dir: &Path, why: &str) -> String {
    if !write_mark(disk, dir, MARKER, why) {
        error!("the node must not be started until its state has been replaced");
    }
    format!("{why}. {REMEDY}")
}

fn write_mark(disk: &Disk, dir: &Path, name: &str, why: &str) -> bool {
    let path = dir.join(name);
    let written = disk.create(&path).and_then(|file| file.write_at(0, why.as_bytes()).and_then(|()| file.sync()));
    let written = written.and_then(|()| disk.sync_dir(dir));
    if let Err(error) = &written {
        error!("cannot write {}: {error}", path.display());
    }
    written.is_ok()
}

pub(super) fn is_marked(disk: &Disk, dir: &Path) -> bool {
    disk.list(dir).is_ok_and(|names| names.iter().any(|name| name == Path::new(MARKER)))
}

/// Returns the error message for starting a node on a diverged directory.
pub(super) fn refusal(dir: &Path) -> String {
    let marker = dir.join(MARKER);
    format!("the state of this node differs from that of the majority; see {} for details. {REMEDY}", marker.display())
}

/// Marks the directory as removed from its cluster, so that no node can start on it again. Returns `why`.
pub fn mark_removed(disk: &Disk, dir: &Path, why: String) -> String {
    write_mark(disk, dir, REMOVED, &why);
    why
}

/// Marks the directory as copied or rolled back, so that no node can start on it again. Returns `why`.
pub fn mark_stale(disk: &Disk, dir: &Path, why: String) -> String {
    if !write_mark(disk, dir, STALE, &why) {
        error!("the node must not be started with this data directory again");
    }
    why
}

/// Replaces the node's snapshots with `backup`. The backup must be from the same cluster and at least as new as those snapshots.
/// The caller removes the marker only afterwards, so an interrupted replacement can be repeated.
pub(super) fn replace_state(
    disk: &Disk,
    backup: &Backup,
    node: NodeId,
    dir: &Path,
    random: [u64; 2],
) -> Result<RestoredNode, RestoreError> {
    if backup.log().is_some() {
        return Err(RestoreError::Uncertain);
    }
    let directory = Directory::open(disk, dir, &wal::Options::new(node, random[0]))?;
    let source = backup.summary();
    let identity = directory.meta().identity.clone().filter(|identity| identity.cluster == source.cluster);
    let identity = identity.ok_or(RestoreError::OtherCluster(source.cluster))?;
    let own = snapshots(disk, dir)?;
    // Refuse a backup older than the newest snapshot, because the log may not reach further back. Snapshot names sort by index.
    let name = dir.join(format!("{SNAPSHOTS}{:016x}", source.position.id.index.0));
    if let Some(newer) = own.iter().find(|own| own.extension().is_none() && **own > name) {
        return Err(RestoreError::TooOld(newer.clone()));
    }
    // A file with the target name may be a partial copy left by an interrupted restore.
    let (same, others): (Vec<_>, Vec<_>) = own.into_iter().partition(|own| *own == name);
    let unlink = |path: &PathBuf| disk.unlink(path).map_err(RestoreError::io("remove", path));
    same.iter().try_for_each(unlink)?;
    let taker = Taker { node, incarnation: directory.meta().incarnation };
    let beginning = RestorePoint { identity, position: source.position, configuration: backup.configuration() };
    backup.write(&beginning, taker, random[1], dir)?;
    disk.sync_dir(dir).map_err(RestoreError::io("sync", dir))?;
    // Remove the old snapshots last: even after an interruption, the log needs a snapshot at least as new as they are.
    others.iter().try_for_each(unlink)?;
    Ok(RestoredNode { source, cluster: source.cluster, origin: Origin::Backup })
}

/// Removes the marker, allowing the node to start. The new state must already be durable.
pub(super) fn unmark(disk: &Disk, dir: &Path) -> Result<(), RestoreError> {
    remove(disk, dir, MARKER)?;
    disk.sync_dir(dir).map_err(RestoreError::io("sync", dir))
}

fn snapshots(disk: &Disk, dir: &Path) -> Result<Vec<PathBuf>, RestoreError> {
    let names = disk.list(dir).map_err(RestoreError::io("list", dir))?;
    let is_ours = |name: &PathBuf| name.to_str().is_some_and(|name| name.starts_with(SNAPSHOTS));
    Ok(names.into_iter().filter(is_ours).map(|name| dir.join(name)).collect())
}
