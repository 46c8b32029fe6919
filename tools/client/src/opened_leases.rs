//! Remembers which cluster has opened the leases that a blocking client has returned as bare ids.

use std::collections::BTreeMap;

use protocol::command::Command;
use protocol::request::Request;
use protocol::transaction::Ttl;
use protocol::{ClusterId, SessionId};

use crate::limits::OPENED_LEASES_MAX;

/// A lease stays here after it has ended, because its program may still use the id.
#[derive(Debug, Default)]
pub(crate) struct OpenedLeases(BTreeMap<SessionId, ClusterId>);

impl OpenedLeases {
    /// Adds a lease. At the limit, it displaces the one with the lowest id, which is the oldest of its cluster.
    pub(crate) fn add(&mut self, lease: SessionId, cluster: ClusterId) {
        if self.0.len() >= OPENED_LEASES_MAX {
            self.0.pop_first();
        }
        self.0.insert(lease, cluster);
    }

    /// Returns the cluster of the first known lease that the request names.
    pub(crate) fn cluster_of(&self, request: &Request<'_>) -> Option<ClusterId> {
        if self.0.is_empty() {
            return None;
        }
        let Request::Write(command) = *request else { return None };
        let cluster_of = |lease| self.0.get(&lease).copied();
        match command {
            Command::KeepLeases(mut leases) => leases.find_map(cluster_of),
            Command::CloseLease { lease } => cluster_of(lease),
            _ => command.accesses().find_map(|access| match access.ttl {
                Ttl::With(lease) => cluster_of(lease),
                _ => None,
            }),
        }
    }
}
