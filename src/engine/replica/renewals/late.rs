//! Answers renewals whose entry is late, so that a pause of the disks costs no live client its lease (C-179).
//!
//! Log time stands still during such a pause (C-51), so no lease expires. But a client that gets no answer gives its
//! lease up. The leader therefore takes a read permit, which proves that any successor is elected after the request
//! was sent, and answers with the time that the lease has *whether or not the entry commits*:
//!
//! - The time until its committed expiry, because no leader's log time runs faster than real time.
//! - The time to which an election extends it (C-87), if the entry is in the log. Either the entry commits and renews
//!   the lease, or a successor's first entry replaces it, finds the lease alive, and extends it.

use std::collections::BTreeMap;

use base::time::{Span, Time};
use kv::sessions::LeaseTimes;
use kv::{Outcome, Store};
use protocol::configuration::RECORDED_LEVEL;
use protocol::reply::Reason;
use protocol::{Index, LogTime, SessionId};
use raft::Raft;

use super::{InFlight, LeaseRenewals, RenewalRequest, merge_answered};
use crate::limits;
use crate::replica::reads::{Reader, Reads};
use crate::replica::{Effects, Wants, WriteResult};

/// etcd's clients are told a TTL in seconds, and take 0 for a lease that has expired.
const SHORTEST_TTL_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub struct Late {
    /// A read permit was requested for the requests with a number below this. The number is the permit's token.
    asked: u64,
    /// The requests with a number below this have had their permit.
    reviewed: u64,
    /// The leases that an entry in flight is known to renew, each with the last such entry and the expiry that it sets.
    expiries: BTreeMap<SessionId, (Index, LogTime)>,
}

/// How long the leases of a request are sure to exist, counted from when it was sent. The weakest is the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Assurance {
    Gone,
    Milliseconds(u64),
    WholeTtl,
}

impl Late {
    /// Forgets an entry that is no longer in flight.
    pub(super) fn forget(&mut self, entry: &InFlight) {
        for lease in &entry.leases {
            if self.expiries.get(lease).is_some_and(|(index, _)| *index <= entry.id.index) {
                self.expiries.remove(lease);
            }
        }
    }

    /// Notes that the entry at `index` renews a lease. Returns false if the lease may be overdue by then.
    pub(super) fn note_renewal(&mut self, id: SessionId, lease: LeaseTimes, index: Index, renewed_at: LogTime) -> bool {
        let expiry = self.expiries.get(&id).map_or(lease.expiry, |(_, renewed)| lease.expiry.max(*renewed));
        let is_in_time = renewed_at <= expiry;
        if is_in_time {
            self.expiries.insert(id, (index, LogTime(renewed_at.0.saturating_add(lease.ttl_ms))));
        }
        is_in_time
    }

    /// Returns the assurance for a lease at `log_time`. `entry` is the index and the log time of its renewal, if that
    /// is in the log and any successor would extend leases. Entries must be passed in log order.
    fn assure(
        &mut self,
        store: &Store,
        id: SessionId,
        log_time: LogTime,
        entry: Option<(Index, LogTime)>,
    ) -> Assurance {
        let Some(lease) = store.sessions().lease_times(id) else { return Assurance::Gone };
        let mut left_ms = lease.expiry.0.saturating_sub(log_time.0);
        if entry.is_some_and(|(index, renewed_at)| self.note_renewal(id, lease, index, renewed_at)) {
            if lease.extension_ms == lease.ttl_ms {
                return Assurance::WholeTtl;
            }
            left_ms = left_ms.max(lease.extension_ms);
        }
        Assurance::Milliseconds(left_ms)
    }
}

impl LeaseRenewals {
    /// When the oldest request without a read permit becomes late.
    pub(super) fn late_at(&self) -> Time {
        let in_flight = self.in_flight.range(self.entries_before(self.late.asked)..).map(|entry| &entry.requests);
        let first = in_flight
            .chain([&self.gathered])
            .find_map(|requests| requests.get(requests.partition_point(|request| request.number < self.late.asked)));
        first.map_or(Time::NEVER, |request| request.arrived + Span::millis(limits::RENEWAL_LATE_MS))
    }

