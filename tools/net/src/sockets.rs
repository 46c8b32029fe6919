//! The event loop of all loads: one thread moves the bytes of many non-blocking connections.
//!
//! An iteration writes each connection's output, polls once, and reads each ready connection once, so that no
//! connection can starve another. It allocates nothing once the buffers have grown. The loop's user keeps the state of
//! the protocol, under the number of the connection. Times are nanoseconds on the loop's own clock.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::{Duration, Instant};

use client::Access;
use client::internal::Transport;
use mio::net::{TcpListener, TcpStream};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use rustix::time::{Itimerspec, Timespec, timerfd_create, timerfd_settime};
use rustix::time::{TimerfdClockId, TimerfdFlags, TimerfdTimerFlags};

use super::{Endpoints, nanos};

pub struct Sockets {
    poll: Poll,
    events: Events,
    /// Ends a poll with microsecond precision. The poll's own timeout has only milliseconds.
    timer: OwnedFd,
    /// The time for which the timer is set.
    alarm: u64,
    /// The zero of the clock.
    epoch: Instant,
    listener: Option<TcpListener>,
    connections: Vec<Connection>,
    /// The connections that may have input, output or an error.
    active: Vec<usize>,
    /// The read buffer, which all connections share.
    buffer: Vec<u8>,
}

/// The result of one read.
pub struct Input<'a> {
    /// The number of the connection.
    pub index: usize,
    /// All bytes that have arrived and are not consumed yet.
    pub bytes: &'a [u8],
    /// The connection's output.
    pub out: &'a mut Vec<u8>,
    pub now: u64,
}

