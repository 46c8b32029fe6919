//! One thread's share of a load: it keeps requests in flight or sends them on schedule, records the replies, and
//! reconnects. Requests cause no allocations. Times are nanoseconds on the clock of the [`Sockets`].

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use net::{Input, Sockets, nanos, resolve};
use slab::Slab;

use super::measured::Measured;
use super::workload::{Generator, Kind, RequestSpec, put_key, put_prefixed_key};
use super::{Load, Target};
use crate::dialect::{Answer, Dialect, Replies, Request};
use crate::interrupt;

/// The limit on requests in flight in an open loop. Further requests are held back even if they are due. Only a server
/// that is far too slow for the rate reaches this limit.
pub(super) const PENDING_MAX: usize = 100_000;
/// How long an open loop waits for outstanding replies after the end.
const GRACE_NS: u64 = 1_000_000_000;
/// The delay before reconnecting.
const REDIAL_NS: u64 = 10_000_000;
/// The interval between checks for timed-out requests.
const SWEEP_NS: u64 = 100_000_000;

impl Load {
    /// Runs the load on this thread, and publishes the running count of successes in `completed`. Without an `end`, it
    /// runs until the generator is exhausted and all replies have arrived.
    ///
    /// A closed loop measures the requests that are answered between `start` and `end`. An open loop measures the
    /// requests that are scheduled in that interval. Requests that are still in flight at the end are waited for; they
    /// count towards latency but not towards throughput.
    pub fn drive(
        &self,
        target: &Target,
        generator: Generator,
        start: Instant,
        end: Option<Instant>,
        completed: &AtomicU64,
    ) -> io::Result<Measured> {
        let count = self.connections as usize;
        let value_bytes = generator.value_bytes_max().min(target.protocol.value_bytes_max);
        let value = (0..value_bytes).map(|at| b'a' + (at % 26) as u8).collect();
        let measured = Measured::default();
        let mut sockets = Sockets::new(count)?;
        // A thread that begins after `start` still owes the requests that have been due since then.
        sockets.extend_clock_back_to(start);
        let now = sockets.now();
        let requests = Requests {
            load: self,
            target,
            generator,
            measured,
            key: Vec::new(),
            value,
            now,
            start: sockets.time_of(start),
            end: end.map_or(u64::MAX, |end| sockets.time_of(end)),
            pending: 0,
            is_exhausted: false,
            answered_at: now,
        };
        let driver = Driver {
            sockets,
            connections: (0..count).map(|_| None).collect(),
            redials: (0..count).map(|index| Redial { at: 0, index, attempt: 0, leader: None }).collect(),
            requests,
            due: 0.0,
            next_connection: 0,
            next_sweep: SWEEP_NS,
        };
        driver.run(completed)
    }
}

struct Driver<'a> {
    sockets: Sockets,
    /// A connection is either here or in `redials`.
    connections: Vec<Option<Connection>>,
    redials: VecDeque<Redial>,
    requests: Requests<'a>,
    /// In an open loop, the scheduled time of the next request, and the connection whose turn it is.
    due: f64,
    next_connection: usize,
    next_sweep: u64,
}

struct Connection {
    dialect: Box<dyn Dialect>,
    /// The requests in flight. A reply identifies its request by the slot.
    slots: Slab<InFlight>,
    /// The number that has selected the address.
    attempt: usize,
    dialled_at: u64,
    /// Whether a closed loop has submitted the connection's first requests.
    has_begun: bool,
    /// Set after a redirect, with the leader's address if known. The connection is closed after its last reply.
    leaving: Option<Option<SocketAddr>>,
}

/// A closed connection, which is opened at the leader if that is known, and otherwise at the address of its attempt.
struct Redial {
    at: u64,
    index: usize,
    attempt: usize,
    leader: Option<SocketAddr>,
}

#[derive(Clone, Copy)]
struct InFlight {
    spec: RequestSpec,
    /// When the request was scheduled to be sent. In a closed loop this is the actual send time.
    due: u64,
    sent: u64,
    /// Whether this request is the update in a read-then-update pair. The pair counts as one operation.
    is_second: bool,
}

/// The source and the account of the requests of all connections.
struct Requests<'a> {
    load: &'a Load,
    target: &'a Target,
    generator: Generator,
    measured: Measured,
    key: Vec<u8>,
    value: Vec<u8>,
    /// The last reading of the clock.
    now: u64,
    /// The measured interval. `u64::MAX` means that it has no end.
    start: u64,
    end: u64,
    /// The number of requests in flight.
    pending: usize,
    is_exhausted: bool,
    /// The time of the last reply.
    answered_at: u64,
}

