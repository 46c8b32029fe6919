//! Keeps a lease through a pause of the cluster's disks. While the renewals are late, a second thread asks the leader
//! how much time the lease has left.

use std::sync::PoisonError;

use protocol::SessionId;

use super::Shared;
use crate::access::Access;
use crate::caller::run;
use crate::client::Client;
use crate::clock::uptime;
use crate::coordination::safe_time::{times_left, TimesLeft};
use crate::pipeline::Settings;

/// Runs until the lease's handle is dropped or the lease is lost.
pub(super) fn bridge(shared: &Shared, settings: &Settings, access: &Access, id: SessionId) {
    let mut client = None;
    loop {
        let state = shared.lock();
        let pause = state.safe.late_from().saturating_sub(uptime()).max(state.safe.probe_pause());
        let wait = shared.changed.wait_timeout_while(state, pause, |state| !state.is_closing && !state.is_lost);
        let (state, _) = wait.unwrap_or_else(PoisonError::into_inner);
        if state.is_closing || state.is_lost {
            return;
        }
        if uptime() < state.safe.late_from() {
            client = None;
            continue;
        }
        let leader = state.leader.clone();
        drop(state);
        client = client.or_else(|| Client::with_access(settings.clone(), access.clone()).ok());
        let Some(TimesLeft { asked, times, .. }) =
            client.as_mut().and_then(|client| run(times_left(client, leader, &[id])))
        else {
            continue;
        };
        for (_, left) in times {
            shared.lock().safe.extend(asked, left);
        }
    }
}
