//! Watchers that count changes during another measurement. They run on at most one thread per core, each with an epoll loop.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use crate::dialect::{EtcdListener, Listener, RaftkvListener, WatchCounts};
use crate::peers::{Peer, Running};

/// The combined counters of all watchers.
#[derive(Default)]
pub(crate) struct Watchers {
    begun: AtomicU64,
    changes: AtomicU64,
    /// Set when the work is done or a connection has failed.
    stops: AtomicBool,
}

/// The maximum number of connections that the watchers share.
const CONNECTIONS_MAX: u32 = 16;
/// The time limit for all watches to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The poll timeout, which bounds how long a thread takes to notice `stops`.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);
/// The interval between checks of a counter. It limits the resolution of times derived from the counter.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const READ_BYTES: usize = 256 * 1024;

impl Watchers {
    /// Runs `work` while `count` watchers watch the key `from` and all later keys. Their connections are spread over the nodes,
    /// beginning with the leader.
    pub(crate) fn during<T>(
        running: &Running,
        count: u32,
        from: &'static [u8],
        work: impl FnOnce(&Watchers) -> io::Result<T>,
    ) -> io::Result<T> {
        running.wait_for_catch_up()?; // otherwise a lagging follower would deliver earlier writes
        let (watchers, connections) = (&Watchers::default(), count.min(CONNECTIONS_MAX));
        let watches = (0..connections).map(|number| count / connections + u32::from(number < count % connections));
        let lines: Vec<(SocketAddr, u32)> = running.target.addresses.iter().copied().cycle().zip(watches).collect();
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let listen = move |lines: &[(SocketAddr, u32)]| {
            let listened = match running.peer {
                Peer::Etcd => watchers.listen::<EtcdListener>(lines, from),
                _ => watchers.listen::<RaftkvListener>(lines, from),
            };
            watchers.stops.store(true, Ordering::Relaxed);
            listened
        };
        std::thread::scope(|scope| {
            let shares = lines.chunks(lines.len().div_ceil(threads).max(1));
            let listeners: Vec<_> = shares.map(|lines| scope.spawn(move || listen(lines))).collect();
            let done = match watchers.wait(&watchers.begun, count.into(), START_TIMEOUT) {
                true => work(watchers),
                false => Err(io::Error::other(format!("not all of {count} watches started"))),
            };
            watchers.stops.store(true, Ordering::Relaxed);
            for listener in listeners {
                crate::join(listener)?;
            }
            done
        })
    }

    /// Returns the changes received so far, summed over all watchers.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// Waits until `changes` changes have been received. Returns false on timeout or if a connection fails.
    pub(crate) fn wait_for(&self, changes: u64, timeout: Duration) -> bool {
        self.wait(&self.changes, changes, timeout)
    }

    fn wait(&self, count: &AtomicU64, wanted: u64, timeout: Duration) -> bool {
        let since = Instant::now();
        while count.load(Ordering::Relaxed) < wanted {
            if since.elapsed() > timeout || self.stops.load(Ordering::Relaxed) {
                return false;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        true
    }

    /// Runs one thread's event loop, with a connection for each (address, number of watches). Each iteration reads each ready connection once.
    fn listen<L: Listener>(&self, lines: &[(SocketAddr, u32)], from: &'static [u8]) -> io::Result<()> {
        let (mut poll, mut events, mut open) = (Poll::new()?, Events::with_capacity(lines.len()), Vec::new());
        for (address, watches) in lines {
            let mut line = Line::dial(*address, L::new(*watches, from))?;
            poll.registry().register(&mut line.stream, Token(open.len()), Interest::READABLE | Interest::WRITABLE)?;
            open.push(line);
        }
        while !self.stops.load(Ordering::Relaxed) {
            let timeout = if open.iter().any(|line| line.is_ready) { Duration::ZERO } else { POLL_TIMEOUT };
            match poll.poll(&mut events, Some(timeout)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                polled => polled?,
            }
            for event in &events {
                if event.is_read_closed() {
                    return Err(io::Error::other("a server has closed the connection of its watchers"));
                }
                open[event.token().0].is_ready = true;
            }
            for line in open.iter_mut().filter(|line| line.is_ready) {
                let counts = line.exchange()?;
                self.begun.fetch_add(counts.begun, Ordering::Relaxed);
                self.changes.fetch_add(counts.changes, Ordering::Relaxed);
            }
        }
        Ok(())
    }
}

/// A connection that carries watches.
struct Line<L> {
    stream: TcpStream,
    listener: L,
    out: Vec<u8>,
    /// The read buffer. Its first `have` bytes are an incomplete frame.
    input: Vec<u8>,
    have: usize,
    /// Whether the socket may have more data to read.
    is_ready: bool,
}

impl<L: Listener> Line<L> {
    fn dial(address: SocketAddr, mut listener: L) -> io::Result<Self> {
        let (stream, mut out) = (TcpStream::connect(address)?, Vec::new());
        stream.set_nodelay(true)?;
        listener.greet(&mut out);
        Ok(Line { stream, listener, out, input: vec![0; READ_BYTES], have: 0, is_ready: false })
    }

    /// Reads once, processes the complete frames, and writes any pending output.
    fn exchange(&mut self) -> io::Result<WatchCounts> {
        if self.have == self.input.len() {
            self.input.resize(2 * self.have, 0); // a single frame exceeds the buffer
        }
        self.have += unless_blocked(self.stream.read(&mut self.input[self.have..]))?;
        self.is_ready = self.have == self.input.len();
        let (mut at, mut counts) = (0, WatchCounts::default());
        loop {
            match self.listener.take(&self.input[at..self.have], &mut self.out, &mut counts) {
                Ok(0) => break,
                Ok(taken) => at += taken,
                Err(broken) => return Err(io::Error::other(broken.0)),
            }
        }
        self.input.copy_within(at..self.have, 0);
        self.have -= at;
        if !self.out.is_empty() {
            let written = unless_blocked(self.stream.write(&self.out))?;
            self.out.drain(..written);
        }
        Ok(counts)
    }
}

/// Maps a `WouldBlock` error to 0 bytes transferred.
fn unless_blocked(moved: io::Result<usize>) -> io::Result<usize> {
    moved.or_else(|error| if error.kind() == ErrorKind::WouldBlock { Ok(0) } else { Err(error) })
}
