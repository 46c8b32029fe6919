//! All leases of one client, from their opening until the thread has stopped closing them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use protocol::{ClusterId, SessionId};

use super::AsyncClient;
use super::lease::Core;
use crate::background::lock;
use crate::clock::uptime;
use crate::coordination::POLL_INTERVAL;
use crate::coordination::times_left::{TimesLeft, times_left};

/// The value is `None` while no future bridges the leases' pauses.
#[derive(Default)]
pub(super) struct Leases(Mutex<Option<ById>>);

/// A lease of a former cluster may still be closing when a new one gets its id.
type ById = BTreeMap<(ClusterId, SessionId), Arc<Core>>;

impl Leases {
    pub(super) fn add(&self, core: &Arc<Core>) {
        let background = core.client.background();
        let mut leases = lock(&self.0);
        let is_first = leases.is_none();
        leases.get_or_insert_default().insert((core.client.cluster, core.id), Arc::clone(core));
        drop(leases);
        if background.is_closed() {
            core.begin_closing();
        }
        if is_first {
            background.spawn(bridge_pauses(core.client.clone()));
        }
    }

    pub(super) fn remove(&self, core: &Core) {
        if let Some(leases) = &mut *lock(&self.0) {
            leases.remove(&(core.client.cluster, core.id));
        }
    }

    /// Begins to close all leases, and returns them.
    pub(super) fn close_all(&self) -> Vec<Arc<Core>> {
        let all: Vec<Arc<Core>> = lock(&self.0).iter().flat_map(BTreeMap::values).cloned().collect();
        all.iter().for_each(|core| core.begin_closing());
        all
    }

    /// Returns the live leases of a cluster whose renewals are late, or `None` if there is no lease at all any more.
    fn late(&self, cluster: ClusterId) -> Option<BTreeMap<SessionId, Arc<Core>>> {
        let mut leases = lock(&self.0);
        leases.take_if(|leases| leases.is_empty());
        let now = uptime();
        let of_cluster = leases.as_ref()?.values().filter(|core| core.client.cluster == cluster);
        let late = of_cluster.filter(|core| now >= core.safe_time().late_from() && core.is_alive());
        Some(late.map(|core| (core.id, Arc::clone(core))).collect())
    }
}

/// Keeps the client's leases through a pause of the cluster's disks. One question to the leader serves all of them.
async fn bridge_pauses(client: AsyncClient) {
    loop {
        let node = client.background().way_to_leader();
        let Some(late) = client.shared.leases.late(node.cluster) else { return };
        if !late.is_empty() {
            let ids: Vec<SessionId> = late.keys().copied().collect();
            let TimesLeft { asked, times } = times_left(client.background(), &node, &ids).await.unwrap_or_default();
            for (id, left) in times {
                late[&id].prolong(|safe| safe.extend(asked, left));
            }
        }
        client.sleep(POLL_INTERVAL).await;
    }
}
