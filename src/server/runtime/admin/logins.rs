//! Authentication for every page but the probes. The pages are open while the user `default` has all permissions. Otherwise they need the
//! certificate or password of a user, and any user will do (C-63).

use base::time::Time;
use engine::service::{Caller, Identity, Verification};
use front::BARRED;
use protocol::UserId;

use super::pending::Pending;
use crate::net::http::{Answer, Basic, Request, Status};
use crate::net::sockets::Key;
use crate::net::stream::Stream;
use crate::runtime::passwords::{caller_of, Attempt};
use crate::runtime::shared::process::Process;

/// Authenticates a request; an error is the response that refuses it. `None` means that the password is still being checked: call again when
/// `logins` has the connection's result.
pub(super) fn admit(
    logins: &mut Pending<Verification>,
    (now, key): (Time, Key),
    request: &Request,
    stream: &Stream,
    process: &Process,
) -> Option<Result<Caller, Answer>> {
    let (users, mut caller) = (process.published.users.known().users, caller_of(stream));
    let verification = match request.login.clone() {
        _ if logins.contains(key) => logins.take(key)?,
        _ if process.needs_restricted_default(stream) && !users.is_restricted() => {
            return Some(Err(Answer::text(Status::Forbidden, format!("{BARRED}\n"))));
        }
        _ if !users.is_restricted() || caller.user(&users) != UserId::ANONYMOUS => return Some(Ok(caller)),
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
        Verification::Accepted(_) | Verification::Wrong => {
            (Status::Unauthorized, "this page needs the name and password, or the certificate, of a user")
        }
        Verification::Busy => (Status::Unavailable, "too many logins are pending: try again in a moment"),
    };
    Some(Err(Answer::text(status, format!("{why}\n"))))
}
