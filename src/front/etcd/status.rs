//! The errors of calls. Clients recognise etcd's errors by their whole text, so those texts must not change.

use std::borrow::Cow;

use engine::replica::WriteResult;
use engine::service::Refusal;
use etcd_wire::table::Malformed;
use kv::{Executed, Outcome};
use protocol::reply::Reason;

use crate::requests::{ErrorKind, RequestKind};

/// A gRPC status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    Unauthenticated = 16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: Code,
    pub text: Cow<'static, str>,
}

macro_rules! statuses {
    ($($name:ident = $code:ident, $text:literal;)*) => {
        impl Status {
            $(pub const $name: Status = Status { code: Code::$code, text: Cow::Borrowed($text) };)*
        }
    };
}

statuses! {
    EMPTY_KEY = InvalidArgument, "etcdserver: key is not provided";
    KEY_NOT_FOUND = InvalidArgument, "etcdserver: key not found";
    VALUE_PROVIDED = InvalidArgument, "etcdserver: value is provided";
    LEASE_PROVIDED = InvalidArgument, "etcdserver: lease is provided";
    TOO_MANY_OPERATIONS = InvalidArgument, "etcdserver: too many operations in txn request";
    DUPLICATE_KEY = InvalidArgument, "etcdserver: duplicate key given in txn request";
    INVALID_SORT = InvalidArgument, "etcdserver: invalid sort option";
    TOO_LARGE = InvalidArgument, "etcdserver: request is too large";
    COMPACTED = OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    FUTURE_REVISION = OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    NO_SPACE = ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    TOO_MANY_REQUESTS = ResourceExhausted, "etcdserver: too many requests";
    LEASE_NOT_FOUND = NotFound, "etcdserver: requested lease not found";
    LEASE_EXISTS = FailedPrecondition, "etcdserver: lease already exists";
    LEASE_TTL_TOO_LARGE = OutOfRange, "etcdserver: too large lease TTL";
    NO_LEADER = Unavailable, "etcdserver: no leader";
    NOT_LEADER = FailedPrecondition, "etcdserver: not leader";
    BAD_TRANSFEREE = FailedPrecondition, "etcdserver: bad leader transferee";
    TIMED_OUT = Unavailable, "etcdserver: request timed out";
    STOPPED = Unavailable, "etcdserver: server stopped";
    LEFT_BEHIND = Unavailable, "raftkv: the call was not executed; this node has fallen behind on a full or hung disk, so use another one";
    USER_EMPTY = InvalidArgument, "etcdserver: user name is empty";
    AUTH_FAILED = InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    AUTH_NOT_ENABLED = FailedPrecondition, "etcdserver: authentication is not enabled";
    INVALID_TOKEN = Unauthenticated, "etcdserver: invalid auth token";
    PERMISSION_DENIED = PermissionDenied, "etcdserver: permission denied";
    DEADLINE_EXCEEDED = DeadlineExceeded, "context deadline exceeded";
    UNKNOWN_SERVICE = NotFound, "unknown service";
    USER_EXISTS = FailedPrecondition, "etcdserver: user name already exists";
    USER_NOT_FOUND = FailedPrecondition, "etcdserver: user name not found";
    ROLE_EMPTY = InvalidArgument, "etcdserver: role name is empty";
    ROLE_EXISTS = FailedPrecondition, "etcdserver: role name already exists";
    ROLE_NOT_FOUND = FailedPrecondition, "etcdserver: role name not found";
    ROLE_NOT_GRANTED = FailedPrecondition, "etcdserver: role is not granted to the user";
    PERMISSION_NOT_GIVEN = InvalidArgument, "etcdserver: permission not given";
    PERMISSION_NOT_GRANTED = FailedPrecondition, "etcdserver: permission is not granted to the role";
    NO_ROOT_USER = FailedPrecondition, "etcdserver: root user does not exist";
    NO_ROOT_ROLE = FailedPrecondition, "etcdserver: root user does not have root role";
    INVALID_AUTH_MANAGEMENT = InvalidArgument, "etcdserver: invalid auth management";
    MEMBER_NOT_FOUND = NotFound, "etcdserver: member not found";
    INVALID_URLS = InvalidArgument, "etcdserver: given member URLs are invalid";
    URLS_EXIST = FailedPrecondition, "etcdserver: Peer URLs already exists";
    TOO_MANY_LEARNERS = FailedPrecondition, "etcdserver: too many learner members in cluster";
    NOT_LEARNER = FailedPrecondition, "etcdserver: can only promote a learner member";
    LEARNER_NOT_READY = FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    NOT_ENOUGH_STARTED = FailedPrecondition, "etcdserver: re-configuration failed due to not enough started members";
    NOT_FOR_LEARNER = FailedPrecondition, "etcdserver: rpc not supported for learner";
    UNHEALTHY = Unavailable, "etcdserver: unhealthy cluster";
    NOT_ELECTED = Unknown, "election: not leader";
    NOBODY_ELECTED = Unknown, "election: no leader";
    NO_LEADER_KEY = Unknown, "\"leader\" field must be provided";
    SESSION_EXPIRED = Unknown, "mutex: session is expired";

    UNKNOWN_COMPARISON = InvalidArgument, "raftkv: a comparison has an unknown result or target; the request was not executed";
    NO_MESSAGE = Internal, "raftkv: the request ended without a complete message, and was not executed";
    REQUEST_STALLED = Unavailable, "raftkv: the request took 30 s to arrive, or was too slow while others waited for memory; it was not executed: send faster, or raise client-bytes";
    COMPRESSED = Unimplemented, "raftkv: compressed requests are not supported: turn compression off in the client";
    KEY_TOO_LONG = InvalidArgument, "raftkv: a key is longer than 4 KiB or key-bytes-max; the request was not executed";
    TOO_DEEP = InvalidArgument, "raftkv: a transaction may have 15 levels and 4,096 operations, or 49,152 if etcd-operations-max is raised; the request was not executed";
    OUTSIDE = Unavailable, "raftkv: this node has not joined its cluster yet, so the request was not executed; `raftkv status` shows what it waits for";
    NO_HISTORY = Unavailable, "raftkv: history is not on yet, so the request was not executed; it needs a leader, all members upgraded, and cluster-level = auto";
    // Clients take `Unavailable` for a dead host. Some then stop reading from it, and others repeat the call at once.
    FROZEN = FailedPrecondition, "raftkv: the cluster is frozen for a move back to etcd, so nothing was changed; try again after the move";
    NO_LARGE_REQUESTS_YET = FailedPrecondition, "raftkv: the first request above 1.5 MiB or 4,096 operations raises the feature level to 9, so it was not executed; that needs a report from each member since the leader's start, and cluster-level = auto";
    MEMBER_TOO_SMALL = ResourceExhausted, "raftkv: a member has too little memory or disk space for so large a request, which was not executed: send less, remove keys, or give all members more";
    INVALID_NAME = InvalidArgument, "raftkv: a name has 1 to 255 characters from A-Z a-z 0-9 . _ - @ : / +; nothing was changed";
    DEFAULT_USER = InvalidArgument, "raftkv: the name `default` stands for clients that do not log in, so nothing was changed; use another name, or `raftkv user`";
    PASSWORD_TOO_LONG = InvalidArgument, "raftkv: bcrypt takes a password of at most 72 bytes; nothing was changed";
    INVALID_HASH = InvalidArgument, "raftkv: hashedPassword must be a bcrypt hash with a cost from 4 to 14, in base64; nothing was changed";
    LAST_ADMINISTRATOR = FailedPrecondition, "raftkv: no administrator would be left who can log in, so nothing was changed; first grant the role root to a user with a password";
    TOO_MANY_USERS = FailedPrecondition, "raftkv: the limit of users, roles or permissions is reached, so nothing was changed; remove some first";
    COMMON_NAME_AT_GATEWAY = InvalidArgument, "raftkv: as in etcd, the gateway refuses a client certificate with a CommonName while authentication is on; the request was not executed: use gRPC, or a certificate without one and a token";
    NO_RANDOMNESS = Unavailable, "raftkv: the system gave no random numbers: try again";
    TOO_MANY_MEMBERS = FailedPrecondition, "raftkv: a cluster may have 9 members, so none was added: remove one first";
    URLS_TOO_LONG = InvalidArgument, "raftkv: a member's name and URLs may have 1 KiB together; the members were not changed";
    SORT_TOO_LARGE = ResourceExhausted, "raftkv: too many keys to sort, or too large ones, but any write was executed: ask for fewer keys, sort in the client, or raise client-bytes";
    REPLY_ABOVE_MEMORY = ResourceExhausted, "raftkv: the transaction reads too many ranges for one reply, but any write was executed: split it, or raise client-bytes";
    TOO_MANY_LEASE_KEYS = ResourceExhausted, "raftkv: the lease has too many keys to list: ask without its keys, or raise client-bytes";
    REPLY_ABOVE_2_GIB = ResourceExhausted, "raftkv: the reply is larger than gRPC allows, but any write was executed: give a limit";
    REPLY_COMPACTED = Unavailable, "raftkv: the reply waited for slow readers until its revision was compacted and the node needed that memory, but any write was executed: read again, with a limit; if this recurs, raise client-bytes and the node's memory";
    REPLY_NOT_HELD = ResourceExhausted, "raftkv: other replies hold the memory that this one needs, but any write was executed: make fewer large calls at once, or raise client-bytes";
    REPLY_STALLED = Unavailable, "raftkv: the reply was read too slowly while others waited for memory, but any write was executed: read faster, or raise client-bytes";
    REQUEST_ABOVE_MEMORY = ResourceExhausted, "raftkv: the request needs more memory than this node has for one, and was not executed: send less, or raise client-bytes";
}

