//! `--force-new-cluster`: recovers the node's state, and restores it in place for a new cluster of one member (C-137).

use std::io;
use std::path::{Path, PathBuf};

use engine::disk::Failed;
use engine::exit::{self, StartError};
use engine::node::enrolment;
use engine::replica::{Enrolment, Intent};
use engine::snapshot::Backup;
use engine::wal::OfflineDirectory;
use log::warn;
use protocol::format::Member;
use protocol::{ClusterId, NodeId};

use super::refused;
use crate::data_directory::{begins_with, DataDirectory, SNAPSHOT_FILES};
use crate::recover::{self, RecoverError};
use crate::restore::etcd::RestoreArgs;
use crate::restore::{self, NewNode, Source};

const SAVED: &str = "state.snap";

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
    staging.create()?;
    let Some((file, id, cluster)) = save(directory, random()?)? else {
        staging.delete()?;
        return Ok(false);
    };
    let node = NewNode {
        id,
        data: staging.path().to_owned(),
        members: vec![Member { id, peer_address: own.to_owned(), ..Member::default() }],
    };
    let random = [random()?, random()?];
    let restored =
        restore::restore_on(disk, Source::File(file), &node, RestoreArgs::default(), None, random, &|_| Ok(()));
    // The saved state would take up space until the next attempt, which may never come.
    let restored = restored.inspect_err(|_| drop(staging.delete()));
    let restored = restored.map_err(|error| not_forced(&error, &error.hint(), error.code().0))?;
    // The other hosts keep their flags, so the new cluster keeps the token.
    let token = enrolment::read(disk, directory.path())?.and_then(|record| record.token);
    let record = Enrolment { intent: Intent::Restored, is_forced: true, token, ..Enrolment::default() };
    enrolment::write(disk, staging.path(), &record)?;
    let kept = directory.swap(cluster)?;
    warn!("--force-new-cluster: {restored}. This node is its only member. The old files are in {}", kept.display());
    Ok(true)
}

/// Returns a backup of the node's state, with the node's id and its cluster, unless it has none.
fn save(directory: &DataDirectory, boot: u64) -> Result<Option<(PathBuf, NodeId, ClusterId)>, StartError> {
    let disk = directory.disk();
    let dir = directory.path();
    let file = directory.staging().join(SAVED);
    match recover::save_on(disk, dir, &file, None, boot) {
        Ok(saved) => {
            if let Some(damage) = saved.damage {
                warn!("--force-new-cluster: the writes after this damage are lost: {damage}");
            }
            return Ok(Some((file, saved.node, saved.summary.cluster)));
        }
        Err(RecoverError::NoNode(_) | RecoverError::Empty(_)) => {}
        Err(error) => return Err(not_forced(&error, &error.hint(), error.code().0)),
    }
    // A restored directory has only its snapshot until its cluster has a leader. It may have been restored for several
    // members.
    let Some(id) = OfflineDirectory::open(disk, dir)?.map(|offline| offline.meta().node) else { return Ok(None) };
    let names = directory.list()?;
    let is_snapshot = |name: &&PathBuf| name.extension().is_none() && begins_with(name, &[SNAPSHOT_FILES]);
    let Some(file) = names.iter().rfind(is_snapshot).map(|name| dir.join(name)) else { return Ok(None) };
    let backup = Backup::open(disk, &file).map_err(|error| not_forced(&error, error.hint(), error.code().0))?;
    Ok(Some((file, id, backup.summary().cluster)))
}

/// The error for a recovery that has failed with this code of `raftkv recover` or `raftkv snapshot restore`.
fn not_forced(error: &dyn std::fmt::Display, hint: &str, code: &str) -> StartError {
    let of_space = "free space for two copies of the state, and start the node again, or write the state to another \
                    volume with `raftkv recover save` and restore it";
    let hint = if code == "NO_SPACE" { of_space } else { hint };
    let text = format!("--force-new-cluster has changed nothing: {error}; {hint}");
    match code {
        "NO_SPACE" | "LOCAL" => StartError { exit_code: exit::IO, text },
        _ => refused(text),
    }
}
