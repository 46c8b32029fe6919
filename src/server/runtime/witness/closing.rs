//! The requests with which a forced recovery closes the witness.

use std::time::{Duration, Instant};

use datadir::recover::{Closing, Epochs};
use s3::witness::{Access, Store};

use super::attempt;

/// No request begins after this time, because a recovery must not wait for a store that was lost with the other member.
const CLOSING_TIME: Duration = Duration::from_secs(4);
/// The attempts at one request. A failure may be a conflict with a claim, or a store that takes no checksums.
const ATTEMPTS_MAX: usize = 3;

/// Closes the epochs of a pair. It returns within [`CLOSING_TIME`] and one attempt.
pub fn close_epochs(epochs: &Epochs, access: &Access) -> Closing {
    let deadline = Instant::now() + CLOSING_TIME;
    let store = Store::open(&epochs.witness, access);
    epochs.close(&mut |action| {
        let store = store.as_ref().map_err(ToString::to_string)?;
        let mut why = format!("the store has not answered all requests within {} s", CLOSING_TIME.as_secs());
        for _ in 0..ATTEMPTS_MAX {
            if Instant::now() >= deadline {
                break;
            }
            match attempt(store, epochs.witness.id, action) {
                Ok(answer) => return Ok(answer),
                Err(error) => why = error.to_string(),
            }
        }
        Err(why)
    })
}
