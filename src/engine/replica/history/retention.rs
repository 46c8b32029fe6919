//! Finds the compactions that etcd's auto-compaction asks for (C-82).
//!
//! The compaction revision is always that of a change. It was the store revision at the start of the retention, so
//! every revision that a client has been given since then stays readable.

use base::time::{Span, Time};
use kv::{HistoryLimit, Store};
use protocol::{Index, LogTime};

/// etcd's interval in the mode `revision`. With few retained revisions, slow readers rely on compactions being rare.
const COUNT_INTERVAL: Span = Span::secs(300);
/// The bounds of the interval in the mode `periodic`, which is a tenth of the retention.
const AGE_INTERVAL_MS_MIN: u64 = 1_000;
const AGE_INTERVAL_MS_MAX: u64 = 360_000;
/// The revisions that are counted in one turn, and the pause after it. Each takes a binary search (C-84).
const COUNTED_PER_TURN: u64 = 1_024;
const COUNT_PAUSE: Span = Span::millis(1);

/// The part of the history that auto-compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    Age(Span),
    /// As in etcd, only the revisions that have changed a key count.
    Revisions(u64),
}

/// A leader's schedule of compactions.
#[derive(Debug)]
pub(super) struct AutoCompaction {
    pub(super) retention: Retention,
    /// The time at which [`AutoCompaction::poll`] has work.
    pub(super) next: Time,
    /// An unfinished count: the revision that it has reached, and the number of steps that it must still go back.
    count: Option<(Index, u64)>,
}

impl Retention {
    fn interval(self) -> Span {
        match self {
            Retention::Age(age) => Span::millis((age.as_millis() / 10).clamp(AGE_INTERVAL_MS_MIN, AGE_INTERVAL_MS_MAX)),
            Retention::Revisions(_) => COUNT_INTERVAL,
        }
    }
}

impl AutoCompaction {
    pub(super) fn new(now: Time, retention: Retention) -> AutoCompaction {
        AutoCompaction { retention, next: now + retention.interval(), count: None }
    }

    /// Returns the revision at which the history should be compacted now, if any.
    pub(super) fn poll(&mut self, now: Time, log_time: LogTime, store: &Store) -> Option<Index> {
        if now < self.next {
            return None;
        }
        let revision = match self.retention {
            Retention::Age(age) => {
                let since = LogTime(log_time.0.saturating_sub(age.as_millis()));
                store.last_change_before(store.compaction_to_keep(HistoryLimit::Since(since)))
            }
            Retention::Revisions(kept) => self.count_back(store, kept),
        };
        self.next = now + if self.count.is_some() { COUNT_PAUSE } else { self.retention.interval() };
        revision.filter(|revision| store.history_bounds().is_some_and(|bounds| *revision > bounds.compacted))
    }

    /// Goes back by `kept` revisions from the newest. Returns `None` if there are fewer, or the count is unfinished.
    fn count_back(&mut self, store: &Store, kept: u64) -> Option<Index> {
        let start = || (kept < store.history_size().changes).then(|| (store.history_status().revision, kept));
        let (from, left) = self.count.take().or_else(start)?;
        let steps = left.min(COUNTED_PER_TURN);
        let reached = (0..steps).try_fold(from, |revision, _| store.last_change_before(revision))?;
        self.count = (steps < left).then_some((reached, left - steps));
        self.count.is_none().then_some(reached)
    }
}

#[cfg(test)]
mod tests {
    use kv::sessions::Origin;
    use protocol::command::{Command, Operation};
    use protocol::history::HistoryAction;
    use protocol::transaction::{Step, TransactionBuilder};

    use super::*;

    #[test]
    fn only_revisions_with_changes_count_and_each_counts_once_c82() {
        let mut store = Store::new();
        let mut execute = |command: &Command<'_>| {
            let revision = store.applied().next();
            store.execute(revision, Origin::default(), command);
            store.publish(revision);
            revision
        };
        execute(&Command::History(HistoryAction::On));
        let mut builder = TransactionBuilder::default();
        for key in [b"a", b"b"] {
            assert!(builder.then(Step::change(Operation::Update { key, value: b"v" })));
        }
        let mut written = Vec::new();
        for _ in 0..1_500 {
            written.push(execute(&Command::Transaction(builder.transaction())));
            execute(&Command::RemoveEnded);
        }
        for kept in [1, 1_024, 1_025, 1_499, 1_500, 5_000] {
            let mut schedule = AutoCompaction::new(Time(0), Retention::Revisions(kept));
            assert_eq!(schedule.poll(Time(0), LogTime(0), &store), None, "it is not due yet");
            let found = (0..2).find_map(|_| schedule.poll(schedule.next, LogTime(0), &store));
            assert_eq!(found.as_ref(), written.iter().nth_back(kept as usize), "{kept}");
        }
    }
}
