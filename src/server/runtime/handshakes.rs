//! The handshake threads (C-56). Each listening thread has its own handshake thread, so that a flood on one port does not delay the
//! other ports. A handshake thread accepts connections, distinguishes TLS from plaintext, and hands established connections to its
//! owner, the listening thread. The handshake thread of the peer port also dials. With `tls = off` there are no handshake threads.

mod sources;

use std::cmp::Reverse;
use std::io::{self, ErrorKind, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base::account::Share;
use base::mailbox::{Receiver, Sender};
use base::metrics::{Counter, Recorder};
use base::time::{Span, Time};
use engine::node::links::Target;
use log::debug;
use mio::{Events, Poll};
use protocol::reply::Reason;

use self::sources::{Source, Sources};
use crate::net::accept::{InTransit, Listeners, TransitGuard};
use crate::net::discard::{Discard, Turn};
use crate::net::keepalive::Keepalive;
use crate::net::port::{Port, PortProtocol};
use crate::net::refusals::{self, Cause};
use crate::net::sockets::{Key, Ready, Socket, Sockets};
use crate::net::stream::{Remote, Stream};
use crate::net::timeout::timeout;
use crate::net::tls::{self, Mode};
use crate::runtime::plumbing::threads::{ThreadHandle, spawn};
use crate::runtime::shared::certificates::Certificates;
use crate::runtime::shared::process::Process;
use crate::{limits, system};

/// The reason for refusing a caller whose certificate has other hosts than its own (C-127).
const UNCOVERED: &str = "its certificate does not cover the address that it calls from";

/// A node to connect to, with its listed `host:port` and the address to which that resolves.
type Call = (Target, String, SocketAddr);
/// The result of dialling a node.
type Called = (Target, io::Result<Stream>);

/// The raft thread's links for dialling with TLS. Every request gets exactly one result.
pub(super) struct Dialler {
    pub(super) calls: Sender<Vec<Call>>,
    pub(super) called: Receiver<Vec<Called>>,
}

struct HandshakeLoop {
    /// The first of the ports that this thread serves.
    port: Port,
    handle: ThreadHandle<Poll>,
    pending: Sockets<Pending>,
    seats: InTransit,
    /// The bytes that are charged for the handshakes of clients.
    charged: usize,
    opened: Sender<Vec<(Stream, TransitGuard)>>,
    calls: Receiver<Vec<Call>>,
    called: Sender<Vec<Called>>,
    certificates: Arc<Certificates>,
    sources: Sources,
    process: Arc<Process>,
    recorder: Recorder,
}

/// A connection that is not authenticated yet.
struct Pending {
    stream: Stream,
    stage: Stage,
    deadline: Time,
    /// The time of the socket's last event.
    last_event: Time,
    /// The TCP connection is established.
    is_connected: bool,
    /// The input that is discarded if the connection is refused.
    discard: Discard,
    seat: TransitGuard,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Accepted, but too few bytes have arrived to identify the protocol.
    Silent,
    /// Accepted, and in the handshake.
    Accepting,
    /// Accepted and authenticated, but its certificate's names are still being resolved.
    Resolving,
    /// Dialled by this node, and in the handshake.
    Dialling(Target),
    /// Refused, and the reason was sent. Input is discarded until the other side closes.
    Refused,
}

/// If TLS is on, starts a handshake thread that takes over the TCP sockets of `listeners`. Afterwards `listeners` returns the connections
/// whose handshake is complete. `owner` is the thread that uses `listeners`, and `port` is the first port in `listeners`. The new thread is
/// never joined.
pub(super) fn spawn_for(
    owner: &ThreadHandle<Poll>,
    port: Port,
    listeners: &mut Listeners,
    process: &Arc<Process>,
) -> io::Result<Option<Dialler>> {
    let Some(certificates) = process.certificates.clone() else { return Ok(None) };
    let handle = ThreadHandle::in_poll()?;
    let (opened, opened_in) = handle.link_to(owner);
    let (calls_out, calls) = owner.link_to(&handle);
    let (called, called_in) = handle.link_to(owner);
    let pending = Sockets::new(handle.wait.registry().try_clone()?, listeners.divert(opened_in))?;
    let (seats, recorder, process) = (InTransit::default(), process.recorder(), process.clone());
    let thread = HandshakeLoop {
        sources: Sources::new(handle.parking.clone()),
        port,
        handle,
        pending,
        seats,
        charged: 0,
        opened,
        calls,
        called,
        certificates,
        process,
        recorder,
    };
    spawn(&format!("tls-{port:?}").to_lowercase(), thread.handle.stop.clone(), move || thread.run())?;
    Ok(Some(Dialler { calls: calls_out, called: called_in }))
}

impl Socket for Pending {
    fn stream(&mut self) -> &mut Stream {
        &mut self.stream
    }
}

impl HandshakeLoop {
    fn run(mut self) {
        let mut events = Events::with_capacity(4 * limits::tls::ACCEPTS_PER_TURN);
        loop {
            self.sleep(&mut events);
            let polled = system::now();
            for event in &events {
                if let Some(ready) = self.pending.ready(event) {
                    self.advance(ready);
                }
            }
            let now = system::now();
            if self.sources.receive(now) {
                self.check_sources_again();
            }
            // Otherwise a client that seems silent may be waiting for this thread.
            if events.iter().count() < events.capacity() {
                self.make_way(polled);
            }
            self.expire_late(now);
            self.dial(now);
            self.accept(now);
            self.count();
            self.opened.flush();
            self.called.flush();
        }
    }

    fn sleep(&mut self, events: &mut Events) {
        let now = system::now();
        let capacity = if self.capacity() == 0 { now + Span::millis(limits::tls::CAPACITY_POLL_MS) } else { now };
        let accepts = self.pending.listeners.due().max(capacity);
        let next = self.pending.iter().map(|(_, pending)| pending.deadline).fold(accepts, Time::min);
        let has_output = || self.opened.can_flush() || self.called.can_flush();
        let is_idle = || self.calls.is_empty() && !self.sources.has_answers() && !has_output();
        let timeout = match next {
            _ if !self.handle.parking.may_sleep(is_idle) => Some(Duration::ZERO),
            Time::NEVER => None,
            next => Some(next.since(now).into()),
        };
        self.handle.poll(events, timeout, "a handshake thread");
    }

    /// The maximum number of connections that are in a handshake or queued for the listening thread.
    fn share(&self) -> usize {
        match self.port {
            Port::Peers => limits::tls::PEER_HANDSHAKES_MAX,
            Port::Admin => limits::tls::ADMIN_HANDSHAKES_MAX,
            _ => {
                let files = self.process.clients_max.saturating_sub(self.process.gauges.clients_open());
                // The other half of the free memory is for the connections that these handshakes become.
                let bytes = (self.process.published.clients.free(Share::Connections) + self.charged) / 2;
                let affordable = files.min(bytes / front::limits::HANDSHAKE_MEMORY_BYTES);
                limits::tls::CLIENT_HANDSHAKES_MAX.min(affordable + front::limits::SURPLUS_HANDSHAKES_MAX)
            }
        }
    }

    /// Charges the handshakes of clients to their account (C-180). The other ports have few, within a fixed bound.
    fn count(&mut self) {
        if self.port == Port::Clients {
            let bytes = self.pending.len() * front::limits::HANDSHAKE_MEMORY_BYTES;
            self.process.published.clients.count(Share::Connections, &mut self.charged, bytes);
        }
    }

    /// Returns the connections that may be evicted, so that idle handshakes cannot block peers or probes. Nothing is evicted on the client
    /// port, because the many clients that reconnect after a failover would evict each other. New clients wait in the listen backlog instead.
    fn evictable(&self) -> impl Iterator<Item = (Key, &Pending)> {
        let all = (self.port != Port::Clients).then(|| self.pending.iter());
        all.into_iter().flatten().filter(|(_, pending)| !matches!(pending.stage, Stage::Dialling(_)))
    }

    /// Picks a connection to evict, in a way that makes a flood displace its own connections. Picks the host with the most connections first,
    /// then the handshake stage with the most connections, then the oldest connection.
    fn eviction_candidate(&self) -> Option<Key> {
        let host = |pending: &Pending| match pending.stream.remote() {
            Remote::At(address) => Some(address.ip()),
            Remote::Local => None,
        };
        let rank = |(_, one): &(Key, &Pending)| {
            let of_host = self.evictable().filter(|(_, other)| host(other) == host(one)).count();
            let of_stage = self.evictable().filter(|(_, other)| other.stage == one.stage).count();
            (of_host, of_stage, Reverse(one.deadline))
        };
        self.evictable().max_by_key(rank).map(|(key, _)| key)
    }

    fn capacity(&self) -> usize {
        (self.share() + self.evictable().count()).saturating_sub(self.seats.taken())
    }

    fn accept(&mut self, now: Time) {
        for _ in 0..self.capacity().min(limits::tls::ACCEPTS_PER_TURN) {
            let mut stream = match self.pending.listeners.accept_one(now) {
                Ok(Some(stream)) => stream,
                Ok(None) => return,
                Err(error) => {
                    let what = || format!("cannot accept a connection ({error})");
                    return self.process.gauges.refusals.refused(now, self.port, Cause::Limit, 1, what);
                }
            };
            if self.port == Port::Clients && !self.process.admits(now, &mut stream) {
                continue;
            }
            if self.seats.taken() >= self.share()
                && let Some(key) = self.eviction_candidate()
            {
                self.close(key);
            }
            let deadline = now + timeout(limits::tls::HANDSHAKE_MS);
            self.insert(self.new_pending(now, stream, Stage::Silent, deadline));
        }
    }

    fn dial(&mut self, now: Time) {
        let deadline = now + Span::millis(engine::limits::PEER_GREETING_MS);
        let calls = self.calls.take().map(|mut batch| std::mem::take(&mut *batch));
        for (target, listed, address) in calls.unwrap_or_default() {
            match self.certificates.dial(&listed, address) {
                Ok(stream) => self.insert(self.new_pending(now, stream, Stage::Dialling(target), deadline)),
                Err(error) => self.called.batch().push((target, Err(error))),
            }
        }
    }

    /// Registers a connection. Its first event arrives as soon as the socket is connected, because it is then writable.
    fn insert(&mut self, pending: Pending) {
        let keepalive = (pending.stage != Stage::Silent).then_some(Keepalive::CLIENT);
        match self.pending.insert(keepalive, pending) {
            Ok(_) => {}
            Err((error, Pending { stage: Stage::Dialling(target), .. })) => {
                self.called.batch().push((target, Err(error)))
            }
            Err((error, _)) => debug!("cannot use a new connection: {error}"),
        }
    }

    fn advance(&mut self, Ready { key, ends, .. }: Ready) {
        let Pending { stream, stage, deadline, last_event, is_connected, .. } = &mut self.pending[key];
        *last_event = system::now();
        if !*is_connected {
            // The first event of a dialled socket ends the TCP handshake. The TLS handshake takes another round trip.
            *is_connected = true;
            *deadline = *last_event + Span::millis(engine::limits::PEER_GREETING_MS);
        }
        match stage {
            Stage::Silent => match is_tls(stream) {
                Some(true) => self.begin_handshake(key),
                Some(false) => self.admit_plain(key),
                None if ends => self.close(key), // a health check
                None => {}
            },
            Stage::Accepting | Stage::Dialling(_) => match stream.establish() {
                Ok(false) => {}
                Ok(true) => {
                    if *stage == Stage::Accepting
                        && stream.port() == Port::Peers
                        && let Err(error) = self.certificates.check_caller(stream)
                    {
                        return self.fail(key, error);
                    }
                    self.check_source(key);
                }
                Err(error) => self.fail(key, error),
            },
            Stage::Resolving => {}
            Stage::Refused => self.discard_input(key),
        }
    }

    /// Hands an authenticated connection over, once its certificate is known to cover the caller's address (C-127).
    fn check_source(&mut self, key: Key) {
        let Pending { stream, stage, .. } = &self.pending[key];
        let port = stream.port();
        let is_accepted = !matches!(stage, Stage::Dialling(_));
        if is_accepted && let Some(source) = Source::of(stream, &self.certificates, &self.process) {
            let Some(is_covered) = self.sources.is_covered(system::now(), &source) else {
                self.pending[key].stage = Stage::Resolving;
                return;
            };
            if !is_covered {
                return self.fail(key, io::Error::other(format!("{UNCOVERED}; {}", remedy(port))));
            }
        }
        self.recorder.count(Counter::TlsHandshakes);
        self.hand_over(key);
    }

    fn check_sources_again(&mut self) {
        let resolving = self.pending.iter().filter(|(_, pending)| pending.stage == Stage::Resolving);
        for key in resolving.map(|(key, _)| key).collect::<Vec<_>>() {
            self.check_source(key);
        }
    }

    fn begin_handshake(&mut self, key: Key) {
        let Some((pending, _)) = self.pending.take(key) else { return };
        match self.certificates.credentials().accept(pending.stream) {
            Ok(stream) => self.insert(Pending { stream, stage: Stage::Accepting, ..pending }),
            Err(error) => debug!("cannot begin a handshake: {error}"),
        }
    }

    fn admit_plain(&mut self, key: Key) {
        let stream = &mut self.pending[key].stream;
        let mut first = [0; 3];
        match stream.port().protocol_kind().narrowed(peek(stream, &mut first).unwrap_or_default()) {
            _ if self.process.config.tls_mode() < Mode::Require => return self.hand_over(key),
            PortProtocol::Text { refusal: None } => return self.hand_over(key),
            PortProtocol::Text { refusal: Some(text) } => drop(stream.write(text.as_bytes())),
            PortProtocol::Frames | PortProtocol::HttpOrFrames => {
                refusals::send_refusal(stream, Reason::TlsRequired, "the node accepts only TLS at this port")
            }
        }
        self.process.gauges.refusals.closed(system::now(), stream.port(), Cause::Plain, stream);
        self.linger(key);
    }

    /// Hands a connection over immediately, not at the end of the iteration, because the next handshake may take milliseconds.
    fn hand_over(&mut self, key: Key) {
        let Some((Pending { stream, stage, seat, .. }, taken_out)) = self.pending.take(key) else { return };
        if let Stage::Dialling(target) = stage {
            self.called.batch().push((target, taken_out.map(|()| stream)));
            self.called.flush();
        } else if taken_out.is_ok() {
            self.count();
            self.opened.batch().push((stream, seat));
            self.opened.flush();
        }
    }

    fn fail(&mut self, key: Key, error: io::Error) {
        let Pending { stream, stage, .. } = &self.pending[key];
        if let Stage::Dialling(target) = *stage {
            self.called.batch().push((target, Err(error)));
            return self.close(key);
        }
        let what = || format!("closed a connection from {} ({})", stream.remote(), tls::explain(&error));
        debug!("{}", what());
        self.recorder.count(Counter::TlsHandshakesFailed);
        self.process.gauges.refusals.refused(system::now(), stream.port(), Cause::Handshake, 1, what);
        self.linger(key);
    }

    /// Keeps a refused connection until its client closes it, but no longer than a handshake (C-251).
    fn linger(&mut self, key: Key) {
        let pending = &mut self.pending[key];
        pending.stage = Stage::Refused;
        match pending.stream.finish() {
            Ok(()) => self.discard_input(key),
            Err(_) => self.close(key),
        }
    }

    fn discard_input(&mut self, key: Key) {
        let Pending { stream, discard, .. } = &mut self.pending[key];
        match discard.turn(stream) {
            Turn::Waits => {}
            Turn::More if self.pending.poll_again(key).is_ok() => {}
            Turn::More | Turn::Over => self.close(key),
        }
    }

    fn new_pending(&self, now: Time, stream: Stream, stage: Stage, deadline: Time) -> Pending {
        Pending {
            stream,
            stage,
            deadline,
            last_event: now,
            is_connected: !matches!(stage, Stage::Dialling(_)),
            discard: Discard::up_to(self.process.etcd.settings().discarded_bytes_max()),
            seat: self.seats.take(),
        }
    }

    /// Lets the handshakes of silent clients time out early, if others wait for their memory or their files. There may
    /// be space for only a few handshakes, and as many clients that hang would keep all new ones out (C-181).
    fn make_way(&mut self, now: Time) {
        let is_short = self.port == Port::Clients && self.share() < limits::tls::CLIENT_HANDSHAKES_MAX;
        if !is_short || self.capacity() > 0 || self.pending.listeners.due() > now {
            return;
        }
        let is_slow = |(_, pending): &(Key, &Pending)| {
            let awaits_client = matches!(pending.stage, Stage::Silent | Stage::Accepting | Stage::Refused);
            awaits_client && pending.last_event + Span::millis(front::limits::CLIENT_SLOW_AFTER_MS) <= now
        };
        for key in self.pending.iter().filter(is_slow).map(|(key, _)| key).collect::<Vec<_>>() {
            self.pending[key].deadline = now;
        }
    }

    fn expire_late(&mut self, now: Time) {
        let late = self.pending.iter().filter(|(_, pending)| pending.deadline <= now);
        for (key, stage) in late.map(|(key, pending)| (key, pending.stage)).collect::<Vec<_>>() {
            match stage {
                // A plaintext client may connect long before it sends anything.
                Stage::Silent if self.process.config.tls_mode() < Mode::Require => self.hand_over(key),
                Stage::Refused => self.close(key),
                Stage::Resolving => {
                    self.fail(key, io::Error::other("the names in its certificate did not resolve in time"))
                }
                _ => self.fail(key, io::Error::new(ErrorKind::TimedOut, "the handshake timed out")),
            }
        }
    }

    fn close(&mut self, key: Key) {
        drop(self.pending.take(key));
    }
}

/// Returns the cure for [`UNCOVERED`] at a port.
fn remedy(port: Port) -> &'static str {
    match port {
        Port::Peers => "add that address to it, or set --peer-skip-client-san-verification",
        _ => "add that address to it, or use a certificate without hosts",
    }
}

/// Peeks at the first bytes to detect TLS. Returns `None` if too few have arrived.
fn is_tls(stream: &Stream) -> Option<bool> {
    tls::begins(stream.port().protocol_kind(), peek(stream, &mut [0; 3])?)
}

fn peek<'a>(stream: &Stream, into: &'a mut [u8]) -> Option<&'a [u8]> {
    let bytes = stream.tcp()?.peek(into).ok()?;
    Some(&into[..bytes])
}
