//! Batches lease renewals (C-44). A request is proposed at once if its client awaits it (`service/renewals.rs`), or if the
//! last renewal entry is a tenth of a second old. Otherwise it waits until then and shares an entry, so that thousands of
//! leases cost ten syncs a second. Each request gets the result for its own leases, from the entry. It gets an earlier
//! answer if that entry is [`late`], or is [`committed`] behind a long one. [`queries`] take the way of renewals, and
//! get no entry.
//!
//! Invariant: the leases of an entry, and those that wait for one, are exactly the leases of its requests.

mod committed;
mod holds;
mod late;
mod queries;

use std::collections::VecDeque;

use base::time::{Span, Time};
use kv::{Outcome, Store};
use protocol::command::{Command, LEASE_QUERY, LEASES_KEPT_MAX};
use protocol::message::Capacity;
use protocol::reply::Reason;
use protocol::users::Rights;
use protocol::{EntryId, EntryKind, Index, LogTime, Sequence, SessionId, Term, UserId};
use raft::{Proposal, Raft};

use super::appender::Appender;
use super::queue::QueuedWrite;
use super::reads::Reads;
use super::{Effects, Requester, WriteResult};
use crate::limits;

/// The sequence number of a renewal whose client awaits the answer before it renews its next lease. Renewals have no
/// session, so the field is free, and it never reaches the log.
pub const AWAITED_RENEWAL: Sequence = Sequence(1);

/// After this many entries that were proposed early, one waits as usual. A client with a fast timer looks like one that
/// renews in turn for as long as it gets every answer at once, and only a wait shows the difference.
const EARLY_ENTRIES_MAX: u32 = 1024;

/// Pending lease renewals.
#[derive(Debug)]
pub struct LeaseRenewals {
    /// The requests that are not in the log yet.
    gathered: Vec<RenewalRequest>,
    /// The leases of those requests.
    leases: Vec<SessionId>,
    /// When the collected requests must be proposed.
    due: Time,
    /// The earliest time for the next entry that is not full.
    not_before: Time,
    /// The entries that were proposed before that time, since the last one that was not.
    early_entries: u32,
    /// The entries that are in the log but not applied, in log order.
    in_flight: VecDeque<InFlight>,
    /// The number of the next request.
    next_number: u64,
    late: late::Late,
    holds: holds::Holds,
    backlog: committed::Backlog,
    queries: queries::Queries,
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
    reply_to: Option<Requester>,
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
            early_entries: 0,
            in_flight: VecDeque::new(),
            next_number: 0,
            late: late::Late::default(),
            holds: holds::Holds::default(),
            backlog: committed::Backlog::default(),
            queries: queries::Queries::default(),
        }
    }
}

impl LeaseRenewals {
    pub fn next_deadline(&self) -> Time {
        self.due.min(self.late_at()).min(self.queries.next_deadline())
    }

    /// The number of leading requests that fit into the next entry, and the number of their leases. A single request
    /// always fits.
    fn next_entry(&self) -> (usize, usize) {
        let mut askers = 0;
        let mut leases = 0;
        for asker in &self.gathered {
            if leases + asker.leases > LEASES_KEPT_MAX {
                break;
            }
            askers += 1;
            leases += asker.leases;
        }
        (askers, leases)
    }

    fn is_full(&self) -> bool {
        self.leases.len() >= LEASES_KEPT_MAX
    }

