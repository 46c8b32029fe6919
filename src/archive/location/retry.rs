//! Decides whether and when a failed request to S3 is repeated.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

const FIRST_PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// The reason why one attempt has failed.
pub(super) enum Failure {
    Temporary(String),
    /// The store has refused the request, but may accept it with newer credentials.
    Refused(String),
    Permanent(String),
    /// The login is missing or incomplete.
    Usage(String),
}

/// Pauses that double. Each is shortened at random, so that parallel requests do not return together.
pub(super) struct Backoff {
    deadline: Instant,
    pause: Duration,
}

impl From<ureq::Error> for Failure {
    fn from(error: ureq::Error) -> Failure {
        let why = error.to_string();
        match error {
            // This is how TLS reports a wrong certificate.
            ureq::Error::Io(error) if error.kind() == ErrorKind::InvalidData => Failure::Permanent(why),
            ureq::Error::Rustls(_) | ureq::Error::Tls(_) => Failure::Permanent(why),
            _ => Failure::Temporary(why),
        }
    }
}

impl Backoff {
    pub(super) fn new(timeout: Duration) -> Backoff {
        Backoff { deadline: Instant::now() + timeout, pause: FIRST_PAUSE }
    }

    /// Waits for the next attempt. Returns false if the time is over.
    pub(super) fn wait(&mut self) -> bool {
        let left = self.deadline.saturating_duration_since(Instant::now());
        let [random] = crate::age::random::<1>().unwrap_or_default();
        std::thread::sleep(left.min(self.pause - self.pause * u32::from(random) / 512));
        self.pause = PAUSE_MAX.min(self.pause * 2);
        !left.is_zero()
    }
}
