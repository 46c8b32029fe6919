//! Times one write and one read at a time, from the iteration that decoded the request until its response is sent.

use super::{Connection, Service, Tag};
use crate::limits;
use crate::replica::ConnectionId;
use crate::time::{Span, Time};

/// The timing of one request.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Stopwatch {
    #[default]
    Idle,
    Running {
        connection: ConnectionId,
        tag: Tag,
        /// The number of earlier requests that will be answered under the same tag.
        ahead: u32,
        since: Time,
    },
    Answered {
        since: Time,
    },
}

impl Service {
    /// Returns the latencies of the timed write and the timed read, if they were answered in this iteration. Call this after sending responses.
    #[inline]
    pub fn take_latencies(&mut self, clock: impl Fn() -> Time) -> [Option<Span>; 2] {
        [&mut self.write_stopwatch, &mut self.read_stopwatch].map(|stopwatch| {
            let Stopwatch::Answered { since } = *stopwatch else { return None };
            *stopwatch = Stopwatch::Idle;
            Some(clock().since(since))
        })
    }
}

impl Stopwatch {
    /// Times a request that is about to take its credit, unless another is being timed. A front end that gives all requests of a connection the
    /// default tag gets their responses in order.
    #[inline]
    pub(super) fn start(&mut self, now: Time, connection: &Connection, tag: Tag) {
        if let Stopwatch::Idle = self {
            let ahead = if tag == Tag::default() { connection.in_flight } else { 0 };
            *self = Stopwatch::Running { connection: connection.id, tag, ahead, since: now };
        }
    }

    /// A refusal is not measured, because a node that can do nothing refuses faster than a healthy one answers.
    #[inline]
    pub(super) fn answered(&mut self, to: ConnectionId, answered: Tag, is_refused: bool) {
        match self {
            Stopwatch::Running { connection, tag, .. } if *tag != answered || *connection != to => {}
            Stopwatch::Running { ahead: 0, .. } if is_refused => *self = Stopwatch::Idle,
            Stopwatch::Running { ahead: 0, since, .. } => *self = Stopwatch::Answered { since: *since },
            Stopwatch::Running { ahead, .. } => *ahead -= 1,
            Stopwatch::Idle | Stopwatch::Answered { .. } => {}
        }
    }

    /// Gives up a request whose connection is closed.
    pub(super) fn forget(&mut self, closed: ConnectionId) {
        if matches!(self, Stopwatch::Running { connection, .. } if *connection == closed) {
            *self = Stopwatch::Idle;
        }
    }

    /// Gives up a request that is long past any deadline, so that one lost response cannot end all timing.
    pub(super) fn expire(&mut self, now: Time) {
        if matches!(self, Stopwatch::Running { since, .. } if now.since(*since) > Span::millis(2 * limits::REQUEST_DEADLINE_MS_MAX))
        {
            *self = Stopwatch::Idle;
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::RequestId;

    use super::*;
    use crate::service::Caller;

    #[test]
    fn a_request_without_a_tag_of_its_own_ends_with_its_own_response() {
        let [own, other] = [0, 1].map(|slot| ConnectionId { slot, generation: 1 });
        for (tag, responses) in [(Tag::default(), 3), (RequestId(7), 1)] {
            let mut stopwatch = Stopwatch::Idle;
            stopwatch.start(Time(5), &Connection { in_flight: 2, ..Connection::new(own, Caller::default()) }, tag);
            stopwatch.answered(other, tag, false);
            stopwatch.answered(own, RequestId(8), true);
            for _ in 0..responses {
                assert!(matches!(stopwatch, Stopwatch::Running { .. }));
                stopwatch.answered(own, tag, false);
            }
            assert!(matches!(stopwatch, Stopwatch::Answered { since: Time(5) }));
        }
    }

    #[test]
    fn a_refusal_is_no_fast_request() {
        let connection = Connection::new(ConnectionId::default(), Caller::default());
        let mut stopwatch = Stopwatch::Idle;
        stopwatch.start(Time(5), &connection, RequestId(7));
        stopwatch.answered(connection.id, RequestId(7), true);
        assert!(matches!(stopwatch, Stopwatch::Idle));
    }
}
