//! The client side of a session: assigns sequence numbers to writes within the session's window.
//!
//! A session keeps the results of one window of numbers, which ends at the highest number that has reached it. It can
//! settle a write only if that is neither a window behind this number nor more than a window ahead of it. A session
//! whose next number could break either bound is *spent*: the client lets its writes end, and opens another session.
//!
//! | what has ended in the session | the last number that it gives out | afterwards |
//! |---|---|---|
//! | write 7, with an unknown outcome | 7 + window - 1 | it expires, unless that write is resumed and gets its result |
//! | all writes after 7, refused before they reached it | 7 + window | it is closed |

use std::collections::{BTreeSet, VecDeque};

use protocol::reply::{SessionTerms, Status};
use protocol::{ClusterId, Sequence, SessionId};

use super::{Span, Time};
use crate::limits::SESSIONS_MAX;

/// The session and sequence number that identify a write across all its retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Number {
    /// The cluster that has opened the session, or 0 if it is not known. Another cluster may give the same id to another
    /// client.
    #[doc(hidden)]
    pub cluster: ClusterId,
    /// The session.
    #[doc(hidden)]
    pub session: SessionId,
    /// The write's sequence number within the session.
    #[doc(hidden)]
    pub sequence: Sequence,
}

/// The id of a session, with the cluster in which it has a meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionName {
    /// The cluster that has opened the session, or 0 if it is not known.
    pub cluster: ClusterId,
    /// The session's id in that cluster.
    pub id: SessionId,
}

impl Number {
    pub(crate) fn session_name(self) -> SessionName {
        SessionName { cluster: self.cluster, id: self.session }
    }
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
    name: SessionName,
    ttl: Span,
    window: u64,
    /// The lowest sequence number whose write has not completed.
    first: u64,
    /// Whether each write has completed, for the assigned sequence numbers starting at `first`.
    ended: VecDeque<bool>,
    last_use: Time,
    /// The highest sequence number whose result the session is known to have stored.
    stored: u64,
    /// The sequence numbers whose writes have ended with an unknown outcome. These are at most a window's.
    unknown: BTreeSet<u64>,
}

/// The sessions that the client has given up, and that the cluster still has.
#[derive(Debug, Default)]
pub(super) struct Spent {
    /// Those with an unknown outcome, each with the time at which it expires.
    unsettled: Vec<(Session, Time)>,
    /// The last one without an unknown outcome, until it is closed.
    pub(super) to_close: Option<SessionName>,
}

/// What the end of a write shows about its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trace {
    /// The session has stored the write's result.
    Stored,
    /// The write was not executed, and the session may never have seen its number.
    Refused,
    Unknown,
}

impl Numbering {
    pub(super) fn open(&mut self, now: Time, cluster: ClusterId, terms: &SessionTerms) {
        *self = Self::Open(Session {
            name: SessionName { cluster, id: terms.id },
            ttl: Span(terms.ttl_ms.saturating_mul(1_000_000)),
            window: u64::from(terms.window.max(1)),
            first: 1,
            ended: VecDeque::new(),
            last_use: now,
            stored: 0,
            unknown: BTreeSet::new(),
        });
    }

    /// Assigns the next number. Returns `None` if no session is open, the window is full, or the session is spent. A
    /// spent session is given up once its writes have ended.
    pub(super) fn assign(&mut self, now: Time, spent: &mut Spent) -> Option<Number> {
        let Self::Open(session) = self else { return None };
        if session.ended.len() as u64 >= session.window {
            return None;
        }
        let sequence = Sequence(session.first + session.ended.len() as u64);
        if sequence.0 > session.last_settleable() && spent.has_capacity_for(now, session) {
            if session.ended.is_empty()
                && let Self::Open(session) = std::mem::replace(self, Self::Closed)
            {
                spent.add(now, session);
            }
            return None;
        }
        session.ended.push_back(false);
        session.last_use = now;
        Some(Number { cluster: session.name.cluster, session: session.name.id, sequence })
    }

