//! Access control in the replica: keeps unauthorised writes out of the log, and publishes the user table for checking connections.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use kv::{Outcome, Users};
use protocol::command::{Command, Leases};
use protocol::users::Rights;
use protocol::{EntryId, Index, Sequence, SessionId, UserId};
use raft::Proposal;

use super::effects::WriteResult;
use super::Replica;

/// The newest user table that a node knows. Logins, status and administration use this table; reads and writes use the state machine's.
#[derive(Clone, Debug, Default)]
pub struct KnownUsers {
    pub users: Arc<Users>,
    /// The table includes changes that were in the log at startup and have not been applied since. Those changes may never be
    /// applied, so user ids from this table must not be written to the log (C-59).
    pub are_foreseen: bool,
    generation: u64,
}

/// [`KnownUsers`], shared with all threads.
#[derive(Debug, Default)]
pub struct PublishedUsers {
    /// The generation of `known`. The lock provides the memory ordering.
    generation: AtomicU64,
    known: Mutex<KnownUsers>,
}

impl PublishedUsers {
    pub fn known(&self) -> KnownUsers {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Updates the caller's copy of the user table. Costs only one comparison if the table has not changed.
    #[inline]
    pub fn refresh(&self, copy: &mut KnownUsers) {
        if self.generation.load(Ordering::Relaxed) != copy.generation {
            *copy = self.known();
        }
    }

    /// Publishes the users, and returns a copy that is up to date.
    pub fn set(&self, users: Arc<Users>, are_foreseen: bool) -> KnownUsers {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        *known = KnownUsers { users, are_foreseen, generation: known.generation + 1 };
        self.generation.store(known.generation, Ordering::Relaxed);
        known.clone()
    }
}

impl Replica {
    /// Publishes the user table at startup, including changes that are logged but not applied yet. The state machine holds only the last
    /// snapshot until a leader reports the commit index. In that snapshot, the user `default` may have permissions that were since revoked.
    pub(super) fn predict_users(&mut self, predicted: Option<Arc<Users>>) {
        if let Some(users) = predicted {
            self.known_users = self.published.users.set(users, true);
        }
        self.publish_users();
    }

    pub(super) fn publish_users(&mut self) {
        let KnownUsers { users, are_foreseen, .. } = &self.known_users;
        let is_outdated = match self.raft() {
            Some(raft) if *are_foreseen => self.store.applied() >= users.revision().min(raft.last().index),
            _ => !Arc::ptr_eq(users, self.store.users()),
        };
        if is_outdated {
            self.known_users = self.published.users.set(Arc::clone(self.store.users()), false);
        }
    }

    /// Refuses a write from a user who has no permissions at all, before the write uses log space. A write in the user's own session is let
    /// through: it may be a retry of an executed write, and that is detected only when its entry is applied. If the session is gone or belongs
    /// to another user, the reply is "session expired".
    #[inline]
    pub(super) fn screen(&self, proposal: &Proposal) -> Option<WriteResult> {
        let Proposal { user, session, sequence, .. } = *proposal;
        if self.store.users().is_restricted() && self.would_renew_foreign_lease(user, session) {
            return Some(WriteResult::Done(Outcome::SessionExpired, Index(0)));
        }
        if self.store.users().may_somewhere(user, Rights::ALL) || !self.has_applied_its_term() {
            return None;
        }
        let is_own = |session, sequence| {
            user != UserId::ANONYMOUS && self.store.sessions().owner(session, sequence) == Some(user)
        };
        let outcome = match Command::decode(&proposal.body) {
            _ if session != SessionId(0) => (!is_own(session, sequence)).then_some(Outcome::SessionExpired),
            Ok(Command::QueryOutcome { session, sequence }) if is_own(session, sequence) => None,
            _ => Some(Outcome::Denied),
        };
        outcome.map(|outcome| WriteResult::Done(outcome, Index(0)))
    }

    /// Whether a command in this session would renew a named lease whose keys the user may not write (C-87). Only a
    /// client without a login can use such a lease as its session.
    fn would_renew_foreign_lease(&self, user: UserId, session: SessionId) -> bool {
        user == UserId::ANONYMOUS
            && self.has_applied_its_term()
            && !self.store.has_right_on_keys(user, Rights::WRITE, session)
    }

