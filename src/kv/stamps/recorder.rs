//! The writer's side of the times and authors. An entry that continues a run costs two comparisons, and the runs of a
//! whole batch are handed to the readers under one lock.

use std::sync::{Mutex, MutexGuard, PoisonError};

use protocol::command::Command;
use protocol::timeline::{CLOCK_CORRECTION_LEVEL, RevisionAt, STAMPS_LEVEL};
use protocol::{Index, LogTime, Sequence, UserId};

use super::{Jump, LEADER, Run, SET_BACK_SECONDS_MIN, Stamps, reading};
use crate::limits::CLOCK_JUMP_SECONDS_MIN;
use crate::sessions::Origin;
use crate::{Store, digest};

/// The stamps that readers see. They include those of every published revision.
#[derive(Default)]
pub(crate) struct SharedStamps(Mutex<Stamps>);

#[derive(Default)]
pub(crate) struct Recorder {
    /// History is on, and the offset is known.
    is_on: bool,
    /// An entry of `author` with a log time before `until` continues the last run.
    until: LogTime,
    author: UserId,
    offset: Option<i64>,
    last: Option<Run>,
    /// The runs that readers do not have yet.
    pending: Vec<Run>,
    /// The sum of the hashes of all runs, including the pending ones.
    hash: u64,
    bytes: u64,
    last_jump: Option<Jump>,
    last_large_set_back: Option<Jump>,
}

impl SharedStamps {
    /// The raft thread may be waiting for the lock, so hold it for one lookup only.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Stamps> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Recorder {
    /// Whether this entry begins a new run if it has changed a key.
    #[inline]
    pub(crate) fn is_due(&self, origin: Origin) -> bool {
        self.is_on && (origin.log_time >= self.until || origin.user != self.author)
    }

    /// The memory of the stamps, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The stamps' part of the state digest, which is 0 below their feature level.
    pub(crate) fn digest(&self) -> u64 {
        self.offset.map_or(0, |offset| digest::hash([offset.cast_unsigned(), self.hash, 0, 0]))
    }

    /// Makes the next entry look at the clock, because the rules have changed.
    pub(crate) fn end_run(&mut self) {
        self.until = LogTime(0);
    }

    /// The leader's wall clock at a log time, in seconds since 1970.
    fn clock(&self, log_time: LogTime) -> u32 {
        let offset = self.offset.expect("the recorder is on");
        u32::try_from(log_time.0.saturating_add_signed(offset) / 1_000).unwrap_or(u32::MAX)
    }

    fn reading(&self) -> Option<u32> {
        self.last.map(|last| reading(last, self.last_jump))
    }

    fn record(&mut self, revision: Index, log_time: LogTime, author: UserId) {
        let offset = self.offset.expect("the recorder is on");
        let clock = self.clock(log_time);
        let last = self.last.filter(|last| self.last_jump.is_none_or(|jump| jump.revision <= last.revision));
        let (time, lag) = match last {
            Some(last) if clock <= last.time => (last.time, last.lag.max(last.time - clock)),
            _ => (clock, 0),
        };
        let run = Run { revision, time, lag, author };
        if last.is_none_or(|last| Run { revision, ..last } != run) {
            self.pending.push(run);
            self.hash = self.hash.wrapping_add(run.hash());
            self.last = Some(run);
        }
        self.until = LogTime(((u64::from(time) + 1) * 1_000).saturating_add_signed(offset.saturating_neg()));
        self.author = author;
    }
}

impl Store {
    /// Whether the history is waiting for a leader to log the time.
    pub fn lacks_time(&self) -> bool {
        !self.stamps.is_on && self.level >= STAMPS_LEVEL && self.history_bounds().is_some()
    }

    /// The leader's wall clock minus log time in milliseconds, as the applied entries have last logged it.
    pub fn clock_offset(&self) -> Option<i64> {
        self.stamps.offset
    }

    /// The clock's offset for a backup of this state. It includes an outage that was counted after the last entry with the
    /// time, or else a restore would count that outage again (C-366).
    pub fn backup_clock_offset(&self) -> Option<i64> {
        self.stamps.offset.map(|offset| offset.saturating_add_unsigned(self.undated_downtime_ms))
    }

    /// The last time that the history has recorded, in seconds since 1970.
    pub fn last_time(&self) -> Option<u64> {
        self.stamps.reading().map(u64::from)
    }

    /// The time that the history's clock shows at a log time, in seconds since 1970.
    pub fn time_at(&self, log_time: LogTime) -> Option<u64> {
        self.stamps.reading().map(|reading| reading.max(self.stamps.clock(log_time)).into())
    }

