//! Recovery: replays the segments at startup to find the log's contents and its end (C-1...C-5, C-8).
//!
//! Let D be the largest `synced_to` of any valid Batch record, so everything before D is known to have been synced. An unreadable record
//! before D is damage, and recovery fails. An invalid record at or after D ends the log, even if valid records follow, because the pages of an
//! unsynced write can reach the disk in any order.
#![forbid(unsafe_code)]

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::disk::Disk;
use bytes::Bytes;
use protocol::command::Command;
use protocol::configuration::Configuration;
use protocol::{Entry, EntryHeader, EntryKind, Index, Position};

use super::end_mark::EndEvidence;
use super::reader::View;
use super::record::{self, Batch, FilePosition, Owner, RECORDS_AT, Record};
use super::segment::{self, Segment};
use super::tip::Tip;
use super::{PAGE_BYTES, WalError};

/// The result of replaying the segments.
#[derive(Debug)]
pub(super) struct Replayed {
    pub(super) tip: Tip,
    /// The last position according to the records, before the log was reconciled with the snapshot.
    pub(super) before: Position,
    /// The end of the valid records, called the cut.
    pub(super) end: FilePosition,
    /// Number of the last Batch.
    pub(super) batch_number: u64,
    /// The newest entries.
    pub(super) tail: Vec<Entry>,
    /// All configurations in the log, in log order.
    pub(super) configurations: Vec<(Index, Configuration)>,
    /// The last entry that is marked as adding a second voter, or 0 (C-38).
    pub(super) growth: Index,
    /// No later entry changes users.
    pub(super) last_user_change: Index,
    pub(super) time_entry: Option<EntryHeader>,
    /// The log conflicts with the snapshot or ends before it, and therefore restarts at the snapshot (C-5).
    pub(super) restart: bool,
    /// A torn write was found after the cut.
    pub(super) is_torn: bool,
}

/// The segments of a directory.
#[derive(Debug)]
pub struct Segments {
    dir: PathBuf,
    /// Ordered by the sequence numbers in their headers, which have no gaps (C-2).
    pub(super) readable: Vec<Arc<Segment>>,
    /// Older files that are unusable. `why` holds the first error. Recovery succeeds without these files if a snapshot covers them (C-34).
    pub(super) lost: Vec<PathBuf>,
    why: Option<WalError>,
}

/// Opens all segments of a directory.
pub(super) fn open_segments(disk: &Disk, dir: &Path) -> Result<Segments, WalError> {
    let mut segments = Segments { dir: dir.to_owned(), readable: Vec::new(), lost: Vec::new(), why: None };
    for path in segment::paths(disk, dir)? {
        match Segment::open(disk, path.clone()) {
            Ok(segment) => segments.readable.push(Arc::new(segment)),
            Err(error @ WalError::Damaged { .. }) => {
                segments.lost.push(path);
                segments.why = Some(error);
            }
            Err(error) => return Err(error),
        }
    }
    segments.readable.sort_by_key(|segment| segment.header.sequence);
    // A file with an unreadable header can only be ordered by its name.
    let newest = segments.readable.last().map(|segment| segment.path.clone());
    if let Some(why) = segments.why.take_if(|_| segments.lost.iter().any(|lost| Some(lost) > newest.as_ref())) {
        return Err(why);
    }
    // A file gets its name after its header is synced. If the disk loses that write, a recycled file keeps the header of
    // an old segment, and the log would seem to end before it.
    let last_name = segments.readable.last().map(|last| dir.join(segment::file_name(last.header.sequence)));
    if let Some(stale) = segments.readable.iter().find(|segment| Some(&segment.path) > last_name.as_ref()) {
        return Err(stale.damaged(0, format!("it has the header of the older segment {}", stale.header.sequence)));
    }
    let hole = segments.readable.windows(2).rposition(|pair| pair[1].header.sequence != pair[0].header.sequence + 1);
    if let Some(hole) = hole {
        let (before, following) = (&segments.readable[hole], &segments.readable[hole + 1]);
        let reason = format!(
            "the log has a hole: {} is segment {} and {} is segment {}",
            before.path.display(),
            before.header.sequence,
            following.path.display(),
            following.header.sequence
        );
        let why = WalError::lost_with_remedy(reason, "Put the missing file back");
        segments.lose(hole, why);
    }
    Ok(segments)
}

