//! Connections to an etcd port, with TLS and login: [`Link`] for event loops, and [`Caller`] for code that waits.

mod caller;
mod link;
pub(crate) mod messages;

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use client::Access;

pub(crate) use caller::{status_of, Caller};
pub(crate) use link::Link;

use crate::driver::Dialer;
use crate::load::{check_endpoints, resolve};

/// The etcd ports of a cluster, and how to connect to them.
#[derive(Clone, Debug)]
pub(crate) struct Endpoints {
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) dialer: Dialer,
    /// How long a server may take to accept a connection, or keep watchers waiting.
    pub(crate) timeout: Duration,
}

/// The least time for which a call is waited for. A long wait lets a slow call count as latency and not as a failure.
const CALL_TIMEOUT_MIN: Duration = Duration::from_secs(60);

impl Endpoints {
    pub(crate) fn new(endpoints: &[String], access: &Access, timeout: Duration) -> io::Result<Endpoints> {
        check_endpoints(endpoints)?;
        // etcd serves gRPC only to clients that ask for HTTP/2 in the TLS handshake.
        let access = match access.tls() {
            Some(tls) => access.clone().with_tls(tls.clone().with_application_protocol("h2")),
            None => access.clone(),
        };
        let named = |endpoint: &String| {
            resolve(endpoint).map_err(|error| io::Error::new(io::ErrorKind::NotFound, format!("{endpoint}: {error}")))
        };
        let addresses = endpoints.iter().map(named).collect::<io::Result<_>>()?;
        Ok(Endpoints { addresses, dialer: Dialer::new(&access, endpoints.iter().map(String::as_str)), timeout })
    }

    /// Returns the address for the client with this number. Clients are spread over the addresses in turn.
    pub(crate) fn address(&self, client: usize) -> SocketAddr {
        self.addresses[client % self.addresses.len()]
    }

    /// How long a connection with calls in flight may stay silent.
    pub(crate) fn call_timeout(&self) -> Duration {
        self.timeout.max(CALL_TIMEOUT_MIN)
    }
}
