//! The states of a connection in the loop, whatever its protocol.
//!
//! ```text
//!        end of input, QUIT, a protocol error              all replies have been received
//!  Open --------------------------------------> Closing ----------------------------------> removed
//!    |                                                                                        ^
//!    +---- a read fails ----> Lost ---- the next flush ---------------------------------------+
//! ```
//!
//! A timeout, an eviction or a failed write removes a connection in any state.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Life {
    Open,
    /// No more input is taken. The connection is closed once all responses are sent.
    Closing,
    /// Like `Closing`, for a raftkv node that has connected to the client port instead of the peer port.
    ClosingPeer,
    /// Reading has failed, and the next flush closes the connection. If its memory were free before that, each of
    /// thousands of lost clients could get a large reply within one iteration.
    Lost,
}

/// The reason why a connection is in the queue of paused ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pause {
    /// The connection lacks a credit, memory or output capacity. Its input deadline does not count meanwhile.
    ForNode,
    /// The pool has no read buffer. The input deadline counts, because connections that each hold a small buffer and
    /// wait for a large one would otherwise wait forever.
    ForBuffer,
}

/// The known state of the input that a transport holds. These facts are independent of each other.
#[derive(Debug, Default)]
pub(super) struct Readiness {
    /// The last read emptied the socket, and no event has come since.
    pub(super) is_drained: bool,
    /// The transport held a partial record after the last read.
    pub(super) has_partial_record: bool,
    /// An event has reported the end of the stream, or an error.
    pub(super) has_hung_up: bool,
}

/// One of the loop's queues of work.
#[derive(Clone, Copy, Debug)]
pub(super) enum Queue {
    Readable,
    Unsent,
    Backlog,
}

/// The queues that list a connection. Each lists it at most once.
#[derive(Debug, Default)]
pub(super) struct Queues([bool; Queue::Backlog as usize + 1]);

impl Life {
    /// Stops taking input. The first cause decides how the connection is closed.
    #[inline]
    pub(super) fn end(&mut self, how: Life) {
        if *self == Life::Open {
            *self = how;
        }
    }
}

impl Readiness {
    /// Whether the transport may hold bytes that have not been read.
    #[inline]
    pub(super) fn has_unread(&self) -> bool {
        !self.is_drained || self.has_partial_record
    }

    /// Whether a read can return anything. No event follows a hang-up, so the socket is then read until its end.
    #[inline]
    pub(super) fn is_worth_reading(&self) -> bool {
        !self.is_drained || self.has_hung_up
    }
}

impl Queues {
    /// Returns whether the caller must add the connection to the queue, which does not list it yet.
    #[inline]
    pub(super) fn enter(&mut self, queue: Queue) -> bool {
        !std::mem::replace(&mut self.0[queue as usize], true)
    }

    #[inline]
    pub(super) fn leave(&mut self, queue: Queue) {
        self.0[queue as usize] = false;
    }
}
