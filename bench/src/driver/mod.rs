//! The load generator's event loop: one thread drives many connections. Each iteration polls once, reads each ready connection once,
//! records replies in histograms, appends new requests to the connections' buffers, and writes each buffer once.
//! Requests cause no allocations.

mod connection;
mod dialer;
#[cfg(test)]
mod tests;
mod timer;

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mio::{Events, Poll, Token};

use crate::dialect::{Answer, Dialect, Request};
use crate::interrupt;
use crate::measured::Measured;
use crate::own_keys::Prefix;
use crate::workload::{put_key, put_prefixed_key, Generator, Kind, RequestSpec};
pub(crate) use connection::is_not_yet;
use connection::{Connection, Filled, InFlightRequest};
pub(crate) use dialer::Dialer;
pub(crate) use timer::Timer;

/// One thread's share of a load.
#[derive(Clone, Debug)]
pub(crate) struct Share {
    /// The servers' addresses. Every connection begins with the first address.
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) dialer: Dialer,
    pub(crate) connections: usize,
    /// Requests in flight per connection, in a closed loop.
    pub(crate) depth: usize,
    /// Requests per second over all of this thread's connections. If set, the load is an open loop.
    pub(crate) rate: Option<f64>,
    pub(crate) key_bytes: usize,
    /// The prefix of the keys, on a cluster that is not the benchmark's own.
    pub(crate) prefix: Option<Prefix>,
    /// A request fails, and its connection is closed, if no reply arrives within this time.
    pub(crate) timeout: Duration,
    /// The start of the measured interval.
    pub(crate) start: Instant,
    /// The end of the measured interval. If `None`, the load runs until the generator is exhausted and all replies have arrived.
    pub(crate) end: Option<Instant>,
}

/// Runs `share` and publishes the running count of successes in `completed`.
///
/// A closed loop measures the requests that are answered between `share.start` and `share.end`. An open loop measures the requests
/// that are scheduled in that interval. The driver waits for requests that are still in flight at the end; they count towards
/// latency but not towards throughput.
pub(crate) fn drive<D: Dialect>(share: &Share, generator: Generator, completed: &AtomicU64) -> io::Result<Measured> {
    Driver::<D>::new(share, generator)?.run(completed)
}

/// The limit on requests in flight in an open loop. Further requests are held back even if they are due. Only a server that is far
/// too slow for the rate reaches this limit.
const PENDING_MAX: usize = 100_000;
/// How long an open loop waits for outstanding replies after the end.
const GRACE: Duration = Duration::from_secs(1);
/// The delay before reconnecting.
const REDIAL: Duration = Duration::from_millis(10);
/// The interval between checks for timed-out requests, and the longest poll timeout.
const SWEEP: Duration = Duration::from_millis(100);
const READ_BYTES: usize = 256 * 1024;
const EVENTS: usize = 1024;
const TIMER: Token = Token(usize::MAX);

/// An entry of the connection table: one connection, and the state that must survive when it reconnects.
struct Line<D> {
    open: Option<Connection<D>>,
    /// The index of the address to connect to next.
    target: usize,
    /// The leader's address from a redirect.
    hint: Option<SocketAddr>,
    /// Whether this `Line` is listed in `dirty`.
    is_dirty: bool,
}

struct Driver<'a, D> {
    share: &'a Share,
    generator: Generator,
    poll: Poll,
    timer: Timer,
    lines: Vec<Line<D>>,
    /// Indexes of the connections that may have output to write.
    dirty: Vec<usize>,
    /// Indexes of the connections whose sockets may have more data.
    unread: VecDeque<usize>,
    /// Connections to reopen, as (time of the next attempt, index).
    closed: VecDeque<(u64, usize)>,
    measured: Measured,
    value: Vec<u8>,
    key: Vec<u8>,
    began: Instant,
    /// The last reading of the driver's clock, in nanoseconds since `began`.
    now: u64,
    start: u64,
    end: u64,
    /// In an open loop, the scheduled time of the next request. `next_line` is the index of the connection that will send it.
    due: f64,
    next_line: usize,
    /// The number of requests in flight.
    pending: usize,
    exhausted: bool,
    swept: u64,
    /// The time of the last reply.
    answered_at: u64,
    completed: u64,
}

