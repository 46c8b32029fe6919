//! AUTH, and permission checks for reads. Writes are authorised when they are applied (C-59).

use kv::Users;
use protocol::reply::Reason;
use protocol::users::{DEFAULT_NAME, is_name};
use protocol::{RequestId, UserId};

use super::call::Call;
use super::errors::{self, Done, Halt};
use super::table::Command;
use super::{Context, Permit, Step};
use crate::resp::Arguments;
use engine::service::{Confirmation, Doubt, Identity, Keys};

/// The words of Redis, by which some libraries recognise this error.
const NO_PASSWORD: &str = "ERR AUTH <password> called without any password configured for the default user. \
                           Are you sure your configuration is correct?";

/// The state of the login attempt made by the command at the front of the read buffer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Login {
    #[default]
    None,
    Asked,
    Ended(Result<(), Reason>),
}

pub(super) fn auth(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    match (arguments.next(), arguments.next(), arguments.next()) {
        (Some(password), None, _) => call.log_in_as_default(password)?,
        (Some(name), Some(password), None) => call.log_in(name, password)?,
        _ => return Err(errors::SYNTAX),
    }
    call.ok()
}

fn default_has_password(users: &Users) -> bool {
    users.named(DEFAULT_NAME).is_some_and(|account| account.password.is_some())
}

impl Call<'_, '_> {
    /// Logs in with a password alone, which fails while `default` has none (C-74).
    fn log_in_as_default(&mut self, password: &[u8]) -> Done {
        let has_begun = self.client.login != Login::None;
        if !has_begun && !default_has_password(&self.turn.service.known_users().users) {
            // This node may not have applied the entry that sets the password.
            self.permitted()?;
            if !default_has_password(self.turn.pinned.users()) {
                return Err(Halt::failed(NO_PASSWORD));
            }
        }
        self.log_in(DEFAULT_NAME.as_bytes(), password)?;
        // The node may have learned only during the login that the password was removed.
        if self.turn.connection.caller.login() == Identity::NONE {
            return Err(Halt::failed(NO_PASSWORD));
        }
        Ok(())
    }

    /// Suspends the command until the password is verified, so that later commands in the same packet run as the new user (C-62).
    pub(super) fn log_in(&mut self, name: &[u8], password: &[u8]) -> Done {
        let name = std::str::from_utf8(name).ok().filter(|name| is_name(name));
        let Context { service, connection, .. } = self.turn;
        let wrong = || Halt::failed("WRONGPASS invalid username-password pair or user is disabled.");
        match (std::mem::replace(&mut self.client.login, Login::None), name) {
            (Login::Ended(Err(Reason::LoginFailed)), _) | (_, None) => Err(wrong()),
            (Login::Ended(result), _) => result.map_err(errors::not_executed),
            _ if !service.may_read(connection) => Err(Halt::Step(Step::Paused)),
            (_, Some(name)) => {
                service.log_in(connection, RequestId(0), name, password).map_err(|_| wrong())?;
                self.client.login = Login::Asked;
                Err(Halt::Step(Step::Waits))
            }
        }
    }

    #[inline]
    pub(super) fn must_log_in(&mut self) -> bool {
        self.turn.service.must_log_in(self.turn.connection)
    }

    pub(super) fn is_administrator(&mut self) -> bool {
        let users = &self.turn.service.known_users().users;
        users.is_admin(self.turn.connection.caller.user(users))
    }

    #[inline]
    pub(super) fn check_logged_in(&mut self) -> Done {
        let checked = self.turn.service.check_logged_in(self.turn.connection);
        checked.map_err(|_| Halt::refused("NOAUTH Authentication required."))
    }

    #[inline]
    pub(super) fn check_login(&mut self, command: &Command) -> Done {
        if !self.must_log_in() || ["auth", "hello", "quit", "reset"].contains(&command.name) {
            return Ok(());
        }
        self.check_logged_in()
    }

    /// Begins the judging of a command. See [`Call::end_judging`].
    #[inline]
    pub(super) fn begin_judging(&mut self) {
        let confirmation = match self.client.confirmation {
            Confirmation::None if self.client.permit == Permit::Granted => {
                Confirmation::Ended { has_permit: true, is_audited: false }
            }
            own => own,
        };
        self.turn.service.begin_judging(self.turn.connection, confirmation);
    }

    /// Suspends a command that `is_denied`, if this node's users may be out of date (C-394).
    #[inline]
    pub(super) fn end_judging(&mut self, is_denied: bool) -> Done {
        let Context { service, connection, .. } = self.turn;
        let ended = service.end_judging(connection, RequestId(0), &mut self.client.confirmation, is_denied);
        ended.map_err(|doubt| match doubt {
            Doubt::Waits => Halt::Step(Step::Waits),
            Doubt::Paused => Halt::Step(Step::Paused),
            Doubt::Unconfirmed(refusal) => errors::not_executed(refusal.reason()),
        })
    }

    /// Returns the user to record in the entry for the command in the scratch buffer. A node that has just started first
    /// obtains a read permit. That also confirms the login of a client that only writes (C-62).
    #[inline]
    pub(super) fn writer(&mut self) -> Done<UserId> {
        let Context { service, connection, .. } = self.turn;
        if let Some(user) = service.writer(connection).filter(|_| !connection.caller.login().is_unconfirmed()) {
            if service.check_anonymous_write(connection, user, &self.scratch.bytes).is_err() {
                self.end_judging(true)?;
            }
            return Ok(user);
        }
        self.permitted()?;
        Ok(self.turn.connection.caller.user(self.turn.pinned.users()))
    }

    /// Refuses the compiled command unless the user may read all of its keys.
    pub(super) fn check_reads(&mut self) -> Done {
        let users = self.turn.pinned.users();
        let caller = &mut self.turn.connection.caller;
        let mut may_read = |keys| caller.may_read(users, keys);
        if may_read(Keys::ALL) {
            return Ok(());
        }
        let mut keys = self.scratch.program.instructions().map(|one| Keys::One(one.key));
        let Some(denied) = keys.find(|key| !may_read(*key)) else { return Ok(()) };
        self.turn.service.audit_denial(self.turn.connection, "read", Some(denied));
        Err(self.denied("one of these keys"))
    }

    pub(super) fn check_range(&mut self, from: &[u8], to: &[u8]) -> Done {
        if self.turn.connection.caller.may_read(self.turn.pinned.users(), Keys::Range(from, to)) {
            return Ok(());
        }
        self.turn.service.audit_denial(self.turn.connection, "read", Some(Keys::Range(from, to)));
        Err(self.denied("all of this range; begin the pattern with a permitted prefix"))
    }

    #[cold]
    fn denied(&mut self, keys: &str) -> Halt {
        let users = self.turn.pinned.users();
        let name = users.name_of(self.turn.connection.caller.user(users));
        Halt::failed(format!("NOPERM user {name} may not read {keys}"))
    }
}
