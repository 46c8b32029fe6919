//! Accepts connections in bounded batches, so that a flood of connections cannot starve a thread's other work.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;

use base::mailbox::Receiver;
use base::time::{Span, Time};
use mio::{Interest, Registry, Token};

use super::bound::Bound;
use super::local::LocalListener;
use super::port::Port;
use super::stream::Stream;
use crate::limits;

/// Errors of accept(2) that affect only the pending connection, which has already failed. See "Error handling" in the man page.
const PER_CONNECTION_ERRORS: [i32; 9] = [
    libc::ECONNABORTED,
    libc::ENETDOWN,
    libc::EPROTO,
    libc::ENOPROTOOPT,
    libc::EHOSTDOWN,
    libc::ENONET,
    libc::EHOSTUNREACH,
    libc::EOPNOTSUPP,
    libc::ENETUNREACH,
];

/// The listening sockets of one thread: those of each endpoint of each of its ports.
pub struct Listeners {
    sockets: Vec<Listener>,
    /// When to accept next: immediately after a readiness event, or later to retry after an error.
    due: Time,
    /// Connections that another thread has accepted for this thread; see [`Listeners::divert`].
    link: Option<Receiver<Vec<(Stream, TransitGuard)>>>,
    /// Connections received from `link` but deferred to the next iteration.
    arrived: VecDeque<(Stream, TransitGuard)>,
}

/// Counts the connections in transit from the accepting thread to the thread that will serve them.
#[derive(Debug, Default)]
pub struct InTransit(Arc<()>);

/// A guard that counts one connection in [`InTransit`] until it is dropped.
#[derive(Debug)]
pub struct TransitGuard {
    _counted: Arc<()>,
}

#[derive(Debug)]
enum Listener {
    Tcp(Arc<Bound>),
    Local(LocalListener),
}

impl Default for Listeners {
    /// Returns an empty set, which never accepts a connection.
    fn default() -> Listeners {
        Listeners::of(Vec::new())
    }
}

impl Listeners {
    /// Wraps the sockets of one endpoint.
    pub(super) fn tcp(bound: Bound) -> Listeners {
        Listeners::of(vec![Listener::Tcp(Arc::new(bound))])
    }

    /// Wraps the Unix socket in the data directory.
    pub fn local(listener: LocalListener) -> Listeners {
        Listeners::of(vec![Listener::Local(listener)])
    }

    fn of(sockets: Vec<Listener>) -> Listeners {
        let due = if sockets.is_empty() { Time::NEVER } else { Time(0) };
        Listeners { sockets, due, link: None, arrived: VecDeque::new() }
    }

    /// Adds the sockets of another port. Call it before [`Listeners::register`].
    pub fn extend(&mut self, other: Listeners) {
        self.sockets.extend(other.sockets);
        self.due = self.due.min(other.due);
    }

    /// Removes and returns the sockets that may have TLS, so that another thread can accept on them. That thread sends the accepted connections over
    /// `link`, and `self` returns them like its own connections. Call this before [`Listeners::register`].
    pub fn divert(&mut self, link: Receiver<Vec<(Stream, TransitGuard)>>) -> Listeners {
        self.link = Some(link);
        let may_have_tls =
            |listener: &mut Listener| matches!(listener, Listener::Tcp(bound) if !bound.endpoint.is_plain);
        Listeners::of(self.sockets.extract_if(.., may_have_tls).collect())
    }

    /// Returns true if another thread has sent connections. The event loop must check this before sleeping.
    pub fn has_arrivals(&self) -> bool {
        !self.arrived.is_empty() || self.link.as_ref().is_some_and(|link| !link.is_empty())
    }

    /// Registers all sockets for read readiness under one token.
    pub fn register(&mut self, registry: &Arc<Registry>, token: Token) -> io::Result<()> {
        self.sockets.iter_mut().try_for_each(|listener| match listener {
            Listener::Tcp(bound) => bound.register(registry, token),
            Listener::Local(local) => registry.register(&mut local.socket, token, Interest::READABLE),
        })
    }

    /// Records a readiness event on any of the sockets.
    pub fn ready(&mut self) {
        self.due = Time(0);
    }

    /// Returns when to call [`Listeners::accept`] if no event arrives first. A time in the past means immediately.
    pub fn due(&self) -> Time {
        self.due
    }

