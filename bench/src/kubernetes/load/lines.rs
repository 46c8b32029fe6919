//! The connections of the load in one event loop. An iteration reads and writes each active connection once.

use std::io;
use std::time::{Duration, Instant};

use mio::{Events, Poll, Token};

use super::state::{State, Task};
use crate::dialect::grpc::{Received, Status};
use crate::driver::{nanos, Timer};
use crate::etcd_client::{Endpoints, Link};

pub(super) struct Lines<'a> {
    endpoints: &'a Endpoints,
    poll: Poll,
    events: Events,
    timer: Timer,
    /// The time for which the timer is set.
    alarm: u64,
    lines: Vec<Line>,
    /// The lines that may have input or output.
    active: Vec<usize>,
    /// The zero of the load's clock, which counts nanoseconds.
    epoch: Instant,
}

/// A connection, and what survives when it is made again.
struct Line {
    link: Option<Link<Task>>,
    /// The number that selects the endpoint.
    client: usize,
    is_active: bool,
    /// When the server last sent something, or had nothing to answer.
    heard_at: Instant,
}

/// The most calls in flight on a connection. Further writes wait, and that time counts as their latency.
const CALLS_MAX: usize = 4_096;
/// The most connections that are opened at a time. The TLS handshakes of all together could exceed a server's timeout.
const OPENING_MAX: usize = 8;
const TIMER: Token = Token(usize::MAX);

impl<'a> Lines<'a> {
    /// Creates a closed line for each number of a client.
    pub(super) fn new(endpoints: &'a Endpoints, clients: impl Iterator<Item = usize>) -> io::Result<Lines<'a>> {
        let poll = Poll::new()?;
        let timer = Timer::new(TIMER, poll.registry())?;
        let epoch = Instant::now();
        let lines: Vec<Line> =
            clients.map(|client| Line { link: None, client, is_active: false, heard_at: epoch }).collect();
        let events = Events::with_capacity(lines.len() + 1);
        Ok(Lines { endpoints, poll, events, timer, alarm: 0, lines, active: Vec::new(), epoch })
    }

    pub(super) fn now(&self) -> u64 {
        nanos(self.epoch.elapsed())
    }

    pub(super) fn restart_clock(&mut self) {
        self.epoch = Instant::now();
        self.alarm = 0;
    }

    /// Returns a line's connection if it takes another call. Its output is sent by the next [`Self::flush`].
    pub(super) fn ready(&mut self, index: usize) -> Option<&mut Link<Task>> {
        let channel = &self.lines[index].link.as_ref()?.channel;
        if !channel.takes_calls() || channel.calls() >= CALLS_MAX {
            return None;
        }
        self.activate(index);
        self.lines[index].link.as_mut()
    }

    /// Waits for input, at most until the clock shows `until`, and passes what has arrived to `state`.
    pub(super) fn receive(&mut self, until: u64, state: &mut State<'_, '_>) -> io::Result<()> {
        let wait = until.saturating_sub(self.now());
        let may_wait = wait > 0 && self.active.is_empty();
        if may_wait && until != self.alarm {
            self.timer.wake_after(Duration::from_nanos(wait))?;
            self.alarm = until;
        }
        // The poll's own timeout, in whole milliseconds, is only a fallback.
        let timeout = if may_wait { Duration::from_nanos(wait) + Duration::from_millis(1) } else { Duration::ZERO };
        match self.poll.poll(&mut self.events, Some(timeout)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            polled => polled?,
        }
        for event in self.events.iter().filter(|event| event.token() != TIMER) {
            let line = &mut self.lines[event.token().0];
            line.link.iter_mut().for_each(|link| link.notice(event));
            if !std::mem::replace(&mut line.is_active, true) {
                self.active.push(event.token().0);
            }
        }
        for place in 0..self.active.len() {
            let index = self.active[place];
            let line = &mut self.lines[index];
            let Some(link) = line.link.as_mut().filter(|link| link.is_readable()) else { continue };
            let read = link.read();
            line.heard_at = Instant::now();
            let now = nanos(line.heard_at - self.epoch);
            if let Err(error) = read.and_then(|()| link.deliver(|task, received| state.take(task, received, now))) {
                self.lose(index, &error.to_string(), state);
            }
        }
        Ok(())
    }

    /// Writes the output of all active lines. Those with unread input stay active.
    pub(super) fn flush(&mut self, state: &mut State<'_, '_>) {
        let mut active = std::mem::take(&mut self.active);
        active.retain(|index| {
            if let Some(Err(error)) = self.lines[*index].link.as_mut().map(Link::flush) {
                self.lose(*index, &error.to_string(), state);
            }
            let line = &mut self.lines[*index];
            line.is_active = line.link.as_ref().is_some_and(Link::is_readable);
            line.is_active
        });
        self.active = active;
    }

    /// Opens the closed lines, and gives up those whose server is silent although it owes an answer.
    pub(super) fn maintain(&mut self, state: &mut State<'_, '_>) {
        let now = Instant::now();
        let links = self.lines.iter().filter_map(|line| line.link.as_ref());
        let mut opening = links.filter(|link| !link.channel.is_open()).count();
        for index in 0..self.lines.len() {
            let line = &mut self.lines[index];
            let Some(Link { channel, .. }) = &line.link else {
                if opening < OPENING_MAX {
                    opening += 1;
                    self.dial(index, state);
                }
                continue;
            };
            let is_idle = channel.is_open() && channel.calls() == usize::from(state.has_watch_stream(index));
            let timeout = if channel.is_open() { self.endpoints.call_timeout() } else { self.endpoints.timeout };
            if is_idle {
                line.heard_at = now;
            } else if now.saturating_duration_since(line.heard_at) > timeout {
                self.lose(index, "the server does not answer", state);
            }
        }
    }

    /// Closes all lines, and fails the calls other than watches that are still in flight.
    pub(super) fn close(&mut self, state: &mut State<'_, '_>) {
        let now = self.now();
        let tasks = self.lines.iter_mut().filter_map(|line| line.link.take()).flat_map(|link| link.channel.into_tags());
        for mut task in tasks.filter(|task| !matches!(task, Task::Watch { .. })) {
            state.take(&mut task, Received::End(Err(Status::local("not answered before the end"))), now);
        }
    }

    fn dial(&mut self, index: usize, state: &mut State<'_, '_>) {
        let line = &mut self.lines[index];
        line.heard_at = Instant::now();
        let address = self.endpoints.address(line.client);
        match Link::dial(&self.endpoints.dialer, address, Token(index), self.poll.registry()) {
            Ok(link) => line.link = Some(link),
            Err(error) => self.lose(index, &error.to_string(), state),
        }
    }

    /// Closes a line and fails its calls. It is opened again at the next endpoint.
    fn lose(&mut self, index: usize, why: &str, state: &mut State<'_, '_>) {
        let now = self.now();
        let line = &mut self.lines[index];
        let status = Status::local(&format!("connection to {} lost: {why}", self.endpoints.address(line.client)));
        line.client += 1;
        let mut tasks = line.link.take().into_iter().flat_map(|link| link.channel.into_tags()).peekable();
        if tasks.peek().is_none() {
            state.tally.failed(status.text.clone());
        }
        tasks.for_each(|mut task| state.take(&mut task, Received::End(Err(status.clone())), now));
    }

    fn activate(&mut self, index: usize) {
        if !std::mem::replace(&mut self.lines[index].is_active, true) {
            self.active.push(index);
        }
    }
}
