//! `--force-new-cluster`: recovers the node's state, and restores it in place for a new cluster of one member (C-137).
//!
//! ```text
//! the node's directory
//!   forced.tmp/       the new files, until they are moved in
//!   FORCING           the new files are complete, and the old ones are being moved out. It names their directory
//!   FORCED            the same marker, renamed: the old files are out, and the new ones are being moved in
//!   before-force-ID/  the old files, named after their cluster
//! ```
//!
//! Before the first marker nothing has changed. After it, every start under etcd's flags continues the swap.

use std::io;
use std::path::{Path, PathBuf};

use engine::disk::{Disk, Failed};
use engine::exit::{self, StartError};
use engine::node::{enrolment, text_file};
use engine::replica::{Enrolment, Intent};
use engine::snapshot::Backup;
use engine::wal::OfflineDirectory;
use log::warn;
use protocol::format::Member;
use protocol::{ClusterId, NodeId};

use super::{lock, refused};
use crate::recover::{self, RecoverError};
use crate::restore::etcd::RestoreArgs;
use crate::restore::{self, damaged, NewNode, Source, MOVING_IN, MOVING_OUT};

const NEW: &str = "forced.tmp";
const SAVED: &str = "state.snap";

/// Replaces the node's files. Returns false if it has no data.
pub(super) fn new_cluster(
    disk: &Disk,
    dir: &Path,
    own: &str,
    random: &mut dyn FnMut() -> io::Result<u64>,
) -> Result<bool, StartError> {
    let mut random = || random().map_err(Failed::to("draw", Path::new("a random number")));
    let new = dir.join(NEW);
    clear(disk, &new).and_then(|()| disk.create_dir(&new))?;
    let Some((file, id, cluster)) = save(disk, dir, random()?)? else {
        clear(disk, &new)?;
        return Ok(false);
    };
    let node = NewNode {
        id,
        data: new.clone(),
        members: vec![Member { id, peer_address: own.to_owned(), ..Member::default() }],
    };
    let random = [random()?, random()?];
    let restored =
        restore::restore_on(disk, Source::File(file), &node, RestoreArgs::default(), None, random, &|_| Ok(()));
    let restored = restored.map_err(|error| not_forced(&error, &error.hint(), error.code().0))?;
    let record = Enrolment { intent: Intent::Restored, is_forced: true, ..Enrolment::default() };
    enrolment::write(disk, &new, &record)?;
    let kept = format!("before-force-{:016x}", cluster.0);
    text_file::write(disk, dir, MOVING_OUT, format!("{kept}\n"))?;
    resume(disk, dir)?;
    warn!(
        "--force-new-cluster: {restored}. This node is its only member. The old files are in {}",
        dir.join(kept).display()
    );
    Ok(true)
}

/// Finishes a swap that has begun.
pub(super) fn resume(disk: &Disk, dir: &Path) -> Result<(), StartError> {
    disk.create_dir(dir)?;
    let _lock = lock(disk, dir)?;
    let has = |marker: &str| list(disk, dir).map(|names| names.iter().any(|name| name == Path::new(marker)));
    if has(MOVING_OUT)? {
        let marker = dir.join(MOVING_OUT);
        let kept = text_file::read(disk, &marker).map_err(Failed::to("read", &marker))?;
        // The name only helps the operator.
        move_out(disk, dir, &dir.join(kept.as_deref().map_or("before-force", str::trim)))?;
    }
    if has(MOVING_IN)? {
        move_in(disk, dir)?;
    }
    Ok(())
}

