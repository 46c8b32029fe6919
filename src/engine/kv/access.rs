//! Permission checks in the store. Entries are authorised when they are applied (C-59).

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::command::Command;
use protocol::configuration::RECORDED_LEVEL;
use protocol::users::{Rights, UserAction, UserChange};
use protocol::{Entry, Index, SessionId, UserId};

use super::sessions::Origin;
use super::{Executed, Outcome, Store, Users};

impl Store {
    /// The user table after the last executed entry, whether or not that entry is published.
    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// Predicts the user table after these log entries are applied. Returns `None` if they do not change it.
    pub fn predict_users(&self, entries: &[Entry]) -> Option<Users> {
        self.users.predict(entries.iter().filter(|entry| entry.header.id.index > self.applied()))
    }

    /// Handles a command that its user may not run, or that changes users. Returns `None` if the command should be executed normally.
    #[inline(never)]
    pub(super) fn guard(&mut self, revision: Index, origin: Origin, command: &Command<'_>) -> Option<Executed> {
        // Another user's session is reported as expired, so that the client opens its own.
        if sabotage!(ForeignSessionUsed, self.sessions.is_foreign(origin), false) || !self.may_use_session(origin) {
            return Some(Executed { outcome: Outcome::SessionExpired, revision });
        }
        // A retried write gets its original result, even if permissions have changed since (C-24).
        if sabotage!(
            WriteNotAuthorised,
            !self.users.permit(origin.user, command, &self.sessions) || !self.may_use_named_leases(origin, command),
            false
        ) {
            return Some(self.execute_once(revision, origin, |_, _| (Outcome::Denied, None)));
        }
        let Command::ChangeUsers(change) = command else { return None };
        Some(self.execute_once(revision, origin, |_, users| (change_users(users, revision, origin, change), None)))
    }

    /// Whether the user may write all keys of the named leases that the command closes or attaches keys to. Such a lease
    /// belongs to no user, and a foreign key on it would keep its holder from closing it (C-87).
    fn may_use_named_leases(&self, Origin { session, user, .. }: Origin, command: &Command<'_>) -> bool {
        match *command {
            Command::CloseLease { lease } => self.may_write_keys_of(user, lease),
            Command::CloseSession => self.may_write_keys_of(user, session),
            Command::Transaction(_) if self.level >= RECORDED_LEVEL => {
                let named = command.accesses().filter_map(|access| self.expiries.named_expiry(access.ttl)?.lease());
                named.collect::<BTreeSet<_>>().into_iter().all(|lease| self.may_write_keys_of(user, lease))
            }
            _ => true,
        }
    }

    fn may_write_keys_of(&self, user: UserId, lease: SessionId) -> bool {
        let keys = || self.expiries.keys_of_named(lease, b"");
        let Some((first, last)) = keys().next().zip(keys().next_back()) else { return true };
        self.users.may_range(user, Rights::WRITE, first, &[last, b"\0"].concat())
            || keys().all(|key| self.users.may(user, Rights::WRITE, key))
    }

    /// Whether the user has the permissions to use the session. Any use renews a session, and so could keep a lease's locks held. The owner
    /// check alone would not stop unauthenticated clients: they have the same user id as sessions opened before access was restricted.
    fn may_use_session(&self, Origin { session, user, .. }: Origin) -> bool {
        session == SessionId(0)
            || self.users.may_somewhere(user, Rights::WRITE)
            || !self.users.is_unauthenticated(user) && self.expiries.owned_by(session).is_none()
    }
}

fn change_users(users: &mut Arc<Users>, revision: Index, origin: Origin, change: &UserChange<'_>) -> Outcome {
    match users.changed((revision, origin.log_time), origin.user, change) {
        Ok(changed) => *users = Arc::new(changed),
        Err(refusal) => return refusal,
    }
    match change.action {
        UserAction::Add(_) => Outcome::Created,
        UserAction::Remove => Outcome::Removed,
        _ => Outcome::Updated,
    }
}
