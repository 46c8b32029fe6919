//! Expiry of keys and leases. The leader appends an entry to remove them when they are due (C-50). While any expiry is pending, it also
//! logs the time periodically (C-51).

use base::time::{Span, Time};
use protocol::command::Command;
use protocol::{EntryId, EntryKind, LogTime, Sequence};
use raft::{Proposal, Raft};

use super::feature_level::Raised;
use super::{Phase, Replica};
use crate::limits;

/// The leader's schedule for entries that remove expired keys and leases.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExpirySchedule {
    /// The last two such entries, newest first. Each is pending until it is applied or replaced by another leader's entry.
    last: [Option<EntryId>; 2],
    /// The time of the next check.
    pub(super) next: Time,
}

impl Default for ExpirySchedule {
    fn default() -> Self {
        Self { last: [None; 2], next: Time::NEVER }
    }
}

impl Replica {
    /// Leader only: if due, appends an entry that logs the time and removes any expired keys and leases. Returns whether it appended one.
    pub(super) fn remove_expired_if_due(&mut self, now: Time) -> bool {
        self.expiry.next = Time::NEVER;
        let (Phase::Member(raft), Some(end)) = (&self.phase, self.store.next_expiry()) else { return false };
        let Some(log_time) = raft.log_time(now) else { return false };
        let is_in_flight = |id: &EntryId| id.term == raft.term() && id.index > self.store.applied();
        let may_append = match self.expiry.last.map(|id| id.filter(is_in_flight)) {
            [None, _] => true,
            // A second entry, one sync later, lets the leader apply one entry while its followers apply the other.
            [Some(id), None] => id.index <= raft.durable_index() && self.store.has_expiry_backlog(log_time),
            [Some(_), Some(_)] => false,
        };
        if !may_append {
            return false;
        }
        // Wait briefly, so that one entry removes keys that expire close together.
        let removal = LogTime(end.0.saturating_add(limits::KEYS_EXPIRED_WAIT_MS));
        let last = raft.last_log_time().0;
        let (least, most) = limits::LOG_TIME_SILENCE_MS.into_inner();
        let silence = (end.0.saturating_sub(last) / 10).clamp(least, most);
        let due = Some(LogTime(last.saturating_add(silence))).filter(|time| *time < end).unwrap_or(removal);
        if log_time < due && !self.clock.is_due(now, raft.term(), log_time) {
            self.expiry.next = now + Span::millis(due.0 - log_time.0);
            return false;
        }
        let is_appended = self.append_time_entry(now);
        if !is_appended {
            self.expiry.next = now + Span::millis(limits::KEYS_EXPIRED_WAIT_MS);
        }
        is_appended
    }

    /// Leader: whether the last entry that logs the time has yet to reach this node's disk.
    pub(super) fn is_logging_time(&self) -> bool {
        let is_pending = |(raft, id): (&Raft, EntryId)| raft.is_leader() && id.index > raft.durable_index();
        self.raft().zip(self.expiry.last[0]).is_some_and(is_pending)
    }

    /// Leader only: appends an entry that logs the time and removes expired keys and leases. Returns false if that is not possible now.
    pub(super) fn append_time_entry(&mut self, now: Time) -> bool {
        let command = Command::RemoveEnded;
        let level = command.level().max(self.level_for_time(now));
        if !matches!(self.raise_level(now, level), Ok(Raised::Recorded)) {
            return false;
        }
        let mut body = Vec::with_capacity(command.encoded_len());
        command.encode(&mut body);
        let Phase::Member(raft) = &mut self.phase else { return false };
        let Some(log_time) = raft.log_time(now) else { return false };
        let unix_ms = self.clock.unix_ms(now, raft.term(), log_time);
        let proposal = Proposal { sequence: Sequence(unix_ms), ..Proposal::own(EntryKind::Command, body) };
        let Ok(id) = raft.propose(now, proposal) else { return false };
        self.clock.note_appended(id.term, log_time, unix_ms);
        self.expiry.last = [Some(id), self.expiry.last[0]];
        true
    }
}