    /// The last large set-back of a leader's clock, for as long as the history has the times that it has left wrong.
    pub fn last_clock_jump(&self) -> Option<Jump> {
        self.stamps.last_large_set_back
    }

    /// Looks up the last published revision whose time is at most `time`.
    pub fn revision_at(&self, time: u64) -> RevisionAt {
        self.list.stamps().lock().revision_at(time, self.applied(), None)
    }

    /// Captures the times and authors up to the published revision, for a snapshot.
    pub fn capture_stamps(&self) -> Stamps {
        assert!(self.stamps.pending.is_empty(), "all executed entries are published");
        self.list.stamps().lock().clone()
    }

    /// Records the time and the author of the entry that has just been executed. An entry that has changed no key needs
    /// none, except for the first, which marks the time from which on the history is dated.
    #[inline(never)]
    pub(crate) fn stamp(&mut self, revision: Index, origin: Origin, command: &Command<'_>) {
        // The clock may have been set back before the level was raised.
        self.note_jump(revision, self.time_at(origin.log_time), origin.log_time);
        if self.stamps.last.is_none() || self.list.log().last_revision() == Some(revision) {
            let author = if matches!(command, Command::RemoveEnded) { LEADER } else { origin.user };
            self.stamps.record(revision, origin.log_time, author);
        }
    }

    /// Adopts the leader's wall clock from an entry that logs the time.
    pub(crate) fn set_clock(&mut self, revision: Index, Origin { sequence: unix_ms, log_time, .. }: Origin) {
        if self.level < STAMPS_LEVEL || unix_ms == Sequence(0) {
            return;
        }
        // The entry's header cannot tell its author from a client that has not logged in.
        self.stamps.end_run();
        self.undated_downtime_ms = 0;
        let offset = Some(unix_ms.0.wrapping_sub(log_time.0).cast_signed());
        if offset != self.stamps.offset {
            let before = self.time_at(log_time);
            self.list.stamps().lock().offset = offset;
            self.stamps.offset = offset;
            self.stamps.is_on = self.history_bounds().is_some();
            self.note_jump(revision, before, log_time);
        }
    }

    /// Begins a new period if the clock is far enough from the time `before`, which it has had until this entry.
    fn note_jump(&mut self, revision: Index, before: Option<u64>, log_time: LogTime) {
        let Some(from) = before.filter(|_| self.level >= CLOCK_CORRECTION_LEVEL) else { return };
        let jump = Jump { revision, from: from.try_into().unwrap_or(u32::MAX), to: self.stamps.clock(log_time) };
        let is_set_back = jump.set_back() >= SET_BACK_SECONDS_MIN.into();
        if is_set_back || -jump.set_back() >= CLOCK_JUMP_SECONDS_MIN.into() {
            self.share_stamps();
            self.list.stamps().lock().push_jump(jump);
            self.reload_stamps();
        }
    }

    /// Hands the new runs to the readers. Call this before their revisions are published, and before users change.
    #[inline]
    pub(crate) fn share_stamps(&mut self) {
        if self.stamps.pending.is_empty() {
            return;
        }
        let first = self.history_bounds().unwrap_or_default().first();
        let mut shared = self.list.stamps().lock();
        for run in self.stamps.pending.drain(..) {
            shared.push(run, if run.author == LEADER { "" } else { self.users.name_of(run.author) });
        }
        self.stamps.bytes = shared.bytes();
        self.stamps.last_large_set_back = shared.last_large_set_back(first);
    }

    /// Drops the runs that have left the history. Call this whenever its bounds have changed.
    pub(crate) fn trim_stamps(&mut self) {
        self.share_stamps();
        let bounds = self.history_bounds();
        let mut shared = self.list.stamps().lock();
        match bounds {
            Some(bounds) => shared.trim(bounds.first()),
            None => *shared = Stamps { offset: shared.offset, ..Stamps::default() },
        }
        drop(shared);
        self.reload_stamps();
    }

    /// Derives the writer's state from the shared stamps, which must have all runs.
    fn reload_stamps(&mut self) {
        let bounds = self.history_bounds();
        let shared = self.list.stamps().lock();
        self.stamps = Recorder {
            is_on: bounds.is_some() && shared.offset.is_some(),
            offset: shared.offset,
            last: shared.last(),
            hash: shared.hash,
            bytes: shared.bytes(),
            last_jump: shared.jumps.back().copied(),
            last_large_set_back: shared.last_large_set_back(bounds.unwrap_or_default().first()),
            ..Recorder::default()
        };
    }

    /// Replaces all times and authors, as with those of a snapshot.
    pub(crate) fn replace_stamps(&mut self, stamps: Stamps) {
        self.stamps.pending.clear();
        *self.list.stamps().lock() = stamps;
        self.trim_stamps();
    }
}