impl Segments {
    /// Discards the segments up to and including position `place` in `readable`.
    fn lose(&mut self, place: usize, why: WalError) {
        self.lost.extend(self.readable.drain(..=place).map(|segment| segment.path.clone()));
        self.why.get_or_insert(why);
    }

    /// Returns the segments, or an error if any is missing or damaged.
    pub(super) fn whole(self) -> Result<Vec<Arc<Segment>>, WalError> {
        self.why.map_or(Ok(self.readable), Err)
    }

    /// Replays the log and adds its segments to `view`. Damaged segments are skipped if the snapshot covers them and all earlier ones, since no
    /// data is lost in that case (C-34).
    pub(super) fn replay(
        &mut self,
        view: &View,
        owner: Owner,
        evidence: EndEvidence,
        snapshot: Option<Position>,
        tail_bytes: usize,
    ) -> Result<Replayed, WalError> {
        if self.readable.is_empty() {
            let reason = format!("{} belongs to a formed cluster, but its log files are missing", self.dir.display());
            return Err(WalError::lost_with_remedy(reason, "Put them back"));
        }
        check_owner(&self.readable, owner)?;
        loop {
            view.clear();
            let mut reached = 0;
            let error = match replay(&self.readable, view, snapshot, tail_bytes, &mut reached) {
                Ok(replayed) => {
                    evidence.check(&self.dir, replayed.end, replayed.before.id.index)?;
                    return Ok(replayed);
                }
                Err(error) => error,
            };
            // Find the next segment that belongs to the log. That requires a valid first Batch, which may itself be the damaged record.
            let belongs = |place: &usize| self.readable[*place].first_batch().is_some();
            let next = (reached + 1..self.readable.len()).find(belongs);
            if let (WalError::Damaged { .. }, Some(next), Some(_)) = (&error, next, snapshot) {
                self.lose(next - 1, error);
                continue;
            }
            // Report the first loss, which is the root cause.
            return Err(self.why.take().unwrap_or(error));
        }
    }
}

/// Refuses segments of another cluster, node or incarnation (T-103).
fn check_owner(segments: &[Arc<Segment>], owner: Owner) -> Result<(), WalError> {
    for segment in segments {
        let theirs = segment.header.owner;
        let (what, ours, theirs) = match theirs {
            theirs if theirs.cluster != owner.cluster => ("cluster", owner.cluster.0, theirs.cluster.0),
            theirs if theirs.node != owner.node => ("node", owner.node.0.into(), theirs.node.0.into()),
            theirs if theirs.incarnation != owner.incarnation => {
                ("incarnation", owner.incarnation.0, theirs.incarnation.0)
            }
            _ => continue,
        };
        let path = segment.path.display();
        return Err(WalError::refused(format!(
            "{path} belongs to {what} {theirs}, this is {what} {ours}: the file was copied from elsewhere; move it out of the data directory"
        )));
    }
    Ok(())
}

/// Replays `segments`, which must not be empty, and adds those that belong to the log to `view`. `reached` is set to the position of the
/// segment being replayed.
fn replay(
    segments: &[Arc<Segment>],
    view: &View,
    snapshot: Option<Position>,
    tail_bytes: usize,
    reached: &mut usize,
) -> Result<Replayed, WalError> {
    let oldest = &segments[0];
    let first = oldest
        .first_batch()
        .ok_or_else(|| oldest.damaged(RECORDS_AT, "the oldest segment of the log does not begin with a Batch"))?;
    let mut replay = Replay {
        view,
        tip: Tip::at(first.before),
        batch_number: first.number - 1,
        tail: Tail::new(tail_bytes),
        configurations: Vec::new(),
        growth: Index(0),
        last_user_change: Index(0),
        time_entry: None,
        snapshot,
        may_begin_lower: oldest.header.sequence > 1,
        at_snapshot: None,
        first: None,
        is_torn: false,
    };
    for (i, segment) in segments.iter().enumerate() {
        *reached = i;
        view.add_segment(segment.clone());
        // The successor's first Batch records where this segment ends, and proves that it was synced that far (C-2).
        let successor = segments.get(i + 1).and_then(|next| Some((next, next.first_batch()?)));
        let end = match successor {
            Some((next, batch)) => replay.whole_segment(segment, next, &batch),
            None => replay.last_segment(segment, &segments[i + 1..]),
        }?;
        segment.publish_cut(end);
        if successor.is_none() {
            return replay.finish(segment.position(end));
        }
    }
    unreachable!("the last segment has no successor")
}

