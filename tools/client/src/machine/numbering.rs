//! The client side of a session: assigns sequence numbers to writes within the session's window.

use std::collections::VecDeque;

use protocol::reply::SessionTerms;
use protocol::{Sequence, SessionId};

use super::{Span, Time};

/// The session and sequence number that identify a write across all its retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Number {
    /// The session.
    pub session: SessionId,
    /// The write's sequence number within the session.
    pub sequence: Sequence,
}

/// The state of the client's session.
#[derive(Debug)]
pub(super) enum Numbering {
    /// Writes are sent without a session.
    Off,
    /// No session is open. The next write requests one.
    Closed,
    /// A session has been requested.
    Opening,
    Open(Session),
}

#[derive(Debug)]
pub(super) struct Session {
    id: SessionId,
    ttl: Span,
    window: u64,
    /// The lowest sequence number whose write has not completed.
    first: u64,
    /// Whether each write has completed, for the assigned sequence numbers starting at `first`.
    ended: VecDeque<bool>,
    last_use: Time,
}

impl Numbering {
    pub(super) fn open(&mut self, now: Time, terms: &SessionTerms) {
        *self = Self::Open(Session {
            id: terms.id,
            ttl: Span(terms.ttl_ms.saturating_mul(1_000_000)),
            window: u64::from(terms.window.max(1)),
            first: 1,
            ended: VecDeque::new(),
            last_use: now,
        });
    }

    /// Assigns the next number. Returns `None` if no session is open or the window is full.
    pub(super) fn assign(&mut self, now: Time) -> Option<Number> {
        let Self::Open(session) = self else { return None };
        if session.ended.len() as u64 >= session.window {
            return None;
        }
        let sequence = Sequence(session.first + session.ended.len() as u64);
        session.ended.push_back(false);
        session.last_use = now;
        Some(Number { session: session.id, sequence })
    }

    /// Records that the write with this number has completed and will not be sent again.
    pub(super) fn ended(&mut self, number: Number) {
        let Self::Open(session) = self else { return };
        if session.id != number.session {
            return;
        }
        let place = usize::try_from(number.sequence.0 - session.first).expect("within the window");
        session.ended[place] = true;
        while session.ended.front() == Some(&true) {
            session.ended.pop_front();
            session.first += 1;
        }
    }

    /// Discards the session if it has this id, because the session has expired or is being closed.
    pub(super) fn lose(&mut self, id: SessionId) {
        if self.id() == Some(id) {
            *self = Self::Closed;
        }
    }

    pub(super) fn id(&self) -> Option<SessionId> {
        match self {
            Self::Open(session) => Some(session.id),
            Self::Off | Self::Closed | Self::Opening => None,
        }
    }

    /// Returns whether a session is open and all its writes have completed.
    pub(super) fn is_at_rest(&self) -> bool {
        matches!(self, Self::Open(session) if session.ended.is_empty())
    }

    /// Returns the time at which the session must be renewed, which is half its TTL after the last use.
    pub(super) fn next_use(&self) -> Option<Time> {
        match self {
            Self::Open(session) => Some(session.last_use.plus(Span(session.ttl.0 / 2))),
            Self::Off | Self::Closed | Self::Opening => None,
        }
    }

    /// Returns the session's id if a keep-alive is due, and records the keep-alive as a use.
    pub(super) fn keep(&mut self, now: Time) -> Option<SessionId> {
        if self.next_use().is_none_or(|due| now < due) {
            return None;
        }
        let Self::Open(session) = self else { return None };
        session.last_use = now;
        Some(session.id)
    }
}
