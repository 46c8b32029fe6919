//! A node's silence, measured across operations.
//!
//! An attempt that times out moves the client to another node. An operation whose deadline comes first never gets that
//! far, so the node inherits the attempt's timer. A node answers each request by its deadline at the latest, so the
//! late reply of a healthy node stops that timer, however short the deadline was.

use super::contract::{ConnectionId, Kind, Time};
use super::operation::Operation;
use super::Machine;

/// What one connection has shown of its node's silence.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Silence {
    last_reply: Time,
    /// The time since which the node owes a reply to an operation that has ended, and has sent no other reply either.
    since: Option<Time>,
}

impl Silence {
    pub(super) fn replied(&mut self, now: Time) {
        *self = Self { last_reply: now, since: None };
    }

    pub(super) fn since(&self) -> Option<Time> {
        self.since
    }

    fn unanswered(&mut self, asked: Time) {
        let since = asked.max(self.last_reply);
        self.since = Some(self.since.map_or(since, |earlier| earlier.min(since)));
    }
}

impl Machine {
    /// Records that an operation has reached its deadline without a reply to the attempt that was `sent` on
    /// `connection`.
    pub(super) fn record_unanswered(&mut self, operation: &Operation, connection: ConnectionId, sent: Time) {
        // Such a request may wait by design, as for a snapshot, so its reply is not due before its deadline.
        let may_wait = operation.kind == Kind::Repeatable && !operation.has_attempt_timeout();
        let asked = if may_wait { operation.deadline } else { sent };
        if let Some(silence) = self.endpoints.silence(connection) {
            silence.unanswered(asked);
        }
    }

    /// Leaves the nodes that have been silent for as long as a first attempt may take.
    pub(super) fn leave_silent_nodes(&mut self, now: Time) {
        for (connection, since) in self.endpoints.silent() {
            let until = since.plus(self.settings.read_attempt_timeout);
            if now < until {
                self.alarm = self.alarm.min(until);
                continue;
            }
            if let Some(silence) = self.endpoints.silence(connection) {
                silence.since = None;
            }
            self.avoid(now, connection.endpoint);
            // An attempt that has timed out before keeps its longer timeout, because the cluster may be merely slow.
            let may_move = |operation: &Operation| {
                operation.is_on(connection)
                    && operation.only.is_none()
                    && operation.timeouts == 0
                    && operation.has_attempt_timeout()
            };
            let moving = self.sent.iter().filter(|(_, operation)| may_move(operation));
            for request in Vec::from_iter(moving.map(|(request, _)| *request)) {
                self.time_out(now, request);
            }
        }
    }
}
