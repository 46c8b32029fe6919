//! Writes that a node passes on to the leader for its Redis clients, and their ends (C-69).

use bytes::Bytes;

use crate::ids::{Sequence, SessionId, UserId};
use crate::reply::Reason;
use crate::transaction::StepResult;

/// The feature level of nodes that take forwarded writes.
pub const FORWARD_LEVEL: u32 = 4;

/// A write on its way to the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Write {
    /// The user of the client's connection.
    pub user: UserId,
    /// Session, or 0.
    pub session: SessionId,
    /// Sequence within the session, or 0.
    pub sequence: Sequence,
    /// The encoded command.
    pub body: Bytes,
}

/// The end of a forwarded write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Executed, with one result that holds no value.
    One(StepResult<'static>),
    /// Executed, with these encoded [`Results`](crate::transaction::Results).
    Many(Bytes),
    /// The program reached [`Op::Stop`](crate::program::Op::Stop).
    Stopped,
    /// An earlier copy was executed, and its session no longer keeps the results.
    ResultsGone,
    /// Certainly not executed, and never will be.
    NotExecuted(Reason),
    /// May have been executed, or may yet be.
    Unknown(Reason),
}
