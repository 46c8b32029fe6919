//! The identity of the client on a connection, and the one rule for what a user may read (C-61).

use core::net::{IpAddr, SocketAddr};

use kv::Users;
use protocol::accesses::Access;
use protocol::password::PasswordHash;
use protocol::users::{Account, Rights};
use protocol::{Index, UserId};

use super::Refusal;
use crate::replica::Credential;

/// A connection's credentials and the user that they resolve to.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// The client's address, or `None` on the Unix socket.
    pub address: Option<SocketAddr>,
    /// The names in the client's verified certificate. The first name that matches a user is used.
    names: Vec<String>,
    is_local: bool,
    /// The connection uses TLS.
    pub is_encrypted: bool,
    /// The login of the current request, which overrides the certificate.
    login: Identity,
    /// The revision of the users at the last unconfirmed login. Older users say nothing about its password.
    pub(super) unconfirmed_at: Index,
    /// The cached user, with the digest of the user table in which it was resolved.
    resolved: Option<(u64, UserId)>,
}

/// The user who has logged in with a password, if any. A read or a watch keeps the identity with which it was made,
/// because a connection from a proxy carries the calls of several users at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    user: UserId,
    /// The checksum of the user's name. The id may come from an entry that is later truncated, and then go to another
    /// user.
    name: u32,
    /// The leader checks this for each write (C-62).
    credential: Credential,
    /// No majority has confirmed the password yet, so a change of it ends the login.
    is_unconfirmed: bool,
    /// [`Users::logins_ended_at`] when the password was verified. Any later value ends this login.
    after: Index,
}

/// The keys that a read names.
#[derive(Clone, Copy, Debug)]
pub enum Keys<'a> {
    One(&'a [u8]),
    /// A start and an exclusive end, which is empty if there is none.
    Range(&'a [u8], &'a [u8]),
}

impl Identity {
    pub const NONE: Identity = Identity {
        user: UserId::ANONYMOUS,
        name: 0,
        credential: Credential::NONE,
        is_unconfirmed: false,
        after: Index(0),
    };

    /// A login that has been checked against `account`, which is one of `users`.
    pub fn new(account: &Account, users: &Users) -> Identity {
        Identity {
            user: account.user.id,
            name: crc32c::crc32c(account.user.name.as_bytes()),
            after: users.logins_ended_at(account.user.id),
            credential: Credential::ANY_PASSWORD,
            is_unconfirmed: false,
        }
    }

    /// The same login, but valid only while its user has this password.
    pub fn only_with(self, password: &PasswordHash) -> Identity {
        Identity { is_unconfirmed: true, ..self.with_token_for(password) }
    }

    /// The login of an etcd token that was issued for this password. After a change of the password it can no longer
    /// write or hold locks, but its reads and watches go on.
    pub fn with_token_for(self, password: &PasswordHash) -> Identity {
        Identity { credential: Credential::of(password), ..self }
    }

    /// The same login, but valid also after a change of the password.
    pub fn confirmed(self) -> Identity {
        if self == Identity::NONE {
            return self;
        }
        Identity { credential: Credential::ANY_PASSWORD, is_unconfirmed: false, ..self }
    }

    /// Whether `users` still have the password that the login relies on, if any.
    pub fn has_password_in(self, users: &Users) -> bool {
        self.credential.is_valid(self.user, users) && !self.has_ended_in(users)
    }

    /// Whether the user's password has been removed since the login. An unconfirmed login is tied to one password
    /// instead, because it may come from users that were only predicted.
    fn has_ended_in(self, users: &Users) -> bool {
        !self.is_unconfirmed && users.logins_ended_at(self.user) > self.after
    }

    /// The credential for a write as `user`. An entry in the node's name, [`UserId::LOCAL`], has none.
    #[inline]
    pub(super) fn credential_as(self, user: UserId) -> Credential {
        if user == self.user { self.credential } else { Credential::NONE }
    }

    #[inline]
    pub fn is_unconfirmed(self) -> bool {
        self.is_unconfirmed
    }
}

impl Keys<'_> {
    pub const ALL: Keys<'static> = Keys::Range(&[], &[]);

    #[inline]
    pub(super) fn may_be_read_by(self, users: &Users, user: UserId) -> bool {
        match self {
            Keys::One(key) => users.may(user, Rights::READ, key),
            Keys::Range(from, to) => users.may_range(user, Rights::READ, from, to),
        }
    }
}

