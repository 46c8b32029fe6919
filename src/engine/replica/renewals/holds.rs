//! Holds log time while a renewal is late, so that the wait for the disks uses up at most half of a lease (C-179).
//!
//! Log time stops by itself in a pause of the disks, but only after up to two election timeouts (C-51). A short lease
//! would have nothing left by then, although its holder has renewed it in time. A hold ends with its renewals.
//!
//! On disks that stay slow, holds follow each other and delay every expiry in the cluster. So there is none for a lease
//! that an [early answer](super::late) keeps for its whole TTL.

use std::collections::VecDeque;

use base::time::{Span, Time};
use kv::Store;
use protocol::{LogTime, SessionId};
use raft::Raft;

use super::LeaseRenewals;
use super::late::do_successors_extend;
use crate::limits;

/// Ceilings of log time, each with the number below which all requests must have completed for it to end. Both
/// ascend, so the first ceiling is the one in force.
#[derive(Debug, Default)]
pub struct Holds(VecDeque<(u64, LogTime)>);

impl LeaseRenewals {
    /// The leases of the pending requests from the number `first` on.
    fn leases_of(&self, first: u64) -> Vec<SessionId> {
        let proposed = self.in_flight.range(self.entries_before(first)..);
        let proposed = proposed.map(|entry| (&entry.requests, &entry.leases));
        let mut found = Vec::new();
        for (requests, leases) in proposed.chain([(&self.gathered, &self.leases)]) {
            let earlier = requests.iter().take_while(|request| request.number < first);
            let skipped: usize = earlier.map(|request| request.leases).sum();
            found.extend_from_slice(&leases[skipped..]);
        }
        found
    }

    /// The number of the oldest request that is neither applied nor given up.
    fn oldest_pending(&self) -> u64 {
        let oldest = self.in_flight.front().map_or(&self.gathered, |entry| &entry.requests).first();
        oldest.map_or(self.next_number, |request| request.number)
    }

    /// Holds log time for the pending requests from the number `first` on.
    pub(super) fn hold_log_time(&mut self, now: Time, first: u64, raft: &mut Raft, store: &Store) {
        let Some(log_time) = raft.log_time(now) else { return };
        let leases = self.leases_of(first).into_iter().filter_map(|id| store.sessions().lease_times(id));
        let alive = leases.filter(|lease| lease.expiry >= log_time);
        let oldest_unproposed = self.gathered.first().map_or(now, |request| request.arrived);
        let takes_entries = now.since(oldest_unproposed) < Span::millis(limits::RENEWAL_LATE_MS);
        let answers_early = takes_entries && do_successors_extend(store, raft);
        let at_risk = alive.filter(|lease| !answers_early || lease.extension_ms < lease.ttl_ms);
        let halfway = at_risk.map(|lease| LogTime(lease.expiry.0.saturating_sub(lease.ttl_ms / 2)));
        let Some(ceiling) = halfway.min() else { return };
        let Holds(holds) = &mut self.holds;
        // An earlier hold ends first, so it matters only if it is lower.
        holds.truncate(holds.partition_point(|(_, earlier)| *earlier < ceiling));
        holds.push_back((self.next_number, ceiling));
        raft.hold_log_time(now, Some(holds[0].1));
    }

    pub fn holds_log_time(&self) -> bool {
        !self.holds.0.is_empty()
    }

    /// Ends the holds whose requests have completed.
    pub(super) fn release_log_time(&mut self, now: Time, raft: &mut Raft) {
        if self.holds.0.is_empty() {
            return;
        }
        let oldest = self.oldest_pending();
        let Holds(holds) = &mut self.holds;
        holds.drain(..holds.partition_point(|(below, _)| *below <= oldest));
        raft.hold_log_time(now, holds.front().map(|(_, ceiling)| *ceiling));
    }
}
