//! How long a holder may rely on its lease, and when it renews the lease.
//!
//! No renewal is answered while the cluster's disks pause, but the leader stops log time while about half of the TTL is
//! left. While its renewals are late, a holder therefore asks the leader for the [time that is left](times_left), which
//! needs no disk.

use std::time::Duration;

use protocol::reply::{Effect, NodeStatus, OpenLease, Reason, ReplyBody, Role, Status};
use protocol::request::Request;
use protocol::{ClusterId, SessionId};

use crate::background::Background;
use crate::caller::Read;
use crate::clock::uptime;
use crate::error::Error;

/// The period in which a lease is guaranteed to exist. All times are values of [`uptime`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct SafeTime {
    ttl: Duration,
    until: Duration,
}

/// A leader's answer about some leases.
#[derive(Debug, Default)]
pub(crate) struct TimesLeft {
    /// The leader's cluster. In another cluster, the same id means another lease.
    pub(crate) cluster: ClusterId,
    pub(crate) asked: Duration,
    /// The time that each lease had left when the leader was asked. A lease that is gone is not listed.
    pub(crate) times: Vec<(SessionId, Duration)>,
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

/// Returns the time that each of the sorted `leases` has left. `address` is that of the presumed leader. Only a node that
/// leads throughout is believed, because a follower's figure is an estimate, which may be too high.
pub(crate) async fn times_left(
    background: &Background,
    mut address: String,
    mut leases: &[SessionId],
) -> Option<TimesLeft> {
    let led_term =
        |status: &NodeStatus| (status.role == Role::Leader).then_some((status.cluster, status.id, status.term));
    let mut status = status_of(background, &address).await?;
    // The leader may have changed since the last renewal.
    if status.role != Role::Leader {
        let leader = status.members.iter().find(|member| Some(member.id) == status.leader)?;
        address.clone_from(&leader.client_address);
        status = status_of(background, &address).await?;
    }
    let before = led_term(&status)?;
    let asked = uptime();
    let mut times = Vec::new();
    while let Some(&first) = leases.first() {
        let page = leases_from(background, &address, first).await?;
        let wanted = page.iter().filter(|lease| leases.binary_search(&lease.id).is_ok());
        times.extend(wanted.map(|lease| (lease.id, Duration::from_millis(lease.left_ms))));
        let Some(last) = page.last().filter(|last| last.id >= first) else { break };
        leases = &leases[leases.partition_point(|lease| *lease <= last.id)..];
    }
    let after = led_term(&status_of(background, &address).await?)?;
    (after == before).then_some(TimesLeft { cluster: status.cluster, asked, times })
}

async fn status_of(background: &Background, address: &str) -> Option<NodeStatus> {
    let read: Read<_> = |reply| match &reply.body {
        ReplyBody::Status(status) => Some((**status).clone()),
        _ => None,
    };
    background.submit_to(address, Request::Status, read).await.ok()?.0
}

async fn leases_from(background: &Background, address: &str, first: SessionId) -> Option<Vec<OpenLease>> {
    let read: Read<_> = |reply| match &reply.body {
        ReplyBody::Leases(page) => Some(page.clone()),
        _ => None,
    };
    background.submit_to(address, Request::Leases { after: SessionId(first.0.saturating_sub(1)) }, read).await.ok()?.0
}
