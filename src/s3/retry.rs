//! Decides whether and when a failed request to S3 is repeated.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use ring::rand::{SecureRandom as _, SystemRandom};

const FIRST_PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// The reason why one attempt has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{0}")]
    Temporary(String),
    /// The store has refused the request, but may accept it with newer credentials.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Permanent(String),
    /// The login is incomplete.
    #[error("{0}")]
    Usage(String),
    #[error(
        "there are no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, or add \
         --instance-role"
    )]
    NoLogin,
}

/// Pauses that double. Each is shortened at random, so that parallel requests do not return together.
pub(crate) struct Backoff {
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

impl From<reqsign_core::Error> for Failure {
    fn from(error: reqsign_core::Error) -> Failure {
        let cause = std::error::Error::source(&error).map(|cause| format!(": {cause}")).unwrap_or_default();
        let why = format!("cannot log in: {error}{cause}");
        if error.is_retryable() { Failure::Temporary(why) } else { Failure::Permanent(why) }
    }
}

impl Backoff {
    pub(crate) fn new(timeout: Duration) -> Backoff {
        Backoff { deadline: Instant::now() + timeout, pause: FIRST_PAUSE }
    }

    /// Waits for the next attempt. Returns false if the time is over.
    pub(crate) fn wait(&mut self) -> bool {
        let left = self.deadline.saturating_duration_since(Instant::now());
        let mut random = [0];
        // Without a random number, the pause is only not shortened.
        let _ = SystemRandom::new().fill(&mut random);
        std::thread::sleep(left.min(self.pause - self.pause * u32::from(random[0]) / 512));
        self.pause = PAUSE_MAX.min(self.pause * 2);
        !left.is_zero()
    }
}
