//! One non-blocking connection: the HELLO handshake, login and framing. The link's owner polls the socket.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this is where sockets are")]

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::path::Path;

use mio::event::Event;
use mio::net::{TcpStream, UnixStream};
use mio::{Interest, Registry};
use protocol::format::{Hello, HelloReply, negotiate};
use protocol::frame;
use protocol::kind::Kind;
use protocol::reply::{Reason, Reply};
use protocol::watch::Events;
use protocol::{ClusterId, RequestId};

use crate::access::Access;
use crate::denial::{Denied, check_login};
use crate::machine::ConnectionId;
use crate::socket::{Socket, connect_unix};
use crate::transport::{Transport, is_not_yet};

type Stream = Transport<Socket<TcpStream, UnixStream>>;

/// A connection that is open or being opened. Its output starts with HELLO.
#[derive(Debug)]
pub(crate) struct Link {
    id: ConnectionId,
    token: mio::Token,
    stream: Stream,
    /// The remaining addresses to try if this one fails.
    others: Route,
    /// The cluster id that the node must report, or 0 for any. A node without a cluster is always accepted.
    cluster: ClusterId,
    /// The cluster id that the node has reported in its HELLO or since, or 0.
    pub(crate) reported: ClusterId,
    /// The STATUS in flight that asks a node which had no cluster whether it has one now.
    pub(crate) cluster_query: Option<RequestId>,
    stage: Stage,
    out: Outbox,
    input: Vec<u8>,
    filled: usize,
    parsed: usize,
    /// The size of all frames that have been returned.
    received: u64,
    /// Whether the last read emptied the socket.
    drained: bool,
    /// Whether the other side has closed the connection. No further event will arrive, so reading must continue until EOF.
    closing: bool,
}

/// The addresses and credentials for reaching one endpoint over TCP.
#[derive(Debug, Default)]
pub(crate) struct Route {
    /// The name that the node's certificate must have.
    pub(crate) host: String,
    /// The resolved addresses of `host` that have not been tried yet.
    pub(crate) addresses: VecDeque<SocketAddr>,
    pub(crate) access: Access,
}

/// The handshake stage of a connection. Requests are sent only in `Open`, so a refused login never causes an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Hello,
    /// Waiting for the reply to LOGIN.
    Login,
    Open,
}

/// Encoded requests waiting to be written to the socket.
#[derive(Default)]
struct Outbox {
    bytes: Vec<u8>,
    written: usize,
    /// The end offset in `bytes` of each queued request.
    ends: VecDeque<(usize, RequestId)>,
    /// The last request whose whole frame was passed to the kernel or to TLS.
    sent: RequestId,
}

