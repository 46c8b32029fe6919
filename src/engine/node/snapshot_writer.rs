//! Writes a snapshot while the state keeps changing. Each step writes one piece, at a limited rate, which leaves disk
//! and CPU time for log syncs and client reads. The limit does not apply while the snapshot holds memory that is needed
//! (C-21), or while a fetch (C-41b) or a stop (C-201) waits for it.

use base::caution;
use base::cautions::{self, Caution};
use base::metrics::Counter;
use base::time::{Span, Time};
use kv::Reader;
use log::{debug, info};
use storage::snapshot::{Destination, IncrementalWriter, Progress, SnapshotError, Summary};

use super::pace::{PieceSize, Throttle};
use super::snapshot_worker::Shared;
use crate::replica::{Input, NotTaken, SnapshotFile, TakeSnapshot};

/// A snapshot that waits for its rate limit checks this often whether it has become urgent.
const URGENCY_CHECK: Span = Span::millis(50);

/// Writes one snapshot at a time.
pub struct SnapshotWriter {
    reader: Reader,
    throttle: Throttle,
    pieces: PieceSize,
    active: Option<IncrementalWriter>,
    /// The process is stopping, and waits for its last safety copy.
    is_hurried: bool,
}

impl SnapshotWriter {
    pub(super) fn new(reader: Reader) -> SnapshotWriter {
        SnapshotWriter {
            reader,
            throttle: Throttle::default(),
            pieces: PieceSize::OF_WRITES,
            active: None,
            is_hurried: false,
        }
    }

    /// Lifts the rate limit for good. That includes a file in progress, because the last safety copy waits for it.
    pub fn hurry(&mut self) {
        self.is_hurried = true;
    }

    /// Starts a snapshot. Panics if one is in progress; the replica requests only one at a time.
    pub fn begin(&mut self, wanted: TakeSnapshot, shared: &mut Shared) {
        assert!(self.active.is_none(), "one snapshot is taken at a time");
        self.pieces = PieceSize::OF_WRITES;
        let destination = if wanted.is_copy { Destination::SafetyCopy } else { Destination::Snapshot };
        match IncrementalWriter::begin(&shared.snapshots, shared.taker, wanted.contents, wanted.view) {
            Ok(taking) => self.active = Some(taking.with_destination(destination)),
            Err(error) if wanted.is_copy => shared.inputs.push(copy_ended(Err(error))),
            Err(error) => shared.inputs.push(Input::SnapshotTaken(Err(not_taken(&error)))),
        }
    }

    /// The current size of the unfinished file, in bytes, if there is one. No space is planned for a safety copy.
    pub(super) fn bytes(&self) -> Option<u64> {
        self.active.as_ref().filter(|taking| !taking.is_copy()).map(IncrementalWriter::bytes)
    }

    /// [`IncrementalWriter::bytes_ahead`], or 0.
    pub(super) fn bytes_ahead(&self) -> u64 {
        self.active.as_ref().map_or(0, IncrementalWriter::bytes_ahead)
    }

    /// Writes one piece. Returns when the next one is due.
    pub(super) fn step(&mut self, now: Time, shared: &mut Shared) -> Time {
        let Some(taking) = &mut self.active else { return Time::NEVER };
        let is_urgent = self.is_hurried || self.reader.is_snapshot_urgent();
        if shared.is_yielding && (shared.needs_all_space || !is_urgent) {
            return now + URGENCY_CHECK;
        }
        if is_urgent {
            self.throttle = Throttle::default();
        } else if now < self.throttle.due() {
            return self.throttle.due().min(now + URGENCY_CHECK);
        }
        taking.set_piece_bytes(if is_urgent { u64::MAX } else { self.pieces.next(now, &self.throttle) });
        let before = taking.bytes();
        let ahead_before = taking.bytes_ahead();
        let result = taking.step(&mut shared.snapshots, &mut self.reader);
        let written = taking.bytes() - before;
        self.throttle.spend(now, written, &mut shared.pace);
        // A file that is smaller than the one that it was written over frees the rest in its last steps.
        let freed = ahead_before.saturating_sub(taking.bytes_ahead() + written);
        self.throttle.spend_freed(now, freed, &shared.pace);
        shared.recorder.add(Counter::SnapshotBytesWritten, written);
        let end = match result {
            Ok(Progress::More) if self.is_hurried || self.reader.is_snapshot_urgent() => return now,
            Ok(Progress::More) => return self.throttle.due().min(now + URGENCY_CHECK),
            ended if taking.is_copy() => {
                self.active = None;
                shared.inputs.push(copy_ended(ended));
                return Time::NEVER;
            }
            Ok(Progress::Done(summary)) => Ok(finished(&summary, shared)),
            Ok(Progress::Abandoned) => Err(NotTaken::Failed("its view of the state was closed".to_owned())),
            Err(error) => Err(not_taken(&error)),
        };
        self.active = None;
        shared.inputs.push(Input::SnapshotTaken(end));
        Time::NEVER
    }
}

/// Records a finished snapshot and removes old ones. The previous snapshot becomes the fallback (C-41b).
fn finished(summary: &Summary, shared: &mut Shared) -> SnapshotFile {
    let Summary { position, bytes, keys, .. } = *summary;
    base::mark!("node: snapshot taken");
    shared.recorder.count(Counter::SnapshotsTaken);
    info!("took a snapshot at index {}: {keys} keys, {bytes} bytes", position.id.index);
    shared.prune();
    SnapshotFile { position, bytes }
}

fn copy_ended(result: Result<Progress<Summary>, SnapshotError>) -> Input {
    match &result {
        Ok(Progress::Done(copy)) => {
            debug!("wrote a safety copy at index {}", copy.position.id.index);
            cautions::clear(Caution::NoSafetyCopy);
        }
        Ok(_) => {}
        Err(error) => caution!(NoSafetyCopy, "no safety copy could be written: {error}"),
    }
    Input::CopyEnded { is_written: matches!(result, Ok(Progress::Done(_))) }
}

fn not_taken(error: &SnapshotError) -> NotTaken {
    match error.is_no_space() {
        true => NotTaken::NoSpace(error.to_string()),
        false => NotTaken::Failed(error.to_string()),
    }
}
