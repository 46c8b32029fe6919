//! The times and authors of the history's revisions (C-150 to C-152).
//!
//! Consecutive revisions with the same second and the same author form a *run*, which is stored once. A busy client
//! therefore costs one run per second, and the worst case is one run of eight bytes per revision.
//!
//! ```text
//!  revision:  40    41    42    45    46    47
//!  run:       |14:05:00 app     |14:05:00 root  |14:05:01 app
//! ```
//!
//! Runs are kept in shared chunks, so a snapshot captures them without copying them.
//!
//! Times ascend until the leader's clock is set back. Such a *set-back* begins a new *period*, and a time is looked up
//! in the last period that begins at or before it. Below [`CLOCK_CORRECTION_LEVEL`] there is only one period, whose
//! times stand still while the clock lags.
//!
//! [`CLOCK_CORRECTION_LEVEL`]: protocol::timeline::CLOCK_CORRECTION_LEVEL

mod recorder;
#[cfg(all(test, not(loom)))]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use protocol::timeline::RevisionAt;
use protocol::{Index, LogTime, UserId};

use super::digest;
use crate::limits::CLOCK_JUMP_SECONDS_MIN;
pub(super) use recorder::{Recorder, SharedStamps};

/// The author of the entries by which a leader removes expired keys and leases. Users never reach this id.
pub const LEADER: UserId = UserId(u32::MAX - 1);
const CHUNK_RUNS_MAX: usize = 1024;
/// A clock that is this many seconds behind has been set back. Less can come from rounding at a change of leader.
const SET_BACK_SECONDS_MIN: u32 = 2;
/// A clock is taken to have shown every time up to this long after a run. A longer gap may be a jump.
const SHOWN_SECONDS_MAX: u64 = 3_600;

/// The time and the author of all changes from `revision` up to the next run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    pub revision: Index,
    /// Seconds since 1970. It is lower than that of the run before only after a [`SetBack`].
    pub time: u32,
    /// The most seconds by which the leader's clock has been behind `time` so far.
    pub lag: u32,
    pub author: UserId,
}

/// The leader's clock went back from one time to another, before `revision`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SetBack {
    pub revision: Index,
    pub from: u32,
    pub to: u32,
}

/// The runs of a history, and the clock from which they are derived.
#[derive(Clone, Debug, Default)]
pub struct Stamps {
    /// The leader's wall clock minus log time, in milliseconds.
    offset: Option<i64>,
    /// No chunk is empty.
    chunks: VecDeque<Arc<Chunk>>,
    /// The places at which the times of the runs decrease, in ascending order.
    set_backs: Vec<SetBack>,
    /// The names of the runs' authors. They are kept here, because a user may have been removed since.
    names: BTreeMap<UserId, Name>,
    runs: u64,
    /// The sum of the hashes of the runs.
    hash: u64,
}

/// Runs with the same lag, whose revisions and times are stored relative to the chunk's.
#[derive(Clone, Debug)]
struct Chunk {
    revision: Index,
    time: u32,
    lag: u32,
    runs: Vec<PackedRun>,
    hash: u64,
}

#[derive(Clone, Copy, Debug)]
struct PackedRun {
    revision: u16,
    time: u16,
    author: UserId,
}

#[derive(Clone, Debug)]
struct Name {
    text: Arc<str>,
    /// The revision of the author's last run.
    last: Index,
}

/// One record of a snapshot. The offset comes first, then the names, and then the runs in ascending order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StampRecord {
    Offset(i64),
    Name(UserId, Arc<str>),
    Run(Run),
}

/// An iterator over the records of [`Stamps`].
#[derive(Debug)]
pub struct StampRecords {
    rest: Stamps,
    /// The position of the next run in the first chunk.
    position: usize,
}

impl Run {
    /// The set-back for which the time of this run stands still, if any.
    fn lagging(self) -> Option<SetBack> {
        let set_back = SetBack { revision: self.revision, from: self.time, to: self.time - self.lag };
        (self.lag >= SET_BACK_SECONDS_MIN).then_some(set_back)
    }

    fn hash(self) -> u64 {
        digest::hash([self.revision.0, self.time.into(), self.lag.into(), self.author.0.into()])
    }
}

impl Stamps {
    /// The leader's wall clock minus log time in milliseconds, as of the last entry that has recorded it.
    pub fn offset(&self) -> Option<i64> {
        self.offset
    }

    pub fn first(&self) -> Option<Run> {
        self.chunks.front().and_then(|chunk| chunk.get(0))
    }

    pub fn last(&self) -> Option<Run> {
        self.chunks.back().and_then(|chunk| chunk.get(chunk.runs.len() - 1))
    }

    /// Returns the run that a change at `revision` belongs to, or `None` if the change is older than all runs.
    pub fn run_of(&self, revision: Index) -> Option<Run> {
        self.split(|run| run.revision <= revision).0
    }

    pub fn name_of(&self, author: UserId) -> Option<&str> {
        self.names.get(&author).map(|name| &*name.text)
    }

