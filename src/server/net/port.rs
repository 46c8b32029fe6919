//! The table of a node's ports.

use front::Protocol;
use front::redis::Mode;

/// The kind of port on which a connection was accepted, or to which it was dialled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The port for clients, and the socket in the data directory.
    Clients,
    /// The port for other nodes.
    Peers,
    Admin,
    /// The port that serves only `/livez` and `/readyz`.
    Probes,
    /// The port for standalone and Sentinel Redis clients.
    Redis,
    RedisCluster,
    /// The port for etcd clients, which also answers the native protocol.
    Etcd,
    /// An address of the etcd port that serves only HTTP.
    EtcdHttp,
    /// The port that serves only the metrics and health pages of the etcd port.
    Metrics,
}

/// The application protocol of a port, with or without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortProtocol {
    /// raftkv's frames, beginning with a HELLO.
    Frames,
    /// A text protocol, whose first byte never looks like a TLS record.
    Text {
        /// The reply to a plaintext connection under `tls = require`. `None` means that the connection is accepted, and its requests are
        /// allowed or refused one by one.
        refusal: Option<&'static str>,
    },
    /// HTTP or raftkv's frames, which the first bytes tell apart.
    HttpOrFrames,
}

const RESP: PortProtocol =
    PortProtocol::Text { refusal: Some("-ERR this port needs TLS: use rediss:// or redis-cli --tls\r\n") };

const HTTP: PortProtocol = PortProtocol::Text {
    refusal: Some(
        "HTTP/1.1 400 Bad Request\r\nContent-Length: 34\r\nConnection: close\r\n\r\nthis port needs TLS: use https://\n",
    ),
};

impl PortProtocol {
    /// Returns the protocol of a plain connection that begins with these bytes.
    pub fn narrowed(self, first_bytes: &[u8]) -> PortProtocol {
        match self {
            PortProtocol::HttpOrFrames if Protocol::is_native(first_bytes) == Some(true) => PortProtocol::Frames,
            PortProtocol::HttpOrFrames => HTTP,
            other => other,
        }
    }
}

impl Port {
    /// All ports, in declaration order.
    pub const ALL: &[Port] = &[
        Port::Clients,
        Port::Peers,
        Port::Admin,
        Port::Probes,
        Port::Redis,
        Port::RedisCluster,
        Port::Etcd,
        Port::EtcdHttp,
        Port::Metrics,
    ];

    fn row(self) -> (&'static str, PortProtocol) {
        match self {
            Port::Clients => ("clients", PortProtocol::Frames),
            Port::Peers => ("peers", PortProtocol::Frames),
            Port::Admin => ("admin requests", PortProtocol::Text { refusal: None }),
            Port::Probes => ("probes", PortProtocol::Text { refusal: None }),
            Port::Redis => ("Redis clients", RESP),
            Port::RedisCluster => ("Redis Cluster clients", RESP),
            Port::Etcd => ("etcd clients", PortProtocol::HttpOrFrames),
            Port::EtcdHttp => ("etcd's HTTP clients", HTTP),
            Port::Metrics => ("metrics", HTTP),
        }
    }

    /// Returns the words that complete "the port for ..." in messages.
    pub fn audience(self) -> &'static str {
        self.row().0
    }

    pub fn protocol_kind(self) -> PortProtocol {
        self.row().1
    }

    /// The front end that serves the port, if it is a port for clients.
    pub fn protocol(self) -> Option<Protocol> {
        match self {
            Port::Clients => Some(Protocol::Native),
            Port::Redis => Some(Protocol::Redis(Mode::Plain)),
            Port::RedisCluster => Some(Protocol::Redis(Mode::Cluster)),
            Port::Etcd => Some(Protocol::Etcd),
            Port::EtcdHttp => Some(Protocol::EtcdHttp),
            Port::Metrics => Some(Protocol::EtcdPages),
            Port::Peers | Port::Admin | Port::Probes => None,
        }
    }
}
