//! The store's side of permissions: entries are authorised when they are applied (C-59).

use std::sync::Arc;

use protocol::command::Command;
use protocol::users::{Rights, UserAction, UserChange};
use protocol::{Entry, Index, SessionId, UserId};

use super::sessions::Origin;
use super::{Executed, Outcome, Store, Users};

impl Store {
    /// The users after the last entry that was executed, published or not.
    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// The users once these entries of the log are applied; none if they change nothing.
    pub fn foresee_users(&self, entries: &[Entry]) -> Option<Users> {
        self.users.foresee(entries.iter().filter(|entry| entry.header.id.index > self.applied()))
    }

    /// The result of a command that is refused for its user, or that changes users. None: it is executed as without users.
    #[inline(never)]
    pub(super) fn guard(&mut self, revision: Index, origin: Origin, command: &Command<'_>) -> Option<Executed> {
        // To its client, another user's session is one that has ended: it opens its own.
        if sabotage!(ForeignSessionUsed, self.sessions.is_foreign(origin), false) || !self.may_use_session(origin) {
            return Some(Executed { outcome: Outcome::SessionExpired, revision });
        }
        // A repeated write gets its first result, whatever the permissions are by now (C-24).
        if sabotage!(WriteNotAuthorised, !self.users.permit(origin.user, command, &self.sessions), false) {
            return Some(self.execute_once(revision, origin, |_, _| (Outcome::Denied, None)));
        }
        let Command::ChangeUsers(change) = command else { return None };
        Some(self.execute_once(revision, origin, |_, users| (change_users(users, revision, origin.user, change), None)))
    }

    /// Every use renews a session. Strangers share their id with the sessions from before the restriction, and a lease holds locks.
    fn may_use_session(&self, Origin { session, user, .. }: Origin) -> bool {
        session == SessionId(0)
            || self.users.may_somewhere(user, Rights::WRITE)
            || !self.users.is_unauthenticated(user) && self.expiries.owned_by(session).is_none()
    }
}

fn change_users(users: &mut Arc<Users>, revision: Index, by: UserId, change: &UserChange<'_>) -> Outcome {
    match users.changed(revision, by, change) {
        Ok(changed) => *users = Arc::new(changed),
        Err(refusal) => return refusal,
    }
    match change.action {
        UserAction::Add(_) => Outcome::Created,
        UserAction::Remove => Outcome::Removed,
        _ => Outcome::Updated,
    }
}
