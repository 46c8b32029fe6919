//! The entries that a leader appends by itself, before or between the writes of clients.
//!
//! The log records a feature level before any entry that needs it (C-36), and the right time before any write (C-150).
//! Every part that appends entries therefore borrows Raft through an [`Appender`].
//!
//! Invariant: the entry with the time that this leader has appended last is in its log.

mod clock;
mod downtime;
mod expiry;
mod feature_level;
mod read_only;

use kv::Store;
use raft::Raft;

use self::clock::Clock;
use self::downtime::Downtime;
use self::expiry::ExpirySchedule;
use self::feature_level::Upgrade;
use super::formation::Formation;
use super::states::MemberStates;

pub use self::clock::as_of;

/// The rules for raising the feature level and for logging the time.
#[derive(Debug, Default)]
pub struct LogRules {
    /// The operator has forbidden the feature levels above the base (`cluster-level = hold`).
    is_level_held: bool,
    /// As a leader, this node appends no write, and lets nothing expire (C-314).
    is_read_only: bool,
    clock: Clock,
    downtime: Downtime,
    expiry: ExpirySchedule,
    upgrade: Upgrade,
}

/// Raft, borrowed together with what decides whether its log may take an entry.
pub struct Appender<'a> {
    pub raft: &'a mut Raft,
    pub store: &'a Store,
    pub formation: &'a Formation,
    pub states: &'a MemberStates,
    pub rules: &'a mut LogRules,
}

impl LogRules {
    #[inline]
    pub fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    pub fn set_read_only(&mut self, is_read_only: bool, raft: &mut Raft) {
        self.is_read_only = is_read_only;
        raft.stop_log_time(is_read_only);
    }

    pub fn set_level_held(&mut self, is_held: bool) {
        self.is_level_held = is_held;
    }

    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    pub fn clock_mut(&mut self) -> &mut Clock {
        &mut self.clock
    }
}

impl Appender<'_> {
    /// Whether this node is the leader, but has not yet applied everything that earlier leaders committed.
    #[inline]
    pub fn is_new_leader(&self) -> bool {
        self.raft.leads_from().is_some_and(|first| self.store.applied() < first)
    }

    /// Whether this node is the leader and has applied everything that earlier leaders committed.
    #[inline]
    pub fn has_applied_its_term(&self) -> bool {
        self.raft.leads_from().is_some_and(|first| self.store.applied() >= first)
    }
}
