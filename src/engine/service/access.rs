//! Logins (C-62), and the user of a connection.
//!
//! A write is authorised when it is applied. A read is authorised against the user table of the state that it reads (C-59). Other requests
//! are authorised on arrival, against the newest user table that this node knows (C-61).

use std::fmt;

use base::time::Span;
use kv::Users;
use protocol::password::PASSWORD_BYTES_MAX;
use protocol::reply::{Reason, Role};
use protocol::users::NAME_BYTES_MAX;
use protocol::{Index, UserId};

use super::reads::ReadKind;
use super::{Call, Connection, Identity, Keys, Refusal, Respond, Response, Service, Tag};
use crate::limits;
use crate::replica::{ConnectionId, KnownUsers, Standing};

/// A name and a password that have to be verified. Hashing is slow, so another thread does it.
#[derive(Clone)]
pub struct Login {
    pub pending: PendingLogin,
    pub name: String,
    pub password: Box<[u8]>,
}

/// The part of a [`Login`] that is passed to [`Service::finish_login`] after the password has been verified.
#[derive(Clone, Copy, Debug)]
pub struct PendingLogin {
    pub connection: ConnectionId,
    pub(super) tag: Tag,
    /// A majority has confirmed that this node knows the current users.
    pub(super) is_confirmed: bool,
    /// The revision of the newest users that this node knew when the login began.
    pub(super) users_revision: Index,
}

/// The result of verifying a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verification {
    /// The login is not confirmed yet. It is [`Identity::NONE`] for the user `default` without a password.
    Accepted(Identity),
    /// There is no such user with this password.
    Wrong,
    /// The password was not verified, because too many logins are waiting.
    Busy,
}

impl Service {
    /// The newest users that this node knows.
    #[inline]
    pub fn known_users(&mut self) -> &KnownUsers {
        self.published.users.refresh(&mut self.known);
        &self.known
    }

    /// Whether the connection has no permissions at all until it logs in.
    #[inline]
    pub fn must_log_in(&mut self, connection: &mut Connection) -> bool {
        let users = &self.known_users().users;
        users.is_restricted() && users.is_unauthenticated(connection.caller.user(users))
    }

    /// Refuses an unauthenticated client.
    pub fn check_logged_in(&mut self, connection: &mut Connection) -> Result<(), Refusal> {
        if !self.must_log_in(connection) {
            return Ok(());
        }
        self.audit_denial(connection, "request without a login", None);
        Err(Refusal::login_needed())
    }

    /// The user for the connection's writes, or `None` if this node must apply more of its log before it can identify the user.
    #[inline]
    pub fn writer(&mut self, connection: &mut Connection) -> Option<UserId> {
        let known = self.known_users();
        let user = (!known.are_foreseen).then(|| connection.caller.user(&known.users))?;
        // A new leader may not have applied the entry that adds the certificate's user. A candidate may lead by the time the write reaches it.
        let is_unsure = user == UserId::ANONYMOUS
            && connection.caller.has_credentials()
            && (self.published.standing() == Standing::CatchesUp || self.published.role() == Role::Candidate);
        (!is_unsure).then_some(user)
    }

    /// Refuses a request while this node is still joining and its user table has no restrictions, since that table would allow everything.
    pub fn check_knows_users(&mut self) -> Result<(), Refusal> {
        if !self.known_users().users.is_restricted() && self.published.is_joining() {
            let text = "this node is new, and does not know the cluster's users before it has caught up";
            return Err(Refusal::not_now(Reason::Forming, text));
        }
        Ok(())
    }

    /// The further check for a front end that reads the store without a permit. The users of that state may be out of
    /// date, so those in this node's log must allow the read too (C-59).
    pub fn check_unconfirmed_read(&mut self, connection: &mut Connection, keys: Keys<'_>) -> Result<(), Refusal> {
        self.check_knows_users()?;
        let checked = connection.caller.check_read(&self.known_users().users, keys);
        checked.inspect_err(|_| self.audit_denial(connection, "read", Some(keys)))
    }

    /// Starts a login. The front end must take no more input from the connection until it gets [`Response::Login`].
    ///
    /// The login first waits for a read permit, so that it sees the current users. If the permit is refused, the login continues anyway,
    /// because an operator must be able to log in to a node that has no majority.
    pub fn log_in(
        &mut self,
        connection: &mut Connection,
        tag: Tag,
        name: &str,
        password: &[u8],
    ) -> Result<(), Refusal> {
        if name.len() > NAME_BYTES_MAX || password.len() > PASSWORD_BYTES_MAX {
            return Err(Refusal::invalid(Reason::LoginFailed, "the user name or the password is too long"));
        }
        let users_revision = self.known_users().users.revision();
        let pending = PendingLogin { connection: connection.id, tag, is_confirmed: false, users_revision };
        let login = Login { pending, name: name.to_owned(), password: password.into() };
        if self.published.leader().is_none() {
            self.logins.push(login);
        } else {
            let call = Call::new(tag, self.now + Span::millis(limits::LOGIN_CONFIRMATION_MS));
            let read = self.begin_read(connection, call, ReadKind::Login(Box::new(login)));
            self.reads.collect(read);
        }
        Ok(())
    }

    /// Takes the logins whose passwords can be verified now.
    pub fn take_logins(&mut self) -> Vec<Login> {
        std::mem::take(&mut self.logins)
    }

    pub fn finish_login(connection: &mut Connection, login: PendingLogin, result: Verification, respond: Respond<'_>) {
        let result = match result {
            Verification::Accepted(user) if login.is_confirmed => {
                connection.caller.set_login(user.confirmed());
                Ok(())
            }
            Verification::Accepted(user) => {
                connection.caller.unconfirmed_at = login.users_revision;
                connection.caller.set_login(user);
                Ok(())
            }
            Verification::Wrong if login.is_confirmed => {
                Err(Refusal::invalid(Reason::LoginFailed, "the user name or the password is wrong"))
            }
            Verification::Wrong => Err(Refusal::not_now(
                Reason::NoLeader,
                "the user name or the password is wrong as far as this node knows, but it cannot reach a majority",
            )),
            Verification::Busy => {
                Err(Refusal::not_now(Reason::Overload, "too many logins wait: try again in a moment"))
            }
        };
        respond(login.tag, Response::Login(result));
    }

    /// The refusal of a write for which [`Service::writer`] has no user.
    #[cold]
    pub(super) fn refuse_while_catching_up(&self) -> Refusal {
        let leader = self.published.leader().filter(|_| self.published.standing() != Standing::CatchesUp);
        Refusal::unavailable(if leader.is_some() { Reason::NotLeader } else { Reason::NoLeader }, leader)
    }
}

impl Refusal {
    pub fn login_needed() -> Refusal {
        Refusal::invalid(Reason::Denied, "this cluster needs a login, or the certificate of a user")
    }

    #[cold]
    pub(super) fn may_not_read(users: &Users, user: UserId) -> Refusal {
        Refusal::denied(users, user, |name| format!("user {name} may not read this key, or not all of this range"))
    }

    pub fn not_admin(users: &Users, user: UserId) -> Refusal {
        Refusal::denied(users, user, |name| format!("this needs admin on all keys, which user {name} lacks"))
    }

    fn denied(users: &Users, user: UserId, text: impl FnOnce(&dyn fmt::Display) -> String) -> Refusal {
        match users.is_unauthenticated(user) {
            true => Refusal::login_needed(),
            false => Refusal::invalid(Reason::Denied, text(&users.name_of(user))),
        }
    }
}

/// Leaves the password out.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("pending", &self.pending).finish_non_exhaustive()
    }
}
