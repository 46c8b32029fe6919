//! The error type of client operations.

use std::fmt;

use protocol::command::Operation;
use protocol::reply::{Effect, Reason, RefusedOperation, Status};
use protocol::transaction::{Action, Transaction};

use crate::denial::{Denial, Denied};
use crate::machine::Number;
use crate::text::Text;

/// The kind of failure that caused an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// A node returned an error. The status and reason come from that node.
    Answered,
    /// No node could be reached; nothing was sent.
    Unreachable,
    /// The deadline passed.
    Deadline,
    /// The connection closed after the request was sent and before the reply arrived.
    ConnectionLost,
    /// The other side is not a raftkv node, or has no protocol version in common with this client.
    Incompatible,
    /// The request was not sent, because it exceeds the size that any node accepts.
    TooLong,
    /// The node that held the scan's view (its pinned revision) is no longer reachable, and no other node can continue the scan.
    ViewLost,
    /// No connection could be opened because TLS or the login failed: see [`Error::denial`].
    Denied,
    /// An endpoint, a variable or an argument is invalid. Nothing was sent.
    Invalid,
    /// This process could not start or run the client, for example because it has no file descriptors left, or the
    /// client has been closed.
    Local,
    /// A value could not be converted to or from JSON.
    Json,
}

/// A failed operation, including whether it can have taken effect.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Error {
    /// The status code, which is set even if no server answered. 503 means definitely not executed, and 504 means that the outcome is unknown.
    pub status: Status,
    /// The last detailed reason that a node returned.
    pub reason: Reason,
    /// Whether the operation can have changed anything.
    pub effect: Effect,
    /// The kind of failure.
    pub cause: Cause,
    /// The leader's client address, if a node reported it.
    pub leader: Option<String>,
    /// The last endpoint that was tried.
    pub endpoint: Option<String>,
    /// The error message, usually from a node. May be empty.
    pub message: String,
    /// The number of attempts that were sent.
    pub attempts: u32,
    /// Further details, depending on the kind of failure.
    pub more: More,
}

/// Further details of an [`Error`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum More {
    /// No further details.
    #[default]
    Nothing,
    /// The operation that was refused, after a failed condition or in a batch.
    Refused(RefusedOperation),
    /// The number of a write whose outcome is unknown. Pass it to [`Client::outcome`](crate::Client::outcome).
    Number(Number),
    /// The reason why access was denied.
    Denied(Denial),
}

impl Error {
    /// Returns the reason if access was denied, either to the connection or to this request. Retrying does not help in that case.
    ///
    /// Returns `None` if the outcome of a write is unknown, even if its last attempt was denied.
    pub fn denial(&self) -> Option<Denial> {
        match self.more {
            _ if self.effect == Effect::Unknown => None,
            More::Denied(denial) => Some(denial),
            _ => Denial::of(self.reason),
        }
    }

    /// Returns whether the same call may safely be made again, and may succeed once the cluster has recovered from a fault.
    ///
    /// This is `false` for a write whose [`effect`](Self::effect) is not `None`, because it could be executed twice. It
    /// is also `false` for a lost lease, which must be replaced, and for a refusal that would only be repeated.
    ///
    /// Such an error can come back at once, as from a frozen cluster, so pause before the next call.
    pub fn is_retryable(&self) -> bool {
        let is_lease_lost = matches!(self.reason, Reason::SessionExpired | Reason::WrongCluster);
        let is_beyond_history = matches!(self.reason, Reason::Compacted | Reason::HistoryOff | Reason::FutureRevision);
        let is_declined = matches!(
            self.reason,
            Reason::RemovalTooLarge | Reason::CannotLead | Reason::CannotChange | Reason::Version
        );
        self.effect == Effect::None && self.is_transient() && !is_lease_lost && !is_beyond_history && !is_declined
    }

