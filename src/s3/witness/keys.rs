//! A node's key for the witness.
//!
//! A login can take a minute, and a file can be on a disk that hangs. A thread therefore looks for the key, and a
//! request waits for it only until its own deadline. The last key stays in use until another one is found, so that a
//! failover does not depend on the login's service.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use reqsign_aws_v4::Credential;
use reqsign_core::SigningCredential as _;

use super::{ATTEMPT_TIME, Access, key_file};
use crate::Error;
use crate::error::{Kind, quoted};
use crate::host::context;
use crate::http::Http;
use crate::login::Sources;
use crate::retry::Failure;

const MISSING: &str = "the node has no credentials for the witness: give its process AWS_ACCESS_KEY_ID and \
                       AWS_SECRET_ACCESS_KEY, name a file with them in the setting `witness-credentials`, or set \
                       `witness-instance-role = true`";
/// A shorter secret would also match parts of ordinary words.
const HIDDEN_BYTES_MIN: usize = 8;

pub(super) struct Keys(Arc<Shared>);

struct Shared {
    source: Box<dyn Fn() -> Result<Credential, Error> + Send + Sync>,
    state: Mutex<State>,
    search_ended: Condvar,
}

#[derive(Default)]
struct State {
    key: Option<Credential>,
    /// The store has refused a request since the last search began.
    is_distrusted: bool,
    is_searching: bool,
    /// The reason why the last search that has ended found no key.
    failure: Option<Error>,
}

impl Keys {
    pub(super) fn new(access: &Access, http: Http) -> Keys {
        if let Some(path) = access.credentials_file.clone() {
            return Keys::from_source(move || key_file::read(&path));
        }
        let context = context().with_http_send(http);
        let sources = Sources::of_node(access.role);
        Keys::from_source(move || sources.ask(&context).map_err(login_error))
    }

    fn from_source(source: impl Fn() -> Result<Credential, Error> + Send + Sync + 'static) -> Keys {
        Keys(Arc::new(Shared { source: Box::new(source), state: Mutex::default(), search_ended: Condvar::new() }))
    }

    /// Returns the key for a request that must end by `deadline`.
    pub(super) fn get(&self, deadline: Instant) -> Result<Credential, Error> {
        let mut state = self.0.state();
        if !state.key.is_valid() {
            state = self.search(state, deadline)?;
        } else if state.is_distrusted {
            // The refusal may have had another cause, so most of the time is left for the old key.
            state = self.search(state, deadline - ATTEMPT_TIME * 3 / 4)?;
        }
        state.key.clone().ok_or_else(|| state.failure.clone().unwrap_or_else(too_slow))
    }

    /// Looks for the key again. Fails if the source has none now, even though requests still use the last one.
    pub(super) fn renew(&self, deadline: Instant) -> Result<(), Error> {
        let state = self.search(self.0.state(), deadline)?;
        let failure = state.failure.clone().or_else(|| state.key.is_none().then(too_slow));
        failure.map_or(Ok(()), Err)
    }

    /// Makes the next request look for the key again.
    pub(super) fn distrust(&self) {
        self.0.state().is_distrusted = true;
    }

    /// Starts a search unless one runs, and waits for its end or for `deadline`.
    fn search<'a>(&self, mut state: MutexGuard<'a, State>, deadline: Instant) -> Result<MutexGuard<'a, State>, Error> {
        if !state.is_searching {
            let shared = Arc::clone(&self.0);
            std::thread::Builder::new().name("witness-login".to_owned()).spawn(move || shared.search()).map_err(
                |error| Error::new(Kind::Unanswered, "no thread", &format!("cannot start a login to S3: {error}")),
            )?;
            state.is_searching = true;
            state.is_distrusted = false;
        }
        let left = deadline.saturating_duration_since(Instant::now());
        let waited = self.0.search_ended.wait_timeout_while(state, left, |state| state.is_searching);
        Ok(waited.unwrap_or_else(PoisonError::into_inner).0)
    }
}

impl Shared {
    fn search(&self) {
        let found = (self.source)();
        let mut state = self.state();
        state.failure = found.as_ref().err().cloned();
        state.key = found.ok().or(state.key.take());
        state.is_searching = false;
        self.search_ended.notify_all();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Some stores quote the key that they refuse.
pub(super) fn without_key(message: &str, key: &Credential) -> String {
    let parts = key.session_token.iter().chain([&key.secret_access_key, &key.access_key_id]);
    let parts = parts.filter(|part| part.len() >= HIDDEN_BYTES_MIN);
    parts.fold(message.to_owned(), |message, part| message.replace(part, "(hidden)"))
}

fn login_error(failure: Failure) -> Error {
    let why = format!("the node has no key for the witness: {}", quoted(&failure.to_string()));
    match failure {
        Failure::NoLogin => Error::new(Kind::Usage, "no credentials", MISSING),
        Failure::Usage(_) => Error::new(Kind::Usage, "incomplete credentials", &why),
        Failure::Temporary(_) => Error::new(Kind::Unanswered, "login failed", &why),
        Failure::Refused(_) | Failure::Permanent(_) => Error::new(Kind::Other, "login failed", &why),
    }
}

fn too_slow() -> Error {
    let why = "the node has not got its key for the witness in time; check the file, program or service that gives it";
    Error::new(Kind::Unanswered, "login timed out", why)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn key(id: &str) -> Credential {
        let secret_access_key = "the secret".to_owned();
        Credential { access_key_id: id.to_owned(), secret_access_key, session_token: None, expires_in: None }
    }

    #[test]
    fn a_login_that_hangs_or_fails_neither_delays_a_request_nor_takes_its_key() {
        let (results, source) = mpsc::channel();
        let source = Mutex::new(source);
        let keys = Keys::from_source(move || source.lock().expect("one search").recv().expect("a result"));
        let id = |deadline| keys.get(deadline).map(|key| key.access_key_id).map_err(|error| error.brief());
        let later = Instant::now() + 100 * ATTEMPT_TIME;
        assert_eq!(id(Instant::now()), Err("login timed out".to_owned()));
        results.send(Ok(key("first"))).expect("sent");
        assert_eq!(id(later).as_deref(), Ok("first"));

        assert_eq!(keys.renew(Instant::now()), Ok(()));
        assert_eq!(id(later).as_deref(), Ok("first"), "the second search still runs");
        results.send(Err(login_error(Failure::NoLogin))).expect("sent");
        let ended = keys.0.search_ended.wait_while(keys.0.state(), |state| state.is_searching);
        drop(ended);
        assert_eq!(id(later).as_deref(), Ok("first"));

        results.send(Ok(key("second"))).expect("sent");
        keys.distrust();
        assert_eq!(id(later).as_deref(), Ok("second"));
    }

    #[test]
    fn a_key_is_taken_out_of_a_message() {
        assert_eq!(without_key("no key GK123456: the secret", &key("GK123456")), "no key (hidden): (hidden)");
    }
}
