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
//! A [`Jump`] of the leader's clock begins a new *period*, within which times ascend. Below [`CLOCK_CORRECTION_LEVEL`]
//! there is only one period, whose times stand still while the clock lags.
//!
//! [`CLOCK_CORRECTION_LEVEL`]: protocol::timeline::CLOCK_CORRECTION_LEVEL

mod lookup;
mod recorder;
#[cfg(all(test, not(loom)))]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use protocol::{Index, LogTime, UserId};

use super::digest;
use crate::limits::CLOCK_JUMP_SECONDS_MIN;
pub(super) use recorder::{Recorder, SharedStamps};

/// The author of the entries by which a leader removes expired keys and leases. Users never reach this id.
pub const LEADER: UserId = UserId(u32::MAX - 1);
const CHUNK_RUNS_MAX: usize = 1024;
/// A clock that is this many seconds behind has been set back. Less can come from rounding at a change of leader.
const SET_BACK_SECONDS_MIN: u32 = 2;

/// The time and the author of all changes from `revision` up to the next run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    pub revision: Index,
    /// Seconds since 1970. It is lower than that of the run before only after a [`Jump`].
    pub time: u32,
    /// The most seconds by which the leader's clock has been behind `time` so far.
    pub lag: u32,
    pub author: UserId,
}

/// The leader's clock went from one time to another before `revision`, while no log time passed. It was set, or another
/// node's clock took over. An outage is a jump forward too, because log time stands still without a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Jump {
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
    /// The jumps after the first run, in ascending order.
    jumps: VecDeque<Jump>,
    /// The names of the runs' authors. They are kept here, because a user may have been removed since.
    names: BTreeMap<UserId, Name>,
    runs: u64,
    /// The sum of the hashes of the runs and the jumps.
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

/// One record of a snapshot. The offset comes first, then the names, the runs, and the jumps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StampRecord {
    Offset(i64),
    Name(UserId, Arc<str>),
    Run(Run),
    Jump(Jump),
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
    fn lagging(self) -> Option<Jump> {
        let set_back = Jump { revision: self.revision, from: self.time, to: self.time - self.lag };
        (self.lag >= SET_BACK_SECONDS_MIN).then_some(set_back)
    }

    fn hash(self) -> u64 {
        digest::hash([self.revision.0, self.time.into(), self.lag.into(), self.author.0.into()])
    }
}

impl Jump {
    /// The seconds by which the clock went back, which are negative if it went forward.
    fn set_back(self) -> i64 {
        i64::from(self.from) - i64::from(self.to)
    }

    fn hash(self) -> u64 {
        digest::hash([self.revision.0, self.from.into(), self.to.into(), u64::MAX])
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
        Some(clock.max(reading(self.last()?, self.jumps.back().copied()).into()))
    }

    /// Returns the last large set-back that has left wrong times in a history that begins at `first`.
    fn last_large_set_back(&self, first: Index) -> Option<Jump> {
        let jumps = self.jumps.iter().copied().filter(|jump| jump.revision > first);
        let lagging = self.last().filter(|_| self.jumps.is_empty()).and_then(Run::lagging);
        jumps.chain(lagging).rfind(|jump| jump.set_back() >= CLOCK_JUMP_SECONDS_MIN.into())
    }

    /// Adds the next record of a snapshot.
    pub fn add(&mut self, record: StampRecord) {
        match record {
            StampRecord::Offset(offset) => self.offset = Some(offset),
            StampRecord::Name(author, text) => drop(self.names.insert(author, Name { text, last: Index(0) })),
            StampRecord::Run(run) => self.push(run, ""),
            StampRecord::Jump(jump) => self.push_jump(jump),
        }
    }

    pub fn into_records(self) -> StampRecords {
        StampRecords { rest: self, position: 0 }
    }

    /// The memory of the stamps, in bytes.
    pub fn bytes(&self) -> u64 {
        let chunks = self.chunks.len() * (size_of::<Chunk>() + 4 * size_of::<usize>());
        let names = self.names.len() * 2 * size_of::<(UserId, Name)>();
        self.runs * size_of::<PackedRun>() as u64 + (chunks + names + self.jumps.len() * size_of::<Jump>()) as u64
    }

    /// Appends a run. `name` is used if this is the first run of its author.
    fn push(&mut self, run: Run, name: &str) {
        assert!(self.last().is_none_or(|last| last.revision < run.revision), "runs are appended in order");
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

    fn push_jump(&mut self, jump: Jump) {
        self.jumps.push_back(jump);
        self.hash = self.hash.wrapping_add(jump.hash());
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
        let passed = self.jumps.partition_point(|jump| jump.revision <= kept);
        self.hash = self.jumps.drain(..passed).fold(self.hash, |sum, jump| sum.wrapping_sub(jump.hash()));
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
        if self.rest.chunks.front().is_some_and(|chunk| chunk.runs.len() == self.position) {
            self.rest.chunks.pop_front();
            self.position = 0;
        }
        let Some(chunk) = self.rest.chunks.front() else { return self.rest.jumps.pop_front().map(StampRecord::Jump) };
        let run = chunk.get(self.position)?;
        self.position += 1;
        Some(StampRecord::Run(run))
    }
}

/// The last time that was recorded, by the last run or by a later jump. Only another jump leads to a lower one.
fn reading(last: Run, last_jump: Option<Jump>) -> u32 {
    last_jump.filter(|jump| jump.revision > last.revision).map_or(last.time, |jump| jump.to)
}
