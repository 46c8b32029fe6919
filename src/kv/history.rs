//! The bounds of the history, and the commands that move them (C-80 to C-82). The versions themselves are kept by the skip list.

use protocol::command::Command;
use protocol::history::{EVERYTHING, HistoryAction, HistoryStatus};
use protocol::transaction::{Action, Transaction};
use protocol::watch::Happened;
use protocol::{Index, LogTime};

use super::execute::Unfinished;
use super::operations::Applying;
use super::{Found, Outcome, Refusal, Store, digest, upper_bound};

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
    /// Set if the written value is still current, and is stored only with its key. The value in `what` is then empty.
    pub omitted: Option<OmittedValue>,
    /// The expiry of a written value.
    pub ends: protocol::transaction::Expiry,
    /// The value that the change replaces, if that value was written before the history begins.
    pub base: Option<Found<'a>>,
    /// The log time of the change, in seconds.
    pub seconds: u32,
}

/// The length of a value, and the hash by which the state digest knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OmittedValue {
    pub bytes: u32,
    pub hash: u32,
}

impl OmittedValue {
    /// The size of the two numbers in a snapshot.
    pub const BYTES: usize = 8;

    #[inline]
    pub(super) fn of(value: &[u8]) -> OmittedValue {
        let bytes = u32::try_from(value.len()).expect("limits.rs bounds a value");
        OmittedValue { bytes, hash: (super::digest::of_bytes(value) >> 32) as u32 }
    }
}

/// The size of the history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistorySize {
    pub changes: u64,
    /// Each change counts with its key, the larger of its old and new value, and a fixed overhead.
    pub bytes: u64,
    /// The bytes that compacting everything would free. A key that is removed and written again makes this a little too high.
    pub memory: u64,
    /// The approximate sum of the lengths of the changes' keys.
    pub key_bytes: u64,
}

/// A limit on the history.
#[derive(Clone, Copy, Debug)]
pub enum HistoryLimit {
    /// The most [`HistorySize::bytes`].
    Bytes(u64),
    /// The most [`HistorySize::memory`].
    Memory(u64),
    /// The most bytes by a measure that does not fall when a change is added.
    Measured(fn(HistorySize) -> u64, u64),
    /// The time of the oldest change.
    Since(LogTime),
}

impl Bounds {
    /// The first revision whose changes are in the history.
    pub fn first(&self) -> Index {
        self.compacted.max(self.enabled_at)
    }