struct Replay<'a> {
    view: &'a View,
    tip: Tip,
    batch_number: u64,
    tail: Tail,
    configurations: Vec<(Index, Configuration)>,
    growth: Index,
    last_user_change: Index,
    time_entry: Option<EntryHeader>,
    snapshot: Option<Position>,
    /// Older segments have been deleted, so an entry may overwrite an index below the oldest segment's base.
    may_begin_lower: bool,
    /// The newest entry at or below the snapshot's index.
    at_snapshot: Option<EntryHeader>,
    /// The first entry, while the position before it is unknown.
    first: Option<EntryHeader>,
    is_torn: bool,
}

impl Replay<'_> {
    /// Replays a segment that has a successor. Any invalid record before its recorded end is damage.
    fn whole_segment(&mut self, segment: &Arc<Segment>, next: &Segment, batch: &Batch) -> Result<u64, WalError> {
        let end = batch.synced_to;
        if end.segment != segment.header.sequence || end.offset > segment.header.bytes {
            let reason = format!("its first Batch continues segment {} at {}", end.segment, end.offset);
            return Err(next.damaged(RECORDS_AT, reason));
        }
        let mut offset = RECORDS_AT;
        while offset < end.offset {
            let (record, record_end) = record::read(segment.bytes(), segment.salt(), offset)
                .map_err(|error| segment.damaged(offset, error.0))?;
            self.take(segment, offset, record)?;
            offset = record_end;
        }
        if offset != end.offset {
            return Err(segment.damaged(end.offset, "the next segment says that this one ends inside a record"));
        }
        Ok(offset)
    }

    /// Replays the last segment. The log ends at the first invalid record. If that record is known to have been synced, it is damage instead (C-3).
    fn last_segment(&mut self, segment: &Arc<Segment>, following: &[Arc<Segment>]) -> Result<u64, WalError> {
        let mut offset = RECORDS_AT;
        let reason = loop {
            match record::read(segment.bytes(), segment.salt(), offset) {
                Ok((record, end)) => {
                    self.take(segment, offset, record)?;
                    offset = end;
                }
                Err(error) => break error.0,
            }
        };
        let cut = segment.position(offset);
        let here = largest_synced_to(segment, offset);
        let later = following.iter().filter_map(|segment| largest_synced_to(segment, RECORDS_AT)).max();
        match here.max(later) {
            Some(synced_to) if synced_to > cut => Err(segment.damaged(
                offset,
                format!("{reason}, below offset {} of segment {}", synced_to.offset, synced_to.segment),
            )),
            _ => {
                self.is_torn = is_written_from(segment, offset);
                if self.is_torn {
                    base::mark!("wal: torn end cut");
                }
                Ok(offset)
            }
        }
    }

    fn take(&mut self, segment: &Arc<Segment>, offset: u64, record: Record<'_>) -> Result<(), WalError> {
        match record {
            Record::Batch(batch) => self.batch(segment, offset, &batch),
            Record::Base(base) => {
                segment.marks.note_base(base.id.index, offset);
                self.tip = Tip::at(base);
                self.tail.clear();
                self.configurations.clear();
                (self.at_snapshot, self.first, self.may_begin_lower) = (None, None, false);
                Ok(())
            }
            Record::Entry(header, body) => self.entry(segment, offset, header, body),
        }
    }

    fn batch(&mut self, segment: &Segment, offset: u64, batch: &Batch) -> Result<(), WalError> {
        let here = segment.position(offset);
        let fits = batch.segment == segment.header.sequence
            && batch.number == self.batch_number + 1
            && batch.synced_to <= here
            && batch.before == self.tip.last;
        if !fits {
            return Err(segment.damaged(offset, format!("{batch:?} does not follow Batch {}", self.batch_number)));
        }
        self.batch_number = batch.number;
        Ok(())
    }

    fn entry(&mut self, segment: &Arc<Segment>, offset: u64, header: EntryHeader, body: &[u8]) -> Result<(), WalError> {
        let index = header.id.index;
        if index <= self.tip.base.id.index && self.may_begin_lower {
            self.begin_below(header);
        }
        let previous = match self.tip.chain_before(index) {
            Some(chain) => Some(chain),
            None => self.view.header(index.previous())?.map(|header| header.chain),
        };
        if previous.is_none() && index != self.tip.base.id.index.next() {
            return Err(segment.damaged(offset, format!("entry {index} follows entry {}", self.tip.last.id.index)));
        }
        self.tip.check(&header, previous).map_err(|reason| segment.damaged(offset, reason))?;
        let follows = (!self.tip.runs.is_empty()).then_some(self.tip.last.id.index);
        segment.marks.note_entry(follows, index, offset);
        self.tip.append(&header);
        self.tail.append(index, segment, offset, body.len());
        self.configurations.truncate(self.configurations.partition_point(|(at, _)| *at < index));
        if header.kind == EntryKind::Command && Command::changes_users(body) {
            self.last_user_change = index;
        }
        if header.kind == EntryKind::Configuration {
            let configuration =
                Configuration::decode(body).map_err(|error| segment.damaged(offset, error.to_string()))?;
            if !kv::snapshot::is_usable(&configuration) {
                return Err(segment.damaged(offset, format!("entry {index} has an invalid configuration")));
            }
            self.configurations.push((index, configuration));
        }
        // The length spares nearly all entries the decoding.
        let may_log_time = header.kind == EntryKind::Command && body.len() == Command::RemoveEnded.encoded_len();
        if may_log_time && matches!(Command::decode(body), Ok(Command::RemoveEnded)) {
            self.time_entry = Some(header);
        }
        if header.is_growth() {
            self.growth = index;
        }
        if self.snapshot.is_some_and(|snapshot| snapshot.id.index >= index) {
            self.at_snapshot = Some(header);
        }
        Ok(())
    }

    /// Handles an entry that overwrites all replayed entries, as well as some in deleted segments.
    fn begin_below(&mut self, header: EntryHeader) {
        let mut base = Position::default();
        base.id.index = header.id.index.previous();
        self.tip = Tip { base, base_known: false, runs: Vec::new(), last: base };
        self.tail.clear();
        (self.at_snapshot, self.first) = (None, Some(header));
    }

    fn finish(mut self, end: FilePosition) -> Result<Replayed, WalError> {
        let before = self.tip.last;
        self.view.set_cut(self.tip.base.id.index);
        let restart = self.reconcile_snapshot()?;
        if restart {
            self.tail.clear();
            self.configurations.clear();
            self.tip = Tip::at(self.snapshot.expect("only a snapshot makes the log restart"));
        }
        self.view.publish(self.tip.last.id.index, Some(self.tip.base));
        // The change may have been overwritten, or dropped with the whole log.
        let last_user_change = self.last_user_change.min(self.tip.last.id.index);
        let (tail, configurations) = (self.tail.into_entries()?, self.configurations);
        Ok(Replayed {
            tip: self.tip,
            before,
            end,
            batch_number: self.batch_number,
            tail,
            configurations,
            growth: self.growth,
            last_user_change,
            time_entry: self.time_entry,
            restart,
            is_torn: self.is_torn,
        })
    }

    /// Reconciles the replayed log with the snapshot (C-5). Returns true if the log must be dropped.
    fn reconcile_snapshot(&mut self) -> Result<bool, WalError> {
        let begin = self.tip.base.id.index;
        let Some(snapshot) = self.snapshot else {
            return match begin {
                Index(0) if self.tip.base_known => Ok(false),
                _ => Err(WalError::Uncovered { begin, snapshot: None }),
            };
        };
        if begin > snapshot.id.index {
            return Err(WalError::Uncovered { begin, snapshot: Some(snapshot.id.index) });
        }
        if self.tip.last.id.index < snapshot.id.index {
            return Ok(true);
        }
        let continues = match begin == snapshot.id.index {
            true if self.tip.base_known => (self.tip.base.id, self.tip.base.chain) == (snapshot.id, snapshot.chain),
            true => self.first.is_some_and(|header| header.verify_chain(snapshot.chain).is_ok()),
            false => self.at_snapshot.is_some_and(|header| (header.id, header.chain) == (snapshot.id, snapshot.chain)),
        };
        if continues && !self.tip.base_known {
            self.begin_at(snapshot);
        }
        Ok(!continues)
    }

    /// Makes the log begin at the snapshot, because the earlier entries cannot be verified.
    fn begin_at(&mut self, snapshot: Position) {
        self.tip.runs.retain(|run| run.1 > snapshot.id.index);
        let first = snapshot.id.index.next();
        let term_continues = self.tip.last.id.index >= first && self.tip.runs.first().is_none_or(|run| run.1 > first);
        if term_continues {
            self.tip.runs.insert(0, (snapshot.id.term, first));
        }
        (self.tip.base, self.tip.base_known) = (snapshot, true);
        self.tail.drop_below(first);
    }
}

