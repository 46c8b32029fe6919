//! Executes the commands of committed entries.
//!
//! One entry can change any number of keys (C-85). Such an entry is executed in slices, between which the raft thread attends to its peers. All
//! slices write at the entry's revision, which is published only after the last one.

use std::sync::Arc;

use protocol::command::Command;
use protocol::configuration::RECORDED_LEVEL;
use protocol::history::HISTORY_LEVEL;
use protocol::transaction::{LARGE_LEVEL, Transaction, Ttl};
use protocol::{Index, LogTime, SessionId};

use super::cost::Grant;
use super::operations::{Applying, TtlRules};
use super::sessions::{Lease, Origin};
use super::transaction::{self, Progress};
use super::{Executed, Outcome, Reply, Store, Users};

/// The remaining work of a partly applied entry.
pub(super) enum Unfinished {
    Transaction(Progress),
    /// The command has this reply, but some keys of the leases that it closed are not removed yet.
    Closing(Reply),
    /// The leases that follow this one in the order of expiry are not extended yet.
    Extending((LogTime, SessionId)),
}

impl Store {
    /// Executes the command of the entry at `revision`, which must be above the published revision.
    ///
    /// Sessions that have expired by the entry's log time are removed first. If the command's session already has a result for it,
    /// that result is returned and nothing is executed (C-24). Readers see the writes once [`Store::publish`] is called with the
    /// revision. A transaction's step results are available from [`Store::take_results`].
    ///
    /// Returns `None` if the entry is only partly applied. The caller then publishes the previous revision, and later calls this method again
    /// with the same arguments.
    #[inline]
    pub fn execute_slice(&mut self, revision: Index, origin: Origin, command: &Command<'_>) -> Option<Reply> {
        let reply = match (self.unfinished.take().map(|unfinished| *unfinished), command) {
            (None, _) => self.begin(revision, origin, command)?,
            (Some(Unfinished::Closing(reply)), _) => reply,
            (Some(Unfinished::Transaction(progress)), Command::Transaction(transaction)) => {
                self.continue_transaction(revision, origin, transaction, progress)?
            }
            (Some(_), _) => unreachable!("an entry is continued with its own command"),
        };
        let reply =
            if self.expiries.is_closing() { self.remove_closed(revision, origin.log_time, reply)? } else { reply };
        if self.stamps.is_due(origin) {
            self.stamp(revision, origin, command);
        }
        Some(reply)
    }

    /// Executes a slice of the first entry of a leader that has replaced a failed one. It extends the named leases,
    /// because their holders may need some time to find that leader (C-87).
    pub fn extend_leases(&mut self, log_time: LogTime) {
        if self.level < RECORDED_LEVEL {
            return;
        }
        self.keys_before_entry = self.keys;
        let after = match self.unfinished.take().map(|unfinished| *unfinished) {
            None => (log_time, SessionId(0)),
            Some(Unfinished::Extending(after)) => after,
            Some(_) => unreachable!("an entry is continued with its own command"),
        };
        if let Some(last) = self.sessions.extend_leases(log_time, after, &mut self.allowance) {
            self.pause(Unfinished::Extending(last));
        }
    }

    /// Like [`Store::execute_slice`], but executes the whole entry.
    pub fn execute(&mut self, revision: Index, origin: Origin, command: &Command<'_>) -> Reply {
        loop {
            if let Some(reply) = self.execute_slice(revision, origin, command) {
                return reply;
            }
            self.allowance = self.slice_keys;
            self.grant = Grant::default();
        }
    }

    /// Whether an entry is partly applied. The keys, sessions and digest then belong to no revision.
    pub fn is_unfinished(&self) -> bool {
        self.unfinished.is_some()
    }

    /// Sets the number of keys per slice, so that tests can pause entries that change few keys.
    pub fn set_slice_keys(&mut self, keys: u64) {
        assert!(keys > 0, "a slice must make progress");
        (self.slice_keys, self.allowance) = (keys, keys);
    }