impl Driver<'_> {
    fn run(mut self, completed: &AtomicU64) -> io::Result<Measured> {
        let mut replies = Replies::new();
        self.dial();
        self.submit_due();
        while !self.has_ended() {
            let lost = self.sockets.exchange(self.next_deadline(), &mut |input| {
                let connection = self.connections[input.index].as_mut().expect("only an open connection has input");
                self.requests.receive(connection, input, &mut replies)
            })?;
            self.requests.now = self.sockets.now();
            if interrupt::is_requested() {
                self.requests.end = self.requests.end.min(self.requests.now);
            }
            for (index, error) in lost {
                self.lose(index, &error.to_string());
            }
            self.sweep();
            self.dial();
            self.submit_due();
            completed.store(self.requests.measured.completed(), Ordering::Relaxed);
        }
        Ok(self.give_up())
    }

    fn has_ended(&self) -> bool {
        let Requests { load, target, now, end, pending, is_exhausted, answered_at, .. } = self.requests;
        if interrupt::is_requested() {
            // A write in flight could create its key after the removal. The request timeout limits this wait.
            return pending == 0;
        }
        if end == u64::MAX {
            let is_silent = now - answered_at > nanos(target.endpoints.timeout).saturating_add(GRACE_NS);
            return is_exhausted && pending == 0 || is_silent;
        }
        let are_all_ready = || self.connections.iter().flatten().all(|connection| connection.dialect.is_ready());
        match load.rate {
            // The request timeout limits the waits for both replies and handshakes.
            None => now >= end && pending == 0 && are_all_ready(),
            Some(_) => now >= end && pending == 0 || now >= end + GRACE_NS,
        }
    }

    /// Returns the next time at which there is work without an event. Work that is overdue waits for an event.
    fn next_deadline(&self) -> u64 {
        let Requests { now, end, .. } = self.requests;
        let redial = self.redials.front().map_or(0, |redial| redial.at);
        let times = [end, end.saturating_add(GRACE_NS), redial, self.due as u64];
        times.into_iter().filter(|time| *time > now).fold(self.next_sweep, u64::min)
    }

    /// Opens the connections whose reconnect delay has passed.
    fn dial(&mut self) {
        let Requests { target, now, end, .. } = self.requests;
        while let Some(&Redial { at, index, attempt, leader }) = self.redials.front() {
            if at > now.min(end) {
                return;
            }
            self.redials.pop_front();
            let address = leader.unwrap_or(target.endpoints.address(attempt));
            let out = self.sockets.dial(index, &target.endpoints, address);
            let dialect = (target.protocol.open)(&target.endpoints.access, out);
            let connection =
                Connection { dialect, slots: Slab::new(), attempt, dialled_at: now, has_begun: false, leaving: None };
            self.requests.begin(self.connections[index].insert(connection), out);
        }
    }

    /// In an open loop, submits all requests that are due, to the connections in turn.
    fn submit_due(&mut self) {
        let Requests { load, now, start, end, .. } = self.requests;
        let Some(rate) = load.rate else { return };
        let count = self.connections.len();
        while (self.due as u64) <= now && (self.due as u64) < end && self.requests.pending < PENDING_MAX {
            let takes_requests =
                |index: &usize| self.connections[*index].as_ref().is_some_and(Connection::takes_requests);
            let mut in_turn = (0..count).map(|offset| (self.next_connection + offset) % count);
            let Some(index) = in_turn.find(takes_requests) else { return };
            let connection = self.connections[index].as_mut().expect("it takes requests");
            self.requests.submit_next(connection, self.due as u64, self.sockets.out(index));
            if self.due as u64 >= start {
                self.requests.measured.lateness.record(now - self.due as u64);
            }
            self.next_connection = index + 1;
            self.due += 1e9 / rate;
        }
    }

    /// Fails the requests of a connection that was closed, and schedules a reconnect.
    fn lose(&mut self, index: usize, why: &str) {
        let Connection { slots, attempt, leaving, .. } = self.connections[index].take().expect("it was open");
        let now = self.requests.now;
        self.requests.pending -= slots.len();
        if now >= self.requests.start {
            self.requests.measured.fail(format!("connection lost: {why}"), slots.len() as u64);
        }
        self.redials.push_back(match leaving.flatten() {
            leader @ Some(_) => Redial { at: now, index, attempt, leader },
            None => Redial { at: now + REDIAL_NS, index, attempt: attempt + 1, leader: None },
        });
    }

    /// Closes connections whose handshake or requests have timed out.
    fn sweep(&mut self) {
        let Requests { target, now, .. } = self.requests;
        if now < self.next_sweep {
            return;
        }
        self.next_sweep = now + SWEEP_NS;
        let oldest = now.saturating_sub(nanos(target.endpoints.timeout));
        for index in 0..self.connections.len() {
            let Some(connection) = &self.connections[index] else { continue };
            let never_opened = !connection.dialect.is_ready() && connection.dialled_at < oldest;
            if never_opened || connection.slots.iter().any(|(_, request)| request.sent < oldest) {
                self.sockets.close(index);
                self.lose(index, "no answer within the time-out");
            }
        }
    }

    /// Counts as failed the requests that are still in flight and, in an open loop, those that were due but never sent.
    fn give_up(self) -> Measured {
        let Requests { load, start, end, mut measured, .. } = self.requests;
        let in_flight = self.connections.iter().flatten().flat_map(|connection| &connection.slots);
        let overdue = in_flight.filter(|(_, request)| request.due >= start).count();
        measured.fail("not answered before the end".to_owned(), overdue as u64);
        if let Some(rate) = load.rate.filter(|_| end < u64::MAX) {
            let left = (end as f64 - self.due.max(start as f64)).max(0.0);
            measured.fail("due and never sent: the rate is too high".to_owned(), (left * rate / 1e9) as u64);
        }
        measured
    }
}

