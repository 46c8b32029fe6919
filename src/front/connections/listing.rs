//! Shows who is connected and what they send.

use core::net::SocketAddr;

use engine::replica::ConnectionId;
use engine::time::Time;
use protocol::{SessionId, UserId};

use super::Connections;
use crate::{Protocol, Samples};

/// One open connection.
#[derive(Clone, Debug)]
pub struct ClientInfo {
    pub id: ConnectionId,
    /// `None` on the Unix socket.
    pub address: Option<SocketAddr>,
    pub user: UserId,
    pub protocol: Protocol,
    pub opened: Time,
    pub watches: usize,
    /// The last few leases that the client has opened or renewed.
    pub leases: Vec<SessionId>,
}

impl Connections {
    pub fn list(&mut self) -> impl Iterator<Item = ClientInfo> + '_ {
        let (users, service) = (self.service.known_users().users.clone(), &self.service);
        self.clients.iter_mut().map(move |client| ClientInfo {
            id: client.id(),
            address: client.connection.caller.address,
            user: client.connection.caller.user(&users),
            protocol: client.state.protocol(),
            opened: client.opened,
            watches: service.watches_of(&client.connection),
            leases: client.connection.leases().to_vec(),
        })
    }

    /// Returns the requests that were sampled since the last call, or `None` if that call was too long ago. Sampling continues for a while.
    pub fn take_samples(&mut self, now: Time) -> Option<Samples> {
        self.sampler.expire(now);
        self.sampler.take(now)
    }
}
