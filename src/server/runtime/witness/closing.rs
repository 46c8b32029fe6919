//! The requests with which a recovery or a restore closes the witness (C-393).

use std::time::{Duration, Instant};

use datadir::recover::{Closing, Epochs, WitnessBucket};
use engine::replica::{BucketAction, BucketAnswer};
use s3::witness::{Access, Store};

use super::attempt;

/// No request begins after this time, because a recovery must not wait for a store that was lost with the other member.
const CLOSING_TIME: Duration = Duration::from_secs(10);
/// The attempts at one request. A failure may be a conflict with a claim, or a store that takes no checksums.
const ATTEMPTS_MAX: usize = 3;

struct Requests {
    store: Result<Store, s3::Error>,
    deadline: Instant,
}

/// Closes the epochs of a pair. It returns within [`CLOSING_TIME`] and one attempt.
pub fn close_epochs(epochs: &Epochs, access: &Access) -> Closing {
    epochs.close(&mut Requests { store: Store::open(&epochs.place, access), deadline: Instant::now() + CLOSING_TIME })
}

impl Requests {
    fn repeat<T>(&self, request: impl Fn(&Store) -> Result<T, s3::Error>) -> Result<T, String> {
        let store = self.store.as_ref().map_err(ToString::to_string)?;
        let mut why = format!("the store has not answered all requests within {} s", CLOSING_TIME.as_secs());
        for _ in 0..ATTEMPTS_MAX {
            if Instant::now() >= self.deadline {
                break;
            }
            match request(store) {
                Ok(answer) => return Ok(answer),
                Err(error) => why = error.to_string(),
            }
        }
        Err(why)
    }
}

impl WitnessBucket for Requests {
    fn request(&mut self, id: u64, action: BucketAction) -> Result<BucketAnswer, String> {
        self.repeat(|store| attempt(store, id, action))
    }

    fn list(&mut self, beginning: &str) -> Result<Vec<String>, String> {
        let mut names = Vec::new();
        let mut token = None;
        loop {
            let page = self.repeat(|store| store.list(beginning, token.as_deref()))?;
            names.extend(page.names);
            let Some(next) = page.next else { return Ok(names) };
            token = Some(next);
        }
    }
}
