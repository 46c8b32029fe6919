//! DNS lookups. Each runs in its own thread, because a name server may take longer to answer than an operation's timeout.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, PoisonError};

use mio::{Registry, Waker};

use crate::machine::{ConnectionId, EndpointId};

/// The poll token for completed DNS lookups. Endpoints use the low token values.
pub(crate) const NAMES: mio::Token = mio::Token(usize::MAX >> 1);

/// The DNS lookups of one driver, at most one per endpoint.
#[derive(Debug, Default)]
pub(crate) struct Names {
    /// The pending lookups by endpoint, each with the connection that is still waiting for the result, if any.
    under_way: BTreeMap<EndpointId, Option<ConnectionId>>,
    /// Created for the first lookup. Most clients use only IP addresses.
    link: Option<Resolver>,
}

#[derive(Debug)]
struct Resolver {
    waker: Arc<Waker>,
    /// Completed lookups. This is not a channel, because a channel's receiver would prevent the client from being `Sync`.
    found: Arc<Mutex<VecDeque<Found>>>,
}

type Found = (EndpointId, io::Result<Vec<SocketAddr>>);

impl Names {
    /// Creates lookups for a poll that already has its one waker, with the token [`NAMES`].
    pub(crate) fn with_waker(waker: Arc<Waker>) -> Self {
        Self { under_way: BTreeMap::new(), link: Some(Resolver { waker, found: Arc::default() }) }
    }

    /// Starts resolving `address` for a new connection. A numeric address is returned at once. Otherwise [`Names::next`] returns the
    /// result after an event for [`NAMES`].
    pub(crate) fn look_up(
        &mut self,
        connection: ConnectionId,
        address: &str,
        registry: &Registry,
    ) -> io::Result<Option<SocketAddr>> {
        if let Ok(numeric) = address.parse() {
            return Ok(Some(numeric));
        }
        let endpoint = connection.endpoint;
        if let Some(waiting) = self.under_way.get_mut(&endpoint) {
            *waiting = Some(connection);
            return Ok(None);
        }
        let link = match &mut self.link {
            Some(link) => link,
            none => none.insert(Resolver::new(registry)?),
        };
        let (waker, queue, address) = (Arc::clone(&link.waker), Arc::clone(&link.found), address.to_owned());
        std::thread::Builder::new().name("name".to_owned()).spawn(move || {
            let found = address.to_socket_addrs().map(Iterator::collect);
            queue.lock().unwrap_or_else(PoisonError::into_inner).push_back((endpoint, found));
            // The driver may be gone by now.
            let _ = waker.wake();
        })?;
        self.under_way.insert(endpoint, Some(connection));
        Ok(None)
    }

    /// Records that the connection no longer needs the result of its pending lookup.
    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        if let Some(waiting) = self.under_way.get_mut(&connection.endpoint) {
            *waiting = waiting.filter(|waiting| *waiting != connection);
        }
    }

    /// Returns the next completed lookup that a connection is still waiting for.
    pub(crate) fn next(&mut self) -> Option<(ConnectionId, io::Result<Vec<SocketAddr>>)> {
        while !self.under_way.is_empty() {
            let (endpoint, found) =
                self.link.as_ref()?.found.lock().unwrap_or_else(PoisonError::into_inner).pop_front()?;
            if let Some(Some(connection)) = self.under_way.remove(&endpoint) {
                return Some((connection, found));
            }
        }
        None
    }
}

impl Resolver {
    fn new(registry: &Registry) -> io::Result<Self> {
        Ok(Self { waker: Arc::new(Waker::new(registry, NAMES)?), found: Arc::default() })
    }
}
