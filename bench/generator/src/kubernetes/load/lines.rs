//! The connections of the load, which are opened again when they fail.

use std::io;

use net::grpc::{Channel, Encoder, Method, Received, Status};
use net::{Endpoints, Sockets, nanos};

use super::state::{State, Task};

pub(super) struct Lines<'a> {
    endpoints: &'a Endpoints,
    sockets: Sockets,
    lines: Vec<Line>,
}

/// A connection, and what survives when it is made again.
struct Line {
    /// `None` while the line is closed.
    channel: Option<Channel<Task>>,
    /// The number that selects the endpoint.
    client: usize,
    /// When the server last sent something, or had nothing to answer.
    heard_at: u64,
}

/// A line that takes calls. The next [`Lines::exchange`] sends them.
pub(super) struct Link<'a> {
    channel: &'a mut Channel<Task>,
    out: &'a mut Vec<u8>,
}

/// The most calls in flight on a connection. Further writes wait, and that time counts as their latency.
const CALLS_MAX: usize = 4_096;
/// The most connections that are opened at a time. The TLS handshakes of all together could exceed a server's timeout.
const OPENING_MAX: usize = 8;

impl<'a> Lines<'a> {
    /// Creates a closed line for each number of a client.
    pub(super) fn new(endpoints: &'a Endpoints, clients: impl Iterator<Item = usize>) -> io::Result<Lines<'a>> {
        let lines: Vec<Line> = clients.map(|client| Line { channel: None, client, heard_at: 0 }).collect();
        Ok(Lines { endpoints, sockets: Sockets::new(lines.len())?, lines })
    }

    /// Reads the load's clock, which counts nanoseconds.
    pub(super) fn now(&self) -> u64 {
        self.sockets.now()
    }

    pub(super) fn restart_clock(&mut self) {
        self.sockets.restart_clock();
        self.lines.iter_mut().for_each(|line| line.heard_at = 0);
    }

    /// Returns a line if it takes another call.
    pub(super) fn ready(&mut self, index: usize) -> Option<Link<'_>> {
        let channel = self.lines[index].channel.as_mut()?;
        let takes_calls = channel.takes_calls() && channel.calls() < CALLS_MAX;
        takes_calls.then(|| Link { channel, out: self.sockets.out(index) })
    }

    /// Sends all output, waits for input at most until the clock shows `until`, and passes that input to `state`.
    pub(super) fn exchange(&mut self, until: u64, state: &mut State<'_, '_>) -> io::Result<()> {
        let lost = self.sockets.exchange(until, &mut |input| {
            let line = &mut self.lines[input.index];
            line.heard_at = input.now;
            let channel = line.channel.as_mut().expect("only an open line has input");
            Ok(channel.take_all(input.bytes, input.out, &mut |task, received| state.take(task, received, input.now))?)
        })?;
        for (index, error) in lost {
            self.lose(index, &error.to_string(), state);
        }
        Ok(())
    }

    /// Opens the closed lines, and gives up those whose server is silent although it owes an answer.
    pub(super) fn maintain(&mut self, state: &mut State<'_, '_>) {
        let now = self.now();
        let channels = self.lines.iter().filter_map(|line| line.channel.as_ref());
        let mut opening = channels.filter(|channel| !channel.is_open()).count();
        for index in 0..self.lines.len() {
            let line = &mut self.lines[index];
            let Some(channel) = &line.channel else {
                if opening < OPENING_MAX {
                    opening += 1;
                    let out = self.sockets.dial(index, self.endpoints, self.endpoints.address(line.client));
                    line.channel = Some(Channel::new(out));
                    line.heard_at = now;
                }
                continue;
            };
            let is_idle = channel.is_open() && channel.calls() == usize::from(state.has_watch_stream(index));
            let timeout = if channel.is_open() { self.endpoints.call_timeout() } else { self.endpoints.timeout };
            if is_idle {
                line.heard_at = now;
            } else if now - line.heard_at > nanos(timeout) {
                self.sockets.close(index);
                self.lose(index, "the server does not answer", state);
            }
        }
    }

    /// Closes all lines, and fails the calls other than watches that are still in flight.
    pub(super) fn close(self, state: &mut State<'_, '_>) {
        let now = self.now();
        let tasks = self.lines.into_iter().filter_map(|line| line.channel).flat_map(Channel::into_tags);
        for mut task in tasks.filter(|task| !matches!(task, Task::Watch { .. })) {
            state.take(&mut task, Received::End(Err(Status::local("not answered before the end"))), now);
        }
    }

    /// Fails the calls of a line that was closed. It is opened again at the next endpoint.
    fn lose(&mut self, index: usize, why: &str, state: &mut State<'_, '_>) {
        let now = self.now();
        let line = &mut self.lines[index];
        let status = Status::local(&format!("connection to {} lost: {why}", self.endpoints.address(line.client)));
        line.client += 1;
        let mut tasks = line.channel.take().into_iter().flat_map(Channel::into_tags).peekable();
        if tasks.peek().is_none() {
            state.tally.failed(status.text.clone());
        }
        tasks.for_each(|mut task| state.take(&mut task, Received::End(Err(status.clone())), now));
    }
}

impl Link<'_> {
    pub(super) fn call(&mut self, method: &Method, task: Task, encode: Encoder<'_>) {
        self.channel.call(method, task, self.out, encode);
    }

    pub(super) fn open(&mut self, method: &Method, task: Task) -> u32 {
        self.channel.open(method, task, self.out)
    }

    pub(super) fn send(&mut self, stream: u32, encode: Encoder<'_>) {
        self.channel.send(stream, self.out, encode);
    }
}
