//! Who is at the other end of a connection.

use core::net::SocketAddr;

use protocol::UserId;

use crate::kv::Users;

/// A connection's credentials, and the user that they stand for.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// None on the Unix socket.
    pub address: Option<SocketAddr>,
    /// The names in its verified certificate; the first that is a user's counts.
    names: Vec<String>,
    is_local: bool,
    /// The user whose password it has given, which goes before the certificate. The id tells a later user of that name apart.
    login: Option<(UserId, String)>,
    /// Its user in the table of this digest.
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

    /// The password of this user was verified; none: the login is taken back.
    pub fn set_login(&mut self, login: Option<(UserId, String)>) {
        (self.login, self.resolved) = (login, None);
    }

    /// Whether it has shown anything that could stand for a user.
    pub fn has_credentials(&self) -> bool {
        self.is_local || !self.names.is_empty() || self.login.is_some()
    }

    /// Its user among these. A connection that is open when its certificate's user is added becomes that user.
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
            // Without users the log stays readable for earlier versions.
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
