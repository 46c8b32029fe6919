//! `--force-new-cluster`: recovers the node's state, and restores it in place for a new cluster of one member (C-137).

use std::io;
use std::path::{Path, PathBuf};

use base::disk::Failed;
use base::exit::{self, StartError};
use engine::node::enrolment;
use engine::replica::{self, Enrolment, Intent};
use log::warn;
use storage::limits;
use storage::losses::{self, Cause};
use storage::snapshot::Backup;
use storage::wal::OfflineDirectory;

use super::refused;
use crate::data_directory::{DataDirectory, SNAPSHOT_FILES, begins_with};
use crate::recover::{Closing, Epochs, RecoverError, Survivor};
use crate::restore::LoadedState;

/// Replaces the node's files in a [locked](DataDirectory::locked) directory. Returns false if it has no data.
pub(super) fn new_cluster(
    directory: &DataDirectory,
    own: &str,
    random: &mut dyn FnMut() -> io::Result<u64>,
    close: &dyn Fn(&Epochs) -> Closing,
) -> Result<bool, StartError> {
    let mut random = || random().map_err(Failed::to("draw", Path::new("a random number")));
    let disk = directory.disk();
    let staging = directory.staging();
    directory.release_space()?;
    let Some((state, survivor)) = load(directory)? else { return Ok(false) };
    let epochs = survivor.as_ref().and_then(Epochs::of);
    let random = [random()?, random()?, random()?];
    // An unfinished copy would take up space until the next attempt, which may never come.
    let write = || state.restore_alone(&staging, own, random).inspect_err(|_| drop(staging.delete()));
    let mut restored = write();
    let is_short = match &restored {
        // The new cluster also needs space for its next snapshot, its log and the log's reserve.
        Ok(restored) => {
            let needed = 2 * (restored.source.bytes + limits::LOG_RESERVE_BYTES);
            disk.free_space(directory.path()).is_ok_and(|free| free.bytes < needed)
        }
        Err(error) => error.is_full(),
    };
    if let Some(survivor) = survivor.filter(|_| is_short) {
        // A failure here does not matter if the new files fit, and they may then be the only good copy.
        match survivor.yield_space(disk) {
            Ok(()) => warn!("--force-new-cluster: disk space is short, so no older snapshot is kept"),
            Err(error) => warn!("--force-new-cluster: cannot free the space of the older snapshot: {error}"),
        }
        restored = restored.or_else(|_| write());
    }
    let restored = restored.map_err(|error| not_forced(&error, &error.hint(), error.code().0))?;
    // The other hosts keep their flags, so the new cluster keeps the token.
    let token = enrolment::read(disk, directory.path())?.and_then(|record| record.token);
    let record = Enrolment { intent: Intent::Restored, is_forced: true, token, ..Enrolment::default() };
    enrolment::write(disk, staging.path(), &record)?;
    // A start that finishes an interrupted swap knows no witness, so that is closed first.
    if let Some(closing) = epochs.as_ref().map(close) {
        closing.success().into_iter().chain(closing.warnings()).for_each(|line| warn!("--force-new-cluster: {line}"));
    }
    let kept = directory.swap(state.header.cluster())?;
    warn!("--force-new-cluster: {restored}. This node is its only member. The old files are in {}", kept.display());
    Ok(true)
}

/// Loads the node's state, unless it has none. The survivor is missing if the node has no log.
fn load(directory: &DataDirectory) -> Result<Option<(LoadedState, Option<Survivor>)>, StartError> {
    let (disk, dir) = (directory.disk(), directory.path());
    match Survivor::open(disk, dir) {
        Ok(survivor) => {
            if let Some(loss) = survivor.loss_of_file(disk) {
                let hint = "use another member, or accept the loss: write what is left to a file with \
                            `raftkv recover save`, and restore it";
                return Err(not_forced(&loss, hint, "DAMAGED"));
            }
            let (header, store) = survivor.replay(disk, survivor.log.last.id.index, 0).map_err(not_recovered)?;
            if let Some(damage) = &survivor.log.damage {
                warn!("--force-new-cluster: the log is damaged, and {damage}");
                if !damage.missing.is_nothing() {
                    let loss = format!(
                        "--force-new-cluster was used on a damaged log, in which {}. They may have been acknowledged",
                        damage.missing
                    );
                    losses::record(disk, dir, Cause::Damage, survivor.log.last.id.index, &loss);
                }
            }
            return Ok(Some((LoadedState { header, store }, Some(survivor))));
        }
        Err(RecoverError::NoNode(_) | RecoverError::Empty(_)) => {}
        Err(error) => return Err(not_recovered(error)),
    }
    // A restored directory has only its snapshot until its cluster has a leader. It may have been restored for several
    // members.
    let Some(node) = OfflineDirectory::open(disk, dir)?.map(|offline| offline.meta().node) else { return Ok(None) };
    let names = directory.list()?;
    let is_snapshot = |name: &&PathBuf| name.extension().is_none() && begins_with(name, &[SNAPSHOT_FILES]);
    let Some(name) = names.iter().rfind(is_snapshot) else { return Ok(None) };
    let loaded = Backup::open(disk, &dir.join(name)).and_then(|backup| backup.load(replica::replay, &mut |_| {}));
    let (mut header, store) = loaded.map_err(|error| not_forced(&error, error.hint(), error.code().0))?;
    header.node = node;
    Ok(Some((LoadedState { header, store }, None)))
}

fn not_recovered(error: RecoverError) -> StartError {
    not_forced(&error, &error.hint(), error.code().0)
}

/// The error for a recovery that has failed with this code of `raftkv recover` or `raftkv snapshot restore`.
fn not_forced(error: &dyn std::fmt::Display, hint: &str, code: &str) -> StartError {
    let of_space = "free space for a copy of the keys, for example by removing any before-force-* directory, and start \
                    the node again, or write the state to another volume with `raftkv recover save` and restore it";
    let hint = if code == "NO_SPACE" { of_space } else { hint };
    let text = format!("--force-new-cluster has not changed the state: {error}; {hint}");
    match code {
        "NO_SPACE" | "LOCAL" => StartError { exit_code: exit::IO, text },
        _ => refused(text),
    }
}
