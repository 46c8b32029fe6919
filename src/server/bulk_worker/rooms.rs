//! Monitors free disk space a few times per second, on the bulk worker thread (C-41).

use std::sync::Arc;

use engine::limits;
use engine::node::room::{demand, fits_snapshot};
use engine::node::snapshots::{Shared, SnapshotWorker};
use engine::replica::Input;
use engine::snapshot::Snapshots;
use engine::space::{Demand, Found, Space};
use engine::time::{Span, Time};
use engine::wal::Preparer;
use log::{info, warn};
use protocol::message::Room;

use crate::background::Task;
use crate::server::process::Process;

/// Tracks free disk space, and reports changes of capacity to the raft thread.
pub(crate) struct Rooms {
    space: Space,
    process: Arc<Process>,
    preparer: Preparer,
    /// The capacity last reported to the raft thread.
    told: Room,
    /// The time of the next check.
    due: Time,
}

impl Rooms {
    pub(crate) fn new(space: Space, process: Arc<Process>, preparer: Preparer) -> Rooms {
        Rooms { space, process, preparer, told: Room::Enough, due: Time(0) }
    }

    /// Checks free space if a check is due. Returns the time of the next check.
    pub(super) fn turn(&mut self, now: Time, snapshots: &mut SnapshotWorker) -> Time {
        if now < self.due {
            return self.due;
        }
        let (shared, unfinished) = (&mut snapshots.shared, snapshots.writer.bytes());
        self.due = now + Span::millis(limits::SPACE_LOOK_MS);
        let looked = self.space.look(&self.demand(&shared.snapshots, unfinished));
        if let Ok(found) = &looked {
            self.process.gauges.set_space(found.free, found.reserved);
            if found.free > 0 {
                self.preparer.try_again();
            }
            if found.room != self.told {
                self.tell(found, shared);
            }
        }
        if let Some(error) = looked.as_ref().err().or(self.space.trouble()) {
            if self.process.background.failure(Task::KeepReserve).is_none() {
                let why = format!("cannot reserve disk space in {}: {error}", self.process.config.data.display());
                warn!("{why}");
                self.process.background.failed(Task::KeepReserve, why);
            }
        } else if self.told == Room::Enough {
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

    fn tell(&mut self, found: &Found, shared: &mut Shared) {
        let Found { room, free, reserved, .. } = *found;
        let data = self.process.config.data.display();
        if room == Room::Enough {
            info!("{data} has enough free space again: {} are free", mib(free));
        } else {
            let (free, reserved, needed) = (mib(free), mib(reserved), mib(found.enough()));
            let why = format!(
                "the disk is nearly full: {free} free and {reserved} in reserve in {data}, {needed} are needed"
            );
            if self.told == Room::Enough {
                warn!("{why}");
            }
            self.process.background.failed(Task::KeepReserve, why);
        }
        self.told = room;
        shared.inputs.push(Input::Room(room));
    }
}

fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
