//! The offset between log time and the wall clock, used to convert to and from Unix times (C-72).
//!
//! Each entry that logs the time carries the offset. The state machine does not need the offset, because commands in
//! the log use relative times. A node that has lost it in a restart therefore executes entries identically, but reports
//! estimated times until it is logged again.
//!
//! From feature level 7, the state machine dates its revisions by the offset. The leader then makes sure that the
//! offset in the log is right before it appends a write (C-150).

use base::time::Time;
use bytes::Bytes;
use kv::limits::CLOCK_JUMP_SECONDS_MIN;
use protocol::command::Command;
use protocol::{Entry, EntryHeader, EntryId, LogTime, Sequence, Term};
use raft::Proposal;

use super::Appender;
use crate::limits::CLOCK_OFFSET_ERROR_MS_MAX;

/// The wall clock, and the offsets that the log holds. An offset is the wall clock minus log time, in milliseconds.
#[derive(Debug, Default)]
pub struct Clock {
    /// The last reading of the wall clock, and the monotonic time at which it was taken.
    reading: (LogTime, Time),
    /// The offset of the newest applied entry that has one.
    applied: Option<i64>,
    /// The id and the log time of that entry, until they are taken.
    logged: Option<(EntryId, LogTime)>,
    /// The newest offset that this node has appended as the leader of this term.
    appended: Option<(Term, i64)>,
    /// A member may have lost the offset, so the leader should log it again.
    is_wanted: bool,
    /// The term in which this node has logged an offset that the state machine adopts.
    adopted_in: Option<Term>,
    /// The time and term at which the offset was last found right. A batch needs only one check.
    checked: (Time, Term),
}

impl Clock {
    pub fn set(&mut self, now: Time, wall_clock: LogTime) {
        self.reading = (wall_clock, now);
        self.checked = Default::default();
    }

    /// Milliseconds since 1970.
    pub fn wall(&self, now: Time) -> LogTime {
        LogTime(self.reading.0.0.saturating_add(now.since(self.reading.1).as_millis()))
    }

    /// Records the offset of an applied entry that logs the time.
    pub fn note_applied(&mut self, header: &EntryHeader) {
        if header.sequence != Sequence(0) {
            self.applied = Some(header.sequence.0.wrapping_sub(header.log_time.0).cast_signed());
            self.logged = Some((header.id, header.log_time));
        }
    }

    /// Returns the last entry with the time that was applied since the previous call.
    #[inline]
    pub(super) fn take_logged(&mut self) -> Option<(EntryId, LogTime)> {
        self.logged.take()
    }

    /// Leader only: records that an entry with this Unix time was appended.
    pub fn note_appended(&mut self, term: Term, log_time: LogTime, unix_ms: u64) {
        self.appended = Some((term, unix_ms.wrapping_sub(log_time.0).cast_signed()));
        self.is_wanted = false;
    }

    /// Leader only: converts `log_time`, which must be the current log time, to Unix time.
    pub fn unix_ms(&self, now: Time, term: Term, log_time: LogTime) -> u64 {
        self.by_logged_offset(now, term, log_time).unwrap_or(self.wall(now).0)
    }

    /// Leader only: whether the offset should be logged again. Always false until a first offset has been applied.
    pub fn is_due(&self, now: Time, term: Term, log_time: LogTime) -> bool {
        self.applied.is_some() && (self.is_wanted || self.by_logged_offset(now, term, log_time).is_none())
    }

    /// Converts `log_time` with the logged offset. Returns `None` if there is no offset, or the result is too far from
    /// the wall clock.
    fn by_logged_offset(&self, now: Time, term: Term, log_time: LogTime) -> Option<u64> {
        let appended = self.appended.filter(|(then, _)| *then == term).map(|(_, offset)| offset);
        let unix_ms = log_time.0.wrapping_add_signed(appended.or(self.applied)?);
        (unix_ms.abs_diff(self.wall(now).0) < CLOCK_OFFSET_ERROR_MS_MAX).then_some(unix_ms)
    }

    /// The offset of the newest applied entry that has one.
    pub fn offset(&self) -> Option<i64> {
        self.applied
    }

    /// Has the leader log the offset again, because a member may have lost it.
    pub fn want_offset_logged(&mut self) {
        self.is_wanted = true;
    }
}

impl Appender<'_> {
    /// Logs the time, if this node leads and the next entry would otherwise get a wrong one. Returns false if that is
    /// needed but not possible now.
    #[inline]
    pub fn log_time_if_wrong(&mut self, now: Time) -> bool {
        let moment = (now, self.raft.term());
        moment == self.rules.clock.checked || self.check_time(moment)
    }

    #[inline(never)]
    fn check_time(&mut self, moment @ (now, term): (Time, Term)) -> bool {
        let Some(log_time) = self.raft.log_time(now) else { return true };
        // The log may end with an earlier leader's offset that is not applied yet, so each leader logs its own.
        let is_right = self.rules.clock.adopted_in == Some(term)
            && self.rules.clock.by_logged_offset(now, term, log_time).is_some()
            && !self.has_open_outage(now);
        if !is_right {
            if !self.append_time_entry(now) {
                return false;
            }
            self.rules.clock.adopted_in = Some(term);
        }
        self.rules.clock.checked = moment;
        true
    }

    /// Leader only: logs the time without waiting for a write, if the history has no time yet, or one that is far ahead
    /// of the clock. Returns whether it has appended an entry.
    pub fn date_history_if_due(&mut self, now: Time) -> bool {
        if !self.is_history_ahead(now) && !self.store.lacks_time() {
            return false;
        }
        if !self.raft.is_leader() {
            return false;
        }
        let last = self.raft.last();
        self.log_time_if_wrong(now);
        self.raft.last() != last
    }

    /// Converts the Unix times of a [`Command::DatedProgram`], after logging the offset by which it does so.
    #[cold]
    pub fn with_relative_times(&mut self, now: Time, dated: &Proposal) -> Proposal {
        let term = self.raft.term();
        let log_time = self.raft.log_time(now);
        if log_time.is_some_and(|log_time| self.rules.clock.by_logged_offset(now, term, log_time).is_none()) {
            self.append_time_entry(now);
        }
        let unix_ms = log_time.map_or(0, |log_time| self.rules.clock.unix_ms(now, term, log_time));
        let body = as_of(&dated.body, unix_ms);
        Proposal { body_checksum: Entry::checksum(&body), body, ..dated.clone() }
    }

    /// Whether this node leads, and its wall clock is far behind the clock of the history.
    fn is_history_ahead(&self, now: Time) -> bool {
        let time = self.raft.log_time(now).and_then(|log_time| self.store.time_at(log_time));
        time.is_some_and(|time| time >= self.rules.clock.wall(now).0 / 1_000 + u64::from(CLOCK_JUMP_SECONDS_MIN))
    }
}

/// Converts an encoded [`Command::DatedProgram`] to an encoded program whose times are relative to `unix_ms`.
pub fn as_of(dated: &[u8], unix_ms: u64) -> Bytes {
    let Ok(Command::DatedProgram(program)) = Command::decode(dated) else {
        unreachable!("it was decoded when it arrived")
    };
    let mut body = Vec::with_capacity(dated.len());
    Command::Program(program.as_of(unix_ms).program().expect("it has as many instructions as before"))
        .encode(&mut body);
    body.into()
}