    /// If the key of a write was refused because it exists or is missing, names it and the call that accepts that.
    pub(crate) fn about(self, action: Action<'_>) -> Self {
        let message = match (self.status, action) {
            (Status::Exists, Action::Change(Operation::Put { key, .. })) => {
                format!("the key {} exists; `put` only creates a key, and `update` also replaces one", Text(key))
            }
            (Status::NotFound, Action::Change(Operation::Remove { key })) => {
                format!("the key {} does not exist; `remove` needs it, and `remove_if_exists` does not", Text(key))
            }
            (Status::NotFound, Action::Keep { key }) => format!("the key {} does not exist", Text(key)),
            _ => return self,
        };
        Self { message, ..self }
    }

    /// Like [`Self::about`], for the step of a transaction that was refused.
    pub(crate) fn about_step_of(self, transaction: Transaction<'_>) -> Self {
        let More::Refused(RefusedOperation { position, .. }) = self.more else { return self };
        // The position also counts the steps of nested transactions.
        let mut flat = transaction.steps().take_while(|step| !matches!(step.action, Action::Nested(_)));
        match flat.nth(position as usize) {
            Some(step) => self.about(step.action),
            None => self,
        }
    }

    /// Replaces the error's cause with a connection's denial. A write with an unknown outcome keeps its number in `more`.
    pub(crate) fn denied(self, denied: &Denied) -> Self {
        let more = if self.effect == Effect::None { More::Denied(denied.denial) } else { self.more };
        Self { cause: Cause::Denied, reason: denied.reason, message: denied.text.clone(), more, ..self }
    }

    /// Creates the error for a reply that does not match its request.
    pub(crate) fn unexpected(what: &str) -> Self {
        Self::new(Status::Internal, Effect::Unknown, Cause::Answered, what.to_owned())
    }

    /// Creates the error for a member address at which a different node answers.
    pub(crate) fn wrong_node(address: &str) -> Self {
        Self::unreachable(address, String::new())
    }

    /// Creates the error for a request that is too large to send.
    pub(crate) fn too_long(bytes: usize, most: usize) -> Self {
        let message = format!("the request has {bytes} bytes, and no node accepts more than {most}");
        Self::new(Status::TooLarge, Effect::None, Cause::TooLong, message)
    }

    /// Adjusts the error for a later page of a scan. If the node is gone, the cause becomes `ViewLost`, because no other node can continue.
    pub(crate) fn of_next_page(self) -> Self {
        match self.cause {
            Cause::Unreachable | Cause::ConnectionLost | Cause::Incompatible => Self { cause: Cause::ViewLost, ..self },
            Cause::Answered | Cause::Deadline | Cause::TooLong | Cause::ViewLost | Cause::Denied => self,
            Cause::Invalid | Cause::Local | Cause::Json => self,
        }
    }

    /// Creates the error for a failure to poll the sockets. The operation may still be in flight.
    pub(crate) fn cannot_wait(error: &std::io::Error) -> Self {
        let message = format!("this process cannot wait for its sockets: {error}");
        Self::new(Status::Unknown, Effect::Unknown, Cause::ConnectionLost, message)
    }

    /// Creates the error for a client that could not be created.
    pub(crate) fn cannot_start(error: &std::io::Error) -> Self {
        if error.kind() == std::io::ErrorKind::InvalidInput {
            return Self::invalid(error.to_string());
        }
        Self::new(Status::NotExecuted, Effect::None, Cause::Local, format!("the client cannot be started: {error}"))
    }

