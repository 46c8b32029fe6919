//! Opens and closes the driver's connections, and reports each end to the state machine.

use std::io;
use std::net::SocketAddr;

use mio::Registry;
use protocol::{ClusterId, RequestId};

use super::Driver;
use crate::address::{host_of, socket_path};
use crate::link::{CloseReason, Link, Route};
use crate::machine::{ConnectionId, EndpointId, Input};
use crate::reachability;

impl Driver {
    /// Begins a connection. If its host must be looked up first, [`Driver::open`] continues it later.
    pub(super) fn connect(&mut self, connection: ConnectionId, registry: &Registry) {
        let endpoint = connection.endpoint;
        let address = self.machine.address(endpoint);
        // Only the caller may specify a Unix socket: a node must not be able to redirect the client to one.
        let is_from_caller = !self.machine.is_named_only(endpoint);
        if is_from_caller && let Some(path) = socket_path(address) {
            let link = Link::open_unix(connection, path, self.cluster_at(endpoint), registry, self.token(endpoint));
            return self.keep(connection, link);
        }
        match self.names.look_up(connection, address, registry) {
            Ok(Some(address)) => self.open(connection, Ok(vec![address]), registry),
            Ok(None) => {}
            Err(error) => self.open(connection, Err(error), registry),
        }
    }

    /// Continues opening a connection after its DNS lookup has succeeded or failed.
    pub(super) fn open(
        &mut self,
        connection: ConnectionId,
        addresses: io::Result<Vec<SocketAddr>>,
        registry: &Registry,
    ) {
        let endpoint = connection.endpoint;
        let host = host_of(self.machine.address(endpoint)).to_owned();
        let link = addresses.and_then(|addresses| {
            let route = Route { host, addresses: addresses.into(), access: self.access.current() };
            Link::open(connection, route, self.cluster_at(endpoint), registry, self.token(endpoint))
        });
        self.keep(connection, link);
    }

    /// Drops a connection that the state machine has given up.
    pub(super) fn disconnect(&mut self, connection: ConnectionId) {
        self.reachability
            .failed(self.machine.address(connection.endpoint), "it does not answer in time, or has no leader");
        self.names.forget(connection);
        if self.is_current(connection) {
            self.links.remove(&connection.endpoint);
        }
    }

    /// Ends a connection that has failed. One that was still being opened goes on with its host's next IP address, and
    /// the state machine learns only of the failure of the last.
    pub(super) fn close(&mut self, connection: ConnectionId, reason: CloseReason, registry: &Registry) {
        let Some(link) = self.links.remove(&connection.endpoint) else { return };
        let sent = link.sent();
        let was_open = link.is_open();
        let incompatible = matches!(reason, CloseReason::Incompatible);
        let next = if incompatible { None } else { link.open_next(registry) };
        let address = self.machine.address(connection.endpoint);
        if was_open {
            reachability::lost(address, &reason);
        } else if next.is_none() {
            self.reachability.failed(address, &reason);
        }
        self.record_close(connection, reason);
        if let Some(next) = next {
            self.links.insert(connection.endpoint, next);
            return;
        }
        let now = self.now();
        self.machine.step(now, Input::Closed { connection, sent, incompatible });
        self.act(registry);
    }

    /// Whether the connection has been neither closed nor replaced.
    pub(super) fn is_current(&self, connection: ConnectionId) -> bool {
        self.links.get(&connection.endpoint).is_some_and(|link| link.id() == connection)
    }

    fn token(&self, endpoint: EndpointId) -> mio::Token {
        mio::Token(self.first_token.0 + endpoint.0 as usize)
    }

    /// Keeps a new connection, or reports that it could not be begun.
    fn keep(&mut self, connection: ConnectionId, link: io::Result<Link>) {
        match link {
            Ok(link) => {
                self.links.insert(connection.endpoint, link);
            }
            Err(error) => {
                self.reachability.failed(self.machine.address(connection.endpoint), &error);
                self.record_close(connection, error.into());
                let now = self.now();
                self.machine.step(now, Input::Closed { connection, sent: RequestId(0), incompatible: false });
            }
        }
    }

    /// Remembers why a login has failed, for the errors of the operations that fail because of it.
    fn record_close(&mut self, connection: ConnectionId, reason: CloseReason) {
        self.undecided.remove(&connection.endpoint);
        match reason {
            CloseReason::Denied(denied) if !denied.is_guess || self.cluster == ClusterId(0) => {
                self.machine.denied(self.now(), connection);
                self.denials.insert(connection.endpoint, denied);
            }
            CloseReason::Undecided(why) => {
                self.undecided.insert(connection.endpoint, why);
            }
            CloseReason::Denied(_) | CloseReason::Lost | CloseReason::Failed(_) | CloseReason::Incompatible => {}
        }
    }
}