    /// The bounds of a history that begins anew at `revision`, so that all earlier revisions are compacted.
    pub fn restarted_at(self, revision: Index, log_time: LogTime) -> Bounds {
        Bounds { compacted: revision, enabled_at: revision, since: seconds(log_time), is_trimmed: false }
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
        if action == HistoryAction::Off {
            self.list.forget(revision);
        }
        let own = self.list.log().bounds();
        let bounds = match (action, self.list.agreed.or(own)) {
            (HistoryAction::On, None) => {
                let compacted = if is_empty { Index(0) } else { revision };
                Some(Bounds {
                    compacted,
                    enabled_at: revision,
                    since: seconds(self.rules.clock.log_time),
                    is_trimmed: false,
                })
            }
            (HistoryAction::Off, Some(_)) => None,
            (HistoryAction::Compact(_) | HistoryAction::Trim(_), None) => {
                return Outcome::HistoryRefused(Refusal::HistoryOff);
            }
            (HistoryAction::Compact(to) | HistoryAction::Trim(to), Some(bounds)) => {
                let compacted = if to == EVERYTHING { revision } else { to };
                // This also holds for changes that a trim has discarded already.
                if matches!(action, HistoryAction::Compact(_)) && compacted <= revision {
                    self.list.forget(compacted);
                }
                if compacted <= bounds.compacted {
                    return Outcome::HistoryRefused(Refusal::Compacted);
                } else if compacted > revision {
                    return Outcome::HistoryRefused(Refusal::FutureRevision);
                }
                let own = own.expect("a node sheds only a history that is on");
                if compacted < own.compacted {
                    self.list.agreed = Some(Bounds { compacted, ..bounds });
                    return Outcome::Updated;
                }
                let since = self.list.log().seconds_before(compacted).unwrap_or(own.since);
                Some(Bounds { compacted, since, is_trimmed: matches!(action, HistoryAction::Trim(_)), ..bounds })
            }
            _ => return Outcome::Updated,
        };
        self.list.agreed = None;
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

    /// The lowest compaction revision that leaves the history within `limit`, or 0 if it is within the limit now. The revision is above the
    /// applied index if even the newest change is beyond the limit.
    pub fn compaction_to_keep(&self, limit: HistoryLimit) -> Index {
        let log = self.list.log();
        let first = log.first_revision_within(limit);
        match first == log.first_revision_within(HistoryLimit::Bytes(u64::MAX)) {
            true => Index(0),
            false => first.unwrap_or(self.applied().next()),
        }
    }

    /// The revision of the history's last change below `revision`.
    pub fn last_change_before(&self, revision: Index) -> Option<Index> {
        self.list.log().last_revision_up_to(Index(revision.0.checked_sub(1)?))
    }

    /// Compacts the history on this node alone, until it takes at most `memory` bytes or has only its last revision (C-99). Returns whether
    /// anything was compacted. Entries keep their results, unless they [need shed history](Store::needs_shed_history). Until the cluster
    /// has compacted as much, the digest differs from that of other nodes, and no snapshot may be taken.
    pub fn shed_history(&mut self, memory: u64) -> bool {
        let log = self.list.log();
        // A transaction that is still computing its results may be reading the past.
        let is_reading =
            matches!(self.unfinished.as_deref(), Some(Unfinished::Transaction(progress)) if !progress.has_plan());
        // The last revision stays, because it is the store revision (C-81).
        let (Some(own), Some(last), false) = (log.bounds(), log.last_revision_up_to(self.applied()), is_reading) else {
            return false;
        };
        let compacted = self.compaction_to_keep(HistoryLimit::Memory(memory)).min(last);
        let Some(since) = log.seconds_before(compacted) else { return false };
        base::mark!("kv: history shed");
        self.list.agreed.get_or_insert(own);
        self.list.set_bounds(self.applied(), Some(Bounds { compacted, since, is_trimmed: true, ..own }));
        self.trim_stamps();
        true
    }

    /// Whether this node has less history than the cluster, because it has [shed](Store::shed_history) some.
    #[inline]
    pub fn has_shed_history(&self) -> bool {
        self.list.agreed.is_some()
    }

    /// Whether the command may read keys at a revision that this node has shed, so that its result would differ from that on other nodes.
    pub fn needs_shed_history(&self, command: &Command<'_>) -> bool {
        let (Some(agreed), Some(own), Command::Transaction(transaction)) =
            (self.list.agreed, self.history_bounds(), command)
        else {
            return false;
        };
        reads_at(transaction, &(agreed.first()..own.compacted))
    }

    /// Advances a restored state to the revision at which the log of its new cluster begins. The history begins there too (C-80).
    pub fn begin_at(&mut self, revision: Index, log_time: LogTime) {
        if revision > self.applied() {
            if let Some(bounds) = self.history_bounds() {
                self.list.agreed = None;
                self.list.set_bounds(revision, Some(bounds.restarted_at(revision, log_time)));
            }
            self.replace_stamps(Default::default());
            self.publish(revision);
        }
    }
}

/// Whether any step of the transaction reads a range that is not empty at one of these revisions.
fn reads_at(transaction: &Transaction<'_>, revisions: &std::ops::Range<Index>) -> bool {
    transaction.then().chain(transaction.otherwise()).any(|step| match step.action {
        Action::Nested(nested) => reads_at(&nested, revisions),
        Action::ReadRange(read) => {
            revisions.contains(&read.revision) && upper_bound(read.to).is_none_or(|to| read.from < to)
        }
        _ => false,
    })
}
