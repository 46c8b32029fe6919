//! Authentication for every page but the probes. Once the user `default` is restricted, each page needs the certificate or password
//! of a user, and any user will do (C-63). Until then, the module `openness` says which requests need them.

use std::sync::Arc;

use base::mailbox::Parking;
use base::time::Time;
use engine::service::{Caller, Identity, Verification};
use front::BARRED;
use protocol::UserId;

use super::pending::Pending;
use crate::net::http::{Answer, Basic, Request, Status};
use crate::net::sockets::Key;
use crate::net::stream::Stream;
use crate::runtime::passwords::{Attempt, Passwords, caller_of};
use crate::runtime::shared::process::Process;

const FOR_USERS: &str = "this page needs the name and password, or the certificate, of a user";

pub(super) struct Logins {
    process: Arc<Process>,
    passwords: Arc<Passwords>,
    /// The connections whose passwords the passwords thread has been given.
    pub(super) pending: Pending<Verification>,
}

impl Logins {
    /// `parking` wakes the admin thread when a password has been checked.
    pub(super) fn new(process: Arc<Process>, passwords: Arc<Passwords>, parking: Arc<Parking>) -> Logins {
        Logins { process, passwords, pending: Pending::new(parking) }
    }

    /// Authenticates a request. An error is the response that refuses it. `why_closed` is the reason why this request
    /// needs credentials even while `default` is not restricted.
    ///
    /// Returns `None` while the password is being checked. Call this again when `pending` has the connection's result.
    pub(super) fn admit(
        &mut self,
        now: Time,
        key: Key,
        request: &Request,
        stream: &Stream,
        why_closed: Option<&'static str>,
    ) -> Option<Result<Caller, Answer>> {
        let users = self.process.published.users.known().users;
        let mut caller = caller_of(stream);
        let why_login = if users.is_restricted() && caller.user(&users) == UserId::ANONYMOUS {
            Some(FOR_USERS)
        } else if !users.is_restricted() && !caller.has_credentials() {
            why_closed
        } else {
            None
        };
        if self.pending.contains(key) {
            let verification = self.pending.take(key)?;
            return Some(log_in(caller, verification, why_login.unwrap_or(FOR_USERS)));
        }
        if self.process.needs_restricted_default(stream) && !users.is_restricted() {
            return Some(Err(refusal(Status::Forbidden, BARRED)));
        }
        // A password is checked only if it is needed, because a proxy passes on those of its own logins.
        let Some(why_login) = why_login else { return Some(Ok(caller)) };
        let Some(Basic { name, password }) = request.login.clone() else {
            return Some(Err(refusal(Status::Unauthorized, why_login)));
        };
        let attempt = Attempt { name, password, address: caller.address };
        let verification = self.pending.begin(key, |report| self.passwords.verify(now, attempt, report))?;
        Some(log_in(caller, verification, why_login))
    }
}

/// Gives the caller the identity that its password has proved, for this request only.
fn log_in(mut caller: Caller, verification: Verification, why_login: &str) -> Result<Caller, Answer> {
    match verification {
        Verification::Accepted(login) if login != Identity::NONE => {
            caller.set_login(login.confirmed());
            Ok(caller)
        }
        Verification::Accepted(_) | Verification::Wrong => Err(refusal(Status::Unauthorized, why_login)),
        Verification::Busy => Err(refusal(Status::Unavailable, "too many logins are pending: try again in a moment")),
    }
}

fn refusal(status: Status, why: &str) -> Answer {
    Answer::text(status, format!("{why}\n"))
}