    /// Creates the error for a setting or an argument that cannot be used.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(Status::BadRequest, Effect::None, Cause::Invalid, message.into())
    }

    /// Creates the error for a call that has changed nothing, and whose timeout has passed between its requests.
    pub(crate) fn timed_out(message: String) -> Self {
        Self::new(Status::NotExecuted, Effect::None, Cause::Deadline, message)
    }

    /// Returns whether the error comes from a fault that may pass. A new attempt is not always safe: see [`Self::is_retryable`].
    pub(crate) fn is_transient(&self) -> bool {
        let is_unserved = matches!(self.status, Status::NotExecuted | Status::Unknown | Status::ViewExpired);
        let is_lasting = matches!(self.reason, Reason::NoSpace | Reason::Unsupported)
            || matches!(self.cause, Cause::Incompatible | Cause::Local);
        is_unserved && !is_lasting && self.denial().is_none()
    }

    /// Returns the node's refusal in words, for a reply that has only a status.
    fn refusal(&self) -> &'static str {
        match self.status {
            Status::NotFound => "the key or name does not exist",
            Status::Exists => "the key or name exists already",
            Status::ViewExpired => "the scan was not finished in time; start it again",
            _ => "the node gave no reason",
        }
    }

    /// Creates the error for a node that could not be reached at `address`.
    pub(crate) fn unreachable(address: &str, message: String) -> Self {
        let error = Self::new(Status::NotExecuted, Effect::None, Cause::Unreachable, message);
        Self { endpoint: Some(address.to_owned()), ..error }
    }

    /// Creates an error that has no reason and names no node.
    pub(crate) fn new(status: Status, effect: Effect, cause: Cause, message: String) -> Self {
        let (reason, more) = (Reason::None, More::Nothing);
        Self { status, reason, effect, cause, leader: None, endpoint: None, message, attempts: 0, more }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.endpoint.as_deref().map(|endpoint| format!(" at {endpoint}")).unwrap_or_default();
        let status = self.status.to_string();
        let status = status.split_once(' ').map_or(&*status, |(_number, words)| words);
        let is_about_history = matches!(self.reason, Reason::Compacted | Reason::FutureRevision | Reason::HistoryOff);
        let is_about_key = matches!(self.status, Status::NotFound | Status::Exists) && self.reason == Reason::None;
        let status = if is_about_history || is_about_key { "refused" } else { status };
        match self.cause {
            Cause::Invalid | Cause::Local | Cause::Json => f.write_str(&self.message),
            // The client made this error itself, so no node has refused anything.
            Cause::Answered if self.endpoint.is_none() && !self.message.is_empty() => f.write_str(&self.message),
            Cause::Answered if !self.message.is_empty() => write!(f, "{status}{at}: {}", self.message),
            Cause::Answered if self.reason == Reason::None => write!(f, "refused{at}: {}", self.refusal()),
            Cause::Answered => write!(f, "{status}{at} ({})", self.reason),
            Cause::Unreachable => write!(f, "no node could be reached; the last tried{at}"),
            Cause::Deadline if self.reason != Reason::None => {
                write!(f, "the deadline passed; the last answer{at}: {}", self.reason)
            }
            Cause::Deadline if self.endpoint.is_none() && !self.message.is_empty() => f.write_str(&self.message),
            Cause::Deadline => write!(f, "the deadline passed{at}"),
            Cause::ConnectionLost if self.endpoint.is_none() && !self.message.is_empty() => f.write_str(&self.message),
            Cause::ConnectionLost => write!(f, "the connection{at} closed before the reply arrived"),
            Cause::Incompatible => write!(f, "the node{at} does not speak this client's protocol"),
            Cause::Denied => {
                write!(f, "no access{at}: {}", self.message)?;
                self.denial().map_or(Ok(()), |denial| write!(f, "; {}", denial.remedy()))
            }
            Cause::TooLong => write!(f, "{}; it was not sent", self.message),
            Cause::ViewLost => {
                write!(f, "the node{at} has gone away, and no other node can continue the scan; start it again")
            }
        }
    }
}

/// Begins with the sentence, because `unwrap` and a failed `main` print this form.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { status, reason, effect, cause, attempts, .. } = self;
        write!(f, "{self} (effect: {effect:?}, status: {status:?}, reason: {reason:?}, cause: {cause:?}")?;
        write!(f, ", attempts: {attempts}")?;
        if let Some(leader) = &self.leader {
            write!(f, ", leader: {leader}")?;
        }
        match self.more {
            More::Nothing => f.write_str(")"),
            more => write!(f, ", more: {more:?})"),
        }
    }
}

impl std::error::Error for Error {}
