//! `--force-new-cluster`: recovers the node's state, and restores it in place for a new cluster of one member (C-137).

use std::io;
use std::path::{Path, PathBuf};

use engine::disk::Failed;
use engine::exit::{self, StartError};
use engine::kv::snapshot::Header;
use engine::kv::Store;
use engine::node::enrolment;
use engine::replica::{self, Enrolment, Intent};
use engine::snapshot::{Backup, Jump, RestorePoint};
use engine::wal::OfflineDirectory;
use log::warn;
use protocol::format::Member;

use super::refused;
use crate::data_directory::{begins_with, DataDirectory, SNAPSHOT_FILES};
use crate::recover::{RecoverError, Survivor};
use crate::restore::{self, Origin, RestoreError, RestoredNode};

/// The older snapshot and its log are kept only if this many copies of the state fit beside them: the new cluster's
/// first snapshot, its next one, and its log.
const COPIES_NEEDED: u64 = 3;

/// Replaces the node's files. Returns false if it has no data.
pub(super) fn new_cluster(
    directory: &DataDirectory,
    own: &str,
    random: &mut dyn FnMut() -> io::Result<u64>,
) -> Result<bool, StartError> {
    let mut random = || random().map_err(Failed::to("draw", Path::new("a random number")));
    let disk = directory.disk();
    let staging = directory.staging();
    staging.delete()?; // left by an interrupted attempt
    directory.release_space()?;
    let loaded = load(directory).map_err(|error| not_forced(&error, &error.hint(), error.code().0))?;
    let Some((source, store)) = loaded else { return Ok(false) };
    let restored = write_node(&staging, (&source, &store), own, [random()?, random()?, random()?]);
    // An unfinished copy would take up space until the next attempt, which may never come.
    let restored = restored.inspect_err(|_| drop(staging.delete()));
    let restored = restored.map_err(|error| not_forced(&error, &error.hint(), error.code().0))?;
    // The other hosts keep their flags, so the new cluster keeps the token.
    let token = enrolment::read(disk, directory.path())?.and_then(|record| record.token);
    let record = Enrolment { intent: Intent::Restored, is_forced: true, token, ..Enrolment::default() };
    enrolment::write(disk, staging.path(), &record)?;
    let kept = directory.swap(source.cluster())?;
    warn!("--force-new-cluster: {restored}. This node is its only member. The old files are in {}", kept.display());
    Ok(true)
}

/// Loads the node's state, including its whole log, and makes space for a copy. Returns `None` if it has no state.
fn load(directory: &DataDirectory) -> Result<Option<(Header, Store)>, RecoverError> {
    let (disk, dir) = (directory.disk(), directory.path());
    let survivor = match Survivor::open(disk, dir) {
        Err(RecoverError::NoNode(_) | RecoverError::Empty(_)) => return load_restored(directory),
        survivor => survivor?,
    };
    let (header, store) = survivor.replay(disk, survivor.log.last.id.index, 0)?;
    if let Some(damage) = &survivor.log.damage {
        warn!("--force-new-cluster: the writes after this damage are lost: {damage}");
    }
    let free = disk.free_space(dir).map_err(RecoverError::io("measure", dir))?;
    if free.bytes < COPIES_NEEDED * store.bytes() {
        survivor.yield_space()?;
    }
    Ok(Some((header, store)))
}

/// A restored directory has only its snapshot until its cluster has a leader. It may have been restored for several
/// members.
fn load_restored(directory: &DataDirectory) -> Result<Option<(Header, Store)>, RecoverError> {
    let (disk, dir) = (directory.disk(), directory.path());
    let Some(offline) = OfflineDirectory::open(disk, dir)? else { return Ok(None) };
    let names = directory.list().map_err(RecoverError::Disk)?;
    let is_snapshot = |name: &&PathBuf| name.extension().is_none() && begins_with(name, &[SNAPSHOT_FILES]);
    let Some(name) = names.iter().rfind(is_snapshot) else { return Ok(None) };
    let (header, store) = Backup::open(disk, &dir.join(name))?.load(replica::replay, &mut |_| {})?;
    Ok(Some((Header { node: offline.meta().node, ..header }, store)))
}

/// Writes the durable files of the only member of a new cluster with this state.
fn write_node(
    staging: &DataDirectory,
    (source, store): (&Header, &Store),
    own: &str,
    [hash, disk_id, boot]: [u64; 3],
) -> Result<RestoredNode, RestoreError> {
    let member = Member { id: source.node, peer_address: own.to_owned(), ..Member::default() };
    let beginning = RestorePoint::after(source.position, &[member], hash, Jump::Growing);
    staging.create()?;
    let taker = restore::write_meta(staging, staging.lock()?, source.node, &beginning, source.features.level, disk_id)?;
    let mut summary = beginning.write(staging.disk(), (source, store), taker, boot, staging.path())?;
    staging.sync()?;
    (summary.cluster, summary.position) = (source.cluster(), source.position);
    Ok(RestoredNode { source: summary, cluster: beginning.identity.cluster, origin: Origin::Backup })
}

/// The error for a recovery that has failed with this code of `raftkv recover` or `raftkv snapshot restore`.
fn not_forced(error: &dyn std::fmt::Display, hint: &str, code: &str) -> StartError {
    let of_space = "free space for a copy of the keys, and start the node again, or write the state to another \
                    volume with `raftkv recover save` and restore it";
    let hint = if code == "NO_SPACE" { of_space } else { hint };
    let text = format!("--force-new-cluster has not changed the state: {error}; {hint}");
    match code {
        "NO_SPACE" | "LOCAL" => StartError { exit_code: exit::IO, text },
        _ => refused(text),
    }
}