    /// The number of entries in flight that have only requests with a lower number.
    pub(super) fn entries_before(&self, number: u64) -> usize {
        self.in_flight.partition_point(|entry| entry.requests.last().is_none_or(|last| last.number < number))
    }

    /// Holds log time and requests one read permit for all renewals so far, if one of them is late.
    pub(super) fn confirm_late(&mut self, now: Time, raft: &mut Raft, store: &Store, reads: &mut Reads) {
        if now < self.late_at() {
            return;
        }
        self.hold_log_time(now, self.late.asked, raft, store);
        let token = self.next_number;
        self.late.asked = token;
        let deadline = now + Span::millis(limits::WRITE_MS);
        reads.add(now, Reader::LateRenewals { token }, deadline, false);
    }

    /// Answers the renewals with a number below `token` as far as that is safe. Their read permit has been granted.
    pub fn answer_late(&mut self, now: Time, token: u64, raft: &Raft, store: &Store, effects: &mut Effects) {
        let Some(log_time) = settled_log_time(now, raft, store) else { return };
        let do_successors_extend = do_successors_extend(store, raft);
        let numbers = self.late.reviewed..token;
        let first = self.entries_before(numbers.start);
        let LeaseRenewals { in_flight, gathered, leases, late, .. } = self;
        late.reviewed = late.reviewed.max(token);
        let proposed = in_flight.range_mut(first..).map(|InFlight { id, log_time, requests, leases }| {
            (do_successors_extend.then_some((id.index, *log_time)), requests, &*leases)
        });
        let mut answers = Vec::new();
        for (entry, requests, leases) in proposed.chain([(None, gathered, &*leases)]) {
            let mut rest = leases.as_slice();
            for RenewalRequest { reply_to, number, leases, .. } in requests {
                let own;
                (own, rest) = rest.split_at(*leases);
                let Some(asker) = reply_to.filter(|_| numbers.contains(number)) else { continue };
                let assurance = own.iter().map(|lease| late.assure(store, *lease, log_time, entry)).min();
                let result = match assurance {
                    Some(Assurance::WholeTtl) => WriteResult::Done(Outcome::SessionKept, store.applied()),
                    // The reply of the native protocol has no TTL, so only the entry can answer.
                    _ if asker.wants() == Wants::Whole => continue,
                    Some(Assurance::Gone) => WriteResult::Done(Outcome::SessionExpired, store.applied()),
                    Some(Assurance::Milliseconds(ms @ SHORTEST_TTL_MS..)) => {
                        WriteResult::Done(Outcome::Number { sum: ms.cast_signed(), created: false }, store.applied())
                    }
                    // Forwarded renewals complete in order, so this one must not hold up those of other clients.
                    _ => WriteResult::Unknown { reason: Reason::Deadline },
                };
                *reply_to = None;
                answers.push((asker, result));
            }
        }
        for entry in in_flight.range_mut(first..) {
            merge_answered(&mut entry.requests);
        }
        for (reply_to, result) in answers {
            effects.answer_write(reply_to, result);
        }
    }
}

/// The log time, if this node leads and has applied the entries of all earlier leaders.
pub(super) fn settled_log_time(now: Time, raft: &Raft, store: &Store) -> Option<LogTime> {
    if store.applied() < raft.leads_from()? {
        return None;
    }
    raft.log_time(now)
}

/// Whether the first entry of any next leader would extend leases (C-87).
pub(super) fn do_successors_extend(store: &Store, raft: &Raft) -> bool {
    // A node that was told to take over may still do so, and a transfer extends no lease.
    store.level() >= RECORDED_LEVEL && !raft.has_renounced_lease()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::{ReplyTo, Requester};

    #[test]
    fn answered_requests_are_merged_and_the_others_keep_their_leases_c179() {
        let request = |number| RenewalRequest {
            reply_to: (number == 3).then(|| Requester::Client(ReplyTo::default())),
            number,
            arrived: Time(0),
            deadline: Time::NEVER,
            leases: 2,
        };
        let mut requests: Vec<_> = (0..1_000).map(request).collect();
        merge_answered(&mut requests);
        let left: Vec<_> = requests.iter().map(|request| (request.number, request.leases)).collect();
        assert_eq!((left, requests.capacity()), (vec![(0, 6), (3, 2), (4, 1_992)], 3));
    }
}
