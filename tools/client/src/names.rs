//! Look-ups of names, in threads of their own: a name server may be silent for longer than an operation may take.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, PoisonError};

use mio::{Registry, Waker};

use crate::machine::{ConnectionId, EndpointId};

/// All look-ups of one pipeline, at most one for each endpoint.
#[derive(Debug, Default)]
pub(crate) struct Names {
    /// By endpoint: the connection that waits for its addresses, if it still does.
    under_way: BTreeMap<EndpointId, Option<ConnectionId>>,
    /// Made with the first name; most clients have none.
    link: Option<Resolver>,
}

#[derive(Debug)]
struct Resolver {
    waker: Arc<Waker>,
    /// Not a channel, whose receiver would keep a client from being `Sync`.
    found: Arc<Mutex<VecDeque<Found>>>,
}

type Found = (EndpointId, io::Result<Vec<SocketAddr>>);

/// What is known of an address at once.
#[derive(Debug)]
pub(crate) enum Known {
    /// It is numeric.
    Now(SocketAddr),
    /// Comes with [`Names::next`]; the waker's token tells when.
    Later,
}

impl Names {
    /// The addresses behind `address`, for a connection that is to be opened.
    pub(crate) fn look_up(
        &mut self,
        connection: ConnectionId,
        address: &str,
        registry: &Registry,
        token: mio::Token,
    ) -> io::Result<Known> {
        if let Ok(numeric) = address.parse() {
            return Ok(Known::Now(numeric));
        }
        let endpoint = connection.endpoint;
        if let Some(waiting) = self.under_way.get_mut(&endpoint) {
            *waiting = Some(connection);
            return Ok(Known::Later);
        }
        let link = match &mut self.link {
            Some(link) => link,
            none => none.insert(Resolver::new(registry, token)?),
        };
        let (waker, queue, address) = (Arc::clone(&link.waker), Arc::clone(&link.found), address.to_owned());
        std::thread::Builder::new().name("name".to_owned()).spawn(move || {
            let found = address.to_socket_addrs().map(Iterator::collect);
            queue.lock().unwrap_or_else(PoisonError::into_inner).push_back((endpoint, found));
            // The pipeline may be gone by now.
            let _ = waker.wake();
        })?;
        self.under_way.insert(endpoint, Some(connection));
        Ok(Known::Later)
    }

    /// The connection is not wanted any more.
    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        if let Some(waiting) = self.under_way.get_mut(&connection.endpoint) {
            *waiting = waiting.filter(|waiting| *waiting != connection);
        }
    }

    /// The next answer for a connection that still waits for it.
    pub(crate) fn next(&mut self) -> Option<(ConnectionId, io::Result<Vec<SocketAddr>>)> {
        loop {
            let (endpoint, found) =
                self.link.as_ref()?.found.lock().unwrap_or_else(PoisonError::into_inner).pop_front()?;
            if let Some(Some(connection)) = self.under_way.remove(&endpoint) {
                return Some((connection, found));
            }
        }
    }
}

impl Resolver {
    fn new(registry: &Registry, token: mio::Token) -> io::Result<Self> {
        Ok(Self { waker: Arc::new(Waker::new(registry, token)?), found: Arc::default() })
    }
}