impl Status {
    pub fn new(code: Code, text: impl Into<Cow<'static, str>>) -> Status {
        Status { code, text: text.into() }
    }

    pub fn reply_too_large(bytes: usize, bytes_max: usize) -> Status {
        let why = format!(
            "raftkv: the reply of {bytes} bytes is too large for JSON, for which this node has {bytes_max}, \
             but any write was executed: give a limit, use gRPC, or raise client-bytes"
        );
        Status::new(Code::ResourceExhausted, why)
    }

    pub fn value_too_large(bytes: usize, bytes_max: usize) -> Status {
        let why = format!(
            "raftkv: the reply has a value that needs {bytes} bytes of memory, and this node has {bytes_max} for one \
             reply, but any write was executed: read it again later or at another node, or raise client-bytes"
        );
        Status::new(Code::ResourceExhausted, why)
    }

    /// Classifies the failure of a request.
    pub fn kind(&self, request: RequestKind) -> ErrorKind {
        match self.code {
            _ if [Status::TIMED_OUT, Status::REPLY_COMPACTED, Status::REPLY_STALLED].contains(self)
                && request == RequestKind::Write =>
            {
                ErrorKind::UnknownOutcome
            }
            Code::DeadlineExceeded if request == RequestKind::Write => ErrorKind::UnknownOutcome,
            _ if *self == Status::NO_SPACE => ErrorKind::NoSpace,
            _ if *self == Status::FROZEN => ErrorKind::Unavailable,
            _ if [Status::USER_EMPTY, Status::AUTH_FAILED].contains(self) => ErrorKind::Denied,
            Code::PermissionDenied | Code::Unauthenticated => ErrorKind::Denied,
            Code::Unavailable | Code::ResourceExhausted | Code::DeadlineExceeded => ErrorKind::Unavailable,
            _ => ErrorKind::Invalid,
        }
    }

