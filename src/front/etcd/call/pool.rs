//! The part of an io thread's state that all its calls share: their counts, and what ended calls leave behind.

use std::sync::Arc;

use base::time::{Span, Time};
use engine::replica::ConnectionId;
use engine::service::{Call as ServiceCall, Caller, Connection, Route, Service, Tag, Write};
use protocol::{Entry, UserId};

use super::Call;
use super::charges::BARE_CALL_BYTES;
use super::context::Context;
use super::work::Task;
use crate::etcd::limits::TIMEOUT_MS;
use crate::etcd::metrics::{CANCELED, Cells};

/// The connection under which writes are submitted that no call waits for. No real connection has this id.
const DETACHED: ConnectionId = ConnectionId { slot: u32::MAX, generation: 2 };
/// The number of ended calls that an io thread keeps for their memory.
const SPARE_MAX: usize = 1024;

pub struct Pool {
    #[allow(clippy::vec_box, reason = "calls move between collections, and are large")]
    spare: Vec<Box<Call>>,
    /// The sum of [`Call::buffer_bytes`] of the spare calls.
    buffer_bytes: usize,
    pub counts: Arc<Cells>,
    /// The last time at which a call ended by itself.
    now: Time,
    /// The commands that remove the keys of contenders who have given up, each with its user.
    withdrawals: Vec<(Vec<u8>, UserId)>,
}

impl Pool {
    pub fn new(counts: Arc<Cells>) -> Pool {
        Pool { spare: Vec::new(), buffer_bytes: 0, counts, now: Time(0), withdrawals: Vec::new() }
    }

    /// Returns a new call, which must later be passed to [`Pool::end`] or [`Pool::forget`].
    #[inline]
    pub fn begin(&mut self) -> Box<Call> {
        self.spare.pop().inspect(|call| self.buffer_bytes -= call.buffer_bytes()).unwrap_or_default()
    }

    /// Whether the next iteration has work to do even if nothing arrives.
    pub fn is_busy(&self, service: &Service) -> bool {
        !self.withdrawals.is_empty() && service.may_write()
    }

    /// Submits the removal of the keys that cancelled lock calls have left.
    #[inline]
    pub fn submit_withdrawals(&mut self, service: &mut Service) {
        while let Some((body, user)) = self.withdrawals.pop_if(|_| service.may_write()) {
            submit_detached(service, &body, user);
        }
    }

    /// Takes back a call that has ended.
    #[inline]
    pub fn end(&mut self, mut call: Box<Call>, context: &mut Context<'_>) {
        self.now = context.service.now();
        self.forget(&call);
        call.work.end(call.stream, context);
        call.release(&mut context.holder());
        if self.spare.len() < SPARE_MAX {
            call.clear();
            self.buffer_bytes += call.buffer_bytes();
            self.spare.push(call);
        }
    }

    /// Counts the end of a call, and withdraws its claim to a lock if it has not succeeded.
    #[inline]
    pub fn forget(&mut self, call: &Call) {
        if let Some(method) = call.method {
            self.counts.ended(method, call.code.unwrap_or(CANCELED), self.now.since(call.opened));
        }
        match &call.work.task {
            Task::Waiting(waiter) => self.withdrawals.extend(waiter.withdrawal()),
            Task::Watching(watches) => self.counts.remove_pending_events(watches.pending_events),
            _ => {}
        }
    }

    #[inline]
    pub fn spare_bytes(&self) -> usize {
        self.spare.len() * BARE_CALL_BYTES + self.buffer_bytes
    }

    pub fn release_spare(&mut self) {
        self.spare = Vec::new();
        self.buffer_bytes = 0;
    }
}

/// Submits a command whose result nobody waits for. The caller has checked that there is a credit.
pub fn submit_detached(service: &mut Service, body: &[u8], user: UserId) {
    let (session, sequence) = Default::default();
    let call = ServiceCall::new(Tag::default(), service.now() + Span::millis(TIMEOUT_MS));
    let write = Write { body, checksum: Entry::checksum(body), session, sequence, route: Route::Forward };
    service.submit_as(&mut Connection::new(DETACHED, Caller::default()), call, user, write);
}
