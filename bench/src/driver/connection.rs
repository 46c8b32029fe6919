//! A non-blocking connection with its output buffer, its unparsed input and its requests in flight.

use std::io::{self, Read, Write};
use std::net::SocketAddr;

use client::Transport;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};

use super::Dialer;
use crate::dialect::{Answer, Dialect, ProtocolError, Step};
use crate::workload::RequestSpec;

#[derive(Clone, Copy, Debug)]
pub(super) struct InFlightRequest {
    pub(super) ask: RequestSpec,
    /// When the request was scheduled to be sent, in nanoseconds on the driver's clock. In a closed loop this is the actual send time.
    pub(super) due: u64,
    /// The time at which the request was encoded.
    pub(super) sent: u64,
    /// Whether this request is the update in a read-then-update pair. The pair counts as one operation.
    pub(super) second: bool,
}

/// The requests in flight, indexed by slot. A reply identifies its request by slot.
#[derive(Debug, Default)]
pub(super) struct Slots {
    slots: Vec<Option<InFlightRequest>>,
    free: Vec<u32>,
}

impl Slots {
    /// Returns the number of slots in use.
    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Stores a request in a free slot and returns the slot.
    pub(super) fn take(&mut self, waiting: InFlightRequest) -> u32 {
        match self.free.pop() {
            Some(slot) => {
                self.slots[slot as usize] = Some(waiting);
                slot
            }
            None => {
                self.slots.push(Some(waiting));
                self.slots.len() as u32 - 1
            }
        }
    }

    /// Frees a slot and returns its request, or `None` if the slot was not in use.
    pub(super) fn free(&mut self, slot: u32) -> Option<InFlightRequest> {
        let waiting = self.slots.get_mut(slot as usize)?.take()?;
        self.free.push(slot);
        Some(waiting)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &InFlightRequest> {
        self.slots.iter().flatten()
    }

    /// Frees all slots and returns how many were in use.
    pub(super) fn clear(&mut self) -> usize {
        let count = self.len();
        self.slots.clear();
        self.free.clear();
        count
    }
}

/// The state of a socket after a read.
pub(super) enum Filled {
    /// The socket may have more data.
    More,
    /// The socket is empty until the next readiness event.
    Drained,
    /// The connection was closed or could not be opened. Holds the reason.
    Ended(String),
}

/// A non-blocking connection that speaks the dialect `D`.
pub(super) struct Connection<D> {
    stream: Transport<TcpStream>,
    pub(super) dialect: D,
    pub(super) out: Vec<u8>,
    written: usize,
    /// The received part of an incomplete message.
    rest: Vec<u8>,
    pub(super) slots: Slots,
    /// Set after a redirect, with the leader's address if known. Once all replies have arrived, the driver closes the connection
    /// and reconnects, to the leader if possible.
    pub(super) leaving: Option<Option<SocketAddr>>,
    /// The time of the connection attempt, on the driver's clock.
    pub(super) dialled: u64,
    /// Whether the first requests have been submitted.
    pub(super) has_begun: bool,
}

/// The most bytes that a connection buffers for an incomplete message.
const REST_BYTES_MAX: usize = 32 * 1024 * 1024;

impl<D: Dialect> Connection<D> {
    /// Starts a non-blocking connect.
    pub(super) fn dial(
        dialer: &Dialer,
        address: SocketAddr,
        token: Token,
        registry: &Registry,
        now: u64,
    ) -> io::Result<Self> {
        let mut stream = dialer.dial(address)?;
        let _ = stream.socket().set_nodelay(true); // a failure only costs performance
        registry.register(stream.socket(), token, Interest::READABLE | Interest::WRITABLE)?;
        let (mut dialect, mut out) = (D::new(), Vec::new());
        dialect.greet_as(dialer.access(), &mut out);
        let (slots, rest) = (Slots::default(), Vec::new());
        Ok(Self { stream, dialect, out, written: 0, rest, slots, leaving: None, dialled: now, has_begun: false })
    }

    /// Whether the connection accepts new requests.
    pub(super) fn takes_requests(&self) -> bool {
        self.leaving.is_none() && self.dialect.is_ready()
    }

    /// Copies the unparsed input to `buffer`, and appends the result of one socket read. Returns the socket's state and the number
    /// of valid bytes in `buffer`.
    pub(super) fn receive(&mut self, buffer: &mut Vec<u8>) -> (Filled, usize) {
        let kept = self.rest.len();
        if buffer.len() < 2 * kept {
            buffer.resize(2 * kept, 0);
        }
        buffer[..kept].copy_from_slice(&self.rest);
        match self.stream.read(&mut buffer[kept..]) {
            Ok(0) => (Filled::Ended("the connection ended".to_owned()), kept),
            Ok(received) if !self.stream.is_drained() => (Filled::More, kept + received),
            Ok(received) => (Filled::Drained, kept + received),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => (Filled::More, kept),
            Err(error) if is_not_yet(&error) => (Filled::Drained, kept),
            Err(error) => (Filled::Ended(error.to_string()), kept),
        }
    }

    /// Calls `each` for every reply in `input`, in order, and saves an incomplete message for the next read.
    pub(super) fn parse(
        &mut self,
        input: &[u8],
        mut each: impl FnMut(&mut Self, u32, Answer),
    ) -> Result<(), ProtocolError> {
        let mut parsed = 0;
        // Call the dialect even when the input is used up: a stream's last frame may contain several replies.
        loop {
            match self.dialect.next(&input[parsed..], &mut self.out)? {
                Step::More => break,
                Step::Consumed { bytes } => parsed += bytes,
                Step::Answered { bytes, slot, answer } => {
                    parsed += bytes;
                    each(self, slot, answer);
                }
            }
        }
        self.rest.clear();
        self.rest.extend_from_slice(&input[parsed..]);
        if self.rest.len() > REST_BYTES_MAX {
            return Err(ProtocolError("an answer without end".into()));
        }
        Ok(())
    }

    /// Writes queued output until the socket would block. The next writable event resumes the write.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        match self.write() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted || is_not_yet(&error) => Ok(()),
            written => written,
        }
    }

    fn write(&mut self) -> io::Result<()> {
        // TLS accepts 64 KiB per write, whatever the socket's capacity.
        while self.written < self.out.len() {
            self.written += self.stream.write(&self.out[self.written..])?;
        }
        self.out.clear();
        self.written = 0;
        self.stream.flush()
    }
}

/// Whether the operation would block or the connection is still being established.
pub(crate) fn is_not_yet(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::NotConnected)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Kind;

    #[test]
    fn slots_are_used_again_and_an_answer_counts_once() {
        let waiting = InFlightRequest {
            ask: RequestSpec { kind: Kind::Read, key: 1, value_bytes: 0, keys: 0 },
            due: 1,
            sent: 1,
            second: false,
        };
        let mut slots = Slots::default();
        assert_eq!((slots.take(waiting), slots.take(waiting)), (0, 1));
        assert!(slots.free(0).is_some() && slots.free(0).is_none() && slots.free(9).is_none());
        assert_eq!((slots.take(waiting), slots.len()), (0, 2));
        assert_eq!((slots.clear(), slots.len()), (2, 0));
    }
}
