//! Repairs a node whose state has diverged from the majority's (C-43). A restore into its directory replaces only the
//! state. The node keeps its identity, vote and log, so it forgets nothing that it has acknowledged.

use std::path::PathBuf;

use protocol::NodeId;
use storage::snapshot::{Backup, RestorePoint, Taker};
use storage::wal::{self, Directory};

use super::{Origin, RestoreError, RestoredNode};
use crate::data_directory::{DataDirectory, SNAPSHOT_FILES, begins_with};

/// Replaces the node's snapshots with `backup`. The backup must be from the same cluster and at least as new as those snapshots.
/// The caller removes the marker only afterwards, so an interrupted replacement can be repeated.
pub(super) fn replace_state(
    directory: &DataDirectory,
    backup: &Backup,
    node: NodeId,
    random: [u64; 2],
) -> Result<RestoredNode, RestoreError> {
    if backup.log().is_some() {
        return Err(RestoreError::Uncertain);
    }
    let mut locked = Directory::open(directory.disk(), directory.path(), &wal::Options::new(node, random[0]))?;
    let source = backup.summary();
    let identity = locked.meta().identity.clone().filter(|identity| identity.cluster == source.cluster);
    let identity = identity.ok_or(RestoreError::OtherCluster(source.cluster))?;
    let mut own = directory.list()?;
    own.retain(|name| begins_with(name, &[SNAPSHOT_FILES]));
    // Refuse a backup older than the newest snapshot, because the log may not reach further back. Snapshot names sort by index.
    let name = PathBuf::from(format!("{SNAPSHOT_FILES}{:016x}", source.position.id.index.0));
    if let Some(newer) = own.iter().find(|own| own.extension().is_none() && **own > name) {
        return Err(RestoreError::TooOld(directory.join(newer)));
    }
    locked.require_level(backup.level())?;
    // A file with the target name may be a partial copy left by an interrupted restore.
    let (same, others): (Vec<_>, Vec<_>) = own.into_iter().partition(|own| *own == name);
    same.iter().try_for_each(|name| directory.remove(name))?;
    let taker = Taker { node, incarnation: locked.meta().incarnation };
    let beginning = RestorePoint { identity, position: source.position, configuration: backup.configuration() };
    backup.write(&beginning, taker, random[1], directory.path())?;
    directory.sync()?;
    // Remove the old snapshots last: even after an interruption, the log needs a snapshot at least as new as they are.
    others.iter().try_for_each(|name| directory.remove(name))?;
    Ok(RestoredNode { source, cluster: source.cluster, origin: Origin::Backup, dropped_witness: None })
}
