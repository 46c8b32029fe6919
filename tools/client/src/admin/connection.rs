//! A blocking connection for snapshot transfers. Handles the HELLO handshake, login and framing.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this is where sockets and clocks are")]

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use protocol::format::{Hello, HelloReply, negotiate};
use protocol::frame::{self, Frame};
use protocol::reply::Reply;

use crate::access::{Access, LOGIN_EXTRA_TIME};
use crate::address::{host_of, socket_path};
use crate::denial::{Denied, check_login};
use crate::limits::FRAME_BYTES_MAX;
use crate::socket::{Socket, connect_unix};
use crate::transport::Transport;

type Stream = Transport<Socket<TcpStream, UnixStream>>;

/// An open connection. Protocol violations are reported as `InvalidData` errors.
#[derive(Debug)]
pub(super) struct Connection {
    stream: Stream,
    /// The read buffer. It keeps its length, so that it is not zeroed again for each read.
    input: Vec<u8>,
    /// The number of received bytes at the start of `input`.
    filled: usize,
    /// The length of the last returned frame, which is still at the start of `input`.
    taken: usize,
    last_received: Instant,
}

const READ_BYTES: usize = 64 * 1024;

impl Connection {
    /// Connects and sends `hello`, then logs in if the node accepts the HELLO. `timeout` applies to each step and to every later write.
    pub(super) fn open(
        endpoint: &str,
        access: &Access,
        hello: &Hello,
        timeout: Duration,
    ) -> io::Result<(Self, HelloReply)> {
        let (stream, access) = match socket_path(endpoint) {
            Some(path) => {
                let stream = UnixStream::from(connect_unix(path)?);
                stream.set_nonblocking(false)?;
                stream.set_write_timeout(Some(timeout))?;
                (Transport::plain(Socket::Unix(stream)), Access::default())
            }
            None => {
                let access = access.current();
                (dial(endpoint, &access, timeout)?, access)
            }
        };
        let mut connection =
            Self { stream, input: vec![0; READ_BYTES], filled: 0, taken: 0, last_received: Instant::now() };
        let mut out = Vec::new();
        access.greet(hello, &mut out);
        connection.send(&out)?;
        let reply = HelloReply::decode(&connection.receive(timeout)?).map_err(invalid)?;
        match &reply {
            HelloReply::Accepted(theirs) => {
                negotiate(hello, theirs).map_err(invalid)?;
                if access.user().is_some() {
                    let frame = connection.receive(timeout.saturating_add(LOGIN_EXTRA_TIME))?;
                    check_login(&Reply::decode(&frame).map_err(invalid)?)?;
                }
            }
            HelloReply::Refused(refusal) => Denied::of_hello(refusal).map_or(Ok(()), Err)?,
        }
        Ok((connection, reply))
    }

    pub(super) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)?;
        self.stream.flush()
    }

    /// Returns the next frame. Fails with `TimedOut` if the frame is incomplete after `timeout`; a later call resumes reading it.
    fn receive(&mut self, timeout: Duration) -> io::Result<Frame<'_>> {
        self.wait(timeout)?;
        let split = frame::split(&self.input[..self.filled], FRAME_BYTES_MAX).map_err(invalid)?;
        let (frame, bytes) = split.ok_or_else(|| invalid("half a frame"))?;
        self.taken = bytes;
        Ok(frame)
    }

    /// Like `receive`, but times out only if the node sends no bytes at all for the length of `timeout`.
    pub(super) fn receive_unless_silent(&mut self, timeout: Duration) -> io::Result<Frame<'_>> {
        let mut left = timeout;
        while let Err(error) = self.wait(left) {
            left = timeout.saturating_sub(self.silence());
            if error.kind() != ErrorKind::TimedOut || left.is_zero() {
                return Err(error);
            }
        }
        self.receive(timeout)
    }

    /// The time since the node last sent something.
    fn silence(&self) -> Duration {
        self.last_received.elapsed()
    }

    /// Reads until `input` starts with a complete frame that has not been returned yet.
    fn wait(&mut self, timeout: Duration) -> io::Result<()> {
        let taken = std::mem::take(&mut self.taken);
        self.input.copy_within(taken..self.filled, 0);
        self.filled -= taken;
        let until = crate::driver::deadline(timeout);
        loop {
            let whole = frame::needed(&self.input[..self.filled], FRAME_BYTES_MAX).map_err(invalid)?;
            if self.filled >= whole {
                return Ok(());
            }
            let left = Some(until.saturating_duration_since(Instant::now()).max(Duration::from_millis(1)));
            match self.stream.socket() {
                Socket::Tcp(stream) => stream.set_read_timeout(left)?,
                Socket::Unix(stream) => stream.set_read_timeout(left)?,
            }
            if self.input.len() < whole {
                self.input.resize(whole, 0);
            }
            // The read ahead is limited, because taking a frame moves all the bytes after it.
            match self.stream.read(&mut self.input[self.filled..whole.max(READ_BYTES)]) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => {
                    self.filled += bytes;
                    self.last_received = Instant::now();
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Err(ErrorKind::TimedOut.into()),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Tries the resolved addresses of `endpoint` in order until one connects.
fn dial(endpoint: &str, access: &Access, timeout: Duration) -> io::Result<Stream> {
    let mut connected = Err(io::Error::new(ErrorKind::NotFound, "the name has no address"));
    for address in endpoint.to_socket_addrs()? {
        connected = Transport::connect(access, host_of(endpoint), address, |address| {
            let stream = TcpStream::connect_timeout(&address, timeout)?;
            stream.set_nodelay(true)?;
            stream.set_write_timeout(Some(timeout))?;
            Ok(Socket::Tcp(stream))
        });
        if connected.is_ok() {
            break;
        }
    }
    connected
}

fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error.to_string())
}
