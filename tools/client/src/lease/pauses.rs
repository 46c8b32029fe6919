//! Keeps a lease through a pause of the cluster's disks.
//!
//! No renewal is answered during such a pause, but log time stands still, so the lease does not expire either. While
//! the renewals are late, a second thread asks the leader how much time the lease has left. That needs no disk.

use std::sync::PoisonError;
use std::time::Duration;

use protocol::reply::Role;
use protocol::SessionId;

use super::{safe_time, Shared, POLL_INTERVAL};
use crate::access::Access;
use crate::client::Client;
use crate::clock::uptime;
use crate::driver::Settings;

/// Runs until the lease's handle is dropped or the lease is lost.
pub(super) fn bridge(shared: &Shared, settings: &Settings, access: &Access, id: SessionId, ttl: Duration) {
    // Timely renewals leave more than half of the TTL.
    let margin = ttl * 2 / 5;
    let mut client = None;
    loop {
        let state = shared.lock();
        let pause = state.until.saturating_sub(uptime() + margin).max(POLL_INTERVAL.max(ttl / 100));
        let wait = shared.changed.wait_timeout_while(state, pause, |state| !state.is_closing && !state.is_lost);
        let (state, _) = wait.unwrap_or_else(PoisonError::into_inner);
        if state.is_closing || state.is_lost {
            return;
        }
        let sent = uptime();
        if sent + margin < state.until {
            client = None;
            continue;
        }
        let leader = state.leader.clone();
        drop(state);
        client = client.or_else(|| Client::with_access(settings.clone(), access.clone()).ok());
        let Some(left) = client.as_mut().and_then(|client| time_left(client, &leader, id)) else { continue };
        let mut state = shared.lock();
        state.until = state.until.max(sent + safe_time(left, ttl));
    }
}

/// The time that the lease has left, if the node at `address` leads throughout. A follower's figure is an estimate,
/// which may be too high.
fn time_left(client: &mut Client, address: &str, id: SessionId) -> Option<Duration> {
    let led_term = |client: &mut Client| {
        let status = client.status_of(address).ok().filter(|status| status.role == Role::Leader)?;
        Some((status.cluster, status.id, status.term))
    };
    let before = led_term(client)?;
    let lease = client.lease_at(address, id).ok()??;
    (led_term(client)? == before).then(|| Duration::from_millis(lease.left_ms))
}