    fn begin(&mut self, revision: Index, origin: Origin, command: &Command<'_>) -> Option<Reply> {
        self.results = None;
        self.keys_before_entry = self.keys;
        self.sessions.expire(origin.log_time);
        if self.sessions.is_overdue_lease(origin.session, origin.log_time) {
            self.expire_lease(origin.session);
        }
        if (!self.users.are_initial() || Users::are_changed_by(command))
            && let Some(executed) = self.guard(revision, origin, command)
        {
            return Some(Reply::Executed(executed));
        }
        let outcome = match command {
            Command::OpenSession | Command::OfferSession => self.sessions.open(revision, origin, None, self.level),
            Command::OpenLease { ttl_ms } => self.open_lease(revision, origin, *ttl_ms, 0),
            Command::OpenNamedLease { name, .. } if self.expiries.named_expiry(Ttl::Named(*name)).is_some() => {
                Outcome::Exists
            }
            Command::OpenNamedLease { name, ttl_ms } => self.open_lease(revision, origin, *ttl_ms, *name),
            Command::CloseSession => {
                self.expiries.close(origin.session);
                self.sessions.close(origin.session)
            }
            Command::RemoveEnded => {
                self.set_clock(revision, origin);
                self.remove_expired(revision, origin.log_time)
            }
            Command::CountDowntime { total_ms } => {
                self.undated_downtime_ms += total_ms.saturating_sub(self.downtime_ms);
                self.downtime_ms = self.downtime_ms.max(*total_ms);
                Outcome::Ended
            }
            Command::KeepLeases(leases) => {
                let kept = leases.map(|lease| u8::from(self.sessions.keep_lease(lease, origin.log_time)));
                self.results = Some(kept.collect());
                Outcome::SessionKept
            }
            Command::CloseLease { lease } if self.expiries.owned_by(*lease).is_none() => Outcome::SessionExpired,
            Command::CloseLease { lease } => {
                self.expiries.close(*lease);
                self.sessions.close(*lease)
            }
            Command::KeepAlive => self.sessions.keep(origin),
            Command::QueryOutcome { session, sequence } => {
                let asked = Origin { session: *session, sequence: *sequence, ..origin };
                return Some(Reply::Fate(self.sessions.query(asked, revision)));
            }
            Command::History(action) => {
                let is_empty = self.keys == 0;
                self.level = self.level.max(HISTORY_LEVEL);
                let change = |keys: &mut Applying<'_>, _: &mut _| (keys.change_history(*action, is_empty), None);
                let executed = self.execute_once(revision, origin, change);
                self.trim_stamps();
                return Some(Reply::Executed(executed));
            }
            Command::Transaction(transaction) if self.sessions.is_new(origin, revision) => {
                if transaction.is_large() {
                    self.level = self.level.max(LARGE_LEVEL);
                    self.has_large = self.level >= crate::LARGE_RECORDED_LEVEL;
                } else if transaction.is_extended() {
                    self.level = self.level.max(HISTORY_LEVEL);
                }
                return self.continue_transaction(revision, origin, transaction, Progress::default());
            }
            _ => return Some(Reply::Executed(self.execute_once(revision, origin, |keys, _| keys.execute(command)))),
        };
        Some(Reply::Executed(Executed { outcome, revision }))
    }

    /// Executes the next slice of a transaction. Its result is stored in its session only after the last slice.
    fn continue_transaction(
        &mut self,
        revision: Index,
        origin: Origin,
        transaction: &Transaction<'_>,
        mut progress: Progress,
    ) -> Option<Reply> {
        let rules = self.ttl_rules(origin.log_time);
        let mut applying = Applying::new(&mut self.list, &mut self.expiries, revision, rules);
        let result = applying.transaction(transaction, &mut progress, &mut self.allowance, &mut self.grant);
        let keys = applying.keys;
        self.count(keys);
        let Ok(result) = result else { return self.pause(Unfinished::Transaction(progress)) };
        Some(Reply::Executed(self.execute_once(revision, origin, |_, _| result)))
    }

