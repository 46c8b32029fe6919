//! The state of a pending operation and the timeouts of its attempts.

use protocol::reply::Reason;

use super::contract::{ConnectionId, EndpointId, Kind, Own, Span, Time, Token};
use super::numbering::Number;
use crate::error::Cause;

/// The maximum timeout for one attempt, except for a write that keeps timing out.
const ATTEMPT_MAX: Span = Span(16_000_000_000);
/// How often a read is repeated with its first timeout. One silent node should not make the next attempts slow.
const QUICK_READ_RETRIES: u32 = 2;

/// The origin of an operation: the caller or the state machine itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Caller(Token),
    Own(Own),
}

/// How an operation's attempts differ from those that its [`Kind`] implies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    Usual,
    /// Each attempt of this repeatable operation has a timeout, because a node answers it without waiting for anything.
    Timed,
    /// Like `Timed`, for an operation that opens, renews or closes a lease. A timeout may also close the connection.
    Urgent,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Operation {
    pub(super) origin: Origin,
    pub(super) kind: Kind,
    /// The write's session and sequence number, which stay the same across retries.
    pub(super) number: Option<Number>,
    pub(super) submitted: Time,
    pub(super) deadline: Time,
    pub(super) only: Option<EndpointId>,
    pub(super) attempts: u32,
    /// Attempts that got no answer in time.
    pub(super) timeouts: u32,
    /// The number of attempts that were redirected, or whose leader has stepped down.
    pub(super) at_non_leaders: u32,
    /// One bit for each endpoint that has had an attempt, and whether the latest attempt is its first.
    pub(super) asked: u64,
    pub(super) is_first_at_endpoint: bool,
    /// Whether the latest attempt has asked to be forwarded.
    pub(super) asks_to_forward: bool,
    pub(super) pace: Pace,
    /// The number of redirects and refusals so far, which determines the backoff.
    pub(super) refusals: u32,
    /// Whether an attempt may have been executed.
    pub(super) uncertain: bool,
    /// Whether the caller has given the operation up while an attempt was in flight. That attempt is the last one.
    pub(super) is_cancelled: bool,
    /// The earliest time for the next attempt.
    pub(super) not_before: Time,
    /// The connection and send time of the attempt in flight.
    pub(super) attempt: Option<(ConnectionId, Time)>,
    /// The reason from the last attempt. `cause` and `endpoint` describe the same attempt.
    pub(super) reason: Reason,
    pub(super) cause: Cause,
    pub(super) endpoint: Option<EndpointId>,
    /// The leader that the last refusal named.
    pub(super) leader: Option<EndpointId>,
}

impl Operation {
    pub(super) fn new(now: Time, origin: Origin, kind: Kind, deadline: Time, only: Option<EndpointId>) -> Self {
        Self {
            origin,
            kind,
            number: None,
            submitted: now,
            deadline,
            only,
            attempts: 0,
            timeouts: 0,
            at_non_leaders: 0,
            asked: 0,
            is_first_at_endpoint: false,
            asks_to_forward: false,
            pace: if matches!(origin, Origin::Own(_)) { Pace::Timed } else { Pace::Usual },
            refusals: 0,
            uncertain: false,
            is_cancelled: false,
            not_before: now,
            attempt: None,
            reason: Reason::None,
            cause: Cause::Deadline,
            endpoint: None,
            leader: None,
        }
    }

    /// Forgets a redirect that is being followed. If the leader is too slow, the error must not say that it does not
    /// lead.
    pub(super) fn forget_redirect_to(&mut self, target: EndpointId) {
        if self.reason == Reason::NotLeader && self.leader == Some(target) {
            (self.reason, self.cause, self.endpoint) = (Reason::None, Cause::Deadline, Some(target));
        }
    }

    /// Records an attempt that leaves now.
    pub(super) fn begin_attempt(&mut self, now: Time, connection: ConnectionId) {
        let bit = 1 << (connection.endpoint.0 % u64::BITS);
        self.is_first_at_endpoint = self.asked & bit == 0;
        self.asked |= bit;
        self.attempts += 1;
        self.endpoint = Some(connection.endpoint);
        self.attempt = Some((connection, now));
    }

    /// Returns whether an attempt is in flight on this connection.
    pub(super) fn is_on(&self, connection: ConnectionId) -> bool {
        self.attempt.is_some_and(|(on, _)| on == connection)
    }

    /// Returns whether the operation is safe to retry even if an earlier attempt was executed.
    pub(super) fn may_repeat(&self) -> bool {
        self.kind != Kind::Write || self.number.is_some()
    }

    /// Returns whether an unanswered attempt is retried before the operation's deadline.
    pub(super) fn has_attempt_timeout(&self) -> bool {
        self.kind == Kind::Read || self.number.is_some() || self.pace != Pace::Usual
    }

    /// Returns whether an unanswered attempt may be retried on another node.
    pub(super) fn may_move(&self) -> bool {
        self.only.is_none() && self.has_attempt_timeout()
    }

    /// Returns the time at which an unanswered attempt is retried on another node. The timeout doubles,
    /// because a cluster that is merely slow would otherwise never answer in time, and retries would add to its load.
    pub(super) fn attempt_deadline(&self, since: Time, timeout: Span) -> Time {
        match (self.kind, self.number) {
            (Kind::Read, _) => {
                since.plus(Span(doubled(timeout, self.timeouts.saturating_sub(QUICK_READ_RETRIES), ATTEMPT_MAX)))
            }
            _ if !self.has_attempt_timeout() => Time(u64::MAX),
            // Only timeouts count here, so that repeated redirects to a hung leader do not lengthen the timeout.
            (_, None) => since.plus(Span(doubled(timeout, self.timeouts, ATTEMPT_MAX))),
            // This node has no earlier attempt in its queue, and what has happened at others says nothing about it.
            _ if self.is_first_at_endpoint => since.plus(timeout),
            // Each retry of a write joins the leader's queue. Timeouts therefore double without a limit, or the retries
            // would keep that queue longer than any attempt. A node that does not lead has no such queue, and a
            // redirect may lead back to a hung leader.
            _ => {
                let after_timeouts = doubled(timeout, self.timeouts, Span(u64::MAX));
                since.plus(Span(
                    doubled(timeout, self.attempts - 1 - self.at_non_leaders, ATTEMPT_MAX).max(after_timeouts),
                ))
            }
        }
    }
}

/// Returns `first` doubled `times` times and capped at `most`, in nanoseconds.
pub(super) fn doubled(first: Span, times: u32, most: Span) -> u64 {
    first.0.saturating_mul(1_u64.checked_shl(times).unwrap_or(u64::MAX)).min(most.0)
}
