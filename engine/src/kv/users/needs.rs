//! The permission that each command needs (C-61). Every replica asks this when it applies the entry.

use protocol::command::{Command, Operation};
use protocol::transaction::{Action, Lasts, Step};
use protocol::users::Rights;
use protocol::{Sequence, UserId};

use super::Users;
use crate::kv::sessions::Sessions;

impl Users {
    /// Whether the user may execute all of the command. A command that is not listed needs an administrator.
    pub(in crate::kv) fn permit(&self, user: UserId, command: &Command<'_>, sessions: &Sessions) -> bool {
        match command {
            Command::Put { .. }
            | Command::Update { .. }
            | Command::Remove { .. }
            | Command::CompareAndSet { .. }
            | Command::Increment { .. }
            | Command::Batch(_) => command.operations().all(|operation| self.permit_operation(user, &operation)),
            Command::Transaction(transaction) => {
                transaction.conditions().all(|condition| self.may(user, Rights::READ, condition.key))
                    && transaction.steps().all(|step| self.permit_step(user, &step, sessions))
            }
            Command::Program(program) => program.keys().all(|(key, op)| {
                (!op.reads() || self.may(user, Rights::READ, key))
                    && (!op.writes() || self.may(user, Rights::WRITE, key))
            }),
            // A transaction that only reads is numbered too.
            Command::OpenSession | Command::OfferSession => self.may_somewhere(user, Rights::ALL),
            Command::OpenLease { .. } => self.may_somewhere(user, Rights::WRITE),
            Command::CloseLease { lease } => {
                self.may_somewhere(user, Rights::WRITE) && sessions.is_open_to(user, *lease, Sequence(0))
            }
            Command::QueryOutcome { session, sequence } => {
                let is_own = user != UserId::ANONYMOUS && sessions.owner(*session, *sequence) == Some(user);
                is_own || self.may_somewhere(user, Rights::WRITE) && sessions.is_open_to(user, *session, *sequence)
            }
            // The session in the header is checked for every command.
            Command::CloseSession | Command::KeepAlive => true,
            // The leader writes these itself, and has checked whose leases it keeps.
            Command::RemoveEnded | Command::KeepLeases(_) => true,
            _ => self.is_admin(user),
        }
    }

    fn permit_operation(&self, user: UserId, operation: &Operation<'_>) -> bool {
        // The sum gives the value away.
        let reads = if matches!(operation, Operation::Increment { .. }) { Rights::READ } else { Rights::NONE };
        self.may(user, Rights::WRITE.with(reads), operation.key())
    }

    fn permit_step(&self, user: UserId, step: &Step<'_>, sessions: &Sessions) -> bool {
        if matches!(step.lasts, Lasts::With(owner) if !sessions.is_open_to(user, owner, Sequence(0))) {
            return false;
        }
        match step.action {
            Action::Change(operation) => self.permit_operation(user, &operation),
            Action::Get { key } => self.may(user, Rights::READ, key),
            Action::Keep { key } => self.may(user, Rights::WRITE, key),
            _ => self.is_admin(user),
        }
    }
}
