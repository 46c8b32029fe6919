//! The connections that the benchmarks and `raftkv move` make to servers.
//!
//! [`Sockets`] is the one event loop: it moves bytes and knows no protocol. [`grpc`] is the one client of etcd's
//! protocol: it knows no socket. A [`Caller`] joins the two for code that waits for its replies.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a client has clocks and sockets")]

mod caller;
pub mod for_tests;
pub mod grpc;
pub mod http2;
mod page;
mod sockets;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use client::Access;
use protocol::address::Address;

pub use caller::{Caller, status_of};
pub use page::Page;
pub use sockets::{Input, Sockets};

/// The addresses of a cluster, and how to connect to them.
#[derive(Clone, Debug)]
pub struct Endpoints {
    pub addresses: Vec<SocketAddr>,
    pub access: Access,
    /// How long a server may take to accept a connection, to answer a request of a load, or to deliver an event.
    pub timeout: Duration,
    /// The host name that each address was resolved from. The server's certificate must match it.
    hosts: BTreeMap<SocketAddr, String>,
}

/// A violation of a protocol, which makes the connection unusable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProtocolError(pub String);

/// The least time for which a call is waited for. A long wait lets a slow call count as latency and not as a failure.
const CALL_TIMEOUT_MIN: Duration = Duration::from_secs(60);

impl Endpoints {
    /// Creates endpoints without TLS or login.
    pub fn plain(addresses: Vec<SocketAddr>, timeout: Duration) -> Endpoints {
        Endpoints { addresses, access: Access::default(), timeout, hosts: BTreeMap::new() }
    }

    /// Resolves endpoints of the form `host:port`.
    pub fn resolve(names: &[String], access: &Access, timeout: Duration) -> io::Result<Endpoints> {
        check_endpoints(names)?;
        let mut endpoints = Endpoints::plain(Vec::new(), timeout).with_access(access);
        for name in names {
            let address = resolve(name)?;
            endpoints.addresses.push(address);
            endpoints.hosts.extend(Address::parse(name).ok().map(|parsed| (address, parsed.host.to_owned())));
        }
        Ok(endpoints)
    }

    /// Resolves `host:port`, and returns endpoints for each of its addresses.
    pub fn each_of(name: &str, access: &Access, timeout: Duration) -> io::Result<Vec<Endpoints>> {
        let host = Address::parse(name).map_err(io::Error::other)?.host;
        let at = |address| {
            let hosts = BTreeMap::from([(address, host.to_owned())]);
            Endpoints { addresses: vec![address], access: access.clone(), timeout, hosts }
        };
        Ok(name.to_socket_addrs()?.map(at).collect())
    }

    pub fn with_access(self, access: &Access) -> Endpoints {
        Endpoints { access: access.clone(), ..self }
    }

    /// Asks for HTTP/2 in the TLS handshake, because etcd serves gRPC only to such clients.
    pub fn for_grpc(mut self) -> Endpoints {
        if let Some(tls) = self.access.tls().cloned() {
            self.access = self.access.with_tls(tls.with_application_protocol("h2"));
        }
        self
    }

    /// Returns the address for the client with this number. Clients are spread over the addresses in turn.
    pub fn address(&self, client: usize) -> SocketAddr {
        self.addresses[client % self.addresses.len()]
    }

    /// How long a connection with calls in flight may stay silent.
    pub fn call_timeout(&self) -> Duration {
        self.timeout.max(CALL_TIMEOUT_MIN)
    }
}

impl From<ProtocolError> for io::Error {
    fn from(error: ProtocolError) -> io::Error {
        io::Error::other(error.0)
    }
}

/// Fails unless all endpoints have the form `host:port`.
pub fn check_endpoints(endpoints: &[String]) -> io::Result<()> {
    let wrong = |endpoint: &String| match client::internal::socket_path(endpoint) {
        Some(_) => Some("benchmarks use TCP: give host:port, not a Unix socket".to_owned()),
        None => protocol::address::check_address(endpoint).err(),
    };
    endpoints.iter().find_map(wrong).map_or(Ok(()), |why| Err(io::Error::new(ErrorKind::InvalidInput, why)))
}

pub fn resolve(name: &str) -> io::Result<SocketAddr> {
    let not_found = |why: String| io::Error::new(ErrorKind::NotFound, why);
    let mut addresses = name.to_socket_addrs().map_err(|error| not_found(format!("{name}: {error}")))?;
    addresses.next().ok_or_else(|| not_found(format!("{name} has no address")))
}

pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
