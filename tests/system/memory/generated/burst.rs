//! A burst: connections that all send one command, and then read the replies, read them slowly, or hang.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::limits::STORED_VALUE_BYTES_MAX;
use base::random::SplitMix64;
use protocol::SessionId;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustls::{ClientConfig, ClientConnection};
use socket2::{Domain, Socket, Type};

use super::draw::{Draw, Known, pick};
use super::script::{Command, Script};

/// The most that all connections of a burst send.
const BYTES_MAX: usize = 24 << 20;
const REQUESTS_MAX: usize = 60_000;
/// A burst ends when nothing has moved for this long.
const QUIET: Duration = Duration::from_millis(250);
const TIME_MAX: Duration = Duration::from_secs(4);
/// A slow reader takes this much whenever [`Burst::trickle`] is called.
const TRICKLE_BYTES: usize = 2_048;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    Reads,
    ReadsSlowly,
    NeverReads,
    /// The client stops in the middle of its last request.
    BreaksOff,
}

/// The random choices of a burst.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub seed: u64,
    pub connections: usize,
    /// The number of requests of each connection.
    pub requests: usize,
    pub manner: Manner,
    /// How long the connections stay open after the burst.
    pub stays: Duration,
}

pub struct Burst {
    links: Vec<Link>,
    manner: Manner,
    pub closes: Instant,
}

struct Link {
    socket: TcpStream,
    tls: Option<ClientConnection>,
    script: Script,
    is_closed: bool,
}

impl Plan {
    pub fn draw(random: &mut SplitMix64, flood: usize) -> Plan {
        let connections = match random.below(40) {
            0 => flood,
            _ => pick(random, &[1, 1, 1, 4, 4, 100, 400]),
        };
        let requests = pick(random, &[1, 16, 1_000, REQUESTS_MAX]).min(REQUESTS_MAX / connections);
        let manner = pick(
            random,
            &[Manner::Reads, Manner::Reads, Manner::Reads, Manner::ReadsSlowly, Manner::NeverReads, Manner::BreaksOff],
        );
        let stays = Duration::from_secs(pick(random, &[0, 0, 2, 10]));
        Plan { seed: random.draw(), connections, requests, manner, stays }
    }

    pub fn arguments<'a>(&self, known: &'a Known) -> Draw<'a> {
        let request_bytes = known.large_bytes.unwrap_or(STORED_VALUE_BYTES_MAX);
        Draw::new(known, self.seed, (BYTES_MAX / self.connections).min(request_bytes))
    }
}

impl Burst {
    /// Opens the connections, and drives them until they are quiet.
    pub fn run(
        command: &Command,
        plan: &Plan,
        draw: &mut Draw<'_>,
        session: SessionId,
        address: SocketAddr,
        tls: Option<&Arc<ClientConfig>>,
    ) -> Burst {
        let end = Instant::now() + TIME_MAX;
        let mut burst = Burst { links: Vec::new(), manner: plan.manner, closes: end };
        while burst.links.len() < plan.connections && Instant::now() < end {
            let mut script = command.script(draw, plan.requests, BYTES_MAX / plan.connections, session);
            if plan.manner == Manner::BreaksOff {
                script.ready.pop_back();
            }
            // The node may be down, or its queue of connections full.
            let Ok(mut link) = Link::open(address, plan.manner, tls, script) else { break };
            link.send();
            burst.links.push(link);
        }
        let end = Instant::now() + TIME_MAX;
        while Instant::now() < end && burst.exchange() {}
        burst.links.retain(|link| !link.is_closed);
        burst.closes = Instant::now() + plan.stays;
        burst
    }

    pub fn connections(&self) -> usize {
        self.links.len()
    }

    /// Lets the connections of a burst that has ended read a little, if they read at all.
    pub fn trickle(&mut self) {
        if self.manner != Manner::NeverReads {
            self.links.iter_mut().take(1_000).for_each(|link| link.receive(&mut [0; TRICKLE_BYTES]));
        }
    }

    /// Sends and receives once on each connection that is ready. Returns false if none was for a while.
    fn exchange(&mut self) -> bool {
        let reads = matches!(self.manner, Manner::Reads | Manner::BreaksOff);
        let mut open: Vec<_> = self.links.iter_mut().filter(|link| !link.is_closed).collect();
        let mut sockets: Vec<_> = open.iter().map(|link| PollFd::new(&link.socket, link.interest(reads))).collect();
        let timeout = Timespec::try_from(QUIET).expect("it is short");
        if sockets.is_empty() || poll(&mut sockets, Some(&timeout)) == Ok(0) {
            return false;
        }
        let events: Vec<_> = sockets.iter().map(PollFd::revents).collect();
        let mut buffer = vec![0; 256 << 10];
        for (link, events) in open.iter_mut().zip(events).filter(|(_, events)| !events.is_empty()) {
            if events.contains(PollFlags::IN) {
                link.receive(&mut buffer);
            }
            link.send();
            link.is_closed |= events.intersects(PollFlags::ERR | PollFlags::HUP);
        }
        true
    }
}

impl Link {
    fn open(
        address: SocketAddr,
        manner: Manner,
        tls: Option<&Arc<ClientConfig>>,
        script: Script,
    ) -> std::io::Result<Link> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        // Closed connections would otherwise use up the local ports.
        socket.set_linger(Some(Duration::ZERO))?;
        if manner != Manner::Reads {
            socket.set_recv_buffer_size(TRICKLE_BYTES)?;
        }
        socket.connect_timeout(&address.into(), TIME_MAX / 2)?;
        socket.set_nonblocking(true)?;
        let name = "localhost".try_into().expect("a name");
        let tls = tls.map(|config| ClientConnection::new(Arc::clone(config), name).expect("a connection"));
        Ok(Link { socket: socket.into(), tls, script, is_closed: false })
    }

    fn interest(&self, reads: bool) -> PollFlags {
        let is_handshaking = self.tls.as_ref().is_some_and(|tls| tls.is_handshaking());
        let has_records = self.tls.as_ref().is_some_and(|tls| tls.wants_write());
        let mut interest = PollFlags::empty();
        interest.set(PollFlags::IN, reads || is_handshaking);
        interest.set(PollFlags::OUT, has_records || !is_handshaking && !self.script.ready.is_empty());
        interest
    }

    fn send(&mut self) {
        let (bytes, _) = self.script.ready.as_slices();
        let (taken, result) = match &mut self.tls {
            Some(tls) => (tls.writer().write(bytes).unwrap_or(0), tls.write_tls(&mut self.socket)),
            None => match self.socket.write(bytes) {
                Ok(taken) => (taken, Ok(taken)),
                Err(error) => (0, Err(error)),
            },
        };
        self.script.ready.drain(..taken);
        self.is_closed |= result.is_err_and(|error| error.kind() != ErrorKind::WouldBlock);
    }

    fn receive(&mut self, buffer: &mut [u8]) {
        let mut received = match self.socket.read(buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return,
            Ok(0) | Err(_) => return self.is_closed = true,
            Ok(bytes) => &buffer[..bytes],
        };
        let Some(tls) = &mut self.tls else { return self.script.receive(received) };
        while !received.is_empty() && !self.is_closed {
            let is_read = tls.read_tls(&mut received).is_ok_and(|bytes| bytes > 0);
            let state = tls.process_new_packets();
            self.is_closed = !is_read || state.is_err();
            let mut plain = vec![0; state.map_or(0, |state| state.plaintext_bytes_to_read())];
            tls.reader().read_exact(&mut plain).expect("these bytes are decrypted");
            self.script.receive(&plain);
        }
    }
}
