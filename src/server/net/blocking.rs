//! A blocking connection to another node.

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
    /// connection, given one of `addresses` and one of its IP addresses.
    pub fn connect(
        addresses: &[String],
        dial: impl Fn(&str, SocketAddr) -> io::Result<Stream>,
        timeout: Duration,
    ) -> io::Result<Blocking> {
        let connect = |name: &str, address| {
            let (mut blocking, deadline) =
                (Blocking::new(PeerConnection::new(dial(name, address)?), timeout)?, Instant::now() + timeout);
            loop {
                blocking.wait(deadline)?;
                if blocking.stream().establish()? {
                    return Ok(blocking);
                }
            }
        };
        let none = || Err(ErrorKind::NotFound.into());
        let connect_to_name =
            |name: &String| name.to_socket_addrs()?.fold(none(), |result, ip| result.or_else(|_| connect(name, ip)));
        addresses.iter().fold(none(), |result, name| result.or_else(|_| connect_to_name(name)))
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
        let (deadline, mut turn) = (Instant::now() + self.timeout, Turn::More);
        loop {
            if let Some(frame) = self.socket.next_frame(bytes_max).map_err(io::Error::other)? {
                return read(&frame);
            }
            match turn {
                Turn::Closed => return Err(ErrorKind::UnexpectedEof.into()),
                Turn::Drained => self.wait(deadline)?,
                Turn::More if Instant::now() >= deadline => return Err(ErrorKind::TimedOut.into()),
                Turn::More => {}
            }
            turn = self.socket.fill()?;
        }
    }

    fn wait(&mut self, deadline: Instant) -> io::Result<()> {
        let left = deadline.checked_duration_since(Instant::now()).ok_or(ErrorKind::TimedOut)?;
        match self.poll.poll(&mut self.events, Some(left)) {
            Err(error) if error.kind() != ErrorKind::Interrupted => Err(error),
            _ => Ok(()),
        }
    }
}
