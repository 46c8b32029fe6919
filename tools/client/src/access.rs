//! Encryption and credentials of a client's connections.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use protocol::RequestId;
use protocol::format::Hello;
use protocol::password::Password;
use protocol::request::{Request, RequestHeader};

use crate::denial::{Denial, Denied};
use crate::tls::Tls;

/// The TLS settings and credentials of a client. The default is no encryption and the user `default`. Cloning is cheap.
///
/// These settings do not apply to `unix:` endpoints: any process that can open a node's socket is an administrator on that node.
///
/// ```no_run
/// use raftkv_client::{Access, Client, Settings, Tls};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let tls = Tls::new(&std::fs::read("ca.crt")?)?;
/// let access = Access::default().with_tls(tls).with_login("app1", std::env::var("PASSWORD")?.as_bytes());
/// let mut client = Client::with_access(Settings::new(vec!["db1:7400".to_owned()]), access)?;
/// client.update(b"app1/config", b"a = 1")?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Access {
    tls: Option<Tls>,
    login: Option<Arc<Login>>,
    allows_unencrypted_password: bool,
    renewal: Option<Renewal>,
}

#[derive(Clone)]
struct Renewal(Arc<dyn Fn() -> Access + Send + Sync>);

struct Login {
    user: String,
    password: Vec<u8>,
}

/// Extra time for the login, added to the connect timeout once the node has answered HELLO. Logins can queue up: after a failover all
/// clients log in at once, and a node verifies only a few passwords at a time.
pub(crate) const LOGIN_EXTRA_TIME: Duration = Duration::from_secs(3);
/// The request id that is reserved for LOGIN.
const LOGIN: RequestId = RequestId(u64::MAX);

impl Access {
    /// Encrypts every connection and verifies the node's certificate. There is no fallback to plaintext.
    #[must_use]
    pub fn with_tls(self, tls: Tls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Logs in on every connection. Without TLS the password is sent to loopback addresses only.
    #[must_use]
    pub fn with_login(self, user: &str, password: &[u8]) -> Self {
        Self { login: Some(Arc::new(Login { user: user.to_owned(), password: password.to_vec() })), ..self }
    }

    /// Allows sending the password without TLS to any address. Use this only on networks that provide their own encryption.
    #[must_use]
    pub fn allow_unencrypted_password(self) -> Self {
        Self { allows_unencrypted_password: true, ..self }
    }

    /// Calls `renew` to get the credentials for each new connection, so that a long-running client picks up renewed certificates and
    /// passwords. `renew` runs on the connecting thread.
    #[must_use]
    pub fn renewed_by(self, renew: impl Fn() -> Access + Send + Sync + 'static) -> Self {
        Self { renewal: Some(Renewal(Arc::new(renew))), ..self }
    }

    /// Returns the credentials for a new connection.
    pub(crate) fn current(&self) -> Access {
        self.renewal.as_ref().map_or_else(|| self.clone(), |Renewal(renew)| renew())
    }

    /// The TLS settings, if connections are encrypted.
    #[doc(hidden)]
    pub fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    /// The user name for password login, if one is set.
    #[doc(hidden)]
    pub fn user(&self) -> Option<&str> {
        self.login.as_ref().map(|login| login.user.as_str())
    }

    /// The password of [`Self::user`], for a [`Transport`](crate::internal::Transport) whose protocol has a login of
    /// its own.
    #[doc(hidden)]
    pub fn password(&self) -> Option<&[u8]> {
        self.login.as_ref().map(|login| login.password.as_slice())
    }

    /// Appends the first frames of a [`Transport`](crate::internal::Transport): HELLO, and LOGIN if there is a
    /// [`Self::user`]. The node answers them in this order.
    #[doc(hidden)]
    pub fn greet(&self, hello: &Hello, out: &mut Vec<u8>) {
        hello.encode(out);
        if let Some(login) = &self.login {
            let header = RequestHeader { request: LOGIN, ..RequestHeader::default() };
            Request::Login { user: &login.user, password: Password(&login.password) }.encode(&header, out);
        }
    }

    /// Fails if connecting to `to` would send the password unencrypted over the network without the caller's consent.
    pub(crate) fn check_route(&self, to: IpAddr) -> Result<(), Denied> {
        let is_exposed = self.login.is_some() && self.tls.is_none() && !to.to_canonical().is_loopback();
        if is_exposed && !self.allows_unencrypted_password {
            let why = "the password would cross the network unencrypted, and was not sent";
            return Err(Denied::new(Denial::UnencryptedPassword, why));
        }
        Ok(())
    }
}

impl fmt::Debug for Renewal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renewal").finish_non_exhaustive()
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unencrypted_password_stays_on_loopback_unless_allowed() {
        let may_go = |access: &Access, to: &str| access.check_route(to.parse().expect(to)).is_ok();
        let login = Access::default().with_login("app1", b"secret");
        for near in ["127.0.0.1", "127.9.9.9", "::1", "::ffff:127.0.0.1"] {
            assert!(may_go(&login, near), "{near}");
        }
        for far in ["192.0.2.1", "2001:db8::1", "::ffff:192.0.2.1"] {
            assert!(!may_go(&login, far), "{far}");
            assert!(may_go(&login.clone().allow_unencrypted_password(), far) && may_go(&Access::default(), far));
        }
    }
}