    /// Records that the write with this number has completed. If its outcome is unknown, it may be resumed and end
    /// again.
    pub(super) fn ended(&mut self, number: Number, trace: Trace, spent: &mut Spent) {
        match self {
            Self::Open(session) if session.name == number.session_name() => session.end(number.sequence.0, trace),
            _ => spent.ended(number, trace),
        }
    }

    /// Discards the session if it has this name, because it has expired, belongs to another cluster, or is being closed.
    pub(super) fn lose(&mut self, name: SessionName) {
        if self.name() == Some(name) {
            *self = Self::Closed;
        }
    }

    pub(super) fn name(&self) -> Option<SessionName> {
        match self {
            Self::Open(session) => Some(session.name),
            Self::Off | Self::Closed | Self::Opening => None,
        }
    }

    /// Returns whether a session is open and all its writes have completed with a known outcome.
    pub(super) fn is_settled(&self) -> bool {
        matches!(self, Self::Open(session) if session.ended.is_empty() && session.unknown.is_empty())
    }

    /// Returns the time at which the session must be renewed, which is half its TTL after the last use.
    pub(super) fn next_use(&self) -> Option<Time> {
        match self {
            Self::Open(session) => Some(session.last_use.plus(Span(session.ttl.0 / 2))),
            Self::Off | Self::Closed | Self::Opening => None,
        }
    }

    /// Returns the session's name if a keep-alive is due, and records the keep-alive as a use.
    pub(super) fn keep(&mut self, now: Time) -> Option<SessionName> {
        if self.next_use().is_none_or(|due| now < due) {
            return None;
        }
        let Self::Open(session) = self else { return None };
        session.last_use = now;
        Some(session.name)
    }
}

impl Session {
    /// Returns the highest sequence number with which this and all earlier writes can still be settled.
    fn last_settleable(&self) -> u64 {
        let base = self.unknown.first().map_or(self.stored, |unknown| self.stored.min(unknown - 1));
        base + self.window
    }

    fn end(&mut self, sequence: u64, trace: Trace) {
        if trace == Trace::Stored {
            self.stored = self.stored.max(sequence);
        }
        if trace == Trace::Unknown {
            self.unknown.insert(sequence);
            // Only at the bound on sessions can there be more, and the later writes displace the oldest then.
            if self.unknown.len() as u64 > self.window {
                self.unknown.pop_first();
            }
        } else {
            self.unknown.remove(&sequence);
        }
        // A resumed write has given up its place in the window when it first ended.
        let Some(place) = sequence.checked_sub(self.first) else { return };
        self.ended[usize::try_from(place).expect("within the window")] = true;
        while self.ended.front() == Some(&true) {
            self.ended.pop_front();
            self.first += 1;
        }
    }
}

impl Spent {
    /// Returns whether the client stays within its bound if it replaces this session.
    fn has_capacity_for(&mut self, now: Time, session: &Session) -> bool {
        self.unsettled.retain(|(_, expiry)| now < *expiry);
        session.unknown.is_empty() || self.unsettled.len() + 1 < SESSIONS_MAX
    }

    fn add(&mut self, now: Time, session: Session) {
        if session.unknown.is_empty() {
            self.to_close = Some(session.name);
        } else {
            let expiry = now.plus(session.ttl);
            self.unsettled.push((session, expiry));
        }
    }

    /// Records the end of a resumed write. A query frees no session, because its caller may want to ask again.
    fn ended(&mut self, number: Number, trace: Trace) {
        let Some(position) = self.unsettled.iter().position(|(session, _)| session.name == number.session_name())
        else {
            return;
        };
        let (session, _) = &mut self.unsettled[position];
        session.end(number.sequence.0, trace);
        if session.unknown.is_empty() {
            self.to_close = Some(session.name);
            self.unsettled.swap_remove(position);
        }
    }
}

impl Trace {
    /// Returns the trace of a write whose final reply has this status. Only the execution of a write gives the statuses
    /// that count as stored.
    pub(super) fn of(status: Status) -> Self {
        match status {
            Status::Ok | Status::Created | Status::NotFound | Status::Exists | Status::ConditionFailed => Self::Stored,
            _ => Self::Refused,
        }
    }
}
