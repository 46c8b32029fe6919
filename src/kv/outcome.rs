//! Command outcomes and their conversion to protocol replies.

use protocol::Index;
use protocol::reply::{self, Answer, Detail, Effect, Reason, RefusedOperation, Status};

use super::UsersRefusal;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The key was created (put, update, compare-and-set).
    Created,
    /// The key's value was replaced (update, compare-and-set).
    Updated,
    /// The key was removed (remove).
    Removed,
    /// The key holds the sum (increment).
    Number {
        /// The key's new value.
        sum: i64,
        /// Whether the key was created.
        created: bool,
    },
    /// All operations of the batch were applied.
    BatchApplied,
    /// Refused: the key exists (put).
    Exists,
    /// Refused: there is no such key (remove).
    NotFound,
    /// Refused: the key has this revision instead of the expected one; 0 means that it does not exist (compare-and-set).
    Mismatch(Index),
    /// Refused: the value is not a number (increment).
    NotANumber,
    /// Refused: the sum does not fit in 64 bits (increment).
    Overflow,
    /// Refused: one operation of the batch was refused, so none was applied.
    BatchRefused {
        /// The position of the refused operation, from 0.
        position: u8,
        why: Refusal,
    },
    /// The transaction was executed.
    TransactionResult {
        /// Whether all conditions held, so that the first list of steps ran.
        held: bool,
    },
    /// Refused: one step of the transaction was refused, so none was applied.
    TransactionRefused {
        /// The position of the refused step, counted over both lists.
        position: u16,
        why: Refusal,
    },
    /// Refused: the user lacks a permission (C-61).
    Denied,
    /// Refused: the change to the user table is not allowed.
    UsersRefused(UsersRefusal),
    /// Refused: the history cannot be compacted to that revision.
    HistoryRefused(Refusal),
    /// The lease is open; its id is the revision.
    LeaseOpened {
        /// The lease's time to live, in milliseconds of log time.
        ttl_ms: u64,
    },
    /// Expired keys and leases were removed, up to the limit for one entry.
    Ended,
    /// The session is open; its id is the revision.
    SessionOpened,
    /// Nothing was written. The client may build the id of a single-write session from this revision (C-53).
    SessionOffered,
    SessionClosed,
    /// The session was renewed; nothing else changed.
    SessionKept,
    /// Not executed: the session table is full.
    SessionsFull,
    /// Not executed: the session no longer exists (C-24).
    SessionExpired,
    /// Not executed: the sequence number is too old for the session to still have its result.
    Forgotten,
    /// Not executed, and never will be: the request's outcome was queried before the request arrived (C-24).
    Never,
}

impl Outcome {
    /// Whether this outcome is specific to transactions.
    pub(super) fn is_of_transaction(&self) -> bool {
        matches!(self, Self::TransactionResult { .. } | Self::TransactionRefused { .. })
    }
}

/// The reason why an operation was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    Exists,
    NotFound,
    Mismatch(Index),
    NotANumber,
    Overflow,
    /// The lease that should own the key no longer exists, or the id is not a lease.
    OwnerEnded,
    /// The lease already owns the maximum number of keys.
    OwnsTooMany,
    /// The results would exceed the maximum reply size.
    ResultsTooLarge,
    /// The revision is no longer in the history.
    Compacted,
    /// The revision has not been reached.
    FutureRevision,
    HistoryOff,
}

impl Refusal {
    /// The status and reason of a refusal that no single operation can have.
    pub fn status(self) -> Option<(Status, Reason)> {
        Some(match self {
            Self::OwnerEnded => (Status::ConditionFailed, Reason::OwnerEnded),
            Self::OwnsTooMany => (Status::ConditionFailed, Reason::OwnsTooMany),
            Self::ResultsTooLarge => (Status::TooLarge, Reason::ResultsTooLarge),
            Self::Compacted => (Status::ViewExpired, Reason::Compacted),
            Self::FutureRevision => (Status::BadRequest, Reason::FutureRevision),
            Self::HistoryOff => (Status::ViewExpired, Reason::HistoryOff),
            Self::Exists | Self::NotFound | Self::Mismatch(_) | Self::NotANumber | Self::Overflow => return None,
        })
    }
}

/// The result of a command. Retries get the result of the first execution (C-24).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Executed {
    pub outcome: Outcome,
    /// The revision of the entry that executed the command.
    pub revision: Index,
}

/// The answer to a query for the outcome of an earlier request (C-24).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fate {
    /// The request was executed.
    Executed(Executed),
    /// The request was not executed and never will be.
    Never,
    /// The result is no longer stored, or the sequence number is too far ahead to be marked as never executed.
    Forgotten,
    /// There is no such session.
    SessionExpired,
}