/// Takes input, and returns how many bytes it has consumed. An error closes the connection.
type Receive<'a> = &'a mut dyn FnMut(Input<'_>) -> io::Result<usize>;

#[derive(Default)]
struct Connection {
    stream: Option<Transport<TcpStream>>,
    out: Vec<u8>,
    written: usize,
    /// The received part of an incomplete message.
    rest: Vec<u8>,
    /// A failure to connect or to write, which is reported in place of the next read.
    error: Option<io::Error>,
    /// Whether the socket may have more data. Readiness is reported only once.
    is_readable: bool,
    /// Whether the other side has closed the connection, so that no further event will announce its end.
    is_closing: bool,
    /// Whether the connection is listed in `active`.
    is_active: bool,
}

const READ_BYTES: usize = 256 * 1024;
/// The most bytes that a connection buffers for an incomplete message.
const REST_BYTES_MAX: usize = 32 * 1024 * 1024;
const EVENTS: usize = 4096;
const TIMER: Token = Token(usize::MAX);
const LISTENER: Token = Token(usize::MAX - 1);

impl Sockets {
    /// Creates a loop with `count` closed connections, and starts its clock.
    pub fn new(count: usize) -> io::Result<Sockets> {
        let poll = Poll::new()?;
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        poll.registry().register(&mut SourceFd(&timer.as_raw_fd()), TIMER, Interest::READABLE)?;
        Ok(Sockets {
            poll,
            events: Events::with_capacity(EVENTS),
            timer,
            alarm: 0,
            listener: None,
            connections: (0..count).map(|_| Connection::default()).collect(),
            active: Vec::new(),
            buffer: vec![0; READ_BYTES],
            epoch: Instant::now(),
        })
    }

    pub fn now(&self) -> u64 {
        self.time_of(Instant::now())
    }

    pub fn time_of(&self, instant: Instant) -> u64 {
        nanos(instant.saturating_duration_since(self.epoch))
    }

    /// Lets the clock count from `instant` if that is earlier, because [`Self::time_of`] has no negative times. Call
    /// this before any time is read.
    pub fn extend_clock_back_to(&mut self, instant: Instant) {
        self.epoch = self.epoch.min(instant);
    }

    pub fn restart_clock(&mut self) {
        self.epoch = Instant::now();
        self.alarm = 0;
    }

    /// Starts to connect a closed connection, and returns its output. [`Self::exchange`] reports a failure.
    pub fn dial(&mut self, index: usize, endpoints: &Endpoints, address: SocketAddr) -> &mut Vec<u8> {
        let host = endpoints.hosts.get(&address).cloned().unwrap_or_else(|| address.ip().to_string());
        let stream = Transport::connect(&endpoints.access, &host, address, TcpStream::connect);
        self.connections[index].error = stream.and_then(|stream| self.open(index, stream)).err();
        self.out(index)
    }

    /// Adds a connection without TLS, under the next unused number.
    pub fn adopt(&mut self, stream: TcpStream, remote: SocketAddr) -> io::Result<()> {
        let stream = Transport::connect(&Access::default(), "", remote, |_| Ok(stream))?;
        self.connections.push(Connection::default());
        self.open(self.connections.len() - 1, stream)
    }

    /// Accepts and adopts connections from now on.
    pub fn listen(&mut self, address: SocketAddr) -> io::Result<SocketAddr> {
        let listener = self.listener.insert(TcpListener::bind(address)?);
        self.poll.registry().register(listener, LISTENER, Interest::READABLE)?;
        listener.local_addr()
    }

    /// Closes a connection, and drops its input and output.
    pub fn close(&mut self, index: usize) {
        let connection = &mut self.connections[index];
        *connection = Connection { is_active: connection.is_active, ..Connection::default() };
    }

    /// Returns a connection's output, which the next iteration sends.
    pub fn out(&mut self, index: usize) -> &mut Vec<u8> {
        &mut self.connections[index].activate(index, &mut self.active).out
    }

    /// Runs one iteration, which waits for input at most until the clock shows `until`. Returns the connections that
    /// have failed, which are closed now.
    pub fn exchange(&mut self, until: u64, receive: Receive<'_>) -> io::Result<Vec<(usize, io::Error)>> {
        self.flush();
        self.wait(until)?;
        let mut lost = Vec::new();
        for place in 0..self.active.len() {
            let index = self.active[place];
            if let Err(error) = self.read(index, receive) {
                self.close(index);
                lost.push((index, error));
            }
        }
        Ok(lost)
    }

    /// Writes all output that the sockets take. Connections with unread input or an error stay active.
    pub fn flush(&mut self) {
        self.active.retain(|index| {
            let connection = &mut self.connections[*index];
            connection.flush();
            connection.is_active = connection.is_readable || connection.error.is_some();
            connection.is_active
        });
    }

    fn open(&mut self, index: usize, mut stream: Transport<TcpStream>) -> io::Result<()> {
        let _ = stream.socket().set_nodelay(true); // a failure only costs performance
        self.poll.registry().register(stream.socket(), Token(index), Interest::READABLE | Interest::WRITABLE)?;
        self.connections[index].stream = Some(stream);
        Ok(())
    }

    fn wait(&mut self, until: u64) -> io::Result<()> {
        let left = Duration::from_nanos(until.saturating_sub(self.now()));
        let may_block = !left.is_zero() && self.active.is_empty();
        if may_block && until != self.alarm {
            let it_value = Timespec { tv_sec: left.as_secs().cast_signed(), tv_nsec: left.subsec_nanos().into() };
            let once = Itimerspec { it_interval: Timespec::default(), it_value };
            timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once)?;
            self.alarm = until;
        }
        match self.poll.poll(&mut self.events, (!may_block).then_some(Duration::ZERO)) {
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(()),
            polled => polled?,
        }
        let mut may_accept = false;
        for event in &self.events {
            match event.token() {
                TIMER => {}
                LISTENER => may_accept = true,
                Token(index) => {
                    let connection = self.connections[index].activate(index, &mut self.active);
                    connection.is_closing |= event.is_read_closed() || event.is_error();
                    connection.is_readable |= event.is_readable() || connection.is_closing;
                }
            }
        }
        while let Some(Ok((stream, from))) = self.listener.as_ref().filter(|_| may_accept).map(TcpListener::accept) {
            self.adopt(stream, from)?;
        }
        Ok(())
    }

    /// Reads from a connection once, if it may have data.
    fn read(&mut self, index: usize, receive: Receive<'_>) -> io::Result<()> {
        let connection = &mut self.connections[index];
        connection.error.take().map_or(Ok(()), Err)?;
        let Some(stream) = connection.stream.as_mut().filter(|_| connection.is_readable) else { return Ok(()) };
        let kept = connection.rest.len();
        if self.buffer.len() < 2 * kept {
            self.buffer.resize(2 * kept, 0);
        }
        let received = match stream.read(&mut self.buffer[kept..]) {
            Ok(0) => return Err(io::Error::new(ErrorKind::UnexpectedEof, "the server has closed the connection")),
            Ok(received) => received,
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(()),
            Err(error) if is_not_yet(&error) && !connection.is_closing => {
                connection.is_readable = false;
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        connection.is_readable = connection.is_closing || !stream.is_drained();
        self.buffer[..kept].copy_from_slice(&connection.rest);
        let bytes = &self.buffer[..kept + received];
        let consumed = receive(Input { index, bytes, out: &mut connection.out, now: nanos(self.epoch.elapsed()) })?;
        if bytes.len() - consumed > REST_BYTES_MAX {
            return Err(io::Error::other("an answer without end"));
        }
        connection.rest.clear();
        connection.rest.extend_from_slice(&bytes[consumed..]);
        Ok(())
    }
}

impl Connection {
    fn activate(&mut self, index: usize, active: &mut Vec<usize>) -> &mut Connection {
        if !std::mem::replace(&mut self.is_active, true) {
            active.push(index);
        }
        self
    }

    /// Writes until the socket would block. The socket's next event resumes the write.
    fn flush(&mut self) {
        match self.write() {
            Err(error) if !is_not_yet(&error) => self.error = Some(error),
            // Output that never drains completely must not grow without end.
            _ if self.written > self.out.len() / 2 => drop(self.out.drain(..std::mem::take(&mut self.written))),
            _ => {}
        }
    }

    fn write(&mut self) -> io::Result<()> {
        let Some(stream) = &mut self.stream else { return Ok(()) };
        // TLS accepts 64 KiB per write, whatever the socket's capacity.
        while self.written < self.out.len() {
            self.written += stream.write(&self.out[self.written..])?;
        }
        stream.flush()
    }
}

/// Whether the operation would block or the connection is still being established.
fn is_not_yet(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::NotConnected)
}