impl<'a, D: Dialect> Driver<'a, D> {
    fn new(share: &'a Share, generator: Generator) -> io::Result<Self> {
        let poll = Poll::new()?;
        let timer = Timer::new(TIMER, poll.registry())?;
        let began = Instant::now();
        let since = |at: Instant| nanos(at.saturating_duration_since(began));
        let line = |_| Line { open: None, target: 0, hint: None, is_dirty: false };
        Ok(Self {
            share,
            timer,
            lines: (0..share.connections).map(line).collect(),
            dirty: Vec::new(),
            unread: VecDeque::new(),
            closed: (0..share.connections).map(|line| (0, line)).collect(),
            measured: Measured::default(),
            value: (0..generator.value_bytes_max().min(D::VALUE_BYTES_MAX)).map(|at| b'a' + (at % 26) as u8).collect(),
            key: Vec::new(),
            began,
            now: 0,
            start: since(share.start),
            end: share.end.map_or(u64::MAX, since),
            due: 0.0,
            next_line: 0,
            pending: 0,
            exhausted: false,
            swept: 0,
            answered_at: 0,
            completed: 0,
            generator,
            poll,
        })
    }

    fn run(mut self, completed: &AtomicU64) -> io::Result<Measured> {
        let mut events = Events::with_capacity(EVENTS);
        let mut buffer = vec![0; READ_BYTES];
        self.dial();
        while !self.has_ended() {
            let poll_timeout = self.poll_timeout()?;
            match self.poll.poll(&mut events, Some(poll_timeout)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result?,
            }
            self.tick();
            if interrupt::is_requested() {
                self.end = self.end.min(self.now);
            }
            for _ in 0..self.unread.len() {
                self.unread.pop_front().into_iter().for_each(|line| self.read(line, &mut buffer));
            }
            for event in events.iter().filter(|event| event.token() != TIMER) {
                let line = event.token().0;
                if event.is_readable() || event.is_read_closed() || event.is_error() {
                    self.read(line, &mut buffer);
                }
                if event.is_read_closed() {
                    self.unread.push_back(line);
                }
                self.mark(line);
            }
            self.submit_due();
            self.flush();
            self.sweep();
            self.dial();
            completed.store(self.completed, Ordering::Relaxed);
        }
        self.give_up();
        Ok(self.measured)
    }

    fn tick(&mut self) {
        self.now = nanos(self.began.elapsed());
    }

    fn has_ended(&self) -> bool {
        if interrupt::is_requested() {
            // A write in flight could create its key after the removal. The request timeout limits this wait.
            return self.pending == 0;
        }
        match (self.share.end, self.share.rate) {
            (None, _) => {
                let is_silent = self.now > self.answered_at + nanos(self.share.timeout + GRACE);
                self.exhausted && self.pending == 0 || is_silent
            }
            // Wait for pending requests and handshakes. The request timeout limits both waits.
            (Some(_), None) => self.now >= self.end && self.pending == 0 && !self.is_greeting(),
            (Some(_), Some(_)) => self.now >= self.end && (self.pending == 0 || self.now >= self.end + nanos(GRACE)),
        }
    }

    /// Whether any connection is still in its handshake.
    fn is_greeting(&self) -> bool {
        self.lines.iter().filter_map(|line| line.open.as_ref()).any(|connection| !connection.dialect.is_ready())
    }

    /// Returns the poll timeout. In an open loop, also arms the timer, which has sub-millisecond resolution.
    fn poll_timeout(&mut self) -> io::Result<Duration> {
        if !self.unread.is_empty() {
            return Ok(Duration::ZERO);
        }
        let mut until = self.end.max(self.now + 1).min(self.now + nanos(SWEEP));
        if let Some((when, _)) = self.closed.front() {
            until = until.min(*when);
        }
        if self.share.rate.is_some() && (self.due as u64) < self.end && self.pending < PENDING_MAX {
            until = until.min(self.due as u64);
            self.tick();
            let wait = Duration::from_nanos(until.saturating_sub(self.now));
            if wait.is_zero() {
                return Ok(wait);
            }
            self.timer.wake_after(wait)?;
        }
        let wait = Duration::from_nanos(until.saturating_sub(self.now));
        Ok(Duration::from_millis(u64::try_from(wait.as_millis()).unwrap_or(0) + 1))
    }

