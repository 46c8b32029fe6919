//! Batches lease renewals (C-44). A request is proposed at once if the last renewal entry is a tenth of a second old. Otherwise it waits until
//! then and shares an entry, so that thousands of leases cost at most ten syncs a second.
//! Each request gets the result for its own leases, from the entry or, if that is [`late`], before it.

mod holds;
mod late;

use std::collections::VecDeque;

use base::time::{Span, Time};
use kv::Outcome;
use protocol::command::{Command, Leases, LEASES_KEPT_MAX};
use protocol::message::Capacity;
use protocol::reply::Reason;
use protocol::{EntryId, EntryKind, Index, LogTime, SessionId, Term, UserId};
use raft::Proposal;

use super::effects::{ReplyTo, WriteResult};
use super::{Phase, Replica};
use crate::limits;

/// Pending lease renewals.
#[derive(Debug)]
pub(super) struct LeaseRenewals {
    /// The requests that are not in the log yet.
    gathered: Vec<RenewalRequest>,
    /// The leases of those requests.
    leases: Vec<SessionId>,
    /// When the collected requests must be proposed.
    due: Time,
    /// The earliest time for the next entry that is not full.
    not_before: Time,
    /// The entries that are in the log but not applied, in log order.
    in_flight: VecDeque<InFlight>,
    /// The number of the next request.
    next_number: u64,
    late: late::Late,
    holds: holds::Holds,
}

#[derive(Debug)]
struct InFlight {
    id: EntryId,
    log_time: LogTime,
    requests: Vec<RenewalRequest>,
    leases: Vec<SessionId>,
}

#[derive(Clone, Copy, Debug)]
struct RenewalRequest {
    /// `None` once the request has been answered ahead of its entry.
    reply_to: Option<ReplyTo>,
    number: u64,
    arrived: Time,
    deadline: Time,
    /// The number of the entry's leases that belong to this request. The entry lists leases in request order.
    leases: usize,
}

impl Default for LeaseRenewals {
    fn default() -> Self {
        Self {
            gathered: Vec::new(),
            leases: Vec::new(),
            due: Time::NEVER,
            not_before: Time(0),
            in_flight: VecDeque::new(),
            next_number: 0,
            late: late::Late::default(),
            holds: holds::Holds::default(),
        }
    }
}

impl LeaseRenewals {
    pub(super) fn next_deadline(&self) -> Time {
        self.due.min(self.late_at())
    }

    /// The number of leading requests that fit into the next entry, and the number of their leases. A single request always fits.
    fn next_entry(&self) -> (usize, usize) {
        let (mut askers, mut leases) = (0, 0);
        for asker in &self.gathered {
            if leases + asker.leases > LEASES_KEPT_MAX {
                break;
            }
            (askers, leases) = (askers + 1, leases + asker.leases);
        }
        (askers, leases)
    }

    fn is_full(&self) -> bool {
        self.leases.len() >= LEASES_KEPT_MAX
    }
}

impl Replica {
    /// Handles a client's request to renew leases.
    pub(super) fn request_renewal(
        &mut self,
        now: Time,
        reply_to: ReplyTo,
        user: UserId,
        deadline: Time,
        leases: Leases<'_>,
    ) {
        // This precedes the permission check, because a follower's io threads may have resolved the user with an outdated table.
        if let Some(result) = self.renewal_refusal() {
            return self.answer_write(reply_to, result);
        }
        if !self.may_renew_leases(user, leases) {
            return self.answer_write(reply_to, WriteResult::Done(Outcome::Denied, Index(0)));
        }
        let before = self.lease_renewals.leases.len();
        if before >= limits::LEASES_GATHERED_MAX {
            return self.answer_write(reply_to, WriteResult::NotExecuted { reason: Reason::Overload, leader: None });
        }
        if self.lease_renewals.gathered.is_empty() {
            self.lease_renewals.due = now.max(self.lease_renewals.not_before);
        }
        self.lease_renewals.leases.extend(leases);
        let leases = self.lease_renewals.leases.len() - before;
        let number = self.lease_renewals.next_number;
        self.lease_renewals.next_number += 1;
        let request = RenewalRequest { reply_to: Some(reply_to), number, arrived: now, deadline, leases };
        self.lease_renewals.gathered.push(request);
    }

    /// Proposes the collected renewals if they are due, or refuses them if this node cannot renew leases.
    pub(super) fn propose_renewals(&mut self, now: Time) {
        while self.propose_renewal_entry(now) {}
        self.confirm_late_renewals(now);
        self.release_log_time(now);
    }

    /// Proposes the collected renewals without waiting for their next attempt, because the log has free space again.
    pub(super) fn propose_postponed_renewals(&mut self, now: Time) {
        if !self.lease_renewals.gathered.is_empty() {
            self.lease_renewals.due = self.lease_renewals.not_before;
            while self.propose_renewal_entry(now) {}
        }
    }

    fn answer_renewal(&mut self, request: &RenewalRequest, result: WriteResult) {
        if let Some(reply_to) = request.reply_to {
            self.answer_write(reply_to, result);
        }
    }

