//! Shows who is connected and what they send.

use core::net::SocketAddr;

use base::time::Time;
use engine::replica::ConnectionId;
use kv::Users;
use protocol::{SessionId, UserId};

use super::timers::Timer;
use super::{Client, Connections};
use crate::{Protocol, Samples, Traffic};

/// One open connection.
#[derive(Clone, Debug)]
pub struct ClientInfo {
    pub id: ConnectionId,
    /// The number by which operators know the connection. No other connection of the process has had it.
    pub number: u64,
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
            number: client.connection.number,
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
        let users = &self.service.known_users().users;
        let traffic = self.clients.iter_mut().map(|client| client.take_traffic(users));
        traffic
            .filter(|traffic| traffic.bytes + traffic.visited > 0 || traffic.was_delayed)
            .for_each(|traffic| self.sampler.add_traffic(traffic));
        self.sampler.take(now)
    }
}

impl Client {
    /// Returns the connection's work since the last call.
    pub(super) fn take_traffic(&mut self, users: &Users) -> Traffic {
        Traffic {
            host: self.connection.caller.host(),
            user: self.connection.caller.user(users),
            protocol: self.state.protocol(),
            bytes: std::mem::take(&mut self.meter.bytes),
            visited: std::mem::take(&mut self.connection.visited),
            was_delayed: std::mem::take(&mut self.meter.was_delayed) || self.timers.is_running(Timer::RateLimit),
        }
    }
}