    /// Handles a client's request to renew leases.
    pub fn request(&mut self, now: Time, write: &QueuedWrite, appender: &Appender<'_>, effects: &mut Effects) {
        let QueuedWrite { reply_to, deadline, ref proposal, credential } = *write;
        let Ok(Command::KeepLeases(leases)) = Command::decode(&proposal.body) else { return };
        // Any other node refuses a query as it refuses a renewal.
        if proposal.sequence == LEASE_QUERY && appender.raft.is_leader() {
            return self.queries.add(now, write, leases, effects);
        }
        // This precedes the permission check, because a follower's io threads may have resolved the user with an
        // outdated table.
        if let Some(result) = refusal(appender) {
            return effects.answer_write(reply_to, result);
        }
        if !may_renew_leases(proposal.user, leases, appender.store) {
            if credential.names_other_users(appender.store.users()) {
                return effects.not_executed(reply_to, Reason::Overload, None);
            }
            return effects.answer_write(reply_to, WriteResult::Done(Outcome::Denied, Index(0)));
        }
        let before = self.leases.len();
        if before >= limits::LEASES_GATHERED_MAX {
            return effects.answer_write(reply_to, WriteResult::NotExecuted { reason: Reason::Overload, leader: None });
        }
        if self.gathered.is_empty() {
            self.due = now.max(self.not_before);
        }
        let is_postponed = self.due > now.max(self.not_before);
        if proposal.sequence == AWAITED_RENEWAL && !is_postponed && self.early_entries < EARLY_ENTRIES_MAX {
            self.due = now;
        }
        self.leases.extend(leases);
        let leases = self.leases.len() - before;
        let number = self.next_number;
        self.next_number += 1;
        let request = RenewalRequest { reply_to: Some(reply_to), number, arrived: now, deadline, leases };
        self.gathered.push(request);
    }

    /// Proposes the collected renewals if they are due, or refuses them if this node cannot renew leases.
    pub fn propose(&mut self, now: Time, appender: &mut Appender<'_>, reads: &mut Reads, effects: &mut Effects) {
        while self.propose_entry(now, appender, effects) {}
        self.confirm_late(now, appender.raft, appender.store, reads);
        self.release_log_time(now, appender.raft);
        self.queries.advance(now, reads, effects);
    }

    /// Answers the queries with a number below `token`. Their read permit has been granted.
    pub fn answer_queries(&mut self, now: Time, token: u64, raft: &Raft, store: &Store, effects: &mut Effects) {
        self.queries.answer(now, token, raft, store, effects);
    }

    /// Proposes the collected renewals without waiting for their next attempt, because the log has free space again.
    pub fn propose_postponed(&mut self, now: Time, appender: &mut Appender<'_>, effects: &mut Effects) {
        if !self.gathered.is_empty() {
            self.due = self.not_before;
            while self.propose_entry(now, appender, effects) {}
        }
    }

    /// Proposes one entry of renewals. Returns false if there is nothing more to do now.
    fn propose_entry(&mut self, now: Time, appender: &mut Appender<'_>, effects: &mut Effects) -> bool {
        let waits = appender.raft.is_leader() && now < self.due && !self.is_full();
        if self.gathered.is_empty() || waits {
            return false;
        }
        if let Some(result) = refusal(appender) {
            self.refuse_all(result, effects);
            return false;
        }
        if !appender.ensure_base_level(now) {
            self.postpone(now, effects);
            return false;
        }
        let (askers, leases) = self.next_entry();
        let mut encoded = Vec::new();
        Command::encode_keep_leases(&self.leases[..leases], &mut encoded);
        let Ok(id) = appender.raft.propose(now, Proposal::own(EntryKind::Command, encoded)) else {
            self.postpone(now, effects);
            return false;
        };
        let log_time = appender.raft.last_log_time();
        let requests = self.gathered.drain(..askers).collect();
        let leases = self.leases.drain(..leases).collect();
        self.due = if self.gathered.is_empty() { Time::NEVER } else { now };
        self.early_entries = if now < self.not_before { self.early_entries.saturating_add(1) } else { 0 };
        self.not_before = now + Span::millis(limits::LEASES_GATHERED_MS);
        self.in_flight.push_back(InFlight { id, log_time, requests, leases });
        true
    }

    /// Postpones the renewals because the log accepts no entry now. Requests whose deadline has passed are refused.
    fn postpone(&mut self, now: Time, effects: &mut Effects) {
        self.due = now + Span::millis(limits::LEASES_GATHERED_MS);
        let mut leases = std::mem::take(&mut self.leases).into_iter();
        for asker in std::mem::take(&mut self.gathered) {
            let own = leases.by_ref().take(asker.leases);
            if asker.deadline <= now {
                own.for_each(drop);
                answer(&asker, WriteResult::NotExecuted { reason: Reason::Overload, leader: None }, effects);
            } else {
                self.leases.extend(own);
                self.gathered.push(asker);
            }
        }
        if self.gathered.is_empty() {
            self.due = Time::NEVER;
        }
    }