    /// Whether the user may renew these leases. One renewal entry carries the requests of many users, so the leader checks each request before
    /// appending the entry. The early check is safe because a lease's user never changes.
    pub(super) fn may_renew_leases(&self, user: UserId, mut leases: Leases<'_>) -> bool {
        let (users, sessions) = (self.store.users(), self.store.sessions());
        let is_writer = users.may_somewhere(user, Rights::WRITE);
        let is_logged_in = users.account(user).is_some();
        let is_unnamed = |lease| sessions.owner(lease, Sequence(0)).is_some() && !sessions.is_named_lease(lease);
        // Only its keys guard a named lease, so any user may hold one without keys (C-87).
        let may_renew = |lease| {
            (is_writer || !is_unnamed(lease))
                && self.store.has_right_on_keys(user, Rights::WRITE, lease)
                && sessions.is_open_to(user, lease, Sequence(0))
        };
        users.are_initial() || (is_writer || is_logged_in) && leases.all(may_renew)
    }

    /// Whether the write must wait because it renews a lease. Only the leader checks the permission for that, so it
    /// must first know the users and keys that earlier leaders have committed (C-87).
    #[inline]
    pub(super) fn must_wait_for_permissions(&self, proposal: &Proposal) -> bool {
        let Proposal { user, session, .. } = *proposal;
        if Command::keeps_leases(&proposal.body) {
            return self.is_new_leader();
        }
        let may_be_foreign = || self.known_users.users.is_restricted() || self.store.sessions().is_named_lease(session);
        session != SessionId(0) && user == UserId::ANONYMOUS && self.is_new_leader() && may_be_foreign()
    }

    /// Whether this leader has applied every entry of its log that may change a password. Its users then have the
    /// passwords that hold for its next entry (C-62).
    pub(super) fn knows_passwords(&self) -> bool {
        let term = self.raft().map(|raft| raft.term());
        let is_pending = |change: EntryId| Some(change.term) == term && change.index > self.store.applied();
        self.has_applied_its_term() && !self.password_change.is_some_and(is_pending)
    }

    /// Whether this node is the leader, but has not yet applied everything that earlier leaders committed.
    pub(super) fn is_new_leader(&self) -> bool {
        self.raft().and_then(|raft| raft.leads_from()).is_some_and(|first| self.store.applied() < first)
    }

    /// Whether this node is the leader and has applied everything that earlier leaders committed.
    fn has_applied_its_term(&self) -> bool {
        self.raft().and_then(|raft| raft.leads_from()).is_some_and(|first| self.store.applied() >= first)
    }
}

#[cfg(test)]
mod tests {
    use base::time::Time;
    use kv::{Prediction, Store};
    use protocol::format::ClusterIdentity;
    use protocol::users::{UserAction, UserChange};
    use protocol::{ClusterId, Entry, EntryKind, Position, Term};
    use raft::TermRun;

    use super::*;
    use crate::replica::{Recovered, Settings};

    #[test]
    fn a_node_that_restarts_knows_the_users_in_its_log_c59() {
        let identity = ClusterIdentity { cluster: ClusterId(1), members: Vec::new() };
        let (mut log, mut body) = (raft::Recovered::empty(&identity), Vec::new());
        Command::ChangeUsers(UserChange { name: "app", action: UserAction::Add(None) }).encode(&mut body);
        let entry = Entry::after(&Position::origin(identity.cluster), Term(1), EntryKind::Command, body);
        (log.last, log.hard_state.term) = (entry.header.position(), Term(1));
        log.runs.push(TermRun { term: Term(1), first: Index(1) });
        let mut prediction = Prediction::new(Arc::default());
        prediction.add(&entry);
        let predicted_users = Some(prediction.users().clone());
        let recovered = Recovered { identity: Some(identity), log, snapshot: None, predicted_users };
        let replica = Replica::new(Time(0), Settings::for_tests(), recovered, Store::new());
        let known = replica.published.users.known();
        assert!(
            known.are_foreseen && known.users.named("app").is_some() && replica.store.users().are_initial(),
            "C-59: the users in the log must be known before they are applied"
        );
    }
}
