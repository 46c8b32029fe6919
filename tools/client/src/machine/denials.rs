//! Handling of nodes that deny access. Such a node is skipped as if it were down, and an operation fails once no other node can serve it.

use super::Machine;
use super::contract::{ConnectionId, EndpointId, Span, Time};
use super::operation::Operation;
use crate::error::Cause;

impl Machine {
    /// Records that a connection failed to open because access was denied. [`super::Input::Closed`] follows for this connection.
    pub(crate) fn denied(&mut self, now: Time, connection: ConnectionId) {
        if self.endpoints.is_current(connection) {
            self.endpoints.denied(now, connection.endpoint);
        }
    }

    /// Extends the connect timeout by `more`, because the node has accepted HELLO and is verifying the password.
    pub(crate) fn logging_in(&mut self, connection: ConnectionId, more: Span) {
        if self.endpoints.is_current(connection) {
            self.endpoints.prolong(connection.endpoint, more);
            self.unreachable_since = None;
        }
    }

    /// Fails the operations that were denied and have tried all other endpoints without success.
    pub(super) fn fail_denied(&mut self) {
        if self.waiting.is_empty() && self.unnumbered.is_empty() || self.endpoints.denier(Time(0)).is_none() {
            return;
        }
        let (mut waiting, mut unnumbered) = (std::mem::take(&mut self.waiting), std::mem::take(&mut self.unnumbered));
        let mut keep_waiting = |operation: &Operation| {
            let is_over = self.denier(operation).is_some() && self.endpoints.are_exhausted(operation.submitted);
            if is_over {
                self.fail(*operation);
            }
            !is_over
        };
        waiting.retain(&mut keep_waiting);
        unnumbered.retain(&mut keep_waiting);
        (self.waiting, self.unnumbered) = (waiting, unnumbered);
    }

    /// Returns the endpoint that blocks `operation` by denying access. An operation that needs a particular endpoint can be blocked only by
    /// that endpoint. Other operations can be blocked by any endpoint, unless a node has already answered them.
    pub(super) fn denier(&self, operation: &Operation) -> Option<EndpointId> {
        let since = operation.submitted;
        let is_unanswered = matches!(operation.cause, Cause::Unreachable | Cause::ConnectionLost);
        match operation.only.or(operation.leader) {
            Some(needed) => self.endpoints.has_denied(needed, since).then_some(needed),
            None => self.endpoints.denier(since).filter(|_| is_unanswered),
        }
    }
}
