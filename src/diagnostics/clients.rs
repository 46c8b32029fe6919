//! The open client connections.

use serde::{Deserialize, Serialize};

use crate::Missing;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clients {
    pub clients: Vec<ClientGroup>,
    /// The number of connections that are not listed, because a node has too many different clients.
    pub omitted: u64,
    pub missing: Vec<Missing>,
}

/// The connections to one node that have the same host, user, protocol and transport.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientGroup {
    pub node: u32,
    /// The client's IP address, or `unix` for the node's Unix socket.
    pub host: String,
    /// The addresses of the oldest few connections, with their ports.
    pub addresses: Vec<String>,
    /// The ids of the same connections.
    pub ids: Vec<String>,
    pub user: String,
    pub protocol: String,
    pub tls: bool,
    pub connections: u64,
    pub watches: u64,
    /// The age of the oldest connection.
    pub age_ms: u64,
}
