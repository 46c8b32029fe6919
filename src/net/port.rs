//! The table of a node's ports.

use front::redis::Mode;
use front::Protocol;

/// Where a connection came in, or which port of another node it leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The port for clients, and the socket in the data directory.
    Clients,
    /// The port for other nodes.
    Peers,
    /// The admin port.
    Admin,
    /// The port that has only `/livez` and `/readyz`.
    Probes,
    /// The port for plain and Sentinel clients of Redis.
    Redis,
    /// The port for clients of Redis Cluster.
    RedisCluster,
}

/// The protocol that a port speaks inside TLS, or without it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Speech {
    /// raftkv's frames, beginning with a HELLO.
    Frames,
    /// Text, which never begins like a TLS record.
    Text {
        /// The answer to a plain connection under `tls = require`. None: it is let in, and each request is judged.
        refusal: Option<&'static str>,
    },
}

const RESP: Speech = Speech::Text { refusal: Some("-ERR this port needs TLS: use rediss:// or redis-cli --tls\r\n") };

impl Port {
    /// All ports, in the order of their declaration.
    pub const ALL: &[Port] = &[Port::Clients, Port::Peers, Port::Admin, Port::Probes, Port::Redis, Port::RedisCluster];

    fn row(self) -> (&'static str, Speech) {
        match self {
            Port::Clients => ("clients", Speech::Frames),
            Port::Peers => ("peers", Speech::Frames),
            Port::Admin => ("admin requests", Speech::Text { refusal: None }),
            Port::Probes => ("probes", Speech::Text { refusal: None }),
            Port::Redis => ("Redis clients", RESP),
            Port::RedisCluster => ("Redis Cluster clients", RESP),
        }
    }

    /// The end of the phrase "the port for ...".
    pub fn whom(self) -> &'static str {
        self.row().0
    }

    /// The port's protocol.
    pub fn speech(self) -> Speech {
        self.row().1
    }

    /// The front end that serves the port, if it is a port for clients.
    pub fn protocol(self) -> Option<Protocol> {
        match self {
            Port::Clients => Some(Protocol::Native),
            Port::Redis => Some(Protocol::Redis(Mode::Plain)),
            Port::RedisCluster => Some(Protocol::Redis(Mode::Cluster)),
            Port::Peers | Port::Admin | Port::Probes => None,
        }
    }
}
