//! Monitors free disk space a few times per second, on the bulk worker thread (C-41).

use std::sync::Arc;

use engine::limits;
use engine::node::disk_demand::{demand, fits_snapshot};
use engine::node::snapshot_worker::{Shared, SnapshotWorker};
use engine::replica::Input;
use engine::snapshot::Snapshots;
use engine::space::{Demand, Space, SpaceReport};
use engine::time::{Span, Time};
use engine::wal::Preparer;
use log::{info, warn};
use protocol::message::Capacity;

use crate::background::Task;
use crate::runtime::process::Process;

/// Tracks free disk space, and notifies the raft thread when the kinds of writes that still fit ([`Capacity`]) change.
pub(crate) struct SpaceMonitor {
    space: Space,
    process: Arc<Process>,
    preparer: Preparer,
    /// The capacity last reported to the raft thread.
    reported: Capacity,
    /// The time of the next check.
    due: Time,
}

impl SpaceMonitor {
    pub(crate) fn new(space: Space, process: Arc<Process>, preparer: Preparer) -> SpaceMonitor {
        SpaceMonitor { space, process, preparer, reported: Capacity::Enough, due: Time(0) }
    }

    /// Checks free space if a check is due. Returns the time of the next check.
    pub(super) fn turn(&mut self, now: Time, snapshots: &mut SnapshotWorker) -> Time {
        if now < self.due {
            return self.due;
        }
        let (shared, unfinished) = (&mut snapshots.shared, snapshots.writer.bytes());
        self.due = now + Span::millis(limits::SPACE_POLL_MS);
        let checked = self.space.check(&self.demand(&shared.snapshots, unfinished));
        if let Ok(found) = &checked {
            self.process.gauges.set_space(found.free, found.reserved);
            if found.free > 0 {
                self.preparer.try_again();
            }
            // Spare log files go before writes have to be refused.
            let is_tight = found.free.saturating_add(found.reserved) / 5 * 4 < found.enough();
            self.preparer.set_disk_short(is_tight || found.capacity != Capacity::Enough);
            if found.capacity != self.reported {
                self.report(found, shared);
            }
        }
        if let Some(error) = checked.as_ref().err().or(self.space.reserve_error()) {
            if self.process.background.failure(Task::KeepReserve).is_none() {
                let why = format!("cannot reserve disk space in {}: {error}", self.process.config.data.display());
                warn!("{why}");
                self.process.background.failed(Task::KeepReserve, why);
            }
        } else if self.reported == Capacity::Enough {
            self.process.background.succeeded(Task::KeepReserve);
        }
        self.due
    }

    /// Checks that a snapshot is likely to fit on the disk. The error is a message for the operator.
    pub(super) fn check_snapshot(&self) -> Result<(), String> {
        let (left, state) = (self.space.left_for_snapshot().unwrap_or(u64::MAX), self.process.published.state());
        if fits_snapshot(left, state) {
            return Ok(());
        }
        let data = self.process.config.data.display();
        Err(format!("no space left in {data}: about {} are needed, {} are available", mib(state.bytes), mib(left)))
    }

    fn demand(&self, snapshots: &Snapshots, unfinished: u64) -> Demand {
        let kept = snapshots.kept().map(|kept| kept.bytes).sum();
        demand(self.process.published.state(), kept, unfinished, self.process.config.snapshot_log_bytes)
    }

    fn report(&mut self, found: &SpaceReport, shared: &mut Shared) {
        let SpaceReport { capacity, free, reserved, .. } = *found;
        let data = self.process.config.data.display();
        if capacity == Capacity::Enough {
            info!("{data} has enough free space again: {} are free", mib(free));
        } else {
            let (free, reserved, needed) = (mib(free), mib(reserved), mib(found.enough()));
            let why = match found.lacks_inodes {
                true => format!("the file system of {data} has run out of inodes: remove files from it (see `df -i`)"),
                false => format!(
                    "the disk is nearly full: {free} free and {reserved} in reserve in {data}, {needed} are needed"
                ),
            };
            if self.reported == Capacity::Enough {
                warn!("{why}");
            }
            self.process.background.failed(Task::KeepReserve, why);
        }
        self.reported = capacity;
        shared.inputs.push(Input::Capacity(capacity));
    }
}

fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
