//! How long a holder may rely on its lease, and when it renews the lease.
//!
//! No renewal is answered while the cluster's disks pause, but the leader stops log time while about half of the TTL is
//! left. While its renewals are late, a holder therefore asks the leader for the [time that is
//! left](super::times_left), which needs no disk.

use std::time::Duration;

use protocol::reply::{Effect, Reason, Status};

use crate::clock::uptime;
use crate::error::Error;

/// The period in which a lease is guaranteed to exist. All times are values of [`uptime`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct SafeTime {
    ttl: Duration,
    until: Duration,
}

impl SafeTime {
    /// Begins with a lease whose opening was sent at `sent`.
    pub(crate) fn new(ttl: Duration, sent: Duration) -> Self {
        let mut safe = Self { ttl, until: Duration::ZERO };
        safe.renewed(sent);
        safe
    }

    pub(crate) fn ttl(&self) -> Duration {
        self.ttl
    }

    pub(crate) fn until(&self) -> Duration {
        self.until
    }

    pub(crate) fn has_ended(&self) -> bool {
        uptime() >= self.until
    }

    /// Records an acknowledged renewal that was sent at `sent`.
    pub(crate) fn renewed(&mut self, sent: Duration) {
        self.extend(sent, self.ttl);
    }

    /// Records that the lease had the time `left` at `asked`. The margin is a tenth of the TTL however little is left.
    /// That gives the holder time to stop before the next one starts, and covers clocks that run at different rates.
    pub(crate) fn extend(&mut self, asked: Duration, left: Duration) {
        self.until = self.until.max(asked.saturating_add(left.saturating_sub(self.ttl / 10)));
    }

    /// Returns the time from one renewal to the next.
    pub(crate) fn renewal_interval(&self) -> Duration {
        self.ttl / 3
    }

    /// Returns the pause after a failed renewal.
    pub(crate) fn retry_pause(&self) -> Duration {
        Duration::from_millis(200).min(self.ttl / 10)
    }

    /// Returns the time from which the renewals count as late. Timely ones leave more than half of the TTL.
    pub(crate) fn late_from(&self) -> Duration {
        self.until.saturating_sub(self.ttl * 2 / 5)
    }
}

/// Returns whether a failed renewal proves that the lease is gone.
pub(crate) fn is_gone(error: &Error) -> bool {
    error.reason == Reason::SessionExpired
}

/// Returns the error for a lease that was lost during an operation.
pub(crate) fn lost() -> Error {
    Error {
        status: Status::NotExecuted,
        reason: Reason::SessionExpired,
        effect: Effect::None,
        ..Error::unexpected("the lease has expired or was closed")
    }
}
