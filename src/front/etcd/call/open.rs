//! The open calls of one connection, which take the transport's events and the service's responses.

use std::collections::VecDeque;

use engine::replica::ConnectionId;
use engine::service::{Call as ServiceCall, Caller, Connection, Response, Route, Service, Tag, Write};
use engine::time::{Span, Time};
use protocol::{Entry, UserId};

use super::context::{split_tag, Context};
use super::headers::Headers;
use super::work::Task;
use super::Call;
use crate::etcd::limits::TIMEOUT_MS;
use crate::etcd::methods::Method;
use crate::etcd::status::Status;
use crate::etcd::Settings;
use crate::http::{Event, Requests, StreamId, Streams};
use crate::requests::Counts;

/// The connection under which the keys of contenders who have given up are removed. No real connection has this id.
const WITHDRAWALS: ConnectionId = ConnectionId { slot: u32::MAX, generation: 2 };
/// The number of ended calls that an io thread keeps for their memory.
const SPARE_MAX: usize = 1024;
/// A call that holds no more than this is not refused because of larger calls.
const SMALL_BYTES: usize = 4 * 1024;

#[derive(Default)]
pub struct Calls {
    pub open: Streams<Box<Call>>,
    /// The calls that can continue, each at most once.
    pub ready: VecDeque<StreamId>,
    /// The calls that their client has reset, until their work is ended.
    #[allow(clippy::vec_box, reason = "calls move between collections, and are large")]
    pub reset: Vec<Box<Call>>,
    /// The headers of the next call.
    headers: Headers,
}

/// The part of an io thread's state that all its calls share.
#[derive(Default)]
pub struct Pool {
    #[allow(clippy::vec_box, reason = "calls move between collections, and are large")]
    spare: Vec<Box<Call>>,
    /// The memory that all calls hold, and its limit.
    held: usize,
    held_max: usize,
    /// The commands that remove the keys of contenders who have given up, each with its user.
    pub withdrawals: Vec<(Vec<u8>, UserId)>,
}

/// Takes the events of one turn.
pub struct Intake<'a> {
    pub calls: &'a mut Calls,
    pub pool: &'a mut Pool,
    pub settings: &'a Settings,
    pub now: Time,
    pub is_http2: bool,
    /// The status with which new calls are refused, if they are.
    pub refusal: Option<Status>,
    /// The longest request that is held for a call without a token.
    pub anonymous_bytes_max: usize,
    pub counts: &'a Counts,
}

impl Calls {
    /// Passes a response to its call. Returns whether a call can continue.
    #[inline]
    pub fn respond(&mut self, tag: Tag, response: Response<'_>) -> bool {
        let (stream, number) = split_tag(tag);
        let Some(call) = self.open.get_mut(stream) else { return false };
        call.work.respond(number, response) && wake(call, &mut self.ready)
    }

    /// Fails the calls for which `is_doomed` holds. Returns whether there were any.
    pub fn fail(&mut self, status: &Status, is_doomed: impl Fn(&Call) -> bool) -> bool {
        for call in self.open.values_mut().filter(|call| is_doomed(call)) {
            call.failure.get_or_insert_with(|| status.clone());
            wake(call, &mut self.ready);
        }
        !self.ready.is_empty()
    }
}

impl Pool {
    pub fn new(held_max: usize) -> Pool {
        Pool { held_max, ..Pool::default() }
    }

    pub fn room(&self) -> usize {
        self.held_max.saturating_sub(self.held)
    }

    #[inline]
    pub fn count(&mut self, call: &mut Call) {
        let held = call.held();
        self.held = self.held + held - std::mem::replace(&mut call.counted, held);
    }

    /// Counts a call that has halted. Returns false if its reply has grown although the calls already hold far too much.
    #[inline]
    pub fn may_keep(&mut self, call: &mut Call) -> bool {
        let before = call.counted;
        self.count(call);
        call.counted <= before + SMALL_BYTES || self.held <= 2 * self.held_max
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
        self.held -= call.counted;
        if let Task::Waiting(waiter) = &call.work.task {
            self.withdrawals.extend(waiter.withdrawal());
        }
    }

    pub fn release_memory(&mut self) {
        self.spare = Vec::new();
    }
}

impl Intake<'_> {
    #[inline]
    fn open(&mut self, stream: StreamId) {
        let mut call = self.pool.spare.pop().unwrap_or_default();
        std::mem::swap(&mut call.headers, &mut self.calls.headers);
        call.headers.is_grpc &= self.is_http2;
        let method = self.refusal.clone().map_or_else(|| call.headers.method(self.settings), Err);
        (call.stream, call.method, call.failure) = (stream, method.as_ref().ok().copied(), method.err());
        // An answer before the end of its request resets an HTTP/2 stream. gRPC clients expect that, but others may report only the reset.
        if call.failure.is_some() && self.is_http2 && !call.headers.is_grpc {
            call.stalled_since = Some(self.now);
        } else {
            wake(&mut call, &mut self.calls.ready);
        }
        self.counts.requests(call.kind(), 1);
        self.calls.open.push(stream, call);
    }
}

impl Requests for Intake<'_> {
    #[inline]
    fn header(&mut self, name: &[u8], value: &[u8]) {
        self.calls.headers.take(name, value);
    }

    #[inline]
    fn event(&mut self, stream: StreamId, event: Event<'_>) {
        let Calls { open, ready, reset, headers } = self.calls;
        match (event, open.get_mut(stream)) {
            (Event::Opened, _) => self.open(stream),
            (Event::Reset, _) => {
                headers.clear();
                reset.extend(open.remove(stream));
            }
            (Event::Unblocked, None) => {
                open.values_mut().filter(|call| stream == 0 && call.has_output()).for_each(|call| _ = wake(call, ready))
            }
            (_, None) => {}
            (Event::Data(_), Some(call)) if call.failure.is_some() => {}
            (Event::Data(data), Some(call)) => {
                let held = call.inbox.held() + data.len();
                let is_anonymous = call.headers.token.is_empty() || call.method.is_some_and(Method::ignores_token);
                // Small requests and the messages of streams still pass, so that a few large requests cannot shut out all others.
                let is_large = held > SMALL_BYTES && !call.method.is_some_and(Method::takes_stream);
                call.failure = match call.inbox.push(data, call.headers.is_grpc) {
                    Ok(()) if held > self.anonymous_bytes_max && is_anonymous => Some(Status::USER_EMPTY),
                    Ok(()) if is_large && self.pool.room() == 0 || self.pool.held > 3 * self.pool.held_max => {
                        Some(Status::TOO_MANY_REQUESTS)
                    }
                    pushed => pushed.err(),
                };
                self.pool.count(call);
                wake(call, ready);
            }
            (Event::Ended | Event::Unblocked, Some(call)) => {
                call.inbox.is_ended |= event == Event::Ended;
                wake(call, ready);
            }
        }
    }
}

/// Queues a call. Always returns true.
#[inline]
pub fn wake(call: &mut Call, ready: &mut VecDeque<StreamId>) -> bool {
    if !std::mem::replace(&mut call.is_ready, true) {
        ready.push_back(call.stream);
    }
    true
}
