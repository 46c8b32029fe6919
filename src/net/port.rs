//! The table of a node's ports.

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

impl Port {
    /// All ports, in the order of their declaration.
    pub const ALL: &[Port] = &[Port::Clients, Port::Peers, Port::Admin, Port::Probes];

    fn row(self) -> (&'static str, Speech) {
        match self {
            Port::Clients => ("clients", Speech::Frames),
            Port::Peers => ("peers", Speech::Frames),
            Port::Admin => ("admin requests", Speech::Text { refusal: None }),
            Port::Probes => ("probes", Speech::Text { refusal: None }),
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
}
