//! The part of an io thread's state that all its calls share: their memory, and what ended calls leave behind.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::replica::ConnectionId;
use engine::service::{Call as ServiceCall, Caller, Connection, Route, Service, Tag, Write};
use engine::time::{Span, Time};
use protocol::{Entry, UserId};

use super::budget::{Budget, Reservation, Tally};
use super::context::Context;
use super::work::Task;
use super::Call;
use crate::etcd::limits::{BUDGET_BYTES_PER_CALL, TIMEOUT_MS};
use crate::etcd::metrics::{Cells, CANCELED};
use crate::etcd::status::{Code, Status};
use crate::http::StreamId;

/// The connection under which the keys of contenders who have given up are removed. No real connection has this id.
const WITHDRAWALS: ConnectionId = ConnectionId { slot: u32::MAX, generation: 2 };
/// The number of ended calls that an io thread keeps for their memory.
const SPARE_MAX: usize = 1024;
/// A reply that grows by no more than this is not refused because of larger ones.
const SMALL_BYTES: usize = 4 * 1024;

pub struct Pool {
    #[allow(clippy::vec_box, reason = "calls move between collections, and are large")]
    spare: Vec<Box<Call>>,
    budget: Arc<Budget>,
    pub counts: Arc<Cells>,
    /// The last time at which a call ended by itself.
    now: Time,
    /// The memory that calls hold without a reservation.
    held: Tally,
    calls: Tally,
    /// This thread's calls that wait for a reservation, by its ticket.
    waiting: BTreeMap<u64, (ConnectionId, StreamId)>,
    /// The commands that remove the keys of contenders who have given up, each with its user.
    withdrawals: Vec<(Vec<u8>, UserId)>,
}

impl Pool {
    pub fn new(budget: Arc<Budget>, counts: Arc<Cells>) -> Pool {
        let (held, calls) = Default::default();
        Pool {
            spare: Vec::new(),
            budget,
            counts,
            now: Time(0),
            held,
            calls,
            waiting: BTreeMap::new(),
            withdrawals: Vec::new(),
        }
    }

    /// Returns a new call, which must later be passed to [`Pool::end`] or [`Pool::forget`].
    #[inline]
    pub fn begin(&mut self) -> Box<Call> {
        self.calls.own += 1;
        self.spare.pop().unwrap_or_default()
    }

    /// Refuses the newest call if the node has too many.
    #[inline]
    pub fn check_calls(&self) -> Result<(), Status> {
        let calls_max = self.budget.held_max / BUDGET_BYTES_PER_CALL;
        if self.calls.total() <= calls_max {
            return Ok(());
        }
        Err(exhausted(&format!("this node has memory for {calls_max} open calls: use other nodes")))
    }

    /// Refuses the data of a request if the calls hold so much that even small requests do not fit.
    #[inline]
    pub fn check_data(&self) -> Result<(), Status> {
        let bytes_max = self.budget.held_max / 2 * 5;
        if self.held.total() <= bytes_max {
            return Ok(());
        }
        Err(exhausted(&format!(
            "unfinished calls may hold {} MiB here: make fewer large calls at once",
            bytes_max >> 20
        )))
    }

    /// Refuses a call that would wait for its rate limit while the node is short of memory for calls. Waiting calls
    /// must leave the other half to clients without a limit (C-143).
    pub fn check_waiting(&self) -> Result<(), Status> {
        let half = self.budget.held_max / 2;
        if self.held.total() <= half && self.calls.total() <= half / BUDGET_BYTES_PER_CALL {
            return Ok(());
        }
        Err(exhausted("this client has a rate limit, and too many calls wait: make fewer calls at once"))
    }

    /// The memory that a reply may take in addition to what is held.
    pub fn free_bytes(&self) -> usize {
        self.budget.held_max.saturating_sub(self.held.total())
    }

    #[inline]
    pub fn count(&mut self, call: &mut Call) {
        let held = call.held();
        self.held.own = self.held.own + held - std::mem::replace(&mut call.counted, held);
    }

    /// Counts a call that has halted. Returns false if its reply has grown although the calls already hold far too much.
    #[inline]
    pub fn may_keep(&mut self, call: &mut Call) -> bool {
        let before = call.counted;
        // Other requests must not wait for a client's reading, or for a lock.
        if call.inbox.is_reserved() && (call.has_output() || call.is_open_ended()) {
            call.inbox.end_reservation();
        }
        self.count(call);
        call.counted <= before + SMALL_BYTES || self.held.total() <= 2 * self.budget.held_max
    }

    /// Reserves memory for a request. If that has to wait, [`Pool::next_admitted`] returns the call later.
    pub fn reserve(&mut self, bytes: usize, connection: ConnectionId, stream: StreamId) -> Reservation {
        let reservation = self.budget.reserve(bytes);
        if !reservation.is_admitted() {
            self.waiting.insert(reservation.ticket, (connection, stream));
        }
        reservation
    }

    #[inline]
    pub fn next_admitted(&mut self) -> Option<(ConnectionId, StreamId)> {
        self.waiting.first_entry().filter(|first| self.budget.is_admitted(*first.key())).map(|first| first.remove())
    }

    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether the next iteration has work to do even if nothing arrives.
    pub fn is_busy(&self, service: &Service) -> bool {
        !self.withdrawals.is_empty() && service.may_write()
            || self.waiting.first_key_value().is_some_and(|(ticket, _)| self.budget.is_admitted(*ticket))
    }

    /// Tells the other threads how much this one holds.
    #[inline]
    pub fn report(&mut self) {
        self.held.exchange(&self.budget.held);
        self.calls.exchange(&self.budget.calls);
    }

    /// Submits the removal of the keys that cancelled lock calls have left.
    #[inline]
    pub fn submit_withdrawals(&mut self, service: &mut Service) {
        while let Some((body, user)) = self.withdrawals.pop_if(|_| service.may_write()) {
            let (checksum, (session, sequence)) = (Entry::checksum(&body), Default::default());
            let call = ServiceCall::new(Tag::default(), service.now() + Span::millis(TIMEOUT_MS));
            let write = Write { body: &body, checksum, session, sequence, route: Route::Forward };
            service.submit_as(&mut Connection::new(WITHDRAWALS, Caller::default()), call, user, write);
        }
    }

    /// Takes back a call that has ended.
    #[inline]
    pub fn end(&mut self, mut call: Box<Call>, context: &mut Context<'_>) {
        self.now = context.service.now();
        self.forget(&call);
        call.work.end(call.stream, context);
        if self.spare.len() < SPARE_MAX {
            call.clear();
            self.spare.push(call);
        }
    }

    /// Stops counting a call, and withdraws its claim to a lock if it has not succeeded.
    #[inline]
    pub fn forget(&mut self, call: &Call) {
        self.held.own -= call.counted;
        self.calls.own -= 1;
        if let Some(method) = call.method {
            self.counts.ended(method, call.code.unwrap_or(CANCELED), self.now.since(call.opened));
        }
        if let Some(reservation) = &call.inbox.reservation {
            self.waiting.remove(&reservation.ticket);
        }
        if let Task::Waiting(waiter) = &call.work.task {
            self.withdrawals.extend(waiter.withdrawal());
        }
    }

    pub fn release_memory(&mut self) {
        self.spare = Vec::new();
    }
}

#[cold]
pub fn exhausted(limit: &str) -> Status {
    Status::new(Code::ResourceExhausted, format!("raftkv: too many requests, so this one was not executed; {limit}"))
}
