//! An operation in the form in which the driver keeps it, with the rules by which its attempts are repeated.

use std::time::Duration;

use protocol::ClusterId;
use protocol::command::Command;
use protocol::request::{ReadMode, Request, RequestHeader};

use super::clusters::Scope;
use crate::error::Error;
use crate::limits::FRAME_BYTES_MAX;
use crate::machine::{EndpointId, Kind, Number, Pace};
use crate::pipeline::Submission;

/// How much earlier than the client's own deadline a node must answer a read, in milliseconds. The margin is capped at
/// an eighth of the remaining time.
const READ_ANSWER_MS: u32 = 50;

/// An operation that is ready for [`Driver::submit`](super::Driver::submit). Any thread can prepare it.
#[derive(Debug)]
pub(crate) struct Encoded {
    pub(super) operation: Operation,
    pub(super) kind: Kind,
    pub(super) pace: Pace,
    /// The number under which this write has failed with an unknown outcome before.
    pub(super) resumes: Option<Number>,
    pub(crate) only: Option<EndpointId>,
    pub(super) timeout: Option<Duration>,
}

/// A submitted operation, kept in encoded form for retries.
#[derive(Debug)]
pub(super) struct Operation {
    pub(super) frame: Vec<u8>,
    pub(super) read_mode: ReadMode,
    pub(super) explain: bool,
    pub(super) scope: Scope,
    /// Whether the request is a [`LEASE_QUERY`](protocol::command::LEASE_QUERY), which any follower is asked to forward.
    pub(super) is_lease_query: bool,
    is_read: bool,
}

impl Operation {
    /// Returns the time that a node gets for an attempt, of the `deadline_ms` that the client has left.
    pub(super) fn deadline_for_node(&self, deadline_ms: u32) -> u32 {
        if !self.is_read {
            return deadline_ms;
        }
        // A node without a leader holds a read until the deadline and then reports the reason. That reply must arrive
        // in time.
        (deadline_ms - READ_ANSWER_MS.min(deadline_ms / 8)).max(1)
    }
}

impl Encoded {
    /// Returns the size of the request's frame. Fails if no node would accept it.
    pub(crate) fn measure(request: &Request<'_>) -> Result<usize, Error> {
        match request.encoded_len() {
            bytes @ ..=FRAME_BYTES_MAX => Ok(bytes),
            bytes => Err(Error::too_long(bytes, FRAME_BYTES_MAX)),
        }
    }

    /// Encodes a request that has passed [`Self::measure`] into the buffer `frame`.
    pub(crate) fn new(submission: &Submission<'_>, mut frame: Vec<u8>) -> Self {
        let Submission { token: _, request, read_mode, repeatable, only, timeout, explain } = *submission;
        frame.clear();
        request.encode(&RequestHeader { read_mode, ..RequestHeader::default() }, &mut frame);
        let kind = kind_of(&request, repeatable);
        let pace = pace_of(&request, repeatable);
        let is_read = kind == Kind::Read;
        let is_cluster_read = is_read && request != Request::Status && read_mode != ReadMode::Local;
        let scope = if is_cluster_read || matches!(request, Request::Write(_)) { Scope::Data } else { Scope::Node };
        let operation = Operation { frame, read_mode, explain, scope, is_lease_query: false, is_read };
        Self { operation, kind, pace, resumes: None, only, timeout }
    }

    /// Makes a write go on under the number of its earlier attempts, if it has one.
    pub(crate) fn resuming(self, resumes: Option<Number>) -> Self {
        Self { resumes, ..self }
    }

    /// Turns a renewal into a query about its leases. The leader answers that without waiting for its disk.
    pub(crate) fn into_lease_query(mut self) -> Self {
        self.operation.is_lease_query = true;
        self.pace = Pace::Timed;
        self
    }

    /// Keeps the operation from being sent to any other cluster. The id 0 allows all.
    pub(crate) fn bound_to(mut self, cluster: ClusterId) -> Self {
        if cluster != ClusterId(0) {
            self.operation.scope = Scope::Cluster(cluster);
        }
        self
    }
}

/// `repeatable` is the caller's promise that a write may be executed twice.
fn kind_of(request: &Request<'_>, repeatable: bool) -> Kind {
    match request {
        Request::Write(Command::QueryOutcome { .. }) => Kind::Repeatable,
        Request::Write(_) if repeatable => Kind::Repeatable,
        Request::Write(_) => Kind::Write,
        Request::Get { .. }
        | Request::GetEnd { .. }
        | Request::Leases { .. }
        | Request::Scan(_)
        | Request::ScanWithExpiry(_)
        | Request::ScanToLimit { .. }
        | Request::ScanAt { .. }
        | Request::Versions { .. }
        | Request::VersionsWithStamps { .. }
        | Request::RevisionAt { .. }
        | Request::Revisions(_)
        | Request::Differences(_)
        | Request::NextDifference(_)
        | Request::History
        | Request::ReadTransaction(_)
        | Request::CloseView(_)
        | Request::Users
        | Request::Roles
        | Request::Status => Kind::Read,
        _ => Kind::Repeatable,
    }
}

fn pace_of(request: &Request<'_>, repeatable: bool) -> Pace {
    match request {
        Request::Write(Command::OpenLease { .. } | Command::KeepLeases(_) | Command::CloseLease { .. })
            if repeatable =>
        {
            Pace::Urgent
        }
        Request::Write(Command::QueryOutcome { .. }) => Pace::Timed,
        _ => Pace::Usual,
    }
}
