//! Reports the losses that are recorded in the data directory, until the operator dismisses them (C-281).

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Mutex;

use base::disk::Disk;
use health::{Finding, Kind};
use storage::losses::{self, Cause, Loss};

use super::process::Process;
use crate::logging::lock;

/// The losses that were recorded before this process began to serve. Every new one is followed by a start.
pub(in crate::runtime) struct PastLosses(Mutex<Vec<Loss>>);

impl PastLosses {
    pub(in crate::runtime) fn read(disk: &Disk, dir: &Path) -> PastLosses {
        PastLosses(Mutex::new(losses::read(disk, dir)))
    }

    /// Makes one system call for each loss, and so usually none.
    pub(in crate::runtime) fn findings(&self) -> Vec<Finding> {
        let is_dismissed = |loss: &Loss| loss.path.metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound);
        let mut losses = lock(&self.0);
        losses.retain(|loss| !is_dismissed(loss));
        let finding = |Loss { path, text }: &Loss| {
            let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
            Finding::new(Kind::PastLoss, format!("{text}. To dismiss this warning, remove {}", path.display()))
        };
        losses.iter().map(finding).collect()
    }
}

/// Records that this node gives up the history that it has written alone since a rollback (C-38).
pub(in crate::runtime) fn record_fork(process: &Process) {
    let last = process.published.last_index();
    let text = format!(
        "this node ran alone on a data directory that was rolled back. Its entries between the rollback and index {last} \
         may have been acknowledged, and are not in the cluster"
    );
    losses::record(&process.disk, &process.config.data, Cause::Rollback, last, &text);
}