    /// Opens the connections whose reconnect delay has passed.
    fn dial(&mut self) {
        while self.closed.front().is_some_and(|(when, _)| *when <= self.now.min(self.end)) {
            let Some((_, index)) = self.closed.pop_front() else { return };
            let line = &mut self.lines[index];
            let address = line.hint.take().unwrap_or(self.share.addresses[line.target % self.share.addresses.len()]);
            match Connection::dial(&self.share.dialer, address, Token(index), self.poll.registry(), self.now) {
                Ok(mut connection) => {
                    self.begin(&mut connection);
                    self.lines[index].open = Some(connection);
                    self.mark(index);
                }
                Err(error) => self.lose(index, &error.to_string()),
            }
        }
    }

    /// In a closed loop, submits a connection's first requests as soon as the connection is ready for requests.
    fn begin(&mut self, connection: &mut Connection<D>) {
        if self.share.rate.is_none() && connection.takes_requests() && !connection.has_begun {
            connection.has_begun = true;
            (0..self.share.depth).for_each(|_| self.submit_next(connection, self.now));
        }
    }

    /// Schedules the connection at `index` to be flushed.
    fn mark(&mut self, index: usize) {
        if !std::mem::replace(&mut self.lines[index].is_dirty, true) {
            self.dirty.push(index);
        }
    }

    /// Reads once from a connection and handles the replies.
    fn read(&mut self, index: usize, buffer: &mut Vec<u8>) {
        let Some(mut connection) = self.lines[index].open.take() else { return };
        let (filled, length) = connection.receive(buffer);
        self.tick();
        let parsed = connection.parse(&buffer[..length], |connection, slot, answer| {
            self.answered(connection, slot, answer);
        });
        self.begin(&mut connection);
        let has_left = connection.leaving.is_some() && connection.slots.len() == 0;
        self.lines[index].open = Some(connection);
        self.mark(index);
        match (parsed, filled) {
            (Err(broken), _) => self.lose(index, &broken.0),
            (_, Filled::Ended(why)) => self.lose(index, &why),
            _ if has_left => self.lose(index, ""),
            (_, Filled::More) => self.unread.push_back(index),
            (_, Filled::Drained) => {}
        }
    }

    fn answered(&mut self, connection: &mut Connection<D>, slot: u32, answer: Answer) {
        let Some(waiting) = connection.slots.free(slot) else {
            return self.measured.failed("a reply that matches no request".to_owned());
        };
        self.pending -= 1;
        self.answered_at = self.now;
        let continues = waiting.ask.kind == Kind::ReadThenUpdate && !waiting.second && answer == Answer::Done;
        if continues {
            self.submit(connection, InFlightRequest { second: true, sent: self.now, ..waiting });
        } else {
            self.count(&waiting, answer, connection);
        }
        if !continues && self.share.rate.is_none() && connection.takes_requests() && self.now < self.end {
            self.submit_next(connection, self.now);
        }
    }

    fn count(&mut self, waiting: &InFlightRequest, answer: Answer, connection: &mut Connection<D>) {
        if let Answer::Redirect { leader, .. } = &answer {
            use std::net::ToSocketAddrs as _;
            let named = leader.as_ref().and_then(|leader| leader.to_socket_addrs().ok()?.next());
            connection.leaving.get_or_insert(named);
        }
        let at = if self.share.rate.is_some() { waiting.due } else { self.now };
        if at < self.start {
            return;
        }
        match answer {
            Answer::Done | Answer::Missing => {
                self.completed += 1;
                let latency = Duration::from_nanos(self.now - waiting.due);
                self.measured.succeeded(waiting.ask.kind, latency, answer == Answer::Missing);
                if self.now >= self.end {
                    self.measured.was_late();
                }
            }
            Answer::Failed(why) | Answer::Redirect { why, .. } => self.measured.failed(why),
        }
    }

    /// Submits the generator's next request on this connection.
    fn submit_next(&mut self, connection: &mut Connection<D>, due: u64) {
        match self.generator.next() {
            Some(ask) => self.submit(connection, InFlightRequest { ask, due, sent: self.now, second: false }),
            None => self.exhausted = true,
        }
    }

