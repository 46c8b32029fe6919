//! Writing through a follower while the leader is out of reach (C-391).
//!
//! A redirect that cannot be followed makes the writes of the next second ask to be forwarded. The first write after that
//! is redirected again. It either finds that the client has connected to the leader meanwhile, or begins another second.

use protocol::reply::Reason;

use super::Machine;
use super::contract::{EndpointId, Span, Time};
use super::operation::Operation;

/// How long writes ask to be forwarded. Each such period costs one redirect.
const FORWARDING: Span = Span(1_000_000_000);

impl Machine {
    /// Whether an operation whose redirect cannot be followed should ask to be forwarded. If it has asked already, the
    /// node cannot forward it. A leader that has denied this client access is not out of reach.
    pub(super) fn may_go_through_follower(&self, operation: &Operation) -> bool {
        let Some(leader) = operation.leader else { return false };
        operation.reason == Reason::NotLeader
            && !operation.asks_to_forward
            && !self.endpoints.has_denied(leader, Time(0))
    }

    /// Sends the operation again at once, after the follower at `from` has redirected it.
    pub(super) fn go_through_follower(&mut self, now: Time, operation: Operation, from: EndpointId) {
        self.forwards_until = now.plus(FORWARDING);
        // Another of the caller's addresses may lead to the leader, so each period tries the next. The others are dialled
        // in the background, because no write should wait for an address that may lead nowhere.
        for endpoint in self.endpoints.given_and_closed(now) {
            self.connect(now, endpoint);
        }
        if self.endpoints.preferred() == from {
            self.endpoints.prefer_next_open();
        }
        self.requeue(operation, now);
    }
}
