//! The reasons why a command halts, and error replies with the prefixes that Redis clients expect (C-74).

use std::borrow::Cow;

use protocol::reply::Reason;

use super::Step;
use crate::redis::limits::REPLY_BYTES_MAX;
use crate::requests::ErrorKind;
use crate::resp::Writer;

/// The maximum number of bytes of a client's argument that an error quotes.
const QUOTED_BYTES_MAX: usize = 128;

pub(super) type Done<T = ()> = Result<T, Halt>;

#[derive(Clone, Debug)]
pub(super) enum Halt {
    /// The command stays in the read buffer to be run again. The step tells the connection loop what to do meanwhile.
    Step(Step),
    /// An error of this command alone. Inside MULTI it is one of the results of EXEC.
    Failed(Cow<'static, str>),
    /// An error that also makes an open transaction fail with EXECABORT.
    Refused(Cow<'static, str>),
    /// Like [`Halt::Refused`], for something that Redis would do. Libraries often hide it, so the node reports it (C-312).
    Unsupported(Box<Unsupported>),
    /// Like [`Halt::Failed`], but the cause is temporary. The command was definitely not executed.
    Unavailable(&'static str),
}

#[derive(Clone, Debug)]
pub(super) struct Unsupported {
    /// The refused thing in the words of a report, without any of the client's data.
    pub(super) subject: String,
    text: String,
}

pub(super) const SYNTAX: Halt = Halt::Failed(Cow::Borrowed("ERR syntax error"));
pub(super) const NO_INTEGER_TEXT: &str = "ERR value is not an integer or out of range";
pub(super) const NO_INTEGER: Halt = Halt::Failed(Cow::Borrowed(NO_INTEGER_TEXT));
pub(super) const IN_TRANSACTION: Halt = Halt::Refused(Cow::Borrowed("ERR Command not allowed inside a transaction"));

impl Halt {
    pub(super) fn failed(text: impl Into<Cow<'static, str>>) -> Halt {
        Halt::Failed(text.into())
    }

    pub(super) fn refused(text: impl Into<Cow<'static, str>>) -> Halt {
        Halt::Refused(text.into())
    }

    pub(super) fn unsupported(subject: impl Into<String>, text: impl Into<String>) -> Halt {
        Halt::Unsupported(Box::new(Unsupported { subject: subject.into(), text: text.into() }))
    }

    /// Whether the command needs a login or another permission.
    pub(super) fn is_denial(&self) -> bool {
        matches!(self, Halt::Failed(text) | Halt::Refused(text) if text.starts_with("NOAUTH") || text.starts_with("NOPERM"))
    }

    /// Classifies the error by its prefix, as clients do.
    pub(super) fn kind(&self) -> ErrorKind {
        let text = match self {
            Halt::Failed(text) | Halt::Refused(text) => text,
            Halt::Unsupported(_) => return ErrorKind::Invalid,
            Halt::Unavailable(_) | Halt::Step(_) => return ErrorKind::Unavailable,
        };
        match text.split(' ').next() {
            Some("NOAUTH" | "NOPERM" | "WRONGPASS") => ErrorKind::Denied,
            Some("MOVED") => ErrorKind::Redirected,
            Some("OOM") => ErrorKind::NoSpace,
            Some("CLUSTERDOWN" | "TRYAGAIN" | "LOADING") => ErrorKind::Unavailable,
            _ => ErrorKind::Invalid,
        }
    }

    /// Writes the error. The LOADING prefix makes client libraries resend their whole pipeline, so it is used only if the pipeline has no other
    /// command (`is_alone`, C-68).
    pub(super) fn write(&self, is_alone: bool, out: &mut Writer<'_>) {
        match self {
            Halt::Failed(text) | Halt::Refused(text) => _ = out.error(text),
            Halt::Unsupported(refusal) => _ = out.error(&refusal.text),
            Halt::Unavailable(cause) if is_alone => _ = out.error(&format!("LOADING {cause}; not executed, try again")),
            Halt::Unavailable(cause) => {
                out.error(&format!("ERR unavailable: {cause}; this command was not executed, try it again"));
            }
            Halt::Step(step) => unreachable!("{step:?} is no error"),
        }
    }
}

pub(super) fn quoted(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&word[..word.len().min(QUOTED_BYTES_MAX)])
}

pub(super) fn unknown_subcommand(name: &[u8], known: &str) -> Halt {
    Halt::refused(format!(
        "ERR unknown subcommand '{}', or wrong number of arguments. raftkv has {known}",
        quoted(name)
    ))
}

pub(super) fn arity(name: &str) -> String {
    format!("ERR wrong number of arguments for '{name}' command")
}

pub(super) fn too_long(remedy: &str) -> Halt {
    Halt::failed(format!("ERR the reply would be longer than {} MiB; {remedy}", REPLY_BYTES_MAX >> 20))
}

pub(super) fn above_memory(bytes_max: usize) -> Halt {
    Halt::failed(format!(
        "OOM the reply needs more than the {bytes_max} bytes that this node has for one; ask for less, or raise client-bytes"
    ))
}

/// The error for a command whose read permit was refused or timed out. A permit needs both an answer from the leader
/// and the entries that the leader has committed. The node lacks some of those if it `is_behind`.
pub(super) fn unread(reason: Reason, is_behind: bool) -> Halt {
    match reason {
        Reason::Deadline if is_behind => Halt::Unavailable("this node has not applied the latest writes yet"),
        Reason::Deadline => not_executed(Reason::NoLeader),
        _ => not_executed(reason),
    }
}

/// The error for a command that was definitely not executed. Never use it for other outcomes, because clients retry the command (C-68).
pub(super) fn not_executed(reason: Reason) -> Halt {
    Halt::failed(match reason {
        Reason::NoLeader | Reason::NotLeader | Reason::Replaced => {
            return Halt::Unavailable("no leader responds: an election is in progress, or no majority is reachable");
        }
        Reason::Forming => return Halt::Unavailable("the cluster is not formed yet"),
        Reason::Overload | Reason::Deadline | Reason::Stopping => {
            return Halt::Unavailable("too many requests are waiting");
        }
        Reason::Denied => "NOPERM this user lacks a permission that the command needs; not executed",
        Reason::LoginFailed => "NOAUTH the password of this login was changed or removed; not executed, log in again",
        Reason::NoSpace => "OOM the disk, the memory or state-bytes-max allows no more data; not executed, remove keys",
        Reason::RemovalTooLarge => {
            "OOM not enough memory to change so many keys at once; not executed, split the transaction"
        }
        Reason::Frozen => {
            "ERR the cluster is frozen for a move back to etcd; not executed, wait or ask its administrator"
        }
        Reason::ResultsTooLarge => {
            "ERR the transaction could return more than 1 MiB of values, or copy more than 8 MiB; not executed, split it"
        }
        Reason::SessionExpired => "ERR session expired; this attempt was not executed, an earlier one may have been",
        Reason::Forgotten => "ERR sequence forgotten; this attempt was not executed, an earlier one may have been",
        other => return Halt::failed(format!("ERR not executed: {other:?}")),
    })
}

/// The error for a write whose outcome is unknown. The prefix is a plain ERR, after which no client retries (C-67).
pub(super) fn unknown(reason: Reason) -> Halt {
    Halt::failed(match reason {
        Reason::LeaderChanged => {
            "ERR outcome unknown: the leader was lost while the command was in flight; the command may have taken effect"
        }
        _ => "ERR outcome unknown: its result did not arrive in time; the command may have taken effect",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_behind_does_not_blame_the_leader_c68() {
        let blames_leader = |(reason, is_behind)| match unread(reason, is_behind) {
            Halt::Unavailable(cause) => cause.contains("leader"),
            other => panic!("clients would not retry after {other:?}"),
        };
        let cases = [(Reason::Deadline, true), (Reason::Deadline, false), (Reason::NoLeader, true)];
        assert_eq!(cases.map(blames_leader), [false, true, true]);
    }
}
