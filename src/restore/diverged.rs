//! A node whose state differs from that of the majority (C-43): as it stops it marks its data directory, so that no restart serves
//! that state, votes by it or spreads it; and a restore in such a directory puts a good state in its place. Identity, vote and log
//! stay: what the node has acknowledged is not forgotten.

use std::path::{Path, PathBuf};

use engine::disk::Disk;
use engine::snapshot::{Backup, Beginning, Taker};
use engine::wal::{self, Directory};
use log::error;
use protocol::NodeId;

use super::{remove, RestoreError, RestoredNode};

/// Its text says what was found.
pub(super) const MARKER: &str = "DIVERGED";
/// The same of a node that was removed.
pub(super) const REMOVED: &str = "REMOVED";
/// The same of a copy or a rollback (C-38).
pub(super) const STALE: &str = "STALE";
const SNAPSHOTS: &str = "snapshot-";
/// What the operator does.
const REMEDY: &str =
    "Take a good state from the other nodes with `raftkv snapshot save good.snap`, put it in place of this one with \
                      `raftkv snapshot restore good.snap` and this node's settings, and start the node";

/// The node stops because of what `why` says. Gives back what is to be said to the operator.
pub fn mark(disk: &Disk, dir: &Path, why: &str) -> String {
    if !write_mark(disk, dir, MARKER, why) {
        error!("the node must not be started before its state was replaced");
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

/// Why a start refuses such a directory.
pub(super) fn refusal(dir: &Path) -> String {
    let marker = dir.join(MARKER);
    format!("the state of this node differs from that of the majority; {} says where. {REMEDY}", marker.display())
}

/// The cluster has removed this node's disk, as `why` says: no start goes on with it. Gives back what is to be said.
pub fn mark_removed(disk: &Disk, dir: &Path, why: String) -> String {
    write_mark(disk, dir, REMOVED, &why);
    why
}

/// The data directory is a copy or was rolled back, as `why` says. Gives that back.
pub fn mark_stale(disk: &Disk, dir: &Path, why: String) -> String {
    if !write_mark(disk, dir, STALE, &why) {
        error!("the node must not be started with this data directory again");
    }
    why
}

/// Puts the state of `backup`, a snapshot of the same cluster that is not older than the node's own, in place of these. The
/// marker goes last: what was interrupted is done again.
pub(super) fn replace_state(
    disk: &Disk,
    backup: &Backup,
    node: NodeId,
    dir: &Path,
    random: [u64; 2],
) -> Result<RestoredNode, RestoreError> {
    let directory = Directory::open(disk, dir, &wal::Options::new(node, random[0]))?;
    let source = backup.summary();
    let format = directory.meta().format.clone().filter(|format| format.cluster == source.cluster);
    let format = format.ok_or(RestoreError::OtherCluster(source.cluster))?;
    let own = snapshots(disk, dir)?;
    // The log may begin right behind the newest. Indexes have one length, so names are ordered as they are.
    let name = dir.join(format!("{SNAPSHOTS}{:016x}", source.position.id.index.0));
    if let Some(newer) = own.iter().find(|own| own.extension().is_none() && **own > name) {
        return Err(RestoreError::TooOld(newer.clone()));
    }
    // An interrupted restore has left a part of it.
    let (same, others): (Vec<_>, Vec<_>) = own.into_iter().partition(|own| *own == name);
    let unlink = |path: &PathBuf| disk.unlink(path).map_err(RestoreError::io("remove", path));
    same.iter().try_for_each(unlink)?;
    let taker = Taker { node, incarnation: directory.meta().incarnation };
    let beginning = Beginning { format, position: source.position, configuration: backup.configuration() };
    backup.write(&beginning, taker, random[1], dir)?;
    disk.sync_dir(dir).map_err(RestoreError::io("sync", dir))?;
    // Only now: the log may need one that is as new as these, also after an interruption.
    others.iter().try_for_each(unlink)?;
    Ok(RestoredNode { source, cluster: source.cluster })
}

/// The state is good, and all of it durable: the node may be started.
pub(super) fn unmark(disk: &Disk, dir: &Path) -> Result<(), RestoreError> {
    remove(disk, dir, MARKER)?;
    disk.sync_dir(dir).map_err(RestoreError::io("sync", dir))
}

fn snapshots(disk: &Disk, dir: &Path) -> Result<Vec<PathBuf>, RestoreError> {
    let names = disk.list(dir).map_err(RestoreError::io("list", dir))?;
    let is_ours = |name: &PathBuf| name.to_str().is_some_and(|name| name.starts_with(SNAPSHOTS));
    Ok(names.into_iter().filter(is_ours).map(|name| dir.join(name)).collect())
}
