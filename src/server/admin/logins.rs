//! Authentication for `/metrics` and `/status`. These pages are open while the user `default` has all permissions. Otherwise they need the
//! certificate or password of a user, and any user will do (C-63).

use std::sync::{Arc, OnceLock};

use engine::mailbox::Parking;
use engine::service::Verification;
use engine::time::Time;
use front::BARRED;
use protocol::UserId;

use crate::net::http::{Answer, Basic, Request, Status};
use crate::net::sockets::Key;
use crate::net::stream::Stream;
use crate::server::passwords::{caller_of, Attempt};
use crate::server::process::Process;

/// Admin requests that wait for a password check. `/livez` and `/readyz` are still answered in the meantime.
pub(super) struct Logins {
    waiting: Vec<(Key, Arc<OnceLock<Verification>>)>,
    parking: Arc<Parking>,
}

impl Logins {
    /// `parking` wakes the admin thread.
    pub(super) fn new(parking: Arc<Parking>) -> Logins {
        Logins { waiting: Vec::new(), parking }
    }

    /// Returns the connections whose password check has completed.
    pub(super) fn decided(&self) -> impl Iterator<Item = Key> + '_ {
        self.waiting.iter().filter(|(_, result)| result.get().is_some()).map(|(key, _)| *key)
    }

    pub(super) fn forget(&mut self, key: Key) {
        self.waiting.retain(|(other, _)| *other != key);
    }

    /// Authenticates a request; an error is the response that refuses it. `None` means that the password is still being checked:
    /// call again when [`Logins::decided`] returns the connection.
    pub(super) fn admit(
        &mut self,
        now: Time,
        key: Key,
        request: &Request,
        stream: &Stream,
        process: &Process,
    ) -> Option<Result<(), Answer>> {
        if let Some((_, result)) = self.waiting.iter().find(|(other, _)| *other == key) {
            let result = to_admission(result.get()?);
            self.forget(key);
            return Some(result);
        }
        let (users, mut caller) = (process.published.users.known().users, caller_of(stream));
        if process.needs_restricted_default(stream) && !users.is_restricted() {
            return Some(Err(Answer::text(Status::Forbidden, format!("{BARRED}\n"))));
        }
        if !users.is_restricted() || caller.user(&users) != UserId::ANONYMOUS {
            return Some(Ok(()));
        }
        let Some(Basic { name, password }) = request.login.clone() else {
            return Some(to_admission(&Verification::Wrong));
        };
        let slot = Arc::new(OnceLock::new());
        let (filled, parking) = (Arc::clone(&slot), Arc::clone(&self.parking));
        let on_result = move |result| {
            filled.get_or_init(|| result);
            parking.notify();
        };
        let result = process.passwords.verify(now, Attempt { name, password, address: caller.address }, on_result);
        if result.is_none() {
            self.waiting.push((key, slot));
        }
        result.as_ref().map(to_admission)
    }
}

fn to_admission(result: &Verification) -> Result<(), Answer> {
    let (status, why) = match result {
        Verification::Accepted(Some(_)) => return Ok(()),
        Verification::Accepted(None) | Verification::Wrong => {
            (Status::Unauthorized, "this page needs the name and password, or the certificate, of a user")
        }
        Verification::Busy => (Status::Unavailable, "too many logins are pending: try again in a moment"),
    };
    Err(Answer::text(status, format!("{why}\n")))
}
