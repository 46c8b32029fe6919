//! Writing through a follower while the leader is out of reach.
//!
//! A redirect that cannot be followed makes the writes of the next second ask to be forwarded. The first write after
//! that is redirected again. It either finds that the client has connected to the leader meanwhile, or begins another
//! second.
//!
//! A client's only address may be that of a load balancer. If the node there has no way to a leader, the client
//! therefore connects again, which may lead it to another node.

use protocol::reply::Reason;

use super::Machine;
use super::contract::{ConnectionId, EndpointId, Kind, Span, Time};
use super::operation::Operation;

/// How long writes ask to be forwarded. Each such period costs one redirect.
const FORWARDING: Span = Span(1_000_000_000);
/// How long a connection to a node without a leader is kept. Each new one may cost the node a login.
const LEADERLESS_CONNECTION: Span = Span(500_000_000);

impl Machine {
    /// Whether an operation should ask to be forwarded, after a redirect that cannot be followed.
    pub(super) fn may_go_through_follower(&self, operation: &Operation) -> bool {
        let Some(leader) = operation.leader.filter(|_| operation.reason == Reason::NotLeader) else { return false };
        // A node that redirects although it was asked to forward has no leader that takes such writes.
        let may_forward = self.settings.may_forward && !operation.asks_to_forward;
        // A leader that denies this client access is not out of reach.
        may_forward && !self.endpoints.has_denied(leader, Time(0))
    }

    /// Sends the operation again at once, after the follower at `from` has redirected it.
    pub(super) fn go_through_follower(&mut self, now: Time, operation: Operation, from: EndpointId) {
        self.forwards_until = now.plus(FORWARDING);
        // Another of the caller's addresses may lead to the leader, so each period tries the next. The others are
        // dialled in the background, because no write should wait for an address that may lead nowhere.
        for endpoint in self.endpoints.given_and_closed(now) {
            self.connect(now, endpoint);
        }
        if self.endpoints.preferred() == from {
            self.endpoints.prefer_next_open();
        }
        self.requeue(operation, now);
    }

    /// Records that a node's status names no leader. Such a node holds reads until their deadline, so the reply to its
    /// probe is the first that says why they wait.
    pub fn node_lacks_leader(&mut self, now: Time, connection: ConnectionId) {
        if self.sent.values().any(|operation| operation.is_on(connection) && operation.may_move()) {
            self.redial_if_leaderless(now, connection.endpoint, Reason::NoLeader);
        }
    }

    /// Closes the connection to the client's only address, after its node has refused an operation for this reason.
    pub(super) fn redial_if_leaderless(&mut self, now: Time, from: EndpointId, reason: Reason) {
        let is_due = now >= self.endpoints.dialled(from).plus(LEADERLESS_CONNECTION);
        if !is_due || !matches!(reason, Reason::NoLeader | Reason::NotLeader) || !self.endpoints.is_only_way(from) {
            return;
        }
        // The outcome of a write in flight would become unknown.
        let connection = self.endpoints.connection(from);
        if self.sent.values().all(|operation| operation.kind == Kind::Read || !operation.is_on(connection)) {
            self.disconnect(now, connection);
        }
    }
}
