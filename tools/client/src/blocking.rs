//! A blocking connection for watches and snapshot transfers. Handles the HELLO handshake, login and framing.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this is where sockets and clocks are")]

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use protocol::format::{negotiate, Hello, HelloReply};
use protocol::frame::{self, Frame};
use protocol::reply::Reply;

use crate::access::{Access, LOGIN_PATIENCE};
use crate::address::{host_of, socket_path};
use crate::denial::{check_login, Denied};
use crate::socket::{connect_unix, Socket};
use crate::transport::Transport;

type Stream = Transport<Socket<TcpStream, UnixStream>>;

/// An open connection. Protocol violations are reported as `InvalidData` errors.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: Stream,
    input: Vec<u8>,
    /// The length of the last returned frame, which is still at the start of `input`.
    taken: usize,
    heard: Instant,
}

const READ_BYTES: usize = 64 * 1024;
const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;

impl Connection {
    /// Connects, sends `hello`, and logs in if the node accepts it. `patience` applies to each step and to every later write.
    pub(crate) fn open(
        endpoint: &str,
        access: &Access,
        hello: &Hello,
        patience: Duration,
    ) -> io::Result<(Self, HelloReply)> {
        let (stream, access) = match socket_path(endpoint) {
            Some(path) => {
                let stream = UnixStream::from(connect_unix(path)?);
                stream.set_nonblocking(false)?;
                stream.set_write_timeout(Some(patience))?;
                (Transport::plain(Socket::Unix(stream)), Access::default())
            }
            None => {
                let access = access.current();
                (dial(endpoint, &access, patience)?, access)
            }
        };
        let mut connection = Self { stream, input: Vec::new(), taken: 0, heard: Instant::now() };
        let mut out = Vec::new();
        access.greet(hello, &mut out);
        connection.send(&out)?;
        let reply = HelloReply::decode(&connection.receive(patience)?).map_err(invalid)?;
        match &reply {
            HelloReply::Accepted(theirs) => {
                negotiate(hello, theirs).map_err(invalid)?;
                if access.user().is_some() {
                    let frame = connection.receive(patience.saturating_add(LOGIN_PATIENCE))?;
                    check_login(&Reply::decode(&frame).map_err(invalid)?)?;
                }
            }
            HelloReply::Refused(refusal) => Denied::of_hello(refusal).map_or(Ok(()), Err)?,
        }
        Ok((connection, reply))
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)?;
        self.stream.flush()
    }

    /// Returns the next frame. Fails with `TimedOut` if the frame is incomplete after `patience`; a later call resumes reading it.
    pub(crate) fn receive(&mut self, patience: Duration) -> io::Result<Frame<'_>> {
        self.wait(patience)?;
        let split = frame::split(&self.input, FRAME_BYTES_MAX).map_err(invalid)?;
        let (frame, bytes) = split.ok_or_else(|| invalid("half a frame"))?;
        self.taken = bytes;
        Ok(frame)
    }

    /// Like `receive`, but times out only if the node sends no bytes at all for the length of `patience`.
    pub(crate) fn receive_unless_silent(&mut self, patience: Duration) -> io::Result<Frame<'_>> {
        let mut left = patience;
        while let Err(error) = self.wait(left) {
            left = patience.saturating_sub(self.silence());
            if error.kind() != ErrorKind::TimedOut || left.is_zero() {
                return Err(error);
            }
        }
        self.receive(patience)
    }

    /// The time since the node last sent something.
    pub(crate) fn silence(&self) -> Duration {
        self.heard.elapsed()
    }

    /// Reads until `input` starts with a complete frame that has not been returned yet.
    fn wait(&mut self, patience: Duration) -> io::Result<()> {
        self.input.drain(..std::mem::take(&mut self.taken));
        let until = crate::driver::deadline(patience);
        loop {
            let whole = frame::needed(&self.input, FRAME_BYTES_MAX).map_err(invalid)?;
            let have = self.input.len();
            if have >= whole {
                return Ok(());
            }
            let left = Some(until.saturating_duration_since(Instant::now()).max(Duration::from_millis(1)));
            match self.stream.socket() {
                Socket::Tcp(stream) => stream.set_read_timeout(left)?,
                Socket::Unix(stream) => stream.set_read_timeout(left)?,
            }
            self.input.resize(whole.max(have + READ_BYTES), 0);
            let read = self.stream.read(&mut self.input[have..]);
            self.input.truncate(have + *read.as_ref().unwrap_or(&0));
            match read {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(_) => self.heard = Instant::now(),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Err(ErrorKind::TimedOut.into()),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Tries the resolved addresses of `endpoint` in order until one connects.
fn dial(endpoint: &str, access: &Access, patience: Duration) -> io::Result<Stream> {
    let mut connected = Err(io::Error::new(ErrorKind::NotFound, "the name has no address"));
    for address in endpoint.to_socket_addrs()? {
        connected = Transport::connect(access, host_of(endpoint), address, |address| {
            let stream = TcpStream::connect_timeout(&address, patience)?;
            stream.set_nodelay(true)?;
            stream.set_write_timeout(Some(patience))?;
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