    /// The time of an entry with this log time, if no later entry has changed the offset.
    pub fn time_at(&self, log_time: LogTime) -> Option<u64> {
        let clock = log_time.0.saturating_add_signed(self.offset?) / 1_000;
        Some(clock.max(self.last()?.time.into()))
    }

    /// Looks up the last revision up to `last` whose time is at most `time`. That revision need not have changed a key.
    pub fn revision_at(&self, time: u64, last: Index) -> RevisionAt {
        let set_backs = &self.set_backs[..self.set_backs.partition_point(|set_back| set_back.revision <= last)];
        let period = set_backs.iter().rposition(|set_back| u64::from(set_back.to) <= time).map_or(0, |at| at + 1);
        // The first revision of a period, and the first after it.
        let bounds = |period: usize| {
            let start = period.checked_sub(1).map_or(Index(0), |before| set_backs[before].revision);
            start..set_backs.get(period).map_or(last.next(), |set_back| set_back.revision)
        };
        let search = |period: usize| {
            let bounds = bounds(period);
            let (run, next) = self
                .split(|run| run.revision < bounds.start || run.revision < bounds.end && u64::from(run.time) <= time);
            (run.filter(|run| bounds.contains(&run.revision)), next.filter(|next| bounds.contains(&next.revision)))
        };
        let (run, next) = search(period);

        // The clock has shown the time twice if it was running through it in an earlier period too. The set-back itself
        // may have been the fault, so that period also counts if it has the closer run, or if the clock returns to it.
        let was_shown = |earlier: &usize| {
            let end = set_backs[*earlier].from;
            let is_near = |old: Run| {
                let is_closer = run.is_some_and(|run| old.time > run.time);
                is_closer || old.time > set_backs[period - 1].to && time - u64::from(old.time) <= SHOWN_SECONDS_MAX
            };
            let has_returned = next.is_some_and(|next| next.time >= end);
            time <= end.into() && (has_returned || search(*earlier).0.is_some_and(is_near))
        };
        // The next run has a time that was taken back later, so it may really have been before this time or after it.
        let is_next_wrong = |set_back: &SetBack| {
            run.zip(next).is_some_and(|(run, next)| u64::from(run.time) < time && next.time > set_back.to)
        };
        // The run is from a clock that had not made up for a set-back. If that clock was slow, the run may really be
        // later than this time. The leader's own entry at the set-back has changed no key.
        let is_unrecovered = |set_back: &SetBack| {
            let is_behind = |run: Run| {
                let is_only_mark = run.revision == set_back.revision && run.author == LEADER;
                run.time - run.lag < set_back.from && !is_only_mark
            };
            time > set_back.from.into() && run.is_some_and(is_behind)
        };
        let mut lags = self
            .chunks
            .iter()
            .filter(|chunk| bounds(period).contains(&chunk.revision))
            .filter_map(|chunk| chunk.get(0)?.lagging());
        let doubt = (0..period).rfind(was_shown).map(|earlier| set_backs[earlier]);
        let doubt = doubt.or(set_backs.get(period).copied().filter(is_next_wrong));
        let doubt =
            doubt.or(set_backs[..period].iter().copied().chain(run.and_then(Run::lagging)).rfind(is_unrecovered));
        if let Some(SetBack { revision, from, to }) =
            doubt.or_else(|| lags.find(|lag| (lag.to.into()..lag.from.into()).contains(&time)))
        {
            return RevisionAt::Ambiguous { revision, time: from.into(), set_back_to: to.into() };
        }

        match (run, next) {
            (Some(run), next) => {
                let end = next.map_or(bounds(period).end, |next| next.revision);
                RevisionAt::Found { revision: end.previous(), time: run.time.into() }
            }
            (None, Some(first)) => {
                let earliest = set_backs.iter().map(|set_back| set_back.to).fold(first.time, u32::min);
                RevisionAt::TooEarly { revision: first.revision, time: earliest.into() }
            }
            (None, None) => RevisionAt::Unrecorded,
        }
    }

    /// Returns the last large set-back that has left wrong times in the history.
    fn last_jump(&self) -> Option<SetBack> {
        let mut all = self.set_backs.iter().copied().chain(self.last().and_then(Run::lagging));
        all.rfind(|set_back| set_back.from - set_back.to >= CLOCK_JUMP_SECONDS_MIN)
    }

    /// Adds the next record of a snapshot.
    pub fn add(&mut self, record: StampRecord) {
        match record {
            StampRecord::Offset(offset) => self.offset = Some(offset),
            StampRecord::Name(author, text) => drop(self.names.insert(author, Name { text, last: Index(0) })),
            StampRecord::Run(run) => self.push(run, ""),
        }
    }

    pub fn into_records(self) -> StampRecords {
        StampRecords { rest: self, position: 0 }
    }

