//! Human-readable names of statuses, reasons, effects, purposes and roles.

use std::fmt;

use crate::format::Purpose;
use crate::reply::{Effect, Reason, Role, Status};

impl Status {
    /// Returns the numeric status code.
    pub fn code(self) -> u16 {
        self as u16
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self {
            Self::Ok => "ok",
            Self::Created => "created",
            Self::Redirect => "redirect",
            Self::BadRequest => "bad request",
            Self::NotFound => "not found",
            Self::Exists => "exists",
            Self::ViewExpired => "view expired",
            Self::ConditionFailed => "condition failed",
            Self::TooLarge => "too large",
            Self::Internal => "internal error",
            Self::NotExecuted => "not executed",
            Self::Unknown => "outcome unknown",
        };
        write!(f, "{} {name}", self.code())
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "no particular reason",
            Self::NotLeader => "this node is not the leader",
            Self::NoLeader => "no leader is known",
            Self::Forming => "the cluster is not formed yet",
            Self::Replaced => "another leader's entry was committed in its place",
            Self::LeaderChanged => "the leader changed while the request was in flight",
            Self::Deadline => "the deadline passed",
            Self::Overload => "the server is overloaded",
            Self::NoSpace => "there is no space for more data",
            Self::KeyTooLarge => "the key is too long",
            Self::ValueTooLarge => "the value is too long",
            Self::FrameTooLarge => "the frame is too long",
            Self::Malformed => "the frame cannot be decoded",
            Self::UnknownKind => "the server does not know this kind of request",
            Self::Version => "no common protocol version",
            Self::WrongCluster => "the server belongs to another cluster",
            Self::Stopping => "the server is stopping",
            Self::EmptyKey => "the key is empty",
            Self::Unsupported => "the server does not support this",
            Self::SessionExpired => "the session has expired",
            Self::Forgotten => "the session no longer keeps this request's result",
            Self::Never => "the request was cancelled by an earlier query of its outcome and will never be executed",
            Self::RevisionMismatch => "the key's revision is not the expected one",
            Self::NotANumber => "the value is not a decimal number of 64 bits",
            Self::Overflow => "the sum does not fit 64 bits",
            Self::CannotLead => "the member cannot become leader now",
            Self::Removed => "the node was removed from the cluster",
            Self::CannotChange => "this membership change is not possible now",
            Self::Outrun => "the node's data directory is a copy, or was restored from a backup",
            Self::OwnerEnded => "the key's lease has expired or does not exist",
            Self::OwnsTooMany => "the lease already owns the maximum number of keys",
            Self::ShortLog => "the node's log lacks entries that the node has acknowledged",
            Self::ResultsTooLarge => {
                "the transaction's results, or the values whose TTL it changes, exceed the size limit of a reply"
            }
            Self::Denied => "the user lacks the permission",
            Self::LoginFailed => "the user name or the password is wrong",
            Self::LastAdministrator => "no administrator would be left who can log in",
            Self::TooManyUsers => "the maximum number of users, roles or permissions has been reached",
            Self::NotGranted => "the user has no such permission on this prefix, or has it on a shorter one",
            Self::BuiltIn => "the user `default` cannot be removed",
            Self::TlsRequired => "the node requires TLS",
            Self::Compacted => "the revision has been compacted",
            Self::FutureRevision => "the cluster has not reached that revision",
            Self::HistoryOff => "history is off",
            Self::NoRole => "there is no such role",
            Self::RoleNotGranted => "the user does not hold the role",
            Self::PermissionNotGranted => "the role has no permission on exactly these keys",
            Self::NoRootUser => "there is no user `root`",
            Self::NoRootRole => "the user `root` does not hold the role `root`",
            Self::RootNeeded => "the user `root` must keep the role `root` while `default` is restricted",
            Self::RemovalTooLarge => "the write needs too much memory or time",
            Self::TooManyLeases => "too many leases are open",
            Self::Frozen => "the cluster is frozen for a move back to etcd",
            Self::Other => "a reason that this version does not know",
        })
    }
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Applied => "applied",
            Self::Unknown => "unknown",
        })
    }
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Client => "client",
            Self::Peer => "peer",
            Self::Snapshot => "snapshot",
        })
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Learner => "learner",
        })
    }
}
