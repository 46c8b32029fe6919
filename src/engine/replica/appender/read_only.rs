//! The entries that a read-only leader still appends, and the one that seals that mode (C-314).

use base::time::Time;
use protocol::command::Command;
use protocol::history::HistoryAction;
use protocol::users::{UserAction, UserChange};
use protocol::{EntryId, EntryKind};
use raft::Proposal;

use super::Appender;

impl Appender<'_> {
    /// Whether the write cannot change a key, a lease or a user. The leader must have applied the earlier terms.
    #[cold]
    pub fn passes_read_only(&self, proposal: &Proposal) -> bool {
        let Ok(command) = Command::decode(&proposal.body) else { return false };
        match command {
            Command::OpenSession | Command::OfferSession | Command::KeepAlive | Command::QueryOutcome { .. } => true,
            // A lease that is not applied yet is not known to any client.
            Command::CloseSession => self.store.sessions().lease_times(proposal.session).is_none(),
            Command::KeepLeases(_) | Command::History(HistoryAction::Compact(_) | HistoryAction::Trim(_)) => true,
            Command::ChangeUsers(UserChange { action, .. }) => {
                matches!(action, UserAction::AddToken(_) | UserAction::AddTokenWithTtl(..))
            }
            Command::Transaction(_) | Command::Program(_) | Command::DatedProgram(_) => {
                command.accesses().all(|access| !access.kind.writes())
            }
            _ => false,
        }
    }

    /// Read-only leader only: appends an entry behind all writes. It removes what has expired before that mode began.
    pub fn seal(&mut self, now: Time) -> Option<EntryId> {
        if self.has_overdue(now) {
            return self.append_time_entry(now).then(|| self.raft.last());
        }
        // Every feature level has this command, and the session expires.
        let mut body = Vec::new();
        Command::OpenSession.encode(&mut body);
        self.raft.propose(now, Proposal::own(EntryKind::Command, body)).ok()
    }

    /// Leader only: whether the next entry that logs the time would remove a key or a lease.
    pub fn has_overdue(&self, now: Time) -> bool {
        self.store.next_expiry().zip(self.raft.log_time(now)).is_some_and(|(expiry, log_time)| expiry <= log_time)
    }
}
