//! Tells native clients how long their leases are sure to exist, while their renewals are late (C-179).
//!
//! A *query* is a renewal with the sequence number [`LEASE_QUERY`](protocol::command::LEASE_QUERY). It therefore waits
//! behind no other write, and a follower forwards it. The leader logs nothing. It takes a read permit, which proves
//! that any successor is elected after the query was sent, and answers with the time until each committed expiry.
//!
//! Invariant: `leases` is the sum of the queries' weights.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::time::Time;
use kv::Store;
use protocol::command::Leases;
use protocol::reply::Reason;
use protocol::transaction::StepResult;
use protocol::{LogTime, SessionId, UserId};
use raft::Raft;

use super::may_renew_leases;
use crate::limits;
use crate::replica::queue::QueuedWrite;
use crate::replica::reads::{Reader, Reads};
use crate::replica::{Effects, Requester};

/// The queries that wait for a read permit.
#[derive(Debug, Default)]
pub struct Queries {
    /// The queries by their deadlines and numbers.
    waiting: BTreeMap<(Time, u64), Query>,
    leases: usize,
    next_number: u64,
    /// When the first query arrived for which no permit has been requested.
    unasked_since: Option<Time>,
}

#[derive(Debug)]
struct Query {
    reply_to: Requester,
    user: UserId,
    leases: Vec<SessionId>,
}

impl Queries {
    pub(super) fn next_deadline(&self) -> Time {
        let first = self.waiting.keys().next().map_or(Time::NEVER, |(deadline, _)| *deadline);
        first.min(self.unasked_since.unwrap_or(Time::NEVER))
    }

    pub(super) fn add(&mut self, now: Time, write: &QueuedWrite, leases: Leases<'_>, effects: &mut Effects) {
        if self.leases >= limits::LEASES_QUERIED_MAX {
            return effects.not_executed(write.reply_to, Reason::Overload, None);
        }
        let query = Query { reply_to: write.reply_to, user: write.proposal.user, leases: leases.collect() };
        self.leases += query.weight();
        self.waiting.insert((write.deadline, self.next_number), query);
        self.next_number += 1;
        self.unasked_since.get_or_insert(now);
    }

    /// Refuses the queries whose deadline has passed, and requests one read permit for the new ones.
    pub(super) fn advance(&mut self, now: Time, reads: &mut Reads, effects: &mut Effects) {
        if now < self.next_deadline() {
            return;
        }
        for (_, query) in self.waiting.extract_if(..=(now, u64::MAX), |_, _| true) {
            self.leases -= query.weight();
            effects.not_executed(query.reply_to, Reason::Deadline, None);
        }
        if self.unasked_since.take().is_some()
            && let Some((last_deadline, _)) = self.waiting.keys().next_back()
        {
            reads.add(now, Reader::LeaseQueries { token: self.next_number }, *last_deadline, false);
        }
    }

    /// Answers the queries with a number below `token`. Their read permit has been granted.
    pub(super) fn answer(&mut self, now: Time, token: u64, raft: &Raft, store: &Store, effects: &mut Effects) {
        let log_time = super::late::settled_log_time(now, raft, store);
        for (_, query) in self.waiting.extract_if(.., |(_, number), _| *number < token) {
            self.leases -= query.weight();
            let Some(log_time) = log_time else {
                // This node has stepped down, and its permit has come from the next leader.
                effects.not_executed(query.reply_to, Reason::NoLeader, None);
                continue;
            };
            effects.answer_transaction(query.reply_to, true, store.applied(), query.results(store, log_time));
        }
    }

    pub(super) fn assert_invariants(&self) {
        assert_eq!(self.leases, self.waiting.values().map(Query::weight).sum::<usize>());
    }
}

impl Query {
    /// What the query counts towards the limit. One without leases takes memory too.
    fn weight(&self) -> usize {
        self.leases.len().max(1)
    }

    /// Encodes one result for each lease. A lease that the user may not renew looks like one that is gone.
    fn results(&self, store: &Store, log_time: LogTime) -> Arc<[u8]> {
        let mut results = Vec::new();
        for &id in &self.leases {
            let result = match store.sessions().lease_times(id) {
                Some(lease) if may_renew_leases(self.user, std::iter::once(id), store) => {
                    let left_ms = lease.expiry.0.saturating_sub(log_time.0);
                    StepResult::Number { sum: left_ms.cast_signed(), created: false }
                }
                _ => StepResult::Missing,
            };
            result.encode(&mut results);
        }
        results.into()
    }
}