    /// Answers all collected requests with the same result.
    fn refuse_all(&mut self, result: WriteResult, effects: &mut Effects) {
        let askers = std::mem::take(&mut self.gathered);
        self.leases.clear();
        self.due = Time::NEVER;
        for asker in &askers {
            answer(asker, result, effects);
        }
    }

    /// Answers the renewals that waited for the applied entry `id`. For a renewal entry, `kept` has one byte per lease,
    /// 0 if the lease is gone.
    pub fn applied(&mut self, id: EntryId, kept: Option<&[u8]>, effects: &mut Effects) {
        if self.in_flight.front().is_none_or(|entry| entry.id.index > id.index) {
            return;
        }
        let entry = self.in_flight.pop_front().expect("looked at");
        self.late.forget(&entry);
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
            answer(asker, result, effects);
        }
    }

    /// Answers "unknown" for renewals that may or may not have been applied. That is the case if the entry is above
    /// `commit` and this node no longer leads its term, or if the entry is at or below `covered`, the end of an
    /// installed snapshot.
    pub fn abandon(&mut self, leads: Option<Term>, commit: Index, covered: Index, effects: &mut Effects) {
        let is_lost =
            |id: &EntryId| id.index <= covered || id.index > commit && leads.is_none_or(|term| term != id.term);
        while let Some(place) = self.in_flight.iter().position(|entry| is_lost(&entry.id)) {
            let entry = self.in_flight.remove(place).expect("just found");
            self.late.forget(&entry);
            let result = WriteResult::Unknown { reason: Reason::LeaderChanged };
            for asker in &entry.requests {
                answer(asker, result, effects);
            }
        }
    }

    pub fn assert_invariants(&self) {
        let proposed = self.in_flight.iter().map(|entry| (&entry.requests, &entry.leases));
        for (requests, leases) in proposed.chain([(&self.gathered, &self.leases)]) {
            let requested: usize = requests.iter().map(|request| request.leases).sum();
            assert_eq!(requested, leases.len(), "each lease belongs to one request");
        }
        self.queries.assert_invariants();
    }
}

fn answer(request: &RenewalRequest, result: WriteResult, effects: &mut Effects) {
    if let Some(reply_to) = request.reply_to {
        effects.answer_write(reply_to, result);
    }
}

/// Merges the neighbouring requests of an entry that have been answered. They hold no credit any more, and each takes
/// eight times as much memory as its lease counts in the log, for as long as the disks hang.
fn merge_answered(requests: &mut Vec<RenewalRequest>) {
    requests.dedup_by(|later, earlier| {
        let are_answered = later.reply_to.is_none() && earlier.reply_to.is_none();
        if are_answered {
            earlier.leases += later.leases;
        }
        are_answered
    });
    requests.shrink_to_fit();
}

/// The refusal to send if this node cannot renew leases now.
fn refusal(Appender { raft, states, .. }: &Appender<'_>) -> Option<WriteResult> {
    let (reason, leader) = match raft.leader() {
        None => (Reason::NoLeader, None),
        leader if !raft.is_leader() => (Reason::NotLeader, leader),
        _ if states.capacity(raft) == Capacity::None => (Reason::NoSpace, None),
        _ => return None,
    };
    Some(WriteResult::NotExecuted { reason, leader })
}

/// Whether the user may renew these leases. One renewal entry carries the requests of many users, so the leader checks
/// each request before appending the entry. The early check is safe because a lease's user never changes.
fn may_renew_leases(user: UserId, mut leases: impl Iterator<Item = SessionId>, store: &Store) -> bool {
    let users = store.users();
    let sessions = store.sessions();
    let is_writer = users.may_somewhere(user, Rights::WRITE);
    let is_logged_in = users.account(user).is_some();
    let is_unnamed = |lease| sessions.owner(lease, Sequence(0)).is_some() && !sessions.is_named_lease(lease);
    // Only its keys guard a named lease, so any user may hold one without keys (C-87).
    let may_renew = |lease| {
        (is_writer || !is_unnamed(lease))
            && store.has_right_on_keys(user, Rights::WRITE, lease)
            && sessions.is_open_to(user, lease, Sequence(0))
    };
    users.are_initial() || (is_writer || is_logged_in) && leases.all(may_renew)
}
