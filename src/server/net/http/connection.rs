//! An HTTP connection. Each request is answered before the next is parsed, so a connection buffers at most one request head
//! and one response.

use std::io::{self, Write as _};

use base::time::{Span, Time};
use front::limits::{DISCARD_MS, discarded_bytes_max};

use super::{Answer, Parsed, Request, parse};
use crate::limits;
use crate::net::discard::{Discard, Turn};
use crate::net::sockets::Socket;
use crate::net::stream::{Received, Stream};
use crate::net::timeout::timeout;

pub struct Connection {
    stream: Stream,
    stage: Stage,
    /// The request head being read, and any bytes that arrived after it.
    input: Vec<u8>,
    /// The response being sent.
    output: Vec<u8>,
    sent: usize,
    /// The time at which the current stage times out and the connection is closed.
    deadline: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Waiting for a request head.
    Open,
    /// Sending a response.
    Answering {
        /// Whether the connection closes after this response.
        is_last: bool,
    },
    /// The last response has been sent, and input is discarded until the client closes (C-251).
    Draining(Discard),
}

impl Socket for Connection {
    fn stream(&mut self) -> &mut Stream {
        &mut self.stream
    }
}

impl Connection {
    pub fn new(now: Time, stream: Stream) -> Connection {
        let deadline = now + timeout(limits::ADMIN_HEAD_MS);
        Connection { stream, stage: Stage::Open, input: Vec::new(), output: Vec::new(), sent: 0, deadline }
    }

    /// Returns the time at which the connection times out.
    pub fn deadline(&self) -> Time {
        self.deadline
    }

    /// Returns the memory of the response that is being sent.
    pub fn response_bytes(&self) -> usize {
        self.output.capacity()
    }

    /// Processes at most one request, without blocking. `answer` receives the request and the stream. If `answer` returns `None`, it receives
    /// the same request again on the next call.
    pub fn turn(&mut self, now: Time, answer: impl FnOnce(&Request, &Stream) -> Option<Answer>) -> Turn {
        self.try_turn(now, answer).unwrap_or(Turn::Over)
    }

    fn try_turn(&mut self, now: Time, answer: impl FnOnce(&Request, &Stream) -> Option<Answer>) -> io::Result<Turn> {
        if self.stage == Stage::Open {
            let Some(parsed) = self.read_head(now)? else { return Ok(Turn::More) };
            match parsed {
                Parsed::Incomplete => return Ok(Turn::Waits),
                Parsed::Request(request) => {
                    let Some(answer) = answer(&request, &self.stream) else { return Ok(Turn::Waits) };
                    self.input.drain(..request.len);
                    self.begin_answer(now, &answer, request.is_head, !request.keep_alive);
                }
                Parsed::Refused(status) => self.begin_answer(now, &Answer::refusal(status), false, true),
            }
        }
        if let Stage::Answering { is_last } = self.stage {
            if !self.flush()? {
                return Ok(Turn::Waits);
            }
            self.end_answer(now, is_last)?;
        }
        match &mut self.stage {
            Stage::Draining(discard) => Ok(discard.turn(&self.stream)),
            _ => Ok(Turn::More),
        }
    }

    /// Reads until a request head is complete or invalid. The timeout for the head starts when its first byte arrives. Returns `None`
    /// if the read budget of this iteration is used up.
    fn read_head(&mut self, now: Time) -> io::Result<Option<Parsed>> {
        for _ in 0..limits::ADMIN_READS_PER_TURN {
            let parsed = if self.input.is_empty() { Parsed::Incomplete } else { parse(&self.input) };
            if parsed != Parsed::Incomplete {
                return Ok(Some(parsed));
            }
            let is_first = self.input.is_empty();
            match self.fill()? {
                Received::More(_) | Received::All(_) if is_first && !self.input.is_empty() => {
                    self.deadline = now + timeout(limits::ADMIN_HEAD_MS)
                }
                Received::More(_) | Received::All(_) => {}
                Received::Nothing => return Ok(Some(Parsed::Incomplete)),
                Received::End => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
        Ok(None)
    }

    fn fill(&mut self) -> io::Result<Received> {
        let mut bytes = [0; 1024];
        let capacity = limits::ADMIN_HEAD_BYTES_MAX.saturating_sub(self.input.len()).clamp(1, bytes.len());
        let received = self.stream.receive(&mut bytes[..capacity])?;
        if let Received::More(read) | Received::All(read) = received {
            self.input.extend_from_slice(&bytes[..read]);
        }
        Ok(received)
    }

    fn begin_answer(&mut self, now: Time, answer: &Answer, is_head: bool, is_last: bool) {
        answer.write(is_head, !is_last, &mut self.output);
        self.stage = Stage::Answering { is_last };
        self.deadline = now + timeout(limits::ADMIN_ANSWER_MS);
    }

    /// Writes the response. Returns true once all of it is sent.
    fn flush(&mut self) -> io::Result<bool> {
        while self.sent < self.output.len() {
            match self.stream.write(&self.output[self.sent..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(sent) => self.sent += sent,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    fn end_answer(&mut self, now: Time, is_last: bool) -> io::Result<()> {
        (self.output, self.sent) = (Vec::new(), 0);
        if is_last {
            self.stream.finish()?;
            self.input = Vec::new();
            self.stage = Stage::Draining(Discard::up_to(discarded_bytes_max(limits::ADMIN_HEAD_BYTES_MAX)));
            self.deadline = now + Span::millis(DISCARD_MS);
        } else {
            self.stage = Stage::Open;
            let limit_ms = if self.input.is_empty() { limits::ADMIN_IDLE_MS } else { limits::ADMIN_HEAD_MS };
            self.deadline = now + timeout(limit_ms);
        }
        Ok(())
    }
}
