//! Loads a snapshot into a new skip list, which can replace that of the state machine.

use std::path::Path;

use base::disk::Disk;
use kv::snapshot::{Header, Piece, Reason};
use kv::{Builder, REMOVAL_BYTES, Restored, StampRecord, Stamps, expiry_bytes};
use protocol::Index;
use protocol::transaction::Expiry;

use super::reader::SnapshotReader;
use super::{SnapshotError, Snapshots};

/// The memory that a key takes beyond its own bytes and those of its value, with the rounding of its blocks.
const KEY_OVERHEAD_BYTES: u64 = 88;

/// The bytes that are read and verified while the previous ones are added to the state. Starting a thread takes far
/// less time than that.
const READ_AHEAD_BYTES: usize = 2 << 20;

/// Runs two tasks once each, and returns when both are done. They share nothing, so they may run at the same time.
/// With that and uncached reads, a start with 10,000,000 keys takes 0.8 times as long.
pub type RunBoth = fn(&mut dyn FnMut(), &mut (dyn FnMut() + Send));

/// The [`RunBoth`] that needs no thread.
pub fn in_turn(first: &mut dyn FnMut(), second: &mut (dyn FnMut() + Send)) {
    first();
    second();
}

/// A snapshot file to load. Each block is verified as it is read.
pub struct SnapshotLoader(SnapshotReader);

/// The state that the pieces of a snapshot have given so far.
#[derive(Default)]
pub(super) struct PartialState {
    header: Option<Header>,
    builder: Builder,
    stamps: Stamps,
    /// Set if only the last revision of the history is wanted.
    shedding: Option<Survey>,
}

/// The memory that a snapshot needs if only the last revision of its history is loaded (C-99).
#[derive(Clone, Copy, Default)]
pub(super) struct Survey {
    /// The last revision that has changes, and their time.
    last: Option<(Index, u32)>,
    /// The time of the last change before that revision.
    since: Option<u32>,
    last_bytes: u64,
    key_bytes: u64,
}

impl Survey {
    /// The memory that the state needs, including the reserve for its expiring keys.
    pub(super) fn bytes(&self) -> u64 {
        self.key_bytes + self.last_bytes
    }

    fn add(&mut self, piece: Piece<'_>) {
        match piece {
            Piece::Changes(changes) => changes.for_each(|change| {
                if self.last.is_none_or(|(revision, _)| revision < change.what.revision()) {
                    (self.since, self.last_bytes) = (self.last.map(|(_, seconds)| seconds), 0);
                }
                self.last = Some((change.what.revision(), change.seconds));
                self.last_bytes += KEY_OVERHEAD_BYTES + REMOVAL_BYTES / 2 + change.key.len() as u64;
            }),
            Piece::Items(items) => items.for_each(|(item, expiry)| {
                let (key, value) = (item.key.len() as u64, item.versioned.value.len() as u64);
                let for_expiry = if expiry == Expiry::Never { 0 } else { expiry_bytes(item.key.len()) + REMOVAL_BYTES };
                self.key_bytes += KEY_OVERHEAD_BYTES + key + value + value / 16 + for_expiry;
            }),
            Piece::Sessions(sessions) => self.key_bytes += sessions.map(|session| session.memory()).sum::<u64>(),
            _ => {}
        }
    }
}

impl SnapshotLoader {
    /// Opens the snapshot at `index`.
    pub fn begin(snapshots: &Snapshots, index: Index) -> Result<Self, SnapshotError> {
        Self::of(&snapshots.disk, &snapshots.find(index)?.path)
    }

    /// Opens the snapshot file at `path`.
    pub(super) fn of(disk: &Disk, path: &Path) -> Result<Self, SnapshotError> {
        SnapshotReader::open(disk, path.to_owned()).map(Self)
    }

    pub fn run(self) -> Result<Restored, SnapshotError> {
        Ok(self.run_within(u64::MAX, None, in_turn)?.expect("there is no limit"))
    }

    /// Loads the state, unless it takes more than `memory_max`. With a survey of the file, loads only the last revision
    /// of the history.
    pub(super) fn run_within(
        mut self,
        memory_max: u64,
        shedding: Option<Survey>,
        run_both: RunBoth,
    ) -> Result<Option<Restored>, SnapshotError> {
        let mut state = PartialState { shedding, ..PartialState::default() };
        let (mut one, mut other) = (Vec::new(), Vec::new());
        let mut pieces = self.0.next_several(&mut one, READ_AHEAD_BYTES)?;
        while !pieces.is_empty() && state.bytes() <= memory_max {
            let more = self.add_and_read(pieces, (&mut state, memory_max), &mut other, run_both)?;
            pieces = self.add_and_read(more, (&mut state, memory_max), &mut one, run_both)?;
        }
        if state.bytes() > memory_max {
            return Ok(None);
        }
        state.finish().map(Some).map_err(|reason| self.0.damaged(reason))
    }

