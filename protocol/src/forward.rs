//! Writes that a node forwards to the leader on behalf of its clients, and their results.

use bytes::Bytes;

use crate::ids::{Sequence, SessionId, UserId};
use crate::reply::Reason;
use crate::transaction::StepResult;

/// A write that is forwarded to the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Write {
    /// The user of the client's connection.
    pub user: UserId,
    /// The session of the write, or 0.
    pub session: SessionId,
    /// The sequence number within the session, or 0.
    pub sequence: Sequence,
    /// The encoded command. From feature level 8 on, a credential may precede it.
    pub body: Bytes,
    /// How long a native client still waits, in milliseconds, or 0 for any other write. A native client's write gets a
    /// [`ForwardResult::Whole`] if it is executed.
    pub timeout_ms: u32,
}

impl Write {
    /// Whether the write is a native client's.
    pub fn is_native(&self) -> bool {
        self.timeout_ms > 0
    }
}

/// The result of a forwarded write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForwardResult {
    /// Executed, with one result that holds no value.
    One(StepResult<'static>),
    /// Executed, with these encoded [`Results`](crate::transaction::Results).
    Many(Bytes),
    /// The program reached [`Op::Stop`](crate::program::Op::Stop).
    Stopped,
    /// An earlier attempt was executed, but the session no longer stores its results.
    ResultsGone,
    /// The state machine has executed or refused a native client's write, with this result in the nodes' own encoding.
    Whole(Bytes),
    /// The write was not executed and never will be.
    NotExecuted(Reason),
    /// The write may have been executed, or may still be executed later.
    Unknown(Reason),
}
