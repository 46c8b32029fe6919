//! What became of commands, and how a reply says it.

use protocol::reply::{self, Answer, Detail, Effect, Reason, RefusedOperation, Status};
use protocol::Index;

use super::UsersRefusal;

/// What became of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The key is new (put, update, compare-and-set).
    Created,
    /// The key's value was replaced (update, compare-and-set).
    Updated,
    /// The key is gone (remove).
    Removed,
    /// The key holds the sum (increment).
    Number {
        /// What it is now.
        sum: i64,
        /// The key is new.
        created: bool,
    },
    /// All operations of the batch were applied.
    BatchApplied,
    /// Refused: the key exists (put).
    Exists,
    /// Refused: there is no such key (remove).
    NotFound,
    /// Refused: the key is at this revision and not at the expected one; 0 = it does not exist (compare-and-set).
    Mismatch(Index),
    /// Refused: the value is not a number (increment).
    NotANumber,
    /// Refused: the sum does not fit 64 bits (increment).
    Overflow,
    /// Refused: this operation of the batch would be, so none was applied.
    BatchRefused {
        /// Its position, from 0.
        position: u8,
        /// Why.
        why: Refusal,
    },
    /// The steps of a transaction were done.
    TransactionResult {
        /// All conditions held, so it was the first list.
        held: bool,
    },
    /// Refused: this step of the transaction would be, so none was done.
    TransactionRefused {
        /// Its position, counted over both lists.
        position: u16,
        /// Why.
        why: Refusal,
    },
    /// Refused: the user lacks a permission (C-61).
    Denied,
    /// Refused: a change of users.
    UsersRefused(UsersRefusal),
    /// The lease is open; its id is the revision.
    LeaseOpened {
        /// How long it lasts without being used, in milliseconds of log time.
        ttl_ms: u64,
    },
    /// What has come to its end was removed, as much as one entry may.
    Ended,
    /// The session is open; its id is the revision.
    SessionOpened,
    /// Nothing was written: a single write may name this revision in its session id (C-53).
    SessionOffered,
    /// The session is closed.
    SessionClosed,
    /// The session was used, and nothing else was done.
    SessionKept,
    /// Not executed: there are as many sessions as there may be.
    SessionsFull,
    /// Not executed: there is no such session any more (C-24).
    SessionExpired,
    /// Not executed: the session keeps no result of a sequence so far behind.
    Forgotten,
    /// Not executed, and never will be: its outcome was asked for before it came (C-24).
    Never,
}

impl Outcome {
    /// Whether only transactions end like this.
    pub(super) fn is_of_transaction(&self) -> bool {
        matches!(self, Self::TransactionResult { .. } | Self::TransactionRefused { .. })
    }
}

/// Why an operation changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// See [`Outcome::Exists`].
    Exists,
    /// See [`Outcome::NotFound`].
    NotFound,
    /// See [`Outcome::Mismatch`].
    Mismatch(Index),
    /// See [`Outcome::NotANumber`].
    NotANumber,
    /// See [`Outcome::Overflow`].
    Overflow,
    /// The session that is to own the key has ended, or is no lease.
    OwnerEnded,
    /// The session owns as many keys as it may.
    OwnsTooMany,
    /// The results would be larger than a reply may be.
    ResultsTooLarge,
}

/// A command's result: the first one, however often it comes (C-24).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Executed {
    /// What became of it.
    pub outcome: Outcome,
    /// The entry that executed it.
    pub revision: Index,
}

/// What became of a request that somebody asks about (C-24).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fate {
    /// It was executed.
    Executed(Executed),
    /// It never was and never will be.
    Never,
    /// Its result is not kept, or it is too far ahead to be marked.
    Forgotten,
    /// There is no such session.
    SessionExpired,
}

/// What an entry's command is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reply {
    /// Its result.
    Executed(Executed),
    /// What it asked for.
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
            Refusal::OwnerEnded | Refusal::OwnsTooMany | Refusal::ResultsTooLarge => {
                unreachable!("only steps of transactions are refused like this")
            }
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
    /// The result in the protocol's words.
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
            }),
            Outcome::SessionsFull => not_executed(Reason::Overload),
            Outcome::SessionExpired => not_executed(Reason::SessionExpired),
            Outcome::Forgotten => not_executed(Reason::Forgotten),
            Outcome::Never => not_executed(Reason::Never),
        }
    }

    /// One of several operations was refused, and none was applied.
    fn refused_step(&self, position: u16, why: Refusal) -> Answer {
        let revision = if let Refusal::Mismatch(revision) = why { revision } else { Index(0) };
        let detail = Detail::Refused(RefusedOperation { position: position.into(), revision });
        let (status, reason) = match why {
            Refusal::OwnerEnded => (Status::ConditionFailed, Reason::OwnerEnded),
            Refusal::OwnsTooMany => (Status::ConditionFailed, Reason::OwnsTooMany),
            Refusal::ResultsTooLarge => (Status::TooLarge, Reason::ResultsTooLarge),
            why => return Answer { detail, ..Executed { outcome: why.into(), ..*self }.answer() },
        };
        Answer { status, reason, effect: Effect::None, revision: self.revision, detail }
    }
}
