//! Authentication for every page but the probes. Once the user `default` is restricted, each page needs the certificate or password
//! of a user, and any user will do (C-63). Until then, the module `openness` says which requests need them.

use base::time::Time;
use engine::service::{Caller, Identity, Verification};
use front::BARRED;
use protocol::UserId;

use super::pending::Pending;
use crate::net::http::{Answer, Basic, Request, Status};
use crate::net::sockets::Key;
use crate::net::stream::Stream;
use crate::runtime::passwords::{Attempt, caller_of};
use crate::runtime::shared::process::Process;

const FOR_USERS: &str = "this page needs the name and password, or the certificate, of a user";

/// Authenticates a request; an error is the response that refuses it. `None` means that the password is still being checked: call again when
/// `logins` has the connection's result.
pub(super) fn admit(
    logins: &mut Pending<Verification>,
    (now, key): (Time, Key),
    request: &Request,
    why_closed: Option<&'static str>,
    stream: &Stream,
    process: &Process,
) -> Option<Result<Caller, Answer>> {
    let (users, mut caller) = (process.published.users.known().users, caller_of(stream));
    // A password is checked only if it is needed, because a proxy passes on those of its own logins.
    let why_login = match users.is_restricted() {
        true => (caller.user(&users) == UserId::ANONYMOUS).then_some(FOR_USERS),
        false => why_closed.filter(|_| !caller.has_credentials()),
    };
    let verification = match request.login.clone() {
        _ if logins.contains(key) => logins.take(key)?,
        _ if process.needs_restricted_default(stream) && !users.is_restricted() => {
            return Some(Err(Answer::text(Status::Forbidden, format!("{BARRED}\n"))));
        }
        _ if why_login.is_none() => return Some(Ok(caller)),
        None => Verification::Wrong,
        Some(Basic { name, password }) => {
            let attempt = Attempt { name, password, address: caller.address };
            logins.begin(key, |report| process.passwords.verify(now, attempt, report))?
        }
    };
    let (status, why) = match verification {
        Verification::Accepted(login) if login != Identity::NONE => {
            // The login lasts for this request only.
            caller.set_login(login.confirmed());
            return Some(Ok(caller));
        }
        Verification::Accepted(_) | Verification::Wrong => (Status::Unauthorized, why_login.unwrap_or(FOR_USERS)),
        Verification::Busy => (Status::Unavailable, "too many logins are pending: try again in a moment"),
    };
    Some(Err(Answer::text(status, format!("{why}\n"))))
}
