//! A blocking connection to another node, for the threads that may wait for one.
//!
//! The socket is the same nonblocking one that the event loops use. Each operation tries it, and then waits in a poll
//! of its own until the socket is ready or the time is up.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use mio::{Events, Interest, Poll, Token};
use protocol::Frame;

use super::peer::{PeerConnection, Turn};
use super::stream::Stream;

pub struct Blocking {
    socket: PeerConnection,
    poll: Poll,
    events: Events,
    /// The time limit of each operation.
    timeout: Duration,
}

impl Blocking {
    pub fn new(mut socket: PeerConnection, timeout: Duration) -> io::Result<Blocking> {
        let poll = Poll::new()?;
        poll.registry().register(socket.stream().source(), Token(0), Interest::READABLE | Interest::WRITABLE)?;
        Ok(Blocking { socket, poll, events: Events::with_capacity(1), timeout })
    }

    /// Resolves `addresses`, and connects to the first IP address that completes the handshake. `dial` begins a
    /// connection, given one of `addresses` and one of its IP addresses. If all fail, the error is that of the last.
    pub fn connect(
        addresses: &[String],
        dial: impl Fn(&str, SocketAddr) -> io::Result<Stream>,
        timeout: Duration,
    ) -> io::Result<Blocking> {
        let mut last_error = io::Error::from(ErrorKind::NotFound);
        for name in addresses {
            match Blocking::connect_to_name(name, &dial, timeout) {
                Ok(connection) => return Ok(connection),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    fn connect_to_name(
        name: &str,
        dial: &impl Fn(&str, SocketAddr) -> io::Result<Stream>,
        timeout: Duration,
    ) -> io::Result<Blocking> {
        let mut last_error = io::Error::from(ErrorKind::NotFound);
        for address in name.to_socket_addrs()? {
            match dial(name, address).and_then(|stream| Blocking::establish(stream, timeout)) {
                Ok(connection) => return Ok(connection),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Waits until a stream that was just dialled is connected, and has completed any handshake of TLS.
    fn establish(stream: Stream, timeout: Duration) -> io::Result<Blocking> {
        let mut connection = Blocking::new(PeerConnection::new(stream), timeout)?;
        let deadline = Instant::now() + timeout;
        loop {
            connection.wait(deadline)?;
            let is_established = connection.stream().establish()?;
            if is_established {
                return Ok(connection);
            }
        }
    }

    pub fn stream(&mut self) -> &mut Stream {
        self.socket.stream()
    }

    pub fn send(&mut self, frames: Vec<u8>) -> io::Result<()> {
        let deadline = Instant::now() + self.timeout;
        self.socket.send_frames(frames);
        while !self.socket.flush()? {
            self.wait(deadline)?;
        }
        Ok(())
    }

    /// Waits for the next frame, and returns the result of `read` for it.
    pub fn receive<T>(&mut self, bytes_max: usize, read: impl FnOnce(&Frame<'_>) -> io::Result<T>) -> io::Result<T> {
        let deadline = Instant::now() + self.timeout;
        // The result of the last read. It counts only once the buffer has no whole frame left.
        let mut last_read = Turn::More;
        loop {
            if let Some(frame) = self.socket.next_frame(bytes_max).map_err(io::Error::other)? {
                return read(&frame);
            }
            match last_read {
                Turn::Closed => return Err(ErrorKind::UnexpectedEof.into()),
                Turn::Drained => self.wait(deadline)?,
                Turn::More if Instant::now() >= deadline => return Err(ErrorKind::TimedOut.into()),
                Turn::More => {}
            }
            last_read = self.socket.fill()?;
        }
    }

    /// Waits for any event of the socket. Fails if the deadline has passed before the call.
    fn wait(&mut self, deadline: Instant) -> io::Result<()> {
        let left = deadline.checked_duration_since(Instant::now()).ok_or(ErrorKind::TimedOut)?;
        match self.poll.poll(&mut self.events, Some(left)) {
            Err(error) if error.kind() != ErrorKind::Interrupted => Err(error),
            _ => Ok(()),
        }
    }
}
