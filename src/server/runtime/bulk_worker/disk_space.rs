//! Runs the rule for disk space on the bulk worker thread, and reports its results to the operator (C-41c).

use std::path::PathBuf;
use std::sync::Arc;

use base::time::Time;
use engine::node::snapshot_worker::SnapshotWorker;
use engine::node::space_keeper::{SpaceKeeper, Yielded};
use log::{info, warn};
use protocol::message::Capacity;
use storage::limits;
use storage::space::{Sizes, Space, SpaceReport};
use storage::wal::Wal;

use super::restart_files::RestartFileKeeper;
use crate::background::Task;
use crate::runtime::shared::process::Process;

pub(crate) struct SpaceMonitor {
    restart_files: RestartFileKeeper,
    keeper: SpaceKeeper,
    process: Arc<Process>,
    /// The capacity that was last reported.
    reported: Capacity,
    /// The files that were set aside at this start may still exist (C-34).
    may_have_damaged_files: bool,
}

impl SpaceMonitor {
    pub(crate) fn new(space: Space, wal: &Wal, process: Arc<Process>) -> SpaceMonitor {
        let sizes = Sizes {
            segment: wal.preparer().segment_bytes(),
            snapshot_log: process.config.snapshot_log_bytes,
            log_reserve: limits::LOG_RESERVE_BYTES,
        };
        SpaceMonitor {
            restart_files: RestartFileKeeper::new(&space, wal),
            keeper: SpaceKeeper::new(space, sizes, wal),
            process,
            reported: Capacity::Enough,
            may_have_damaged_files: true,
        }
    }

    /// Does the work that is due. Returns when to call this again.
    pub(super) fn turn(&mut self, now: Time, snapshots: &mut SnapshotWorker) -> Time {
        // Freed space must restore a used restart file before writes are accepted again.
        if self.reported != Capacity::Enough {
            self.restart_files.check_now(now);
        }
        let appended = self.process.log_rate.appended();
        let (next, has_checked) = self.keeper.turn(now, self.process.published.state(), snapshots);
        if has_checked {
            self.keeper.record_needs(now, self.process.published.volumes(), snapshots);
            self.restart_files.check_if_due(now);
        }
        let (found, background) = (*self.keeper.report(), &self.process.background);
        if let Some(error) = self.keeper.failure() {
            if background.failure(Task::KeepReserve).is_none() {
                let why = format!("cannot reserve disk space in {}: {error}", self.process.config.data.display());
                warn!("{why}");
                background.failed(Task::KeepReserve, why);
            }
        } else if found.plan.capacity == Capacity::Enough {
            background.succeeded(Task::KeepReserve);
        }
        if has_checked {
            self.process.log_rate.limit(found.plan.log_bytes_per_second);
            self.process.log_rate.grant(appended, found.plan.log_grant);
            self.process.gauges.set_space(found.free, found.reserved);
            self.process.gauges.set_yielded(describe(self.keeper.yielded()).map(|what| what + &self.kept_files()));
        }
        let is_short = found.plan.is_tight || found.plan.needs_space;
        if is_short && self.may_have_damaged_files && self.process.published.leader().is_some() {
            self.may_have_damaged_files = false;
            self.process.directory().give_up_damaged();
        }
        let has_new_figures = has_checked && found.plan.capacity != Capacity::Enough && self.keeper.failure().is_none();
        if found.plan.capacity != self.reported || has_new_figures {
            self.report(&found);
        }
        next
    }

    /// Checks that a snapshot is likely to fit on the disk. The error is a message for the operator.
    pub(super) fn check_snapshot(&mut self, now: Time, snapshots: &mut SnapshotWorker) -> Result<(), String> {
        let state = self.process.published.state();
        let left = self.keeper.space_for_snapshot(now, state, snapshots);
        let needed = state.snapshot_bytes;
        // The size is estimated from the memory, where small keys take up to twice as much.
        if left >= needed / 2 {
            return Ok(());
        }
        let data = self.process.config.data.display();
        Err(format!("no space left in {data}: about {} are needed, {} are available", mib(needed), mib(left)))
    }

    /// The end of a message about space, if the directory has files that the operator can remove.
    fn kept_files(&self) -> String {
        let remedy = |dir: &PathBuf| format!("; remove {} unless you need the old cluster's files", dir.display());
        self.process.directory().kept().iter().map(remedy).collect()
    }

    fn report(&mut self, found: &SpaceReport) {
        let SpaceReport { plan, free, reserved, .. } = *found;
        let data = self.process.config.data.display();
        if plan.capacity == Capacity::Enough {
            info!("{data} has enough space again: {} free and {} in reserve", mib(free), mib(reserved));
        } else {
            let needed = mib(free + reserved + plan.missing);
            let why = match found.lacks_inodes {
                true => format!("the file system of {data} has run out of inodes: remove files from it (see `df -i`)"),
                false => format!(
                    "the disk is nearly full: {} free and {} in reserve in {data}, {needed} are needed",
                    mib(free),
                    mib(reserved)
                ),
            };
            let why = why + &self.kept_files();
            if self.reported == Capacity::Enough {
                warn!("{why}");
            }
            if self.reported == plan.capacity {
                self.process.background.still_fails(Task::KeepReserve, why);
            } else {
                self.process.background.failed(Task::KeepReserve, why);
            }
        }
        self.reported = plan.capacity;
    }
}

/// The warning for `status`, if anything has yielded.
fn describe(yielded: Yielded) -> Option<String> {
    let fallback = yielded.fallback.then(|| "no second snapshot".to_owned());
    let history = yielded.history_beyond.map(|bytes| format!("no history beyond {}", mib(bytes)));
    let missing = fallback.into_iter().chain(history).reduce(|first, second| format!("{first} and {second}"))?;
    Some(format!("disk space is short, so this node keeps {missing}"))
}

fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