/// Whether the log wrote anything at or after `offset` of its last segment. The evidence is a record with this segment's salt, or a byte that
/// should be zero. In a recycled file, only the rest of the page is known to be zeroed. In a new file two pages are checked, because the first
/// may have been lost as a whole.
fn is_written_from(segment: &Segment, offset: u64) -> bool {
    let (bytes, salt) = (segment.bytes(), segment.salt());
    let zeroed = if segment.header.is_recycled { offset.next_multiple_of(PAGE_BYTES) - offset } else { 2 * PAGE_BYTES };
    bytes.iter().skip(offset as usize).take(zeroed as usize).any(|byte| *byte != 0)
        || (offset..bytes.len() as u64).step_by(8).any(|at| record::has_header(bytes, salt, at))
}

/// The largest `synced_to` of the valid Batches at or after offset `from`, and of the one in the header's page.
fn largest_synced_to(segment: &Segment, mut from: u64) -> Option<FilePosition> {
    let mut largest = copied_to(segment);
    while let Some((offset, batch)) = record::find_batch(segment.bytes(), segment.salt(), from) {
        largest = largest.max(Some(batch.synced_to));
        from = offset + 8;
    }
    largest
}

/// The end of the records that a start has copied into the segment (C-4).
fn copied_to(segment: &Segment) -> Option<FilePosition> {
    match record::read(segment.bytes(), segment.salt(), record::COPY_PROOF_AT) {
        Ok((Record::Batch(proof), _)) => Some(proof.synced_to),
        _ => None,
    }
}

