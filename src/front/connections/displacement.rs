//! Closes connections that have no use yet, in favour of new ones (C-250).
//!
//! Libraries connect to every member at their start, and may first use a connection hours later. So no timeout ends a
//! *silent* connection, which has begun no request. Instead it makes way, like one that owes a login, when the node has
//! no memory or no file for a newcomer, or when the thread has too many connections without a login.

use base::account::{CONNECTION_BYTES, Share};
use base::metrics::Counter;
use base::time::Time;
use engine::service::Service;
use protocol::UserId;

use super::life::Life;
use super::{Accepted, Client, Connections};
use crate::Host;
use crate::protocols::Admission;

pub(super) const DISPLACED: &str = "the node has too many connections, and this one has had no request or no login";

impl Connections {
    /// The time at which the oldest connection was opened that a newcomer may displace.
    #[inline]
    pub fn oldest_displaceable(&mut self) -> Option<Time> {
        while let Some(id) = self.displaceable.front() {
            if let Some(client) = self.clients.get_mut(*id)
                && client.is_displaceable(&mut self.service)
            {
                return Some(client.opened);
            }
            self.displaceable.pop_front();
        }
        None
    }

    /// Closes the oldest connection that a newcomer may displace. Returns false if there is none.
    pub fn displace(&mut self, host: &mut dyn Host) -> bool {
        let oldest = self.oldest_displaceable().and_then(|_| self.displaceable.pop_front());
        let Some(id) = oldest else { return false };
        self.recorder.count(Counter::ClientConnectionsRefused);
        self.dismiss(id, DISPLACED, host);
        true
    }

    /// Displaces connections if a newcomer does not fit into the memory. Call this before [`Connections::admit`].
    pub fn make_way_for(&mut self, newcomer: &Accepted, transport_bytes: usize, host: &mut dyn Host) {
        // If these do not free enough, other clients hold the memory, and more would be closed in vain.
        for _ in 0..=transport_bytes.div_ceil(CONNECTION_BYTES) {
            self.service.ledger.exchange();
            if self.admission(newcomer, transport_bytes) == Admission::Full || !self.displace(host) {
                return;
            }
            self.service.ledger.note_refusal();
        }
    }

    /// Displaces connections while their memory is short. Watches, waiting locks and the newcomers of other threads
    /// need it too. A connection first gets the time that it would have for a login.
    pub(super) fn relieve_memory(&mut self, now: Time, host: &mut dyn Host) {
        let grace = self.settings.login_timeout;
        while self.service.ledger.is_short(Share::Connections)
            && self.oldest_displaceable().is_some_and(|opened| now.since(opened) >= grace)
        {
            self.displace(host);
            self.service.ledger.exchange();
        }
    }
}

impl Client {
    pub(super) fn is_silent(&self) -> bool {
        self.life == Life::Open && !self.holds_input() && self.state.is_silent(self.activity.received > 0)
    }

    pub(super) fn is_displaceable(&mut self, service: &mut Service) -> bool {
        // Unread input may be a request or a login.
        let is_in_use = !self.readiness.is_drained
            || self.connection.in_flight() > 0
            || self.state.has_calls()
            || service.watches_of(&self.connection) > 0;
        if is_in_use {
            return false;
        }
        // A certificate logs a client in before its first request.
        let is_anonymous = self.connection.caller.user(&service.known_users().users) == UserId::ANONYMOUS;
        is_anonymous && (self.is_silent() || service.must_log_in(&mut self.connection))
    }
}
