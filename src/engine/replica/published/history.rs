//! The extent of the history, as any thread may read it for status and metrics.

use health::{Finding, Kind};
use kv::{Bounds, Jump, Store};
use protocol::history::HistoryStatus;
use protocol::{Index, LogTime};

use super::Atomic;
use crate::limits;

/// Two of these numbers may be from different moments.
#[derive(Debug, Default)]
pub(in crate::replica) struct PublishedHistory {
    is_on: Atomic<bool>,
    compacted: Atomic<Index>,
    revision: Atomic<Index>,
    changes: Atomic<u64>,
    bytes: Atomic<u64>,
    bytes_max: Atomic<u64>,
    /// See [`Bounds`].
    since: Atomic<u64>,
    is_trimmed: Atomic<bool>,
    /// The last jump of the leader's clock: its revision, and the seconds by which the clock went back, or 0.
    jump_revision: Atomic<Index>,
    jump_seconds: Atomic<u64>,
}

impl PublishedHistory {
    pub(in crate::replica) fn set(&self, store: &Store, bytes_max: u64) {
        let status = store.history_status();
        self.is_on.set(status.is_on);
        self.compacted.set(status.compacted);
        self.revision.set(status.revision);
        self.changes.set(status.changes);
        self.bytes.set(status.bytes);
        self.bytes_max.set(bytes_max);
        let bounds = store.history_bounds().unwrap_or_default();
        self.since.set(bounds.since.into());
        self.is_trimmed.set(bounds.is_trimmed);
        let jump = store.last_clock_jump();
        self.jump_revision.set(jump.map_or(Index(0), |jump| jump.revision));
        self.jump_seconds.set(jump.map_or(0, |Jump { from, to, .. }| (from - to).into()));
    }

    /// Returns the status at `log_time`, and whether the last compaction was due to a size limit.
    pub(in crate::replica) fn get(&self, log_time: LogTime) -> (HistoryStatus, bool) {
        let mut status = HistoryStatus::default();
        status.is_on = self.is_on.get();
        status.compacted = self.compacted.get();
        status.revision = self.revision.get();
        status.changes = self.changes.get();
        status.bytes = self.bytes.get();
        status.bytes_max = self.bytes_max.get();
        if status.is_on {
            status.seconds = Bounds { since: self.since.get() as u32, ..Bounds::default() }.seconds_at(log_time);
        }
        (status, self.is_trimmed.get())
    }

    #[inline]
    pub(in crate::replica) fn compacted(&self) -> Index {
        self.compacted.get()
    }

    /// Returns warnings if the size limit leaves little history, or if the history has wrong times.
    pub(in crate::replica) fn findings(&self, log_time: LogTime) -> impl Iterator<Item = Finding> {
        let (HistoryStatus { seconds, .. }, is_trimmed) = self.get(log_time);
        let short = (is_trimmed && seconds < limits::HISTORY_SHORT_SECONDS).then(|| {
            Finding::new(
                Kind::HistoryShort,
                format!("a size limit has cut the history, so it reaches back only {seconds} s"),
            )
        });
        let revision = self.jump_revision.get().0;
        let seconds = self.jump_seconds.get();
        let jump = (seconds > 0).then(|| {
            let text = format!(
                "the leader's clock went back by {seconds} s before revision {revision}, so some times in the \
                 history are wrong"
            );
            Finding::new(Kind::ClockJumped, text)
        });
        short.into_iter().chain(jump)
    }
}
