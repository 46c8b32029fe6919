//! Expiry of keys and leases. The leader appends an entry to remove them when they are due (C-50). While any expiry is
//! pending, it also logs the time periodically (C-51).

use base::time::{Span, Time};
use kv::Store;
use kv::sessions::LeaseTimes;
use protocol::command::Command;
use protocol::configuration::RECORDED_LEVEL;
use protocol::{EntryId, EntryKind, Index, LogTime, Sequence};
use raft::{Proposal, Raft};

use super::{Appender, LogRules};
use crate::limits;

/// The number of leases that [`allowed_silence_ms`] examines. With more, their renewals log the time often anyway.
const LEASES_EXAMINED_MAX: usize = 256;

/// The leader's schedule for entries that remove expired keys and leases.
#[derive(Clone, Copy, Debug)]
pub struct ExpirySchedule {
    /// The last two such entries, newest first. Each is pending until it is applied or replaced by another leader's
    /// entry.
    last: [Option<EntryId>; 2],
    /// The time of the next check.
    next: Time,
    /// The last result of [`allowed_silence_ms`], with the applied index that it is for.
    silence_ms: Option<(Index, u64)>,
}

impl Default for ExpirySchedule {
    fn default() -> Self {
        Self { last: [None; 2], next: Time::NEVER, silence_ms: None }
    }
}

impl ExpirySchedule {
    pub(super) fn note_appended(&mut self, id: EntryId) {
        self.last = [Some(id), self.last[0]];
    }

    /// How long the log may stay without an entry after the one at `last`. The result can grow after the first second,
    /// because the leases are examined only then, which a busy leader never gets to.
    fn silence_ms(&mut self, store: &Store, last: LogTime, log_time: LogTime) -> u64 {
        let least = *limits::LOG_TIME_SILENCE_MS.start();
        if log_time.0 < last.0.saturating_add(least) {
            return least;
        }
        self.silence_ms.take_if(|(applied, _)| *applied != store.applied());
        self.silence_ms.get_or_insert_with(|| (store.applied(), allowed_silence_ms(store, last))).1
    }
}

impl Appender<'_> {
    /// Leader only: if due, appends an entry that logs the time and removes any expired keys and leases. Returns
    /// whether it appended one.
    pub fn remove_expired_if_due(&mut self, now: Time) -> bool {
        self.rules.expiry.next = Time::NEVER;
        if self.rules.is_read_only {
            return false;
        }
        // A new leader resumes log time at the last entry, which would revive the tokens that have expired since
        // (C-92).
        let of_tokens = Some(self.store.users().tokens_expiry()).filter(|expiry| *expiry > self.raft.last_log_time());
        let Some(end) = self.store.next_expiry().into_iter().chain(of_tokens).min() else { return false };
        let Some(log_time) = self.raft.log_time(now) else { return false };
        let may_append = match self.rules.expiry.last.map(|id| id.filter(|id| self.is_in_flight(*id))) {
            [None, _] => true,
            // A second entry, one sync later, lets the leader apply one entry while its followers apply the other.
            [Some(id), None] => id.index <= self.raft.durable_index() && self.store.has_expiry_backlog(log_time),
            [Some(_), Some(_)] => false,
        };
        if !may_append {
            return false;
        }
        // Wait briefly, so that one entry removes keys that expire close together.
        let removal = LogTime(end.0.saturating_add(limits::KEYS_EXPIRED_WAIT_MS));
        let last = self.raft.last_log_time();
        let silence = self.rules.expiry.silence_ms(self.store, last, log_time);
        let due = Some(LogTime(last.0.saturating_add(silence))).filter(|time| *time < end).unwrap_or(removal);
        let is_time_wanted = self.rules.clock.is_due(now, self.raft.term(), log_time) || self.rules.is_sample_due(now);
        if log_time < due && !is_time_wanted {
            self.rules.expiry.next = now + Span::millis(due.0 - log_time.0);
            return false;
        }
        let is_appended = self.append_time_entry(now);
        if !is_appended {
            self.rules.expiry.next = now + Span::millis(limits::KEYS_EXPIRED_WAIT_MS);
        }
        is_appended
    }

    /// Leader only: appends an entry that logs the time and removes expired keys and leases. Returns false if that is
    /// not possible now.
    pub fn append_time_entry(&mut self, now: Time) -> bool {
        !self.has_open_outage(now) && self.append_time_entry_at_once(now)
    }

    /// Like [`Appender::append_time_entry`], but ends an outage without counting it.
    pub(super) fn append_time_entry_at_once(&mut self, now: Time) -> bool {
        let command = Command::RemoveEnded;
        if !self.ensure_base_level(now) {
            return false;
        }
        let mut body = Vec::with_capacity(command.encoded_len());
        command.encode(&mut body);
        let Some(log_time) = self.raft.log_time(now) else { return false };
        let unix_ms = self.rules.clock.unix_ms(now, self.raft.term(), log_time);
        let proposal = Proposal { sequence: Sequence(unix_ms), ..Proposal::own(EntryKind::Command, body) };
        let Ok(id) = self.raft.propose(now, proposal) else { return false };
        self.rules.clock.note_appended(id.term, log_time, unix_ms);
        self.rules.expiry.note_appended(id);
        true
    }

    /// Leader only: whether an entry with the time or the downtime has yet to be applied.
    pub(super) fn has_time_entry_in_flight(&self) -> bool {
        self.rules.expiry.last[0].is_some_and(|id| self.is_in_flight(id))
    }

    fn is_in_flight(&self, id: EntryId) -> bool {
        id.term == self.raft.term() && id.index > self.store.applied()
    }
}