    /// The status of a request that was not executed.
    pub fn of(reason: Reason) -> Status {
        match reason {
            Reason::NoLeader | Reason::NotLeader | Reason::Forming | Reason::Replaced => Status::NO_LEADER,
            Reason::Deadline | Reason::LeaderChanged => Status::TIMED_OUT,
            Reason::Overload => Status::TOO_MANY_REQUESTS,
            Reason::NoSpace => Status::NO_SPACE,
            Reason::RemovalTooLarge => Status::new(
                Code::ResourceExhausted,
                "raftkv: not enough memory or time for so many keys at once; nothing was changed, delete the range in parts or split the transaction",
            ),
            Reason::Frozen => Status::FROZEN,
            Reason::Stopping => Status::STOPPED,
            Reason::Denied => Status::PERMISSION_DENIED,
            Reason::LoginFailed => Status::AUTH_FAILED,
            Reason::OwnerEnded | Reason::SessionExpired => Status::LEASE_NOT_FOUND,
            Reason::Compacted => Status::COMPACTED,
            Reason::FutureRevision => Status::FUTURE_REVISION,
            Reason::HistoryOff | Reason::Version => Status::NO_HISTORY,
            Reason::KeyTooLarge => Status::KEY_TOO_LONG,
            Reason::ValueTooLarge | Reason::ResultsTooLarge => Status::TOO_LARGE,
            other => Status::new(Code::Internal, format!("raftkv: the request was not executed: {other}")),
        }
    }

