//! The replica's side of permissions: writes that are kept out of the log, and the users by which connections are judged.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use protocol::command::{Command, Leases};
use protocol::users::Rights;
use protocol::{Index, Sequence, SessionId, UserId};

use super::effects::WriteResult;
use super::Replica;
use crate::kv::{Outcome, Users};
use crate::raft::Proposal;

/// The newest users that a node knows of. Logins, status and administration go by them; reads and writes go by the state.
#[derive(Clone, Debug, Default)]
pub struct KnownUsers {
    /// The table.
    pub users: Arc<Users>,
    /// The table includes changes that the log held at the start and that are not applied again yet (C-59). They may never be, so
    /// its ids must not reach the log.
    pub are_foreseen: bool,
    generation: u64,
}

/// [`KnownUsers`] for any thread.
#[derive(Debug, Default)]
pub struct PublishedUsers {
    /// Of `known`; the lock orders the rest.
    generation: AtomicU64,
    known: Mutex<KnownUsers>,
}

impl PublishedUsers {
    /// The users now.
    pub fn known(&self) -> KnownUsers {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Brings a copy up to date. Costs a comparison while nothing changes.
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
    /// At the start. The state is that of the last snapshot until a leader says what is committed, and may be from before `default`
    /// was restricted.
    pub(super) fn foresee_users(&mut self, logged: &[protocol::Entry]) {
        if let Some(users) = sabotage!(StartForgetsUsers, self.store.foresee_users(logged), None) {
            self.known_users = self.published.users.set(Arc::new(users), true);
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

    /// Refuses the write of a user without any permission before it takes room in the log. Only the log can tell whether a numbered
    /// write is the copy of an executed one: where its session is gone or foreign, the client is told that.
    #[inline]
    pub(super) fn screen(&self, proposal: &Proposal) -> Option<WriteResult> {
        let Proposal { user, session, sequence, .. } = *proposal;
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

    /// Whether the user may keep these leases. Their entry is shared by many users, so the leader decides; a lease's user never changes.
    pub(super) fn may_keep(&self, user: UserId, mut leases: Leases<'_>) -> bool {
        let (users, sessions) = (self.store.users(), self.store.sessions());
        let may_write = users.may_somewhere(user, Rights::WRITE) || !self.has_applied_its_term();
        users.are_initial() || may_write && leases.all(|lease| sessions.is_open_to(user, lease, Sequence(0)))
    }

    /// This node leads, and its state holds all that earlier leaders have committed.
    fn has_applied_its_term(&self) -> bool {
        self.raft().and_then(|raft| raft.leads_from()).is_some_and(|first| self.store.applied() >= first)
    }
}

#[cfg(test)]
mod tests {
    use protocol::format::Format;
    use protocol::users::{UserAction, UserChange};
    use protocol::{ClusterId, Entry, EntryKind, Position, Term};

    use super::*;
    use crate::kv::Store;
    use crate::raft::{self, TermRun};
    use crate::replica::{Recovered, Settings};
    use crate::time::Time;

    #[test]
    fn c59_a_node_that_restarts_knows_the_users_in_its_log() {
        let format = Format { cluster: ClusterId(1), members: Vec::new() };
        let (mut log, mut body) = (raft::Recovered::empty(&format), Vec::new());
        Command::ChangeUsers(UserChange { name: "app", action: UserAction::Add(None) }).encode(&mut body);
        let entry = Entry::after(&Position::origin(format.cluster), Term(1), EntryKind::Command, body);
        (log.last, log.hard_state.term) = (entry.header.position(), Term(1));
        log.runs.push(TermRun { term: Term(1), first: Index(1) });
        let recovered = Recovered { format: Some(format), log, snapshot: None, user_changes: vec![entry] };
        let replica = Replica::new(Time(0), Settings::for_tests(), recovered, Store::new());
        let known = replica.published.users.known();
        assert!(known.are_foreseen && known.users.named("app").is_some() && replica.store.users().are_initial());
    }

    #[cfg(debug_assertions)]
    #[test]
    fn sabotage_of_the_users_at_a_start_is_noticed() {
        crate::sabotage::must_fail(
            c59_a_node_that_restarts_knows_the_users_in_its_log,
            crate::sabotage::Bug::StartForgetsUsers,
        );
    }
}
