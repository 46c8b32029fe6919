//! The state of a client's connection, as its calls and its own checks show it.

use std::time::Duration;

use protocol::reply::{Reason, Status};

use crate::error::{Cause, Error};
use crate::machine::Token;

/// How long a monitored client may be without an answer before it checks the cluster itself.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The state of an [`AsyncClient`](crate::AsyncClient)'s connection to the cluster.
///
/// ```no_run
/// use raftkv_client::{AsyncClient, ConnectionState};
///
/// fn readiness(kv: &AsyncClient) -> (u16, String) {
///     match kv.connection_state() {
///         ConnectionState::Connected => (200, "ready".to_owned()),
///         ConnectionState::Unavailable(error) => (503, error.to_string()),
///         other => (503, format!("{other:?}")),
///     }
/// }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionState {
    /// No connection is open, and no call has failed because of that yet.
    #[default]
    Connecting,
    /// A connection is open, and the cluster has served the last call or check. It may still refuse writes, because it
    /// is full or frozen.
    Connected,
    /// The last call or check has failed with this error, for example for lack of a majority. The client keeps trying.
    Unavailable(Error),
    /// The client has been closed, or its thread has failed.
    Closed,
}

#[derive(Default)]
pub(super) struct Health {
    failure: Option<Error>,
    /// Whether the cluster has served a call in this turn.
    is_served: bool,
    /// The time of the next check, or `None` while the program has not asked for the state.
    check_due: Option<Duration>,
    /// The check that is in flight.
    pub(super) check: Option<Token>,
    /// Whether a connection was open in the last state that was returned, or `None` if `failure` has changed since.
    reported: Option<bool>,
}

impl Health {
    pub(super) fn monitor(&mut self) {
        self.check_due.get_or_insert_default();
    }

    /// Records the result of a call or a check.
    pub(super) fn record(&mut self, error: Option<&Error>) {
        let failure = error.filter(|error| is_outage(error));
        self.is_served |= failure.is_none();
        if failure.is_some() || self.failure.is_some() {
            self.failure = failure.cloned();
            self.reported = None;
        }
    }

    /// Returns the time until a check must be sent, which is zero if it must be sent now.
    pub(super) fn take_check(&mut self, now: Duration) -> Duration {
        let is_served = std::mem::take(&mut self.is_served);
        let Some(due) = self.check_due.as_mut().filter(|_| self.check.is_none()) else { return Duration::MAX };
        let left = if is_served { CHECK_INTERVAL } else { due.saturating_sub(now) };
        *due = now + if left.is_zero() { CHECK_INTERVAL } else { left };
        left
    }

    /// Returns the state if it has changed. `is_open` says whether any connection is open.
    pub(super) fn take_change(&mut self, is_open: bool) -> Option<ConnectionState> {
        (self.reported.replace(is_open) != Some(is_open)).then(|| match &self.failure {
            Some(error) => ConnectionState::Unavailable(error.clone()),
            None if is_open => ConnectionState::Connected,
            None => ConnectionState::Connecting,
        })
    }
}

/// Returns whether an error shows that the cluster does not serve this client, and not that it has refused one request.
fn is_outage(error: &Error) -> bool {
    // A frozen cluster answers the checks, so a client that writes would otherwise differ from one that does not.
    let is_of_request = error.status == Status::ViewExpired
        || matches!(
            error.reason,
            Reason::SessionExpired | Reason::WrongCluster | Reason::Frozen | Reason::TooManyLeases
        );
    matches!(error.cause, Cause::Denied | Cause::Incompatible) || error.is_transient() && !is_of_request
}
