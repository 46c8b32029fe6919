//! The bounds of the history, and the commands that move them (C-80 to C-82). The versions themselves are kept by the skip list.

use protocol::history::{HistoryAction, HistoryStatus, EVERYTHING};
use protocol::watch::Happened;
use protocol::{Index, LogTime};

use super::operations::Applying;
use super::{digest, Found, Outcome, Refusal, Store};

/// Where the history begins. This is part of the replicated state while history is on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// The compaction revision. It is below `enabled_at` only if the store was empty then, and the revisions in between read as empty.
    pub compacted: Index,
    /// The revision of the entry that turned history on.
    pub enabled_at: Index,
    /// The log time in seconds of the newest discarded change, or else of the entry that turned history on.
    pub since: u32,
    /// The last compaction was due to a size limit.
    pub is_trimmed: bool,
}

/// One change in the history, as a snapshot stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyChange<'a> {
    pub key: &'a [u8],
    pub what: Happened<'a>,
    /// The expiry of a written value.
    pub ends: protocol::transaction::Expiry,
    /// The value that the change replaces, if that value was written before the history begins.
    pub base: Option<Found<'a>>,
    /// The log time of the change, in seconds.
    pub seconds: u32,
}

/// The size of the history. Each change counts with its key, the larger of its old and new value, and a fixed overhead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistorySize {
    pub changes: u64,
    pub bytes: u64,
    /// The bytes of compacted changes that are not freed yet.
    pub unfreed_bytes: u64,
}

impl Bounds {
    /// The first revision whose changes are in the history.
    pub fn first(&self) -> Index {
        self.compacted.max(self.enabled_at)
    }

    /// The bounds of a history that begins anew at `revision`, so that all earlier revisions are compacted.
    pub fn restarted_at(self, revision: Index, log_time: LogTime) -> Bounds {
        let restarted =
            Bounds { compacted: revision, enabled_at: revision, since: seconds(log_time), is_trimmed: false };
        sabotage!(RestoreKeepsBounds, restarted, self)
    }

    /// How far back the history reaches at `log_time`, in seconds.
    pub fn seconds_at(&self, log_time: LogTime) -> u64 {
        seconds(log_time).saturating_sub(self.since).into()
    }

    pub(super) fn hash(&self) -> u64 {
        digest::hash([self.compacted.0, self.enabled_at.0, self.since.into(), self.is_trimmed.into()])
    }
}

pub(super) fn seconds(log_time: LogTime) -> u32 {
    (log_time.0 / 1_000).try_into().unwrap_or(u32::MAX)
}

impl Applying<'_> {
    pub(super) fn change_history(&mut self, action: HistoryAction, is_empty: bool) -> Outcome {
        let revision = self.revision;
        let bounds = match (action, self.list.log().bounds()) {
            (HistoryAction::On, None) => {
                let compacted = if is_empty { Index(0) } else { revision };
                Some(Bounds { compacted, enabled_at: revision, since: seconds(self.log_time), is_trimmed: false })
            }
            (HistoryAction::Off, Some(_)) => None,
            (HistoryAction::Compact(_) | HistoryAction::Trim(_), None) => {
                return Outcome::HistoryRefused(Refusal::HistoryOff)
            }
            (HistoryAction::Compact(to) | HistoryAction::Trim(to), Some(bounds)) => {
                let compacted = if to == EVERYTHING { revision } else { to };
                if compacted <= bounds.compacted {
                    return sabotage!(
                        CompactionGoesBack,
                        Outcome::HistoryRefused(Refusal::Compacted),
                        Outcome::Updated
                    );
                } else if compacted > revision {
                    return Outcome::HistoryRefused(Refusal::FutureRevision);
                }
                let since = self.list.log().seconds_before(compacted).unwrap_or(bounds.since);
                Some(Bounds { compacted, since, is_trimmed: matches!(action, HistoryAction::Trim(_)), ..bounds })
            }
            _ => return Outcome::Updated,
        };
        self.list.set_bounds(revision, bounds);
        Outcome::Updated
    }
}

impl Store {
    /// The bounds of the history after the last executed entry, or `None` if history is off.
    pub fn history_bounds(&self) -> Option<Bounds> {
        self.list.log().bounds()
    }

    pub fn history_size(&self) -> HistorySize {
        self.list.log().size()
    }

    /// The extent of the history, without the fields that depend on a node's settings and clock.
    pub fn history_status(&self) -> HistoryStatus {
        let mut status = HistoryStatus::default();
        if let Some(bounds) = self.history_bounds() {
            let HistorySize { changes, bytes, .. } = self.history_size();
            (status.is_on, status.compacted, status.changes, status.bytes) = (true, bounds.compacted, changes, bytes);
            status.revision = self.list.log().last_revision().unwrap_or(bounds.first());
        }
        status
    }

    /// The lowest compaction revision that leaves at most `bytes` of history. It is above the applied index if even the newest revision is too large.
    pub fn compaction_to_keep(&self, bytes: u64) -> Index {
        self.list.log().first_revision_within(bytes).unwrap_or(self.applied().next())
    }

    /// Advances a restored state to the revision at which the log of its new cluster begins. The history begins there too (C-80).
    pub fn begin_at(&mut self, revision: Index, log_time: LogTime) {
        if revision > self.applied() {
            if let Some(bounds) = self.history_bounds() {
                self.list.set_bounds(revision, Some(bounds.restarted_at(revision, log_time)));
            }
            self.publish(revision);
        }
    }
}
