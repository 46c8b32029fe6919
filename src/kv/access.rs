//! Permission checks in the store. Entries are authorised when they are applied (C-59).

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::command::Command;
use protocol::configuration::RECORDED_LEVEL;
use protocol::users::Rights;
use protocol::{Index, SessionId, UserId};

use super::operations::Applying;
use super::sessions::Origin;
use super::{Executed, Outcome, Store, Users};

impl Store {
    /// The user table after the last executed entry, whether or not that entry is published.
    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// Whether the command would now be refused for a reason that depends on its user.
    pub fn refuses_user(&self, origin: Origin, command: &Command<'_>) -> bool {
        self.sessions.is_foreign(origin) || !self.may_use_session(origin) || !self.permits(origin, command)
    }

    fn permits(&self, origin: Origin, command: &Command<'_>) -> bool {
        self.users.permit(origin.user, command, &self.sessions, self.level)
            && self.may_use_named_leases(origin, command)
    }

    /// Handles a command that its user may not run, or that changes users. Returns `None` if the command should be executed normally.
    #[inline(never)]
    pub(super) fn guard(&mut self, revision: Index, origin: Origin, command: &Command<'_>) -> Option<Executed> {
        // Another user's session is reported as expired, so that the client opens its own.
        if self.sessions.is_foreign(origin) || !self.may_use_session(origin) {
            return Some(Executed { outcome: Outcome::SessionExpired, revision });
        }
        // A retried write gets its original result, even if permissions have changed since (C-24).
        if !self.permits(origin, command) {
            return Some(self.execute_once(revision, origin, |_, _| (Outcome::Denied, None)));
        }
        let change = |_: &mut Applying<'_>, users: &mut _| (change_users(users, revision, origin, command), None);
        Users::are_changed_by(command).then(|| {
            // The stamps need the names of their authors, and this entry may remove one.
            self.share_stamps();
            self.execute_once(revision, origin, change)
        })
    }

    /// Whether the user may write all keys of the named leases that the command closes or attaches keys to. Such a lease
    /// belongs to no user, and a foreign key on it would keep its holder from closing it (C-87).
    fn may_use_named_leases(&self, Origin { session, user, .. }: Origin, command: &Command<'_>) -> bool {
        match *command {
            Command::CloseLease { lease } => self.has_right_on_keys(user, Rights::WRITE, lease),
            Command::CloseSession => self.has_right_on_keys(user, Rights::WRITE, session),
            Command::Transaction(_) if self.level >= RECORDED_LEVEL => {
                let named = command.accesses().filter_map(|access| self.expiries.named_expiry(access.ttl)?.lease());
                named
                    .collect::<BTreeSet<_>>()
                    .into_iter()
                    .all(|lease| self.has_right_on_keys(user, Rights::WRITE, lease))
            }
            _ => true,
        }
    }

    /// Whether the user has `right` on all keys of a named lease. This holds for any other lease. A lease can have any
    /// number of keys, so this looks at only one key in each of the user's permissions.
    pub fn has_right_on_keys(&self, user: UserId, right: Rights, lease: SessionId) -> bool {
        let mut from: &[u8] = &[];
        while let Some(key) = self.expiries.keys_of_named(lease, from).next() {
            match self.users.permitted_until(user, right, key) {
                None => return false,
                Some([]) => return true,
                Some(end) => from = end,
            }
        }
        true
    }

    /// Whether the user has the permissions to use the session. Any use renews a session, and so could keep a lease's locks held. The owner
    /// check alone would not stop unauthenticated clients: they have the same user id as sessions opened before access was restricted.
    fn may_use_session(&self, Origin { session, user, .. }: Origin) -> bool {
        session == SessionId(0)
            || self.users.may_somewhere(user, Rights::WRITE)
            || !self.users.is_unauthenticated(user) && self.expiries.owned_by(session).is_none()
    }
}

fn change_users(users: &mut Arc<Users>, revision: Index, origin: Origin, command: &Command<'_>) -> Outcome {
    match users.changed((revision, origin.log_time), origin.user, command) {
        Ok((changed, outcome)) => {
            *users = Arc::new(changed);
            outcome
        }
        Err(refusal) => refusal,
    }
}
