//! Keys and leases come to their end by entries that the leader appends when it is time (C-50), and log time goes on in the log while
//! somebody waits for it (C-51).

use protocol::command::Command;
use protocol::{EntryId, EntryKind, LogTime};

use super::level::Raised;
use super::{Phase, Replica};
use crate::limits;
use crate::raft::Proposal;
use crate::time::{Span, Time};

/// Removals that the leader appends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ending {
    /// The last one. No other follows before it is applied, or another leader's entry is in its place.
    under_way: Option<EntryId>,
    /// When to look again.
    pub(super) next: Time,
}

impl Default for Ending {
    fn default() -> Self {
        Self { under_way: None, next: Time::NEVER }
    }
}

impl Replica {
    /// Leader: appends an entry that removes what has come to its end, or only says what time it is. True: it did.
    pub(super) fn remove_ended_if_due(&mut self, now: Time) -> bool {
        self.ending.next = Time::NEVER;
        let (Phase::Member(raft), Some(end)) = (&self.phase, self.store.next_end()) else { return false };
        let Some(log_time) = raft.log_time(now) else { return false };
        if self.ending.under_way.is_some_and(|id| id.term == raft.term() && id.index > self.store.applied()) {
            return false;
        }
        // A few that end together go together.
        let removal = LogTime(end.0.saturating_add(limits::KEYS_ENDED_WAIT_MS));
        let sign = LogTime(raft.last_log_time().0.saturating_add(limits::LOG_TIME_SILENCE_MS));
        let due = removal.min(sign);
        if log_time < due {
            self.ending.next = now + Span::millis(due.0 - log_time.0);
            return false;
        }
        let is_told = self.tell_time(now);
        if !is_told {
            self.ending.next = now + Span::millis(limits::KEYS_ENDED_WAIT_MS);
        }
        is_told
    }

    /// Leader: appends the entry. False: it cannot now.
    pub(super) fn tell_time(&mut self, now: Time) -> bool {
        let command = Command::RemoveEnded;
        if !matches!(self.raise_level(now, command.level()), Ok(Raised::IsThere)) {
            return false;
        }
        let mut body = Vec::with_capacity(command.encoded_len());
        command.encode(&mut body);
        let Phase::Member(raft) = &mut self.phase else { return false };
        self.ending.under_way = raft.propose(now, Proposal::own(EntryKind::Command, body)).ok();
        self.ending.under_way.is_some()
    }
}
