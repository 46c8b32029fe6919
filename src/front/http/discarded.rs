//! The HTTP/2 streams whose response has ended before their request (C-251).
//!
//! RFC 9113 lets a server reset such a stream at once, but proxies then report the reset instead of the response. So
//! the stream stays open and its data is dropped, until the client ends it or a bound is reached.

use std::collections::VecDeque;

use base::time::{Span, Time};

use super::StreamId;
use crate::limits::DISCARD_MS;

/// The most such streams of a connection. Proxies put at most about as many requests on one.
pub(super) const DISCARDED_STREAMS_MAX: usize = 1024;

/// The streams, in the order in which their responses have ended. A method that returns a stream has forgotten it, and
/// the caller must reset it.
#[derive(Default)]
pub(super) struct Discarded(VecDeque<Stream>);

struct Stream {
    id: StreamId,
    bytes_left: u32,
    /// The transport has no clock, so this is `None` until the next [`Discarded::take_late`].
    deadline: Option<Time>,
}

impl Discarded {
    #[inline]
    pub(super) fn held(&self) -> usize {
        self.0.capacity() * size_of::<Stream>()
    }

    /// Adds a stream that may send `bytes` more. Returns the oldest one if there are too many.
    pub(super) fn add(&mut self, id: StreamId, bytes: u32) -> Option<StreamId> {
        let oldest = if self.0.len() == DISCARDED_STREAMS_MAX { self.0.pop_front() } else { None };
        self.0.push_back(Stream { id, bytes_left: bytes, deadline: None });
        oldest.map(|stream| stream.id)
    }

    /// Counts data that does not end its request. Returns the stream if it has reached its bound.
    pub(super) fn count(&mut self, id: StreamId, bytes: u32) -> Option<StreamId> {
        let stream = self.0.iter_mut().find(|stream| stream.id == id)?;
        stream.bytes_left = stream.bytes_left.saturating_sub(bytes);
        if stream.bytes_left > 0 {
            return None;
        }
        self.remove(id);
        Some(id)
    }

    /// Forgets a stream that its client has ended or reset.
    pub(super) fn remove(&mut self, id: StreamId) {
        if let Some(position) = self.0.iter().position(|stream| stream.id == id) {
            self.0.remove(position);
        }
        if self.0.is_empty() {
            self.0 = VecDeque::new();
        }
    }

    /// Returns a stream whose time is over. Call this about once a second, until it returns `None`.
    pub(super) fn take_late(&mut self, now: Time) -> Option<StreamId> {
        for stream in self.0.iter_mut().rev().take_while(|stream| stream.deadline.is_none()) {
            stream.deadline = Some(now + Span::millis(DISCARD_MS));
        }
        let id = self.0.front().filter(|oldest| oldest.deadline <= Some(now))?.id;
        self.remove(id);
        Some(id)
    }
}
