//! The TCP options by which the kernel closes the connection to a dead peer, and repeats a lost packet soon.

use std::io;
use std::os::fd::AsFd as _;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

use crate::net::stream::Stream;
use crate::{limits, system};

/// The keepalive options of a socket. Applying them also sets `TCP_NODELAY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    /// Idle time before the first keepalive probe (`TCP_KEEPIDLE`).
    idle: Duration,
    /// Time between unanswered probes (`TCP_KEEPINTVL`).
    interval: Duration,
    /// Number of unanswered probes after which the connection closes (`TCP_KEEPCNT`).
    probes: u32,
    /// How long data or a probe may stay unacknowledged before the connection closes (`TCP_USER_TIMEOUT`). `None` keeps the
    /// system default.
    user_timeout: Option<Duration>,
    /// Whether the retransmission timeout has a lower minimum, and does not double at first. Between nodes, few packets
    /// are in flight, so only that timeout reveals a loss, and all writes wait for it.
    retransmits_early: bool,
}

impl Keepalive {
    /// The options for client connections.
    pub const CLIENT: Keepalive = Keepalive {
        idle: Duration::from_secs(limits::CLIENT_KEEPALIVE_S),
        interval: Duration::from_secs(limits::CLIENT_KEEPALIVE_INTERVAL_S),
        probes: limits::CLIENT_KEEPALIVE_PROBES,
        user_timeout: None,
        retransmits_early: false,
    };
    /// The options for peer connections that carry Raft messages.
    pub const PEER: Keepalive = Keepalive::between_nodes(limits::PEER_SILENCE_MS);
    /// The options for peer connections that carry a snapshot.
    pub const SNAPSHOT: Keepalive = Keepalive::between_nodes(engine::limits::SNAPSHOT_IDLE_MS);

    const fn between_nodes(user_timeout_ms: u64) -> Keepalive {
        Keepalive {
            idle: Duration::from_secs(limits::PEER_KEEPALIVE_S),
            interval: Duration::from_secs(limits::PEER_KEEPALIVE_INTERVAL_S),
            probes: limits::PEER_KEEPALIVE_PROBES,
            user_timeout: Some(Duration::from_millis(user_timeout_ms)),
            retransmits_early: true,
        }
    }

    /// Sets the options on a connected or connecting socket.
    pub fn apply(&self, stream: &Stream) -> io::Result<()> {
        let Some(stream) = stream.tcp() else { return Ok(()) };
        stream.set_nodelay(true)?;
        let socket = SockRef::from(stream);
        let keepalive = TcpKeepalive::new().with_time(self.idle).with_interval(self.interval).with_retries(self.probes);
        socket.set_tcp_keepalive(&keepalive)?;
        if self.retransmits_early {
            // The connection also works on a kernel that lacks these options.
            let _ = socket.set_tcp_thin_linear_timeouts(true);
            let _ = system::set_retransmission_timeout_min(socket.as_fd(), limits::PEER_RETRANSMISSION_US_MIN);
        }
        socket.set_tcp_user_timeout(self.user_timeout)
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// Reads the socket's options back from the kernel.
    fn read_back(stream: &Stream) -> Keepalive {
        let socket = SockRef::from(stream.tcp().expect("TCP"));
        assert!(socket.keepalive().expect("an option") && socket.tcp_nodelay().expect("an option"));
        Keepalive {
            idle: socket.tcp_keepalive_time().expect("an option"),
            interval: socket.tcp_keepalive_interval().expect("an option"),
            probes: socket.tcp_keepalive_retries().expect("an option"),
            user_timeout: socket.tcp_user_timeout().expect("an option"),
            retransmits_early: socket.tcp_thin_linear_timeouts().expect("an option"),
        }
    }

    #[test]
    fn each_kind_of_connection_gets_its_keepalive_options() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let stream = Stream::dial(listener.local_addr().expect("bound")).expect("it connects");
        for keepalive in [Keepalive::CLIENT, Keepalive::PEER, Keepalive::SNAPSHOT] {
            keepalive.apply(&stream).expect("a socket takes options");
            assert_eq!(read_back(&stream), keepalive);
        }
        assert!(Keepalive::PEER.idle <= Duration::from_secs(30), "firewalls forget idle connections after a minute");
        assert_eq!(Keepalive::PEER.user_timeout, Some(Duration::from_secs(5)));
        assert_eq!(Keepalive::SNAPSHOT.user_timeout, Some(Duration::from_secs(30)));
    }

    #[test]
    fn only_connections_between_nodes_retransmit_early() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let cases = [(Keepalive::CLIENT, false), (Keepalive::PEER, true), (Keepalive::SNAPSHOT, true)];
        for (keepalive, is_early) in cases {
            let stream = Stream::dial(listener.local_addr().expect("bound")).expect("it connects");
            let minimum = || system::retransmission_timeout_min(stream.tcp().expect("TCP").as_fd());
            let default = minimum();
            keepalive.apply(&stream).expect("a socket takes options");
            assert_eq!(read_back(&stream).retransmits_early, is_early);
            let expected = default.map(|default| if is_early { limits::PEER_RETRANSMISSION_US_MIN } else { default });
            // The kernel rounds up to its ticks.
            let in_longest_ticks = |micros: i32| micros / 10_000;
            assert_eq!(minimum().map(in_longest_ticks), expected.map(in_longest_ticks));
        }
    }
}