    /// Removes the next keys of the leases that this entry has closed. Returns the entry's `reply` once none are left.
    fn remove_closed(&mut self, revision: Index, log_time: LogTime, reply: Reply) -> Option<Reply> {
        let rules = self.ttl_rules(log_time);
        let removed = Applying::new(&mut self.list, &mut self.expiries, revision, rules).remove_closed(self.allowance);
        (self.keys, self.allowance) = (self.keys - removed, self.allowance - removed);
        if self.expiries.is_closing() {
            return self.pause(Unfinished::Closing(reply));
        }
        Some(reply)
    }

    #[inline]
    fn ttl_rules(&self, log_time: LogTime) -> TtlRules {
        TtlRules { clock: self.clock(log_time), level: self.level }
    }

    fn pause(&mut self, unfinished: Unfinished) -> Option<Reply> {
        base::mark!("kv: entry paused");
        self.unfinished = Some(Box::new(unfinished));
        None
    }

    fn open_lease(&mut self, revision: Index, origin: Origin, ttl_ms: u64, name: u64) -> Outcome {
        let outcome = self.sessions.open(revision, origin, Some(Lease::new(ttl_ms, name)), self.level);
        if outcome != Outcome::SessionsFull {
            self.expiries.open(SessionId(revision.0), name);
            if name != 0 {
                self.level = self.level.max(HISTORY_LEVEL);
            }
        }
        outcome
    }

    /// Applies a command's operations at log time 0, without a session. Panics if the command has no operations.
    pub fn apply(&mut self, revision: Index, command: &Command<'_>) -> Outcome {
        self.execute_once(revision, Origin::default(), |keys, _| keys.execute(command)).outcome
    }

    fn count(&mut self, keys: i64) {
        self.keys = self.keys.checked_add_signed(keys).expect("only keys that exist are removed");
    }

    /// Applies several commands at one revision.
    #[cfg(test)]
    pub fn apply_all(&mut self, revision: Index, commands: &[Command<'_>], outcomes: &mut Vec<Outcome>) {
        outcomes.extend(commands.iter().map(|command| self.apply(revision, command)));
    }

    /// Removes expired keys and leases in deadline order, up to the limit for one entry (C-50).
    fn remove_expired(&mut self, revision: Index, log_time: LogTime) -> Outcome {
        let rules = self.ttl_rules(log_time);
        let mut applying = Applying::new(&mut self.list, &mut self.expiries, revision, rules);
        let mut left = crate::limits::KEYS_EXPIRED_PER_ENTRY - applying.remove_expired();
        let keys = applying.keys;
        self.count(keys);
        while let Some(lease) = self.sessions.overdue_lease(log_time) {
            // All keys of a lease are removed at one revision (C-52). A lease with more keys than the limit gets an entry of its own.
            let owned = self.expiries.owned_by(lease).unwrap_or(0).clamp(1, crate::limits::KEYS_EXPIRED_PER_ENTRY);
            if owned > left {
                break;
            }
            left -= owned;
            self.expire_lease(lease);
        }
        Outcome::Ended
    }

    /// Closes a lease that was not renewed in time.
    fn expire_lease(&mut self, lease: SessionId) {
        self.expiries.close(lease);
        self.sessions.expire_lease(lease);
    }

    /// Runs `execute` to change keys or users. For a retried write, returns the result stored in its session instead.
    #[inline]
    pub(super) fn execute_once(
        &mut self,
        revision: Index,
        origin: Origin,
        execute: impl FnOnce(&mut Applying<'_>, &mut Arc<Users>) -> (Outcome, Option<transaction::Results>),
    ) -> Executed {
        let rules = self.ttl_rules(origin.log_time);
        let mut applying = Applying::new(&mut self.list, &mut self.expiries, revision, rules);
        let executed;
        (executed, self.results) =
            self.sessions.execute_once(origin, revision, || execute(&mut applying, &mut self.users));
        let keys = applying.keys;
        self.count(keys);
        executed
    }
}
