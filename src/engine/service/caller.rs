//! The identity of the client on a connection.

use core::net::{IpAddr, SocketAddr};

use protocol::UserId;

use crate::kv::Users;

/// A connection's credentials and the user that they resolve to.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// The client's address, or `None` on the Unix socket.
    pub address: Option<SocketAddr>,
    /// The names in the client's verified certificate. The first name that matches a user is used.
    names: Vec<String>,
    is_local: bool,
    /// The user who logged in with a password, which overrides the certificate. The id detects that the user was deleted and recreated.
    login: Option<(UserId, String)>,
    /// The cached user, with the digest of the user table in which it was resolved.
    resolved: Option<(u64, UserId)>,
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

    /// Records the user whose password was verified. `None` clears the login.
    pub fn set_login(&mut self, login: Option<(UserId, String)>) {
        (self.login, self.resolved) = (login, None);
    }

    /// Whether the client has presented any credentials.
    pub fn has_credentials(&self) -> bool {
        self.is_local || !self.names.is_empty() || self.login.is_some()
    }

    /// Resolves the client's user in `users`. If a user matching the certificate is added later, an open connection becomes that user.
    #[inline]
    pub fn user(&mut self, users: &Users) -> UserId {
        match self.resolved {
            Some((digest, user)) if digest == users.digest() => user,
            _ => self.resolved.insert((users.digest(), self.resolve(users))).1,
        }
    }

    #[cold]
    fn resolve(&self, users: &Users) -> UserId {
        let id_of = |name: &String| users.named(name).map(|account| account.user.id);
        let user = match &self.login {
            // While no users are configured, entries carry no user id, so that earlier versions can read the log.
            _ if users.are_initial() => None,
            Some((user, name)) => {
                users.named(name).filter(|account| account.user.id == *user && account.user.has_password).map(|_| *user)
            }
            None if self.is_local => Some(UserId::LOCAL),
            None => self.names.iter().find_map(id_of),
        };
        user.unwrap_or(UserId::ANONYMOUS)
    }
}
