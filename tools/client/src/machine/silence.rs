//! A node's silence, measured across operations.
//!
//! A node that owes a reply may be slow or hung, or its connection may lead nowhere since it has got another address.
//! The client tells these apart in two steps:
//!
//! | the node has sent nothing for | the client |
//! |---|---|
//! | the timeout of a first attempt | leaves it, follows no redirect to it, and sends it a probe |
//! | as long again | closes the connection, so that the next one resolves the name and shows whether the node answers |
//!
//! Any reply ends the silence, unless it says that the node has lost its role or its leader. A node that is only slow
//! answers the probe at once, and so keeps its connection and its longer attempts. A node answers each request by its
//! deadline at the latest, so the late reply of a healthy node comes before the first step, however short the deadline
//! was.

use protocol::RequestId;
use protocol::reply::Reason;

use super::Machine;
use super::contract::{ConnectionId, Kind, Span, Time};
use super::operation::{Operation, doubled};

/// The longest wait for the reply to a probe.
const PROBE_MAX: Span = Span(16_000_000_000);
/// How long the closing of a silent connection lengthens the wait for the next probe of its node.
const CLOSING_COUNTS_FOR: Span = Span(60_000_000_000);

/// What an endpoint's connections have shown of its node's silence.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Silence {
    last_reply: Time,
    stage: Stage,
    /// The number of connections that were closed in quick succession. Each doubles the wait for a probe, because on a
    /// slow link that is behind a large frame, which would otherwise never get through.
    closings: u32,
    last_closing: Time,
}

/// The silence of the newest connection. It means something only while that is open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    #[default]
    Answering,
    /// Since this time, the node owes a reply to an attempt that was given up, and has sent no other reply either.
    Owing(Time),
    /// The node has been left and probed. Its connection is closed when that is `due`, or at the latest deadline of the
    /// operations that needed it then, if any still does.
    Left { due: Time, needed_until: Time },
}

impl Silence {
    pub(super) fn stage(&self) -> Stage {
        self.stage
    }

    pub(super) fn is_left(&self) -> bool {
        matches!(self.stage, Stage::Left { .. })
    }

    /// Begins the record of a new connection.
    pub(super) fn restart(&mut self) {
        self.stage = Stage::Answering;
    }

    pub(super) fn replied(&mut self, now: Time, reason: Reason) {
        // A node that hears nobody sends these replies when its timers expire, so they are no reason to stay or return.
        if !matches!(reason, Reason::NoLeader | Reason::LeaderChanged) {
            self.last_reply = now;
            self.stage = Stage::Answering;
        }
    }

    fn unanswered(&mut self, asked: Time) {
        let since = asked.max(self.last_reply);
        self.stage = match self.stage {
            Stage::Answering => Stage::Owing(since),
            Stage::Owing(earlier) => Stage::Owing(earlier.min(since)),
            left @ Stage::Left { .. } => left,
        };
    }

    /// Returns the earliest time at which the connection is closed.
    fn leave(&mut self, now: Time, timeout: Span, needed_until: Time) -> Time {
        if now >= self.last_closing.plus(CLOSING_COUNTS_FOR) {
            self.closings = 0;
        }
        let due = now.plus(Span(doubled(timeout, self.closings, PROBE_MAX)));
        self.stage = Stage::Left { due, needed_until };
        due
    }

    fn closed(&mut self, now: Time) {
        self.closings = self.closings.saturating_add(1);
        self.last_closing = now;
    }
}

impl Machine {
    /// Returns a connection whose node is silent, and a request id. After the actions, send a request there that any
    /// node answers at once, and pass the reply to [`Self::step`]. Without that, a slow node counts as hung.
    pub fn next_probe(&mut self) -> Option<(ConnectionId, RequestId)> {
        while let Some(connection) = self.probes.pop() {
            if self.endpoints.is_open(connection) {
                self.last_request.0 += 1;
                return Some((connection, self.last_request));
            }
        }
        None
    }

    /// Records that the attempt that was `sent` on `connection` has been given up without a reply.
    pub(super) fn record_unanswered(&mut self, operation: &Operation, connection: ConnectionId, sent: Time) {
        // Such a request may wait by design, as for a snapshot, so its reply is not due before its deadline.
        let may_wait = operation.kind == Kind::Repeatable && !operation.has_attempt_timeout();
        let asked = if may_wait { operation.deadline } else { sent };
        if let Some(silence) = self.endpoints.silence(connection) {
            silence.unanswered(asked);
        }
    }

    /// Takes the steps that are due against silent nodes.
    pub(super) fn expire_silence(&mut self, now: Time) {
        for (connection, stage) in self.endpoints.silent() {
            match stage {
                Stage::Answering => {}
                Stage::Owing(since) => match since.plus(self.settings.read_attempt_timeout) {
                    due if now < due => self.alarm = self.alarm.min(due),
                    _ => self.leave(now, connection),
                },
                Stage::Left { due, .. } if now < due => self.alarm = self.alarm.min(due),
                Stage::Left { needed_until, .. } if now < needed_until && self.needed_until(connection).is_some() => {
                    self.alarm = self.alarm.min(needed_until);
                }
                Stage::Left { .. } => {
                    self.endpoints.silence(connection).expect("it is open").closed(now);
                    self.disconnect(now, connection);
                }
            }
        }
    }

    /// The latest deadline of the operations that cannot go to another node. They keep their chance that this one wakes.
    fn needed_until(&self, connection: ConnectionId) -> Option<Time> {
        let needs_it = |operation: &&Operation| {
            operation.only == Some(connection.endpoint) || operation.is_on(connection) && !operation.may_move()
        };
        self.sent.values().chain(&self.waiting).filter(needs_it).map(|one| one.deadline).max()
    }

    fn leave(&mut self, now: Time, connection: ConnectionId) {
        let needed_until = self.needed_until(connection);
        let silence = self.endpoints.silence(connection).expect("it is open");
        let closing = silence.leave(now, self.settings.read_attempt_timeout, needed_until.unwrap_or(now));
        self.alarm = self.alarm.min(closing);
        self.probes.retain(|earlier| earlier.endpoint != connection.endpoint);
        self.probes.push(connection);
        self.avoid(now, connection.endpoint);
        // An attempt that has timed out before keeps its longer timeout, because the cluster may be merely slow.
        let moves =
            |operation: &Operation| operation.is_on(connection) && operation.may_move() && operation.timeouts == 0;
        let moving = self.sent.iter().filter(|(_, operation)| moves(operation));
        for request in Vec::from_iter(moving.map(|(request, _)| *request)) {
            self.time_out(now, request);
        }
    }
}