/// The result of reading from a connection.
#[derive(Debug)]
pub(crate) enum Arrived<'a> {
    /// Nothing more for now.
    Nothing,
    /// The server accepted the HELLO and is verifying the password.
    LoggingIn,
    /// The server is ready for requests. Contains its cluster id, or 0 if it has no cluster yet.
    Welcome(ClusterId),
    /// A reply.
    Reply(Reply<'a>),
    /// Events of a watch.
    Events(Events<'a>),
}

/// The reason why a connection closed.
#[derive(Debug)]
pub(crate) enum CloseReason {
    /// Another attempt may succeed.
    Lost,
    /// Like `Lost`, with the system's error.
    Failed(io::Error),
    /// The other side is not a raftkv node, or has no protocol version in common with this client.
    Incompatible,
    Denied(Denied),
    /// The node cannot verify logins right now.
    Undecided(Reason),
}

const READ_BYTES: usize = 64 * 1024;
const INTEREST: Interest = Interest::READABLE.add(Interest::WRITABLE);

impl Link {
    /// Starts connecting to the first usable address. Each attempt starts one address further along the list. Otherwise, a first address
    /// that drops packets would make every attempt time out.
    pub(crate) fn open(
        id: ConnectionId,
        mut route: Route,
        cluster: ClusterId,
        registry: &Registry,
        token: mio::Token,
    ) -> io::Result<Self> {
        let attempt = id.life.saturating_sub(1) as usize;
        route.addresses.rotate_left(attempt % route.addresses.len().max(1));
        Self::new(id, route.connect()?, route, cluster, registry, token)
    }

    /// Connects to a node's Unix socket, without TLS or login.
    pub(crate) fn open_unix(
        id: ConnectionId,
        path: &Path,
        cluster: ClusterId,
        registry: &Registry,
        token: mio::Token,
    ) -> io::Result<Self> {
        Self::new(id, Transport::plain(Socket::Unix(connect_unix(path)?)), Route::default(), cluster, registry, token)
    }

    /// Tries the host's next address, if there is one and this connection never opened.
    pub(crate) fn open_next(self, registry: &Registry) -> Option<Self> {
        let Self { id, token, mut others, cluster, stage, .. } = self;
        if stage == Stage::Open {
            return None;
        }
        Self::new(id, others.connect().ok()?, others, cluster, registry, token).ok()
    }

    fn new(
        id: ConnectionId,
        mut stream: Stream,
        others: Route,
        cluster: ClusterId,
        registry: &Registry,
        token: mio::Token,
    ) -> io::Result<Self> {
        match stream.socket() {
            Socket::Tcp(socket) => registry.register(socket, token, INTEREST)?,
            Socket::Unix(socket) => registry.register(socket, token, INTEREST)?,
        }
        let mut out = Outbox { bytes: Vec::with_capacity(READ_BYTES), ..Outbox::default() };
        others.access.greet(&Hello::client(), &mut out.bytes);
        Ok(Self {
            id,
            token,
            stream,
            others,
            cluster,
            reported: ClusterId(0),
            cluster_query: None,
            stage: Stage::Hello,
            out,
            input: vec![0; READ_BYTES],
            filled: 0,
            parsed: 0,
            received: 0,
            drained: false,
            closing: false,
        })
    }

    pub(crate) fn id(&self) -> ConnectionId {
        self.id
    }

    /// Returns the id of the last request that may have reached the node.
    pub(crate) fn sent(&self) -> RequestId {
        self.out.sent
    }

    /// Returns whether the handshake and the login are complete.
    pub(crate) fn is_open(&self) -> bool {
        self.stage == Stage::Open
    }

    pub(crate) fn received_bytes(&self) -> u64 {
        self.received
    }

    pub(crate) fn unsent_bytes(&self) -> usize {
        self.out.bytes.len() - self.out.written
    }

    /// Gives the link another poll token.
    pub(crate) fn reregister(&mut self, registry: &Registry, token: mio::Token) -> io::Result<()> {
        self.token = token;
        match self.stream.socket() {
            Socket::Tcp(socket) => registry.reregister(socket, token, INTEREST),
            Socket::Unix(socket) => registry.reregister(socket, token, INTEREST),
        }
    }

    /// Records a poll event. An owner that stopped reading in the middle of the buffer must not miss the new data.
    pub(crate) fn take_event(&mut self, event: &Event) {
        self.closing |= event.is_read_closed() || event.is_error();
        self.drained = false;
    }

    /// Queues a request.
    pub(crate) fn push(&mut self, request: RequestId, encode: impl FnOnce(&mut Vec<u8>)) {
        self.out.push(request, encode);
    }

    /// Writes as much of the queued output as the socket accepts.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.out.flush(&mut self.stream)
    }

    /// Returns the next reply or handshake event from the connection.
    pub(crate) fn next(&mut self, frame_bytes_max: usize) -> Result<Arrived<'_>, CloseReason> {
        let incompatible = |_| CloseReason::Incompatible;
        loop {
            let unread = &self.input[self.parsed..self.filled];
            let whole = frame::needed(unread, frame_bytes_max).map_err(incompatible)?;
            if unread.len() >= whole && frame::split(unread, frame_bytes_max).map_err(incompatible)?.is_some() {
                let start = self.parsed;
                self.parsed += whole;
                self.received += whole as u64;
                return self.arrived(start, frame_bytes_max);
            }
            if self.drained {
                // The next poll event will report more data.
                self.drained = false;
                return Ok(Arrived::Nothing);
            }
            self.fill(whole)?;
        }
    }

    /// Reads once, into a buffer that holds at least a frame of `whole` bytes.
    fn fill(&mut self, whole: usize) -> Result<(), CloseReason> {
        if self.parsed > 0 {
            self.input.copy_within(self.parsed..self.filled, 0);
            (self.filled, self.parsed) = (self.filled - self.parsed, 0);
        }
        if self.input.len() < whole.max(self.filled + 1) {
            self.input.resize(whole.max(READ_BYTES), 0);
        }
        match self.stream.read(&mut self.input[self.filled..]) {
            Ok(0) => return Err(CloseReason::Lost),
            Ok(bytes) => {
                self.filled += bytes;
                self.drained = self.stream.is_drained() && !self.closing;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if is_not_yet(&error) => self.drained = true,
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn is_wanted(&self, cluster: ClusterId) -> bool {
        [self.cluster, cluster].contains(&ClusterId(0)) || self.cluster == cluster
    }

    fn arrived(&mut self, start: usize, frame_bytes_max: usize) -> Result<Arrived<'_>, CloseReason> {
        let split = frame::split(&self.input[start..self.filled], frame_bytes_max);
        let (frame, _) = split.ok().flatten().expect("looked at");
        let wrong = Err(CloseReason::Incompatible);
        match frame.kind() {
            Ok(_) if self.stage == Stage::Hello => match HelloReply::decode(&frame) {
                Ok(HelloReply::Accepted(theirs)) if negotiate(&Hello::client(), &theirs).is_ok() => {
                    if !self.is_wanted(theirs.cluster) {
                        // This address leads to another cluster, so the intended node is elsewhere.
                        return Err(CloseReason::Lost);
                    }
                    self.reported = theirs.cluster;
                    if self.others.access.user().is_some() {
                        self.stage = Stage::Login;
                        return Ok(Arrived::LoggingIn);
                    }
                    self.stage = Stage::Open;
                    Ok(Arrived::Welcome(theirs.cluster))
                }
                Ok(HelloReply::Refused(refusal)) => {
                    Err(Denied::of_hello(&refusal).map_or(CloseReason::Incompatible, CloseReason::Denied))
                }
                _ => wrong,
            },
            Ok(Kind::Events) if self.stage == Stage::Open => Events::decode(&frame).map(Arrived::Events).or(wrong),
            Ok(Kind::Reply) => {
                let Ok(reply) = Reply::decode(&frame) else { return wrong };
                if self.stage != Stage::Login {
                    return Ok(Arrived::Reply(reply));
                }
                check_login(&reply).map_err(|error| {
                    Denied::within(&error)
                        .cloned()
                        .map_or(CloseReason::Undecided(reply.header.reason), CloseReason::Denied)
                })?;
                self.stage = Stage::Open;
                Ok(Arrived::Welcome(self.reported))
            }
            _ => wrong,
        }
    }
}

impl Route {
    /// Starts connecting to the first usable address, and removes the addresses that were tried.
    fn connect(&mut self) -> io::Result<Stream> {
        let dial = |address| {
            let stream = TcpStream::connect(address)?;
            let _ = stream.set_nodelay(true);
            Ok(Socket::Tcp(stream))
        };
        let mut failed = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
        while let Some(address) = self.addresses.pop_front() {
            match Transport::connect(&self.access, &self.host, address, dial) {
                Ok(stream) => return Ok(stream),
                Err(error) => failed = error,
            }
        }
        Err(failed)
    }
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost => f.write_str("the connection was closed"),
            Self::Failed(error) => error.fmt(f),
            Self::Incompatible => f.write_str("it does not speak this client's protocol"),
            Self::Denied(denied) => f.write_str(&denied.text),
            Self::Undecided(reason) => write!(f, "it cannot verify the login: {reason}"),
        }
    }
}