    /// Accepts up to `at_most` pending connections from each listener. After an error, a retry is scheduled: the usual cause is too many open
    /// files, and no event reports that descriptors are free again.
    pub fn accept(&mut self, now: Time, at_most: usize, mut take: impl FnMut(Stream)) -> io::Result<()> {
        if let Some(link) = &mut self.link {
            while let Some(mut batch) = link.take() {
                self.arrived.extend(batch.drain(..));
            }
            for (stream, _seat) in self.arrived.drain(..at_most.min(self.arrived.len())) {
                take(stream);
            }
        }
        if now < self.due {
            return Ok(());
        }
        self.due = Time::NEVER;
        let mut failed = Ok(());
        for listener in &self.sockets {
            match accept(listener, at_most, &mut take) {
                Ok(Accepted::All) => {}
                Ok(Accepted::More) => self.due = Time(0),
                Err(error) => {
                    self.due = self.due.min(now + Span::millis(limits::ACCEPT_RETRY_MS));
                    failed = Err(error);
                }
            }
        }
        failed
    }

    /// Accepts one pending connection, trying the listeners round-robin. Errors are as for [`Listeners::accept`].
    pub fn accept_one(&mut self, now: Time) -> io::Result<Option<Stream>> {
        if now < self.due {
            return Ok(None);
        }
        for _ in 0..self.sockets.len() {
            self.sockets.rotate_left(1);
            let mut taken = None;
            match accept(&self.sockets[0], 1, |stream| taken = Some(stream)) {
                Ok(Accepted::All) => {}
                Ok(Accepted::More) => return Ok(taken),
                Err(error) => {
                    self.due = now + Span::millis(limits::ACCEPT_RETRY_MS);
                    return Err(error);
                }
            }
        }
        self.due = Time::NEVER;
        Ok(None)
    }

    /// Returns the TCP sockets, by endpoint.
    pub fn bound(&self) -> impl Iterator<Item = &Arc<Bound>> {
        self.sockets.iter().filter_map(|listener| match listener {
            Listener::Tcp(bound) => Some(bound),
            Listener::Local(_) => None,
        })
    }

    /// Returns the bound TCP addresses of a port.
    pub fn addresses(&self, port: Port) -> Vec<SocketAddr> {
        self.bound().filter(|bound| bound.endpoint.port == port).flat_map(|bound| bound.addresses()).collect()
    }
}

impl fmt::Debug for Listeners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.sockets.fmt(f)
    }
}

impl InTransit {
    /// Counts one more connection until the returned guard is dropped.
    pub fn take(&self) -> TransitGuard {
        TransitGuard { _counted: self.0.clone() }
    }

    /// Returns the number of live guards.
    pub fn taken(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

impl Listener {
    fn accept(&self) -> io::Result<Stream> {
        match self {
            Listener::Tcp(bound) => bound.accept(),
            Listener::Local(local) => local.socket.accept().map(|(socket, _)| Stream::local(socket)),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Accepted {
    /// The backlog is empty, so the next connection raises an event.
    All,
    /// More connections may be pending, and they will not raise an event.
    More,
}

fn accept(listener: &Listener, at_most: usize, mut take: impl FnMut(Stream)) -> io::Result<Accepted> {
    for _ in 0..at_most {
        match listener.accept() {
            Ok(stream) => take(stream),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(Accepted::All),
            Err(error) if error.kind() == ErrorKind::Interrupted || is_per_connection(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Accepted::More)
}

fn is_per_connection(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| PER_CONNECTION_ERRORS.contains(&code))
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream as StdStream;

    use super::*;
    use crate::net::listen::{ListenAt, listen};

    #[test]
    fn per_connection_errors_are_distinguished_from_resource_errors() {
        let is_per_connection = |code| is_per_connection(&io::Error::from_raw_os_error(code));
        for code in
            [libc::ECONNABORTED, libc::ENETDOWN, libc::EPROTO, libc::EHOSTDOWN, libc::EHOSTUNREACH, libc::ENETUNREACH]
        {
            assert!(is_per_connection(code), "{code}");
        }
        for code in [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM, libc::EPERM] {
            assert!(!is_per_connection(code), "{code}");
        }
    }

    #[test]
    fn connections_beyond_the_batch_limit_wait_for_the_next_call() {
        let mut listeners = listen(&ListenAt::of_test(&["127.0.0.1:0"])).expect("a free port");
        let address = listeners.addresses(Port::Clients)[0];
        let waiting: Vec<StdStream> = (0..7).map(|_| StdStream::connect(address).expect("there is room")).collect();
        let mut taken = Vec::new();
        listeners.accept(Time(5), 4, |stream| taken.push(stream)).expect("there are files");
        assert_eq!((taken.len(), listeners.due()), (4, Time(0)));
        listeners.accept(Time(5), 4, |stream| taken.push(stream)).expect("there are files");
        assert_eq!(listeners.due(), Time::NEVER);
        assert_eq!(Listeners::default().due(), Time::NEVER, "nothing to do");
        assert_eq!(taken.len(), waiting.len());
        let mut others = taken.iter().map(|stream| stream.tcp().expect("TCP").peer_addr().expect("it is connected"));
        assert!(waiting.iter().all(|stream| others.next() == stream.local_addr().ok()), "in the order they came");
    }
}
