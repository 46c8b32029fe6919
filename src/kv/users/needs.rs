//! The permission that each command needs (C-61). Every replica checks it when applying the entry.

use protocol::accesses::Access;
use protocol::command::Command;
use protocol::roles::ROLES_LEVEL;
use protocol::transaction::Ttl;
use protocol::users::Rights;
use protocol::{FEATURE_LEVEL, Sequence, UserId};

use super::Users;
use crate::sessions::Sessions;

impl Users {
    /// Whether the user may execute all of the command in a state of this feature level. A command that is not listed
    /// needs an administrator.
    pub(crate) fn permit(&self, user: UserId, command: &Command<'_>, sessions: &Sessions, level: u32) -> bool {
        match command {
            Command::Put { .. }
            | Command::Update { .. }
            | Command::Remove { .. }
            | Command::CompareAndSet { .. }
            | Command::Increment { .. }
            | Command::Batch(_)
            | Command::Transaction(_)
            | Command::Program(_) => {
                command.accesses().all(|access| self.permit_access(user, &access, sessions, level))
            }
            // Read-only transactions also use sessions.
            Command::OpenSession | Command::OfferSession => self.may_somewhere(user, Rights::ALL),
            Command::OpenLease { .. } | Command::OpenNamedLease { .. } => self.may_somewhere(user, Rights::WRITE),
            Command::CloseLease { lease } => {
                self.may_somewhere(user, Rights::WRITE) && sessions.is_open_to(user, *lease, Sequence(0))
            }
            Command::QueryOutcome { session, sequence } => {
                let is_own = user != UserId::ANONYMOUS && sessions.owner(*session, *sequence) == Some(user);
                is_own || self.may_somewhere(user, Rights::WRITE) && sessions.is_open_to(user, *session, *sequence)
            }
            // The session in the header is checked for every command.
            Command::CloseSession | Command::KeepAlive => true,
            // The leader proposes these itself, and has already checked who may renew each lease.
            Command::RemoveEnded | Command::CountDowntime { .. } | Command::KeepLeases(_) => true,
            _ => self.is_admin(user),
        }
    }

    /// Whether the user may execute the command, apart from the rules about leases.
    pub fn may_execute(&self, user: UserId, command: &Command<'_>) -> bool {
        self.permit(user, command, &Sessions::default(), FEATURE_LEVEL)
    }

    fn permit_access(&self, user: UserId, access: &Access<'_>, sessions: &Sessions, level: u32) -> bool {
        let Access { key, to, kind, ttl, .. } = access;
        let may = |right| match to {
            None => self.may(user, right, key),
            Some(to) if level >= ROLES_LEVEL => self.may_range(user, right, key, to),
            Some(to) => self.may_range_by_prefix(user, right, key, to),
        };
        (!kind.reads() || may(Rights::READ))
            && (!kind.writes() || may(Rights::WRITE))
            && !matches!(*ttl, Ttl::With(lease) if !sessions.is_open_to(user, lease, Sequence(0)))
    }
}