impl From<io::Error> for CloseReason {
    fn from(error: io::Error) -> Self {
        Denied::within(&error).cloned().map_or(Self::Failed(error), Self::Denied)
    }
}

impl Outbox {
    fn push(&mut self, request: RequestId, encode: impl FnOnce(&mut Vec<u8>)) {
        encode(&mut self.bytes);
        self.ends.push_back((self.bytes.len(), request));
    }

    fn flush(&mut self, stream: &mut impl Write) -> io::Result<()> {
        let result = self.write(stream);
        // Update `sent` even after an error: frames written before the error may have arrived and been executed.
        while self.ends.front().is_some_and(|(end, _)| *end <= self.written) {
            self.sent = self.ends.pop_front().expect("looked at").1;
        }
        // On a saturated connection the buffer may never be empty.
        if self.written >= self.bytes.len() - self.written {
            self.bytes.drain(..self.written);
            self.ends.iter_mut().for_each(|(end, _)| *end -= self.written);
            self.written = 0;
        }
        result
    }

    fn write(&mut self, stream: &mut impl Write) -> io::Result<()> {
        while self.written < self.bytes.len() {
            match stream.write(&self.bytes[self.written..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => self.written += bytes,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // This also happens while the connection is still being opened.
                Err(error) if is_not_yet(&error) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        stream.flush().or_else(|error| if is_not_yet(&error) { Ok(()) } else { Err(error) })
    }
}

/// Omits the buffered bytes, which may contain a password.
impl fmt::Debug for Outbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbox").field("ends", &self.ends).field("sent", &self.sent).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A writer that accepts the given number of bytes and then fails.
    struct Breaks(usize);

    impl Write for Breaks {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let taken = bytes.len().min(self.0);
            self.0 -= taken;
            if taken == 0 {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            Ok(taken)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_frame_written_before_the_connection_broke_counts_as_sent() {
        for (taken, sent) in [(0, 0), (9, 0), (10, 1), (19, 1), (20, 2), (29, 2)] {
            let mut out = Outbox::default();
            for request in 1..=3 {
                out.push(RequestId(request), |bytes| bytes.extend_from_slice(&[7; 10]));
            }
            out.flush(&mut Breaks(taken)).expect_err("it breaks");
            assert_eq!(out.sent, RequestId(sent), "after {taken} bytes");
        }
    }
}
