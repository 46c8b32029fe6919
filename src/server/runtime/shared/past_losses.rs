//! Reports the losses that are recorded in the data directory, until the operator dismisses them (C-281).

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Mutex;

use base::disk::Disk;
use health::{Finding, Kind};
use log::error;
use protocol::EntryId;
use storage::losses::{self, Cause, Loss};

use super::process::Process;
use crate::logging::lock;

pub(in crate::runtime) struct PastLosses {
    /// The recorded losses that were not dismissed when they were last reported.
    losses: Mutex<Vec<Loss>>,
    /// The entry for which this process has last recorded a lost time alone.
    time_alone: Mutex<Option<EntryId>>,
}

impl PastLosses {
    pub(in crate::runtime) fn read(disk: &Disk, dir: &Path) -> PastLosses {
        PastLosses { losses: Mutex::new(losses::read(disk, dir)), time_alone: Mutex::default() }
    }

    /// Records once that the pair lacks this entry of a time alone (C-389). Returns whether the record is durable.
    pub(in crate::runtime) fn record_time_alone(&self, process: &Process, entry: EntryId) -> bool {
        let mut recorded = lock(&self.time_alone);
        if *recorded == Some(entry) {
            return true;
        }
        let text = format!(
            "the witness shows that a node has gone on alone around revision {}, and the pair serves without the \
             writes of that time. They are lost if that node's data directory was replaced by an older copy. If a clone \
             of the pair has used the witness instead, nothing is lost",
            entry.index
        );
        error!("{text}");
        let (disk, dir) = (&process.disk, &process.config.data);
        *recorded = losses::record(disk, dir, Cause::Alone, entry.index, &text).then_some(entry);
        let losses = losses::read(disk, dir);
        *lock(&self.losses) = losses;
        recorded.is_some()
    }

    /// Makes one system call for each loss, and so usually none.
    pub(in crate::runtime) fn findings(&self) -> Vec<Finding> {
        let is_dismissed = |loss: &Loss| loss.path.metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound);
        let mut losses = lock(&self.losses);
        losses.retain(|loss| !is_dismissed(loss));
        let finding = |loss: &Loss| {
            let path = std::path::absolute(&loss.path).unwrap_or_else(|_| loss.path.clone());
            // No operator has accepted this loss by a command or a start.
            let (kind, noun) =
                if loss.is_of(Cause::Alone) { (Kind::LostTimeAlone, "problem") } else { (Kind::PastLoss, "warning") };
            Finding::new(kind, format!("{}. To dismiss this {noun}, remove {}", loss.text, path.display()))
        };
        losses.iter().map(finding).collect()
    }
}