/// The state machine's reply to an entry's command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reply {
    Executed(Executed),
    /// The answer to an outcome query.
    Fate(Fate),
}

impl From<Refusal> for Outcome {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Exists => Self::Exists,
            Refusal::NotFound => Self::NotFound,
            Refusal::Mismatch(revision) => Self::Mismatch(revision),
            Refusal::NotANumber => Self::NotANumber,
            Refusal::Overflow => Self::Overflow,
            _ => unreachable!("no single operation is refused like this"),
        }
    }
}

impl From<Fate> for reply::Fate {
    fn from(fate: Fate) -> Self {
        match fate {
            Fate::Executed(executed) => Self::Executed(executed.answer()),
            Fate::Never => Self::Never,
            Fate::Forgotten => Self::Forgotten,
            Fate::SessionExpired => Self::SessionExpired,
        }
    }
}

impl Executed {
    /// Converts the result to a protocol answer.
    pub fn answer(&self) -> Answer {
        let answer = |status, reason, effect| {
            let revision = if status == Status::NotExecuted { Index(0) } else { self.revision };
            Answer { status, reason, effect, revision, detail: Detail::Nothing }
        };
        let applied = |status| answer(status, Reason::None, Effect::Applied);
        let refused = |status| answer(status, Reason::None, Effect::None);
        let failed = |reason| answer(Status::ConditionFailed, reason, Effect::None);
        let not_executed = |reason| answer(Status::NotExecuted, reason, Effect::None);
        match self.outcome {
            Outcome::Created | Outcome::SessionOpened | Outcome::LeaseOpened { .. } => applied(Status::Created),
            Outcome::Updated | Outcome::Removed | Outcome::BatchApplied => applied(Status::Ok),
            Outcome::SessionClosed | Outcome::SessionKept | Outcome::Ended => applied(Status::Ok),
            Outcome::SessionOffered => answer(Status::Ok, Reason::None, Effect::None),
            Outcome::TransactionResult { held } => Answer { detail: Detail::Held(held), ..applied(Status::Ok) },
            Outcome::TransactionRefused { position, why } => self.refused_step(position, why),
            Outcome::Number { sum, created } => {
                let status = if created { Status::Created } else { Status::Ok };
                Answer { detail: Detail::Number(sum), ..applied(status) }
            }
            Outcome::Exists => refused(Status::Exists),
            Outcome::NotFound => refused(Status::NotFound),
            Outcome::Mismatch(revision) => {
                let detail = Detail::Refused(RefusedOperation { position: 0, revision });
                Answer { detail, ..failed(Reason::RevisionMismatch) }
            }
            Outcome::NotANumber => failed(Reason::NotANumber),
            Outcome::Overflow => failed(Reason::Overflow),
            Outcome::BatchRefused { position, why } => self.refused_step(position.into(), why),
            Outcome::Denied => answer(Status::BadRequest, Reason::Denied, Effect::None),
            Outcome::UsersRefused(why) => failed(match why {
                UsersRefusal::LastAdministrator => Reason::LastAdministrator,
                UsersRefusal::TooMany => Reason::TooManyUsers,
                UsersRefusal::NotGranted => Reason::NotGranted,
                UsersRefusal::BuiltIn => Reason::BuiltIn,
                UsersRefusal::NoRole => Reason::NoRole,
                UsersRefusal::RoleNotGranted => Reason::RoleNotGranted,
                UsersRefusal::PermissionNotGranted => Reason::PermissionNotGranted,
                UsersRefusal::NoRootUser => Reason::NoRootUser,
                UsersRefusal::NoRootRole => Reason::NoRootRole,
                UsersRefusal::RootNeeded => Reason::RootNeeded,
            }),
            Outcome::HistoryRefused(why) => {
                let (status, reason) = why.status().expect("it is about a revision");
                answer(status, reason, Effect::None)
            }
            Outcome::SessionsFull => not_executed(Reason::Overload),
            Outcome::SessionExpired => not_executed(Reason::SessionExpired),
            Outcome::Forgotten => not_executed(Reason::Forgotten),
            Outcome::Never => not_executed(Reason::Never),
        }
    }

    /// The answer for a batch or transaction that was not applied because the step at `position` was refused.
    fn refused_step(&self, position: u16, why: Refusal) -> Answer {
        let revision = if let Refusal::Mismatch(revision) = why { revision } else { Index(0) };
        let detail = Detail::Refused(RefusedOperation { position: position.into(), revision });
        let Some((status, reason)) = why.status() else {
            return Answer { detail, ..Executed { outcome: why.into(), ..*self }.answer() };
        };
        Answer { status, reason, effect: Effect::None, revision: self.revision, detail }
    }
}