/// A crash of the leader extends all TTLs by the time since its `last` entry, and may do so by a tenth (C-51). That is
/// of no concern to a lease that gets its whole TTL from the election anyway (C-87).
fn allowed_silence_ms(store: &Store, last: LogTime) -> u64 {
    let do_elections_extend = store.level() >= RECORDED_LEVEL;
    let is_restored = |lease: &LeaseTimes| {
        // An election that finds the TTL untouched does not use up the one extension, so some of it must be logged.
        let has_aged = lease.expiry.0 < last.0.saturating_add(lease.ttl_ms);
        do_elections_extend && lease.extension_ms == lease.ttl_ms && has_aged
    };
    let mut leases = store.sessions().leases_by_expiry();
    let examined = leases.by_ref().take(LEASES_EXAMINED_MAX);
    let concerned = examined.filter(|lease| !is_restored(lease));
    let shortest_ttl_ms = concerned.map(|lease| lease.ttl_ms).min();
    // The TTLs of the other leases and of the keys are at least as long as the time that they have left.
    let expiries = leases.next().map(|lease| lease.expiry).into_iter().chain(store.next_deadline());
    let ttls_ms = expiries.map(|expiry| expiry.0.saturating_sub(last.0)).chain(shortest_ttl_ms);
    let (least, most) = limits::LOG_TIME_SILENCE_MS.into_inner();
    ttls_ms.min().map_or(most, |ttl_ms| (ttl_ms / 10).clamp(least, most))
}

impl LogRules {
    pub fn next_deadline(&self) -> Time {
        self.expiry.next.min(self.end_of_survey()).min(self.upgrade.next)
    }

    /// Leader: whether the last entry that logs the time has yet to reach this node's disk.
    pub fn is_logging_time(&self, raft: &Raft) -> bool {
        self.expiry.last[0].is_some_and(|id| raft.is_leader() && id.index > raft.durable_index())
    }

    pub fn assert_invariants(&self, raft: &Raft) {
        let own = self.expiry.last[0].filter(|id| raft.is_leader() && id.term == raft.term());
        assert!(own.is_none_or(|id| id.index <= raft.last().index), "a leader keeps its entry with the time");
    }
}