    /// Adds `pieces` to the state as far as its memory allows, and meanwhile reads the next ones into `buffer`. There
    /// are none after the end.
    fn add_and_read<'b>(
        &mut self,
        mut pieces: Vec<Piece<'_>>,
        (state, memory_max): (&mut PartialState, u64),
        buffer: &'b mut Vec<u8>,
        run_both: RunBoth,
    ) -> Result<Vec<Piece<'b>>, SnapshotError> {
        let (mut buffer, mut next) = (Some(buffer), None);
        let mut add = || {
            for piece in pieces.drain(..) {
                if state.bytes() <= memory_max {
                    state.add(piece, memory_max);
                }
            }
        };
        run_both(&mut add, &mut || next = buffer.take().map(|buffer| self.0.next_several(buffer, READ_AHEAD_BYTES)));
        next.expect("both tasks have run")
    }

    /// Reads the file without loading it.
    pub(super) fn survey(mut self) -> Result<Survey, SnapshotError> {
        let mut survey = Survey::default();
        loop {
            match self.0.next()? {
                Piece::End(_) => return Ok(survey),
                piece => survey.add(piece),
            }
        }
    }
}

impl PartialState {
    /// Adds the next piece that a decoder has returned. A state that then takes more than `memory_max` may be
    /// incomplete.
    pub(super) fn add(&mut self, piece: Piece<'_>, memory_max: u64) {
        match piece {
            Piece::Part | Piece::End(_) => {}
            Piece::Header(header) => {
                self.builder = match self.shedding {
                    Some(Survey { last: Some((revision, _)), since, .. }) => {
                        Builder::shedding(header.features, revision, since)
                    }
                    _ => Builder::with_features(header.features),
                };
                self.header = Some(header);
            }
            Piece::Stamps(records) => self.add_stamps(records),
            Piece::Changes(changes) => {
                for change in changes {
                    self.builder.push_change(&change);
                    // An omitted value takes memory but no space in the block, so one block can stand for hundreds of
                    // MiB.
                    if change.omitted.is_some() && self.bytes() > memory_max {
                        break;
                    }
                }
            }
            Piece::Items(items) => {
                for (item, ends) in items {
                    self.builder.push_with_expiry(&item, ends).expect("the decoder has compared the keys");
                }
            }
            Piece::Sessions(sessions) => {
                for session in sessions {
                    self.builder.push_session(session);
                    // A session can take a hundred times the size of its record.
                    if self.bytes() > memory_max {
                        break;
                    }
                }
            }
        }
    }

    /// Adds a block of times and authors, without the runs that end within the history that is shed.
    fn add_stamps(&mut self, records: Vec<StampRecord>) {
        let first_kept = self.shedding.and_then(|survey| survey.last).map_or(Index(0), |(revision, _)| revision);
        let mut records = records.into_iter().peekable();
        while let Some(record) = records.next() {
            let is_shed = matches!(
                (&record, records.peek()),
                (StampRecord::Run(_), Some(StampRecord::Run(next))) if next.revision <= first_kept
            );
            if !is_shed {
                self.stamps.add(record);
            }
        }
    }

    pub(super) fn keys(&self) -> u64 {
        self.builder.keys()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.builder.memory() + self.stamps.bytes()
    }

    /// Returns the state. Call this after the decoder has returned the end of the file.
    pub(super) fn finish(self) -> Result<Restored, Reason> {
        let Header { position, identity, configuration, users, .. } = self.header.expect("the header comes first");
        let mut built = self.builder.finish(position.id.index);
        built.stamps = self.stamps;
        if !built.is_consistent() {
            return Err(Reason::Field("history, which does not lead to the keys"));
        }
        Ok(Restored { position, identity, configuration, users, built })
    }
}

impl std::fmt::Debug for PartialState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a state with {} keys", self.keys())
    }
}

#[cfg(test)]
mod tests {
    use kv::Run;
    use protocol::UserId;

    use super::*;

    /// Two users have written in turn, so that each revision has a run of its own.
    #[test]
    fn times_and_authors_are_charged_and_are_shed_with_their_history_c99() {
        const RUNS: u64 = 10_000;
        let run = |revision| Run { revision: Index(revision), time: 7, lag: 0, author: UserId(revision as u32 % 2) };
        let load = |shedding| {
            let mut state = PartialState { shedding, ..PartialState::default() };
            let empty = state.bytes();
            state.add(Piece::Stamps((1..=RUNS).map(run).map(StampRecord::Run).collect()), u64::MAX);
            (state.bytes() - empty, state.stamps.first())
        };
        let (whole, first) = load(None);
        assert!(whole >= 8 * RUNS && first == Some(run(1)), "{whole} bytes from {first:?}");
        let (shed, first) = load(Some(Survey { last: Some((Index(RUNS - 1), 7)), ..Survey::default() }));
        assert!(shed < whole / 100 && first == Some(run(RUNS - 1)), "{shed} bytes from {first:?}");
    }
}
