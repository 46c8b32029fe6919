//! Nodes that deny access. One of them is skipped like one that is down; an operation ends once no other can take it.

use super::contract::{ConnectionId, EndpointId, Span, Time};
use super::operation::Operation;
use super::Machine;
use crate::error::Cause;

impl Machine {
    /// A connection did not open for lack of access. Its [`super::Input::Closed`] follows.
    pub(crate) fn denied(&mut self, now: Time, connection: ConnectionId) {
        if self.endpoints.is_current(connection) {
            self.endpoints.denied(now, connection.endpoint);
        }
    }

    /// A node has accepted HELLO and verifies the password: the connection gets `more` time to open.
    pub(crate) fn logging_in(&mut self, connection: ConnectionId, more: Span) {
        if self.endpoints.is_current(connection) {
            self.endpoints.prolong(connection.endpoint, more);
            self.unreachable_since = None;
        }
    }

    /// Ends the operations that have been denied, and have tried all other endpoints in vain.
    pub(super) fn end_denied(&mut self) {
        if self.waiting.is_empty() && self.unnumbered.is_empty() || self.endpoints.denier(Time(0)).is_none() {
            return;
        }
        let (mut waiting, mut unnumbered) = (std::mem::take(&mut self.waiting), std::mem::take(&mut self.unnumbered));
        let mut goes_on = |operation: &Operation| {
            let is_over = self.denier(operation).is_some() && self.endpoints.are_exhausted(operation.submitted);
            if is_over {
                self.fail(*operation);
            }
            !is_over
        };
        waiting.retain(&mut goes_on);
        unnumbered.retain(&mut goes_on);
        (self.waiting, self.unnumbered) = (waiting, unnumbered);
    }

    /// The endpoint whose denial keeps an operation from being done: the one that it needs, or any if no node has answered.
    pub(super) fn denier(&self, operation: &Operation) -> Option<EndpointId> {
        let since = operation.submitted;
        let is_unanswered = matches!(operation.cause, Cause::Unreachable | Cause::ConnectionLost);
        match operation.only.or(operation.leader) {
            Some(needed) => self.endpoints.has_denied(needed, since).then_some(needed),
            None => self.endpoints.denier(since).filter(|_| is_unanswered),
        }
    }
}