    fn bytes(&self) -> u64 {
        let chunks = self.chunks.len() * (size_of::<Chunk>() + 4 * size_of::<usize>());
        let names = self.names.len() * 2 * size_of::<(UserId, Name)>();
        self.runs * size_of::<PackedRun>() as u64 + (chunks + names + size_of_val(&self.set_backs[..])) as u64
    }

    /// Appends a run. `name` is used if this is the first run of its author.
    fn push(&mut self, run: Run, name: &str) {
        assert!(self.last().is_none_or(|last| last.revision < run.revision), "runs are appended in order");
        if let Some(last) = self.last().filter(|last| run.time < last.time) {
            self.set_backs.push(SetBack { revision: run.revision, from: last.time, to: run.time });
        }
        if self.chunks.back().is_none_or(|chunk| chunk.pack(run).is_none()) {
            if let Some(full) = self.chunks.back_mut().and_then(Arc::get_mut) {
                full.runs.shrink_to_fit();
            }
            let Run { revision, time, lag, .. } = run;
            self.chunks.push_back(Arc::new(Chunk { revision, time, lag, runs: Vec::new(), hash: 0 }));
        }
        let chunk = Arc::make_mut(self.chunks.back_mut().expect("there is a chunk"));
        chunk.runs.push(chunk.pack(run).expect("the chunk fits the run"));
        chunk.hash = chunk.hash.wrapping_add(run.hash());
        self.hash = self.hash.wrapping_add(run.hash());
        self.runs += 1;
        self.names.entry(run.author).or_insert_with(|| Name { text: name.into(), last: Index(0) }).last = run.revision;
    }

    /// Drops the runs before the one that `first` belongs to. That one stays, because it says since when the oldest
    /// readable state has been current.
    fn trim(&mut self, first: Index) {
        let Some(kept) = self.run_of(first).map(|run| run.revision) else { return };
        while self.chunks.get(1).is_some_and(|next| next.revision <= kept) {
            let dropped = self.chunks.pop_front().expect("it has a successor");
            self.hash = self.hash.wrapping_sub(dropped.hash);
            self.runs -= dropped.runs.len() as u64;
        }
        let chunk = Arc::make_mut(&mut self.chunks[0]);
        let count = chunk.runs.partition_point(|packed| chunk.unpack(*packed).revision < kept);
        let hash =
            chunk.runs[..count].iter().fold(0, |sum: u64, packed| sum.wrapping_add(chunk.unpack(*packed).hash()));
        chunk.runs.drain(..count);
        chunk.hash = chunk.hash.wrapping_sub(hash);
        self.hash = self.hash.wrapping_sub(hash);
        self.runs -= count as u64;
        self.set_backs.retain(|set_back| set_back.revision > kept);
        self.names.retain(|_, name| name.last >= kept);
    }

    /// Returns the last run for which `is_before` holds, and the first for which it does not.
    fn split(&self, is_before: impl Fn(Run) -> bool) -> (Option<Run>, Option<Run>) {
        let chunks = self.chunks.partition_point(|chunk| chunk.get(0).is_some_and(&is_before));
        let next_chunk = || self.chunks.get(chunks).and_then(|chunk| chunk.get(0));
        let Some(chunk) = chunks.checked_sub(1).map(|last| &self.chunks[last]) else { return (None, next_chunk()) };
        let runs = chunk.runs.partition_point(|packed| is_before(chunk.unpack(*packed)));
        (chunk.get(runs - 1), chunk.get(runs).or_else(next_chunk))
    }
}

impl Chunk {
    fn get(&self, position: usize) -> Option<Run> {
        self.runs.get(position).map(|packed| self.unpack(*packed))
    }

    /// Returns `None` if the run needs another chunk.
    fn pack(&self, run: Run) -> Option<PackedRun> {
        let revision = (run.revision.0 - self.revision.0).try_into().ok()?;
        let time = run.time.checked_sub(self.time)?.try_into().ok()?;
        let fits = self.runs.len() < CHUNK_RUNS_MAX && run.lag == self.lag && (run.lag == 0 || time == 0);
        fits.then_some(PackedRun { revision, time, author: run.author })
    }

    fn unpack(&self, packed: PackedRun) -> Run {
        let revision = Index(self.revision.0 + u64::from(packed.revision));
        Run { revision, time: self.time + u32::from(packed.time), lag: self.lag, author: packed.author }
    }
}

impl Iterator for StampRecords {
    type Item = StampRecord;

    fn next(&mut self) -> Option<StampRecord> {
        if let Some(offset) = self.rest.offset.take() {
            return Some(StampRecord::Offset(offset));
        }
        if let Some((author, name)) = self.rest.names.pop_first() {
            return Some(StampRecord::Name(author, name.text));
        }
        if self.position == self.rest.chunks.front()?.runs.len() {
            self.rest.chunks.pop_front();
            self.position = 0;
        }
        let run = self.rest.chunks.front()?.get(self.position)?;
        self.position += 1;
        Some(StampRecord::Run(run))
    }
}