impl Connection {
    fn takes_requests(&self) -> bool {
        self.leaving.is_none() && self.dialect.is_ready()
    }
}

impl Requests<'_> {
    /// In a closed loop, submits a connection's first requests as soon as it takes requests.
    fn begin(&mut self, connection: &mut Connection, out: &mut Vec<u8>) {
        if !connection.has_begun && self.load.rate.is_none() && connection.takes_requests() {
            connection.has_begun = true;
            (0..self.load.depth).for_each(|_| self.submit_next(connection, self.now, out));
        }
    }

    /// Handles the replies in `input`, and returns their length.
    fn receive(&mut self, connection: &mut Connection, input: Input<'_>, replies: &mut Replies) -> io::Result<usize> {
        self.now = input.now;
        let taken = connection.dialect.take_all(input.bytes, input.out, replies);
        // The replies before a protocol error count too.
        for (slot, answer) in replies.drain(..) {
            self.answered(connection, slot, answer, input.out);
        }
        let taken = taken?;
        self.begin(connection, input.out);
        if connection.leaving.is_some() && connection.slots.is_empty() {
            return Err(io::Error::other("the server does not lead"));
        }
        Ok(taken)
    }

    fn answered(&mut self, connection: &mut Connection, slot: u32, answer: Answer, out: &mut Vec<u8>) {
        let Some(request) = connection.slots.try_remove(slot as usize) else {
            return self.measured.fail("a reply that matches no request".to_owned(), 1);
        };
        self.pending -= 1;
        self.answered_at = self.now;
        if request.spec.kind == Kind::ReadThenUpdate && !request.is_second && answer == Answer::Done {
            return self.submit(connection, InFlight { is_second: true, sent: self.now, ..request }, out);
        }
        if let Answer::Redirect { leader, .. } = &answer {
            connection.leaving.get_or_insert_with(|| resolve(leader.as_ref()?).ok());
        }
        self.record(&request, answer);
        if self.load.rate.is_none() && connection.leaving.is_none() && self.now < self.end {
            self.submit_next(connection, self.now, out);
        }
    }

    fn record(&mut self, request: &InFlight, answer: Answer) {
        let counted_at = if self.load.rate.is_some() { request.due } else { self.now };
        if counted_at < self.start {
            return;
        }
        match answer {
            Answer::Done | Answer::Missing => {
                let latency = self.now - request.due;
                self.measured.succeeded(request.spec.kind, latency, matches!(answer, Answer::Missing));
                if self.now >= self.end {
                    self.measured.was_late();
                }
            }
            Answer::Failed(why) | Answer::Redirect { why, .. } => self.measured.fail(why, 1),
        }
    }

    fn submit_next(&mut self, connection: &mut Connection, due: u64, out: &mut Vec<u8>) {
        match self.generator.next() {
            Some(spec) => self.submit(connection, InFlight { spec, due, sent: self.now, is_second: false }, out),
            None => self.is_exhausted = true,
        }
    }

    fn submit(&mut self, connection: &mut Connection, request: InFlight, out: &mut Vec<u8>) {
        let RequestSpec { kind, key, value_bytes, keys } = request.spec;
        let kind = match kind {
            Kind::ReadThenUpdate if request.is_second => Kind::Update,
            Kind::ReadThenUpdate => Kind::Read,
            kind => kind,
        };
        self.key.clear();
        match self.target.prefix {
            Some(prefix) => put_prefixed_key(&mut self.key, prefix, key, self.load.key_bytes),
            None => put_key(&mut self.key, key, self.load.key_bytes),
        }
        let writes = matches!(kind, Kind::Create | Kind::Update);
        let value = if writes { &self.value[..self.value.len().min(value_bytes as usize)] } else { &[] };
        let slot = connection.slots.insert(request) as u32;
        connection.dialect.ask(slot, &Request { kind, key: &self.key, value, keys }, out);
        self.pending += 1;
    }
}
