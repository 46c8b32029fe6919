//! The interface of the state machine: its inputs, its actions and the results of operations.

use protocol::reply::{Effect, Reason, SessionTerms, Status};
use protocol::{ClusterId, RequestId};

use super::numbering::{Number, SessionName};
use crate::error::Cause;

/// An instant on the caller's monotonic clock, in nanoseconds since any fixed point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

/// A duration in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Span(pub u64);

/// The id of a node's client address. [`Machine::address`](super::Machine::address) returns the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EndpointId(pub u32);

/// The id of one connection to an endpoint. Every connection attempt gets a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId {
    /// The endpoint that the connection leads to.
    pub endpoint: EndpointId,
    /// The number of this connection attempt at the endpoint.
    pub life: u32,
}

/// The caller's id for an operation, returned with the operation's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// The retry policy of an operation after an attempt with an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The operation changes nothing and can be retried on any node.
    Read,
    /// In a session, the write is retried with the same number until its outcome is known. Without a session, the write fails with
    /// "outcome unknown" as soon as an attempt may have been executed.
    Write,
    /// The operation is safe to execute twice and is retried without a session.
    Repeatable,
}

/// The settings of a state machine, fixed at its creation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The initial node addresses, tried in this order. The machine learns more addresses from redirects.
    pub endpoints: Vec<String>,
    /// Whether to follow redirects to the leader. If `false`, a redirect completes the operation.
    pub follow_redirects: bool,
    /// Whether to number writes in a session, so that they can be retried safely. Requires `follow_redirects`.
    pub sessions: bool,
    /// Whether writes may go through a follower. The simulator turns this off for a network that duplicates requests.
    pub may_forward: bool,
    /// How long to wait for a connection and its HELLO.
    pub connect_timeout: Span,
    /// How long one attempt of a read may take before another node is asked. The time during which the node answers
    /// earlier reads on the same connection does not count.
    pub read_attempt_timeout: Span,
    /// How long all known endpoints must be unreachable before operations fail early.
    pub unreachable_patience: Option<Span>,
    /// The seed for the random jitter of retry delays.
    pub seed: u64,
}

/// An event that the driver passes to the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input<'a> {
    /// Time has passed. See [`Machine::next_deadline`](super::Machine::next_deadline).
    Tick,
    /// A new operation.
    Submit {
        /// The caller's id for the operation, returned in [`Action::Done`].
        token: Token,
        /// The retry policy.
        kind: Kind,
        /// When the caller stops waiting.
        deadline: Time,
        /// If set, only this endpoint is used, and the operation fails if the endpoint is unreachable.
        only: Option<EndpointId>,
    },
    /// A connection is open and its HELLO was accepted.
    Connected(ConnectionId),
    /// A connection closed or failed to open. Requests with ids above `sent` were never sent completely.
    Closed {
        /// The connection that closed.
        connection: ConnectionId,
        /// The last request whose whole frame was passed to the kernel, or 0 for none.
        sent: RequestId,
        /// Whether the other side is not a raftkv node or has no protocol version in common with this client.
        incompatible: bool,
    },
    /// A reply has arrived.
    Reply {
        /// The connection on which the reply arrived.
        connection: ConnectionId,
        /// The id of the answered request.
        request: RequestId,
        /// The status of the request.
        status: Status,
        /// The detailed reason for the status.
        reason: Reason,
        /// Whether the request changed anything.
        effect: Effect,
        /// The leader's address, if the reply includes it.
        leader: Option<&'a str>,
        /// The session that was opened.
        session: Option<SessionTerms>,
        /// The cluster that the connection's HELLO_REPLY has named.
        cluster: ClusterId,
    },
}

/// An action that the driver must perform for the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Connect and exchange HELLO, then report [`Input::Connected`] or [`Input::Closed`].
    Connect(ConnectionId),
    /// Close the connection without reporting [`Input::Closed`].
    Disconnect(ConnectionId),
    /// Send one of the caller's operations.
    Send {
        /// The connection to use.
        connection: ConnectionId,
        /// The request id. Ids are unique and increase on every connection.
        request: RequestId,
        /// The operation to send.
        token: Token,
        /// The write's session and sequence number, or `None` to send it without a session.
        number: Option<Number>,
        /// Whether a write asks a follower to forward it, because the leader is out of reach.
        forward: bool,
        /// Deadline for the server, in milliseconds; never 0.
        deadline_ms: u32,
    },
    /// Send one of the machine's internal requests.
    SendOwn {
        /// The connection to use.
        connection: ConnectionId,
        /// The request id.
        request: RequestId,
        /// The request to send.
        own: Own,
        /// As for [`Action::Send`].
        forward: bool,
        /// Deadline for the server, in milliseconds; never 0.
        deadline_ms: u32,
    },
    /// An operation has completed. This is the last action for its token.
    Done {
        /// The completed operation.
        token: Token,
        /// The operation's result.
        end: OperationResult,
    },
}

/// An internal request that the machine sends to manage its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Own {
    /// Opens a session.
    OpenSession,
    /// Renews the session so that it does not expire.
    KeepAlive(SessionName),
}

/// The result of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationResult {
    /// The result is the reply in this step's [`Input::Reply`], which may be a success or an error.
    Answered {
        /// The endpoint that replied.
        endpoint: EndpointId,
        /// The number of attempts that were sent.
        attempts: u32,
    },
    /// The operation failed without a final reply.
    Failed(Failure),
}

/// The details of an operation that failed without a final reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    /// `NotExecuted` if the operation was definitely not executed, `BadRequest` if its session was denied, or `Unknown`.
    pub status: Status,
    /// The last reason that a node gave.
    pub reason: Reason,
    /// [`Effect::Unknown`] if the status is `Unknown`, and otherwise [`Effect::None`].
    pub effect: Effect,
    /// The kind of failure.
    pub cause: Cause,
    /// The last endpoint that was tried.
    pub endpoint: Option<EndpointId>,
    /// The leader, if known.
    pub leader: Option<EndpointId>,
    /// The number of attempts that were sent.
    pub attempts: u32,
    /// The write's session and sequence number, if any, for querying its outcome.
    pub number: Option<Number>,
}

impl Time {
    pub(super) fn plus(self, span: Span) -> Self {
        Self(self.0.saturating_add(span.0))
    }
}