/// Returns a backup of the node's state, with the node's id and its cluster, unless it has none.
fn save(disk: &Disk, dir: &Path, boot: u64) -> Result<Option<(PathBuf, NodeId, ClusterId)>, StartError> {
    let file = dir.join(NEW).join(SAVED);
    match recover::save_on(disk, dir, &file, None, boot) {
        Ok(saved) => {
            saved
                .damage
                .iter()
                .for_each(|damage| warn!("--force-new-cluster: the writes after this damage are lost: {damage}"));
            return Ok(Some((file, saved.node, saved.summary.cluster)));
        }
        Err(RecoverError::NoNode(_) | RecoverError::Empty(_)) => {}
        Err(error) => return Err(not_forced(&error, &error.hint(), error.code().0)),
    }
    // A restored directory has only its snapshot until its cluster has a leader. It may have been restored for several
    // members.
    let Some(id) = OfflineDirectory::open(disk, dir)?.map(|directory| directory.meta().node) else { return Ok(None) };
    let names = list(disk, dir)?;
    let is_snapshot = |name: &&PathBuf| name.extension().is_none() && name.to_string_lossy().starts_with("snapshot-");
    let Some(file) = names.iter().rfind(is_snapshot).map(|name| dir.join(name)) else { return Ok(None) };
    let backup = Backup::open(disk, &file).map_err(|error| not_forced(&error, error.hint(), "DAMAGED"))?;
    Ok(Some((file, id, backup.summary().cluster)))
}

fn move_out(disk: &Disk, dir: &Path, kept: &Path) -> Result<(), Failed> {
    let aside = dir.join(damaged::ASIDE);
    if !list(disk, &aside)?.is_empty() {
        move_files(disk, &aside, &kept.join(damaged::ASIDE), |_| true)?;
    }
    move_files(disk, dir, kept, belongs_to_node)?;
    let marker = dir.join(MOVING_OUT);
    disk.rename(&marker, &dir.join(MOVING_IN)).map_err(Failed::to("rename", &marker))?;
    disk.sync_dir(dir).map_err(Failed::to("sync", dir))
}

fn move_in(disk: &Disk, dir: &Path) -> Result<(), Failed> {
    let new = dir.join(NEW);
    move_files(disk, &new, dir, belongs_to_node)?;
    clear(disk, &new)?;
    let marker = dir.join(MOVING_IN);
    disk.unlink(&marker).map_err(Failed::to("remove", &marker))?;
    disk.sync_dir(dir).map_err(Failed::to("sync", dir))
}

fn belongs_to_node(name: &Path) -> bool {
    damaged::is_set_aside(name) || [damaged::MOVED, enrolment::NAME].iter().any(|other| name == Path::new(other))
}

fn move_files(disk: &Disk, from: &Path, to: &Path, is_moved: fn(&Path) -> bool) -> Result<(), Failed> {
    disk.create_dir(from)?;
    disk.create_dir(to)?;
    for path in list(disk, from)?.iter().filter(|name| is_moved(name)).map(|name| from.join(name)) {
        disk.move_to(&path, to).map_err(Failed::to("move", &path))?;
    }
    [to, from].into_iter().try_for_each(|dir| disk.sync_dir(dir).map_err(Failed::to("sync", dir)))
}

/// Removes a directory with its files, if it exists.
fn clear(disk: &Disk, dir: &Path) -> Result<(), Failed> {
    for path in list(disk, dir)?.iter().map(|name| dir.join(name)) {
        disk.unlink(&path).map_err(Failed::to("remove", &path))?;
    }
    let _ = disk.remove_dir(dir); // fails if it is missing, or has something that is not ours
    Ok(())
}

fn list(disk: &Disk, dir: &Path) -> Result<Vec<PathBuf>, Failed> {
    match disk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names.map_err(Failed::to("list", dir)),
    }
}

/// The error for a recovery that has failed with this code of `raftkv recover` or `raftkv snapshot restore`.
fn not_forced(error: &dyn std::fmt::Display, hint: &str, code: &str) -> StartError {
    let text = format!("--force-new-cluster has changed nothing: {error}; {hint}");
    match code {
        "NO_SPACE" | "LOCAL" => StartError { exit_code: exit::IO, text },
        _ => refused(text),
    }
}