/// The locations of the newest entries.
struct Tail {
    bytes_max: usize,
    bytes: usize,
    locations: VecDeque<EntryLocation>,
}

struct EntryLocation {
    index: Index,
    segment: Arc<Segment>,
    offset: u64,
    bytes: usize,
}

impl Tail {
    fn new(bytes_max: usize) -> Tail {
        Tail { bytes_max, bytes: 0, locations: VecDeque::new() }
    }

    fn clear(&mut self) {
        self.locations.clear();
        self.bytes = 0;
    }

    fn append(&mut self, index: Index, segment: &Arc<Segment>, offset: u64, body_len: usize) {
        while self.locations.back().is_some_and(|location| location.index >= index) {
            self.bytes -= self.locations.pop_back().map_or(0, |location| location.bytes);
        }
        let bytes = EntryHeader::BYTES + body_len;
        self.bytes += bytes;
        self.locations.push_back(EntryLocation { index, segment: segment.clone(), offset, bytes });
        while self.bytes > self.bytes_max && self.locations.len() > 1 {
            self.pop_front();
        }
    }

    fn drop_below(&mut self, first: Index) {
        while self.locations.front().is_some_and(|location| location.index < first) {
            self.pop_front();
        }
    }

    fn pop_front(&mut self) {
        if let Some(location) = self.locations.pop_front() {
            self.bytes -= location.bytes;
        }
    }

    fn into_entries(self) -> Result<Vec<Entry>, WalError> {
        let read = |location: EntryLocation| {
            let segment = location.segment;
            match record::read(segment.bytes(), segment.salt(), location.offset) {
                Ok((Record::Entry(header, body), _)) => Ok(Entry { header, body: Bytes::copy_from_slice(body) }),
                _ => Err(segment.damaged(location.offset, "an entry cannot be read a second time")),
            }
        };
        self.locations.into_iter().map(read).collect()
    }
}