    /// The refusal to send if this node cannot renew leases now.
    fn renewal_refusal(&self) -> Option<WriteResult> {
        let (reason, leader) = match &self.phase {
            Phase::Forming => (Reason::Forming, None),
            Phase::Member(raft) if raft.leader().is_none() => (Reason::NoLeader, None),
            Phase::Member(raft) if !raft.is_leader() => (Reason::NotLeader, raft.leader()),
            Phase::Member(raft) if raft.capacity() == Capacity::None => (Reason::NoSpace, None),
            Phase::Member(_) => return None,
        };
        Some(WriteResult::NotExecuted { reason, leader })
    }

    /// Proposes one entry of renewals. Returns false if there is nothing more to do now.
    fn propose_renewal_entry(&mut self, now: Time) -> bool {
        let leads = matches!(&self.phase, Phase::Member(raft) if raft.is_leader());
        let waits = leads && now < self.lease_renewals.due && !self.lease_renewals.is_full();
        if self.lease_renewals.gathered.is_empty() || waits {
            return false;
        }
        if let Some(result) = self.renewal_refusal() {
            self.refuse_renewals(result);
            return false;
        }
        match self.raise_level(now, protocol::command::KEEP_LEASES_LEVEL) {
            Ok(super::feature_level::Raised::Recorded) => {}
            Ok(super::feature_level::Raised::NotYet) => {
                self.postpone_renewals(now);
                return false;
            }
            Err(reason) => {
                self.refuse_renewals(WriteResult::NotExecuted { reason, leader: None });
                return false;
            }
        }
        let (askers, leases) = self.lease_renewals.next_entry();
        let mut encoded = Vec::new();
        Command::encode_keep_leases(&self.lease_renewals.leases[..leases], &mut encoded);
        let Phase::Member(raft) = &mut self.phase else { return false };
        let Ok(id) = raft.propose(now, Proposal::own(EntryKind::Command, encoded)) else {
            self.postpone_renewals(now);
            return false;
        };
        let log_time = raft.last_log_time();
        let requests = self.lease_renewals.gathered.drain(..askers).collect();
        let leases = self.lease_renewals.leases.drain(..leases).collect();
        self.lease_renewals.due = if self.lease_renewals.gathered.is_empty() { Time::NEVER } else { now };
        self.lease_renewals.not_before = now + Span::millis(limits::LEASES_GATHERED_MS);
        self.lease_renewals.in_flight.push_back(InFlight { id, log_time, requests, leases });
        true
    }

    /// Postpones the renewals because the log accepts no entry now. Requests whose deadline has passed are refused.
    fn postpone_renewals(&mut self, now: Time) {
        self.lease_renewals.due = now + Span::millis(limits::LEASES_GATHERED_MS);
        let mut leases = std::mem::take(&mut self.lease_renewals.leases).into_iter();
        for asker in std::mem::take(&mut self.lease_renewals.gathered) {
            let own = leases.by_ref().take(asker.leases);
            if asker.deadline <= now {
                own.for_each(drop);
                self.answer_renewal(&asker, WriteResult::NotExecuted { reason: Reason::Overload, leader: None });
            } else {
                self.lease_renewals.leases.extend(own);
                self.lease_renewals.gathered.push(asker);
            }
        }
        if self.lease_renewals.gathered.is_empty() {
            self.lease_renewals.due = Time::NEVER;
        }
    }

    /// Answers all collected requests with the same result.
    fn refuse_renewals(&mut self, result: WriteResult) {
        let askers = std::mem::take(&mut self.lease_renewals.gathered);
        self.lease_renewals.leases.clear();
        self.lease_renewals.due = Time::NEVER;
        askers.iter().for_each(|asker| self.answer_renewal(asker, result));
    }

    /// Answers the renewals that waited for the applied entry `id`. For a renewal entry, `kept` has one byte per lease, 0 if the lease is gone.
    pub(super) fn kept(&mut self, id: EntryId, kept: Option<&[u8]>) {
        if self.lease_renewals.in_flight.front().is_none_or(|entry| entry.id.index > id.index) {
            return;
        }
        let entry = self.lease_renewals.in_flight.pop_front().expect("looked at");
        self.lease_renewals.late.forget(&entry);
        let mut kept = kept.filter(|_| entry.id == id).unwrap_or_default();
        for asker in &entry.requests {
            let result = match kept.split_at_checked(asker.leases) {
                Some((own, others)) => {
                    kept = others;
                    let is_gone = own.contains(&0);
                    WriteResult::Done(if is_gone { Outcome::SessionExpired } else { Outcome::SessionKept }, id.index)
                }
                None => WriteResult::NotExecuted { reason: Reason::Replaced, leader: None },
            };
            self.answer_renewal(asker, result);
        }
    }

    /// Answers "unknown" for renewals that may or may not have been applied. That is the case if the entry is above `commit` and this node no
    /// longer leads its term, or if the entry is at or below `covered`, the end of an installed snapshot.
    pub(super) fn abandon_renewals(&mut self, leads: Option<Term>, commit: Index, covered: Index) {
        let is_lost =
            |id: &EntryId| id.index <= covered || id.index > commit && leads.is_none_or(|term| term != id.term);
        while let Some(place) = self.lease_renewals.in_flight.iter().position(|entry| is_lost(&entry.id)) {
            let entry = self.lease_renewals.in_flight.remove(place).expect("just found");
            self.lease_renewals.late.forget(&entry);
            let result = WriteResult::Unknown { reason: Reason::LeaderChanged };
            entry.requests.iter().for_each(|asker| self.answer_renewal(asker, result));
        }
    }
}