    fn submit(&mut self, connection: &mut Connection<D>, waiting: InFlightRequest) {
        let RequestSpec { kind, key, value_bytes, keys } = waiting.ask;
        let kind = match kind {
            Kind::ReadThenUpdate if waiting.second => Kind::Update,
            Kind::ReadThenUpdate => Kind::Read,
            kind => kind,
        };
        self.key.clear();
        match self.share.prefix {
            Some(prefix) => put_prefixed_key(&mut self.key, prefix, key, self.share.key_bytes),
            None => put_key(&mut self.key, key, self.share.key_bytes),
        }
        let writes = matches!(kind, Kind::Create | Kind::Update);
        let value = if writes { &self.value[..self.value.len().min(value_bytes as usize)] } else { &[] };
        let slot = connection.slots.take(waiting);
        connection.dialect.ask(slot, &Request { kind, key: &self.key, value, keys }, &mut connection.out);
        self.pending += 1;
    }

    /// In an open loop, submits all requests that are due, round-robin over the connections.
    fn submit_due(&mut self) {
        let Some(rate) = self.share.rate else { return };
        while (self.due as u64) <= self.now && (self.due as u64) < self.end && self.pending < PENDING_MAX {
            let Some(index) = self.next_ready_line() else { return };
            let Some(mut connection) = self.lines[index].open.take() else { return };
            self.submit_next(&mut connection, self.due as u64);
            self.lines[index].open = Some(connection);
            self.mark(index);
            self.due += 1e9 / rate;
        }
    }

    fn next_ready_line(&mut self) -> Option<usize> {
        let count = self.lines.len();
        let takes = |line: &Line<D>| line.open.as_ref().is_some_and(Connection::takes_requests);
        let offset = (0..count).find(|offset| takes(&self.lines[(self.next_line + offset) % count]))?;
        let index = (self.next_line + offset) % count;
        self.next_line = index + 1;
        Some(index)
    }

    fn flush(&mut self) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for index in dirty.drain(..) {
            self.lines[index].is_dirty = false;
            if let Some(Err(error)) = self.lines[index].open.as_mut().map(Connection::flush) {
                self.lose(index, &error.to_string());
            }
        }
        // Keep the connections that were marked dirty during the loop.
        dirty.append(&mut self.dirty);
        self.dirty = dirty;
    }

    /// Closes a connection, fails its requests in flight and schedules a reconnect: to the leader if known, otherwise to the next address.
    fn lose(&mut self, index: usize, why: &str) {
        let line = &mut self.lines[index];
        let mut pause = nanos(REDIAL);
        match line.open.as_mut().and_then(|connection| connection.leaving) {
            Some(Some(leader)) => {
                line.hint = Some(leader);
                pause = 0;
            }
            _ => line.target += 1,
        }
        if let Some(mut connection) = line.open.take() {
            let counts = self.now >= self.start;
            let lost = connection.slots.clear();
            self.pending -= lost;
            (0..lost).filter(|_| counts).for_each(|_| self.measured.failed(format!("connection lost: {why}")));
        }
        self.closed.push_back((self.now + pause, index));
    }

    /// Closes connections whose handshake or requests have timed out.
    fn sweep(&mut self) {
        if self.now < self.swept + nanos(SWEEP) {
            return;
        }
        self.swept = self.now;
        let oldest = self.now.saturating_sub(nanos(self.share.timeout));
        for index in 0..self.lines.len() {
            let silent = |connection: &Connection<D>| {
                let never_opened = !connection.dialect.is_ready() && connection.dialled < oldest;
                never_opened || connection.slots.iter().any(|waiting| waiting.sent < oldest)
            };
            if self.lines[index].open.as_ref().is_some_and(silent) {
                self.lose(index, "no answer within the time-out");
            }
        }
    }

    /// Counts as failed the requests that are still in flight and, in an open loop, those that were due but never sent.
    fn give_up(&mut self) {
        let open = self.lines.iter().filter_map(|line| line.open.as_ref());
        let waiting = open.flat_map(|connection| connection.slots.iter());
        let overdue = waiting.filter(|waiting| waiting.due >= self.start).count();
        self.measured.failed_times("not answered before the end".to_owned(), overdue as u64);
        if let (Some(rate), Some(_)) = (self.share.rate, self.share.end) {
            let left = (self.end as f64 - self.due.max(self.start as f64)).max(0.0);
            let unsent = (left * rate / 1e9) as u64;
            self.measured.failed_times("due and never sent: the rate is too high".to_owned(), unsent);
        }
    }
}

pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