impl<'a> From<Access<'a>> for Keys<'a> {
    fn from(access: Access<'a>) -> Keys<'a> {
        access.to.map_or(Keys::One(access.key), |to| Keys::Range(access.key, to))
    }
}

impl Caller {
    /// A client on the network; `names` are empty without a certificate.
    pub fn remote(address: Option<SocketAddr>, names: Vec<String>) -> Caller {
        Caller { address, names, ..Caller::default() }
    }

    /// A client on the node's Unix socket.
    pub fn local() -> Caller {
        Caller { is_local: true, ..Caller::default() }
    }

    /// The client's IP address, or `None` on the Unix socket.
    pub fn host(&self) -> Option<IpAddr> {
        self.address.map(|address| address.ip().to_canonical())
    }

    /// Sets the login of the requests that follow.
    #[inline]
    pub fn set_login(&mut self, login: Identity) {
        if self.login != login {
            self.login = login;
            self.resolved = None;
        }
    }

    /// Confirms a read's login, also for the connection, if `users` still have its password. A read permit that is
    /// newer than the login must cover them.
    #[cold]
    pub(super) fn confirm(&mut self, login: &mut Identity, users: &Users) {
        if login.has_password_in(users) {
            let confirmed = Identity { after: users.logins_ended_at(login.user), ..login.confirmed() };
            if self.login == *login {
                self.set_login(confirmed);
            }
            *login = confirmed;
        }
    }

    #[inline]
    pub fn login(&self) -> Identity {
        self.login
    }

    /// Whether the client's certificate has a name that could identify a user.
    pub fn has_certificate_name(&self) -> bool {
        self.names.iter().any(|name| !name.is_empty())
    }

    /// Whether the client has presented any credentials.
    pub fn has_credentials(&self) -> bool {
        self.is_local || !self.names.is_empty() || self.login != Identity::NONE
    }

    /// Resolves the client's user in `users`. If a user matching the certificate is added later, an open connection becomes that user.
    #[inline]
    pub fn user(&mut self, users: &Users) -> UserId {
        match self.resolved {
            Some((digest, user)) if digest == users.digest() => user,
            _ => self.resolved.insert((users.digest(), self.resolve(self.login, users))).1,
        }
    }

    /// Resolves the user of a request that was made with `login`.
    #[inline]
    pub(super) fn user_of(&mut self, login: Identity, users: &Users) -> UserId {
        if login == self.login {
            return self.user(users);
        }
        self.resolve(login, users)
    }

    /// Whether `users` allow the client to read these keys. A front end that reads the store itself must ask this with
    /// the users of the state that it reads (C-59).
    #[inline]
    pub fn may_read(&mut self, users: &Users, keys: Keys<'_>) -> bool {
        keys.may_be_read_by(users, self.user(users))
    }

    /// Like [`Caller::may_read`], with the reason for a refusal.
    pub fn check_read(&mut self, users: &Users, keys: Keys<'_>) -> Result<(), Refusal> {
        if self.may_read(users, keys) {
            return Ok(());
        }
        Err(Refusal::may_not_read(users, self.user(users)))
    }

    #[cold]
    fn resolve(&self, login: Identity, users: &Users) -> UserId {
        let id_of = |name: &String| users.named(name).map(|account| account.user.id);
        let user = match login {
            // While no users are configured, entries carry no user id, so that earlier versions can read the log.
            _ if users.are_initial() => None,
            Identity::NONE if self.is_local => Some(UserId::LOCAL),
            Identity::NONE => self.names.iter().find_map(id_of),
            _ => {
                let may_have_password =
                    !login.is_unconfirmed() || users.revision() < self.unconfirmed_at || login.has_password_in(users);
                let is_same_user =
                    |account: &Account| account.user.has_password && Identity::new(account, users).name == login.name;
                let is_valid = may_have_password && !login.has_ended_in(users);
                (is_valid && users.account(login.user).is_some_and(is_same_user)).then_some(login.user)
            }
        };
        user.unwrap_or(UserId::ANONYMOUS)
    }
}
