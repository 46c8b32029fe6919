//! The offset between log time and the wall clock, with which Unix times are converted both ways (C-72).
//!
//! Each entry that logs the time carries the offset. It is no part of the state: the log holds only relative times, so a node that lacks the
//! offset after a restart executes the same, and estimates what it reports until the leader logs the offset again.

use bytes::Bytes;
use protocol::command::Command;
use protocol::{Entry, EntryHeader, LogTime, Sequence, Term};

use super::waiting::Waiting;
use super::Replica;
use crate::limits::CLOCK_OFFSET_ERROR_MS_MAX;
use crate::raft::Proposal;
use crate::time::Time;

/// The wall clock, and the offsets that the log holds. An offset is the wall clock minus log time, in milliseconds.
#[derive(Debug, Default)]
pub(super) struct Clock {
    /// The last reading of the wall clock, and its moment.
    reading: (LogTime, Time),
    /// The offset of the newest applied entry that has one.
    pub(super) applied: Option<i64>,
    /// The newest offset that this node has appended as the leader of this term.
    appended: Option<(Term, i64)>,
    /// A member may have lost the offset.
    pub(super) is_wanted: bool,
}

impl Clock {
    pub(super) fn set(&mut self, now: Time, wall_clock: LogTime) {
        self.reading = (wall_clock, now);
    }

    /// Milliseconds since 1970.
    pub(super) fn wall(&self, now: Time) -> LogTime {
        LogTime(self.reading.0 .0.saturating_add(now.since(self.reading.1).as_millis()))
    }

    /// An entry that logs the time was applied.
    pub(super) fn note_applied(&mut self, header: &EntryHeader) {
        if header.sequence != Sequence(0) {
            self.applied = Some(header.sequence.0.wrapping_sub(header.log_time.0).cast_signed());
        }
    }

    /// Leader: an entry with this Unix time was appended.
    pub(super) fn note_appended(&mut self, term: Term, log_time: LogTime, unix_ms: u64) {
        (self.appended, self.is_wanted) = (Some((term, unix_ms.wrapping_sub(log_time.0).cast_signed())), false);
    }

    /// Leader: the Unix time that `log_time`, which is now, stands for.
    pub(super) fn unix_ms(&self, now: Time, term: Term, log_time: LogTime) -> u64 {
        self.by_logged_offset(now, term, log_time).unwrap_or(self.wall(now).0)
    }

    /// Leader: whether the log has an offset, and it is time to log another one.
    pub(super) fn is_due(&self, now: Time, term: Term, log_time: LogTime) -> bool {
        self.applied.is_some() && (self.is_wanted || self.by_logged_offset(now, term, log_time).is_none())
    }

    /// None: the log has no offset, or it is too far off.
    fn by_logged_offset(&self, now: Time, term: Term, log_time: LogTime) -> Option<u64> {
        let appended = self.appended.filter(|(then, _)| *then == term).map(|(_, offset)| offset);
        let unix_ms = log_time.0.wrapping_add_signed(appended.or(self.applied)?);
        (unix_ms.abs_diff(self.wall(now).0) < CLOCK_OFFSET_ERROR_MS_MAX).then_some(unix_ms)
    }
}

impl Replica {
    /// As [`Replica::propose`], for a [`Command::DatedProgram`]. A write that has to wait keeps its Unix times.
    #[cold]
    pub(super) fn propose_dated(&mut self, now: Time, write: Waiting) -> Option<Waiting> {
        let leading = self.raft().and_then(|raft| Some((raft.term(), raft.log_time(now)?)));
        if leading.is_some_and(|(term, log_time)| self.clock.by_logged_offset(now, term, log_time).is_none()) {
            self.tell_time(now);
        }
        let unix_ms = leading.map_or(0, |(term, log_time)| self.clock.unix_ms(now, term, log_time));
        let body = as_of(&write.proposal.body, unix_ms);
        let proposal = Proposal { body_checksum: Entry::checksum(&body), body, ..write.proposal.clone() };
        self.propose(now, Waiting { proposal, ..write }).map(|_| write)
    }
}

/// The encoded program that an encoded [`Command::DatedProgram`] is at `unix_ms`.
pub fn as_of(dated: &[u8], unix_ms: u64) -> Bytes {
    let Ok(Command::DatedProgram(program)) = Command::decode(dated) else {
        unreachable!("it was decoded when it arrived")
    };
    let mut body = Vec::with_capacity(dated.len());
    Command::Program(program.as_of(unix_ms).program().expect("it has as many instructions as before"))
        .encode(&mut body);
    body.into()
}
