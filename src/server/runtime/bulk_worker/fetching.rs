//! The connection over which this node fetches a snapshot.

use std::net::SocketAddr;
use std::sync::Arc;

use base::time::Time;
use engine::node::snapshot_fetcher::Wanted;
use engine::node::snapshot_worker::SnapshotWorker;
use log::{Level, debug};
use mio::event::Event;
use mio::{Interest, Registry, Token};

use crate::logging::throttle::LogThrottle;
use crate::net::keepalive::Keepalive;
use crate::net::peer::{PeerConnection, Turn};
use crate::net::stream::Stream;
use crate::net::tls;
use crate::runtime::connections::revoked::{self, Revoked};
use crate::runtime::shared::certificates::Certificates;

/// The poll token of the fetch connection. Token 1 is the thread's waker, and connections being served use higher tokens.
const TOKEN: Token = Token(0);

/// A snapshot to fetch, and its source.
pub(crate) struct Fetch {
    pub(crate) wanted: Wanted,
    /// The peer address of the node that has the snapshot.
    pub(crate) address: SocketAddr,
    /// The same address before its name was resolved, if the node is dialled with TLS.
    pub(crate) tls_address: Option<String>,
}

/// Fetches snapshots over at most one connection at a time.
pub(crate) struct Fetching {
    registry: Registry,
    /// `None` if TLS is off. The bulk worker is allowed to be slow, so it performs TLS handshakes itself.
    certificates: Option<Arc<Certificates>>,
    link: Option<SenderConnection>,
    /// Throttles log lines, because a failed fetch is retried every two seconds.
    attempts: LogThrottle,
}

struct SenderConnection {
    socket: PeerConnection,
    /// The TCP connection is established, and the TLS handshake, if any, is complete.
    is_connected: bool,
    /// The poll reported an event, or the last iteration left input unread.
    ready: bool,
}

impl Fetching {
    pub(super) fn new(registry: Registry, certificates: Option<Arc<Certificates>>) -> Fetching {
        Fetching { registry, certificates, link: None, attempts: LogThrottle::default() }
    }

    /// Starts a fetch, and abandons any fetch in progress.
    pub(super) fn begin(&mut self, now: Time, fetch: Fetch, snapshots: &mut SnapshotWorker) {
        self.close();
        self.attempts.log_at(now, Level::Info, format!("fetching {}", fetch.wanted));
        snapshots.fetcher.begin(now, fetch.wanted);
        match self.connect(fetch.address, fetch.tls_address.as_deref()) {
            Ok(socket) => self.link = Some(SenderConnection { socket, is_connected: false, ready: false }),
            Err(error) => snapshots.fetcher.disconnected(&error.to_string(), &mut snapshots.shared),
        }
    }

    pub(super) fn close_revoked(&mut self, revoked: &Revoked, snapshots: &mut SnapshotWorker) {
        if self.link.as_mut().is_some_and(|link| revoked.must_close(link.socket.stream())) {
            snapshots.fetcher.disconnected(revoked::WHY, &mut snapshots.shared);
            self.close();
        }
    }

    /// Records a readiness event.
    pub(super) fn ready(&mut self, event: &Event) {
        if let Some(link) = self.link.as_mut().filter(|_| event.token() == TOKEN) {
            link.ready = true;
        }
    }

    /// Sends and receives pending data. Returns when to call again if no poll event arrives.
    pub(super) fn turn(&mut self, now: Time, snapshots: &mut SnapshotWorker) -> Time {
        let Some(link) = &mut self.link else { return Time::NEVER };
        if let Err(why) = link.turn(now, snapshots) {
            snapshots.fetcher.disconnected(&why, &mut snapshots.shared);
        }
        let next = if link.ready { now } else { Time::NEVER };
        if !snapshots.fetcher.needs_connection() {
            self.close();
        }
        next
    }

    fn connect(&self, address: SocketAddr, tls_address: Option<&str>) -> std::io::Result<PeerConnection> {
        let mut socket = PeerConnection::new(match self.certificates.as_ref().zip(tls_address) {
            Some((certificates, listed)) => certificates.dial(listed, address)?,
            None => Stream::dial(address)?,
        });
        Keepalive::SNAPSHOT.apply(socket.stream())?;
        self.registry.register(socket.stream().source(), TOKEN, Interest::READABLE | Interest::WRITABLE)?;
        Ok(socket)
    }

    fn close(&mut self) {
        let Some(mut link) = self.link.take() else { return };
        if let Err(error) = self.registry.deregister(link.socket.stream().source()) {
            debug!("cannot deregister a socket from the poll: {error}");
        }
    }
}

impl SenderConnection {
    /// Exchanges frames with the sender. An error means that the connection is closed, and gives the reason.
    fn turn(&mut self, now: Time, snapshots: &mut SnapshotWorker) -> Result<(), String> {
        let SnapshotWorker { fetcher, shared, .. } = snapshots;
        if self.ready && !self.is_connected {
            self.is_connected = self.socket.stream().establish().map_err(|error| tls::explain(&error))?;
            if self.is_connected {
                fetcher.connected(now);
            } else {
                fetcher.securing(now);
            }
            self.ready = self.is_connected;
        }
        self.socket.send_frames(fetcher.take_output());
        if !self.is_connected || !self.ready && !self.socket.wants_flush() {
            return Ok(());
        }
        self.socket.flush().map_err(text)?;
        let turn = self.socket.fill().map_err(text)?;
        while fetcher.needs_connection() {
            let Some(frame) = self.socket.next_frame(fetcher.frame_bytes_max()).map_err(text)? else { break };
            fetcher.receive(now, &frame, shared);
        }
        self.socket.send_frames(fetcher.take_output());
        self.socket.flush().map_err(text)?;
        self.ready = turn == Turn::More;
        match turn {
            Turn::Closed => Err("the other side closed the connection".to_owned()),
            Turn::More | Turn::Drained => Ok(()),
        }
    }
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
