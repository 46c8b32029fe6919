//! The open calls of one connection, which take the transport's events and the service's responses.

use std::collections::VecDeque;

use base::account::Holder;
use base::time::Time;
use engine::service::{Response, Tag};
use engine::slow::Timer;

use super::Call;
use super::admission::Sweep;
use super::charges::{check_new, exhausted, stream_limit};
use super::context::split_tag;
use super::headers::Headers;
use super::pool::Pool;
use crate::etcd::Settings;
use crate::etcd::access::Entrance;
use crate::etcd::limits::WRITE_BYTES_MAX;
use crate::etcd::methods::Method;
use crate::etcd::status::{Code, Status};
use crate::http::{Event, INITIAL_WINDOW, Requests, STREAMS_MAX, StreamId, StreamLimit, Streams};
use crate::protocols::NO_MEMORY;
use crate::requests::Counts;

/// The capacity that the queues of an idle connection keep.
const QUEUED_CALLS_KEPT: usize = 64;

#[derive(Default)]
pub struct Calls {
    pub open: Streams<Box<Call>>,
    /// The calls that can continue, each at most once.
    pub ready: VecDeque<StreamId>,
    /// The calls that their client has reset, until their work is ended.
    #[allow(clippy::vec_box, reason = "calls move between collections, and are large")]
    pub reset: Vec<Box<Call>>,
    /// No call has a timeout or a timer before this time, so idle streams cost nothing.
    pub next_sweep: Time,
    pub entrance: Entrance,
    /// The connection does not fit, and gets only probes and renewals until it is closed.
    pub is_brief: bool,
    /// The headers of the next call.
    headers: Headers,
}

/// Takes the events of one turn.
pub struct Intake<'a> {
    pub calls: &'a mut Calls,
    pub pool: &'a mut Pool,
    pub holder: Holder<'a>,
    pub settings: &'a Settings,
    pub now: Time,
    /// The time at which the input was received.
    pub received: Time,
    pub is_http2: bool,
    /// The status with which new calls are refused, if they are.
    pub refusal: Option<Status>,
    /// The longest request that is held for a call without a token.
    pub anonymous_bytes_max: usize,
    pub counts: &'a Counts,
}

impl Calls {
    /// The memory of the queues, without the calls in them.
    #[inline]
    pub fn held(&self) -> usize {
        self.open.held() + self.ready.capacity() * size_of::<StreamId>() + self.reset.capacity() * size_of::<usize>()
    }

    /// Frees the queues that a burst of calls has left behind.
    #[inline]
    pub fn settle(&mut self) {
        if self.ready.capacity() + self.reset.capacity() > QUEUED_CALLS_KEPT.max(16 * self.open.len()) {
            self.ready.shrink_to_fit();
            self.reset.shrink_to_fit();
        }
    }

    /// Passes a response to its call. Returns whether a call can continue.
    #[inline]
    pub fn respond(&mut self, tag: Tag, response: Response<'_>) -> bool {
        let (stream, number) = split_tag(tag);
        let Some(call) = self.open.get_mut(stream) else { return false };
        call.work.respond(number, response) && wake(call, &mut self.ready)
    }

    /// Fails the calls for which `failure` returns a status.
    pub fn fail(&mut self, failure: impl Fn(&Call) -> Option<Status>) {
        for call in self.open.values_mut() {
            let Some(status) = failure(call) else { continue };
            call.failure.get_or_insert(status);
            wake(call, &mut self.ready);
        }
    }

    pub fn sweep(&mut self, sweep: Sweep) {
        self.next_sweep = Time::NEVER;
        for call in self.open.values_mut() {
            let overdue = call.overdue(sweep);
            if overdue.is_some() || call.work.timer() <= sweep.now {
                call.failure = call.failure.take().or(overdue);
                wake(call, &mut self.ready);
            }
            self.next_sweep = self.next_sweep.min(call.next_sweep());
        }
    }
}

impl Intake<'_> {
    /// Returns the method that a new call asks for, unless the call is refused.
    #[inline]
    fn method(&self, headers: &Headers) -> Result<&'static Method, Status> {
        self.refusal.clone().map_or(Ok(()), Err)?;
        if self.calls.open.len() >= STREAMS_MAX {
            return Err(exhausted(&format!("a connection may have {STREAMS_MAX} open calls: open another one")));
        }
        let method = headers.method(self.settings, self.calls.entrance)?;
        if self.calls.is_brief && !method.is_exempt() {
            // This code makes clients try another node.
            return Err(Status::new(Code::Unavailable, format!("raftkv: the call was not executed; {NO_MEMORY}")));
        }
        check_new(&self.holder, method).map(|()| method)
    }

    #[inline]
    fn open(&mut self, stream: StreamId) {
        let mut call = self.pool.begin();
        std::mem::swap(&mut call.headers, &mut self.calls.headers);
        call.headers.is_grpc &= self.is_http2;
        let method = self.method(&call.headers);
        (call.stream, call.method, call.failure) = (stream, method.as_ref().ok().copied(), method.err());
        call.deadline = call.headers.timeout.map(|timeout| self.now + timeout);
        // A gateway request that is also malformed must get a reset, so the refusal of a small one waits for its end.
        if call.failure.is_some() && self.is_http2 && !call.headers.is_grpc {
            call.stalled_since = Some(self.now);
        } else {
            wake(&mut call, &mut self.calls.ready);
        }
        call.opened = self.now;
        call.inbox.raised_by = self.settings.request_bytes_max.saturating_sub(WRITE_BYTES_MAX) as u32;
        call.charge_new(&mut self.holder);
        call.method.inspect(|method| self.pool.counts.started(method));
        self.counts.requests(call.kind(), 1);
        self.calls.open.push(stream, call);
        self.calls.next_sweep = Time(0);
    }
}

impl Requests for Intake<'_> {
    fn stream_limit(&self) -> StreamLimit {
        stream_limit(&self.holder)
    }

    fn discarded_bytes_max(&self) -> usize {
        self.settings.discarded_bytes_max()
    }

    #[inline]
    fn header(&mut self, name: &[u8], value: &[u8]) {
        self.calls.headers.take(name, value);
    }

    #[inline]
    fn event(&mut self, stream: StreamId, event: Event<'_>) {
        let Calls { open, ready, reset, headers, .. } = self.calls;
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
            (Event::Data(data), Some(call)) if call.failure.is_some() => {
                call.moved += data.len() as u64;
                if call.moved >= INITIAL_WINDOW as u64 / 2 {
                    wake(call, ready);
                }
            }
            (Event::Data(data), Some(call)) => {
                let is_anonymous = call.headers.token.is_empty() || call.method.is_some_and(Method::ignores_token);
                let checked = match call.inbox.len() + data.len() {
                    bytes if bytes > self.anonymous_bytes_max && is_anonymous => Err(Status::USER_EMPTY),
                    _ => call.check_data(&self.holder, data.len()),
                };
                call.failure = checked.and_then(|()| call.inbox.push(data, call.headers.is_grpc)).err();
                call.moved += data.len() as u64;
                call.count(&mut self.holder);
                wake(call, ready);
            }
            (Event::Ended | Event::Unblocked, Some(call)) => {
                if event == Event::Ended {
                    call.inbox.is_ended = true;
                    call.timer = Timer::new(self.received);
                }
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