    /// The status of a write that did not have the expected result.
    pub fn of_write(result: WriteResult) -> Status {
        match result {
            WriteResult::Done(Outcome::TransactionRefused { why: kv::Refusal::NotFound, .. }, _) => {
                Status::KEY_NOT_FOUND
            }
            WriteResult::Done(outcome, revision) => Status::of(Executed { outcome, revision }.answer().reason),
            WriteResult::NotExecuted { reason: Reason::LoginFailed, .. } => Status::INVALID_TOKEN,
            WriteResult::NotExecuted { reason, .. } => Status::of(reason),
            WriteResult::Unknown { .. } | WriteResult::Fate(..) => Status::TIMED_OUT,
        }
    }

    /// The status of the gateway's response.
    pub fn http(&self) -> u16 {
        match self.code {
            Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
            Code::Unauthenticated => 401,
            Code::PermissionDenied => 403,
            Code::NotFound => 404,
            Code::ResourceExhausted => 429,
            Code::Unknown | Code::Internal => 500,
            Code::Unimplemented => 501,
            Code::Unavailable => 503,
            Code::DeadlineExceeded => 504,
        }
    }

    /// The value of the trailer `grpc-message`, which is percent-encoded.
    pub fn trailer(&self) -> Vec<u8> {
        let encode = |byte: u8| match byte {
            b' '..=b'~' if byte != b'%' => vec![byte],
            _ => format!("%{byte:02X}").into_bytes(),
        };
        self.text.bytes().take(1024).flat_map(encode).collect()
    }
}

impl From<Malformed> for Status {
    #[cold]
    fn from(malformed: Malformed) -> Status {
        Status::new(Code::InvalidArgument, format!("raftkv: {malformed}; the request was not executed"))
    }
}

impl Status {
    /// Whether the call needs a user, or another permission.
    pub fn is_denial(&self) -> bool {
        *self == Status::PERMISSION_DENIED || *self == Status::USER_EMPTY
    }
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Status {
        Status::of(refusal.reason())
    }
}

impl From<kv::Refusal> for Status {
    fn from(refusal: kv::Refusal) -> Status {
        Status::of(refusal.status().map_or(Reason::None, |(_, reason)| reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// etcd's clients repeat a read after `Unavailable`, and never a write. Its error for a compacted revision would
    /// tell them that a write was not executed.
    #[test]
    fn a_call_that_is_ended_for_memory_names_the_setting_and_may_be_repeated_c181() {
        for status in [Status::REPLY_COMPACTED, Status::REPLY_STALLED, Status::REQUEST_STALLED] {
            assert_eq!(status.code, Code::Unavailable, "{status:?}");
            assert!(status.text.contains("memory") && status.text.contains("raise client-bytes"), "{status:?}");
            assert!(status.text.starts_with("raftkv: ") && status.text.contains(" executed: "), "{status:?}");
        }
    }
}
