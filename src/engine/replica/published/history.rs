//! The extent of the history, as any thread may read it for status and metrics.

use health::{Finding, Kind};
use kv::{Bounds, Jump, Store};
use protocol::history::HistoryStatus;
use protocol::{Index, LogTime};

use super::Words;
use crate::limits;

/// Two of these numbers may be from different moments.
#[derive(Debug, Default)]
pub(in crate::replica) struct PublishedHistory(Words<10>);

impl PublishedHistory {
    pub(in crate::replica) fn set(&self, store: &Store, bytes_max: u64) {
        let HistoryStatus { is_on, compacted, revision, changes, bytes, .. } = store.history_status();
        let Bounds { since, is_trimmed, .. } = store.history_bounds().unwrap_or_default();
        let jump = store.last_clock_jump().map(|Jump { revision, from, to }| [revision.0, (from - to).into()]);
        let [jump_revision, jump_seconds] = jump.unwrap_or_default();
        let numbers = [
            is_on.into(),
            compacted.0,
            revision.0,
            changes,
            bytes,
            bytes_max,
            since.into(),
            is_trimmed.into(),
            jump_revision,
            jump_seconds,
        ];
        self.0.set(numbers);
    }

    /// Returns the status at `log_time`, and whether the last compaction was due to a size limit.
    pub(in crate::replica) fn get(&self, log_time: LogTime) -> (HistoryStatus, bool) {
        let [is_on, compacted, revision, changes, bytes, bytes_max, since, is_trimmed, ..] = self.0.get();
        let mut status = HistoryStatus::default();
        status.is_on = is_on == 1;
        status.compacted = Index(compacted);
        status.revision = Index(revision);
        status.changes = changes;
        status.bytes = bytes;
        status.bytes_max = bytes_max;
        status.seconds = is_on * Bounds { since: since as u32, ..Bounds::default() }.seconds_at(log_time);
        (status, is_trimmed == 1)
    }

    #[inline]
    pub(in crate::replica) fn compacted(&self) -> Index {
        Index(self.0.at(1))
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
        let [.., revision, seconds] = self.0.get();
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
