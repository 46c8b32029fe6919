//! Preparation of the next segment ahead of time (C-2). The bulk worker normally does this, and the writer does it if the worker is too late.
//!
//! The file of an obsolete segment is reused if there is one (`recycle.rs`). A new file is filled with zeroes in small steps, 1.5 times as fast as
//! the log fills its current segment, so that no sync of the log waits long for the zeroes. Because the blocks are already written, later
//! syncs need not update the file's extents. When group commits are large, the zeroes cost more than they save, so the blocks are allocated
//! but not written.
//!
//! Without zeroes, throughput with small groups is 0.90 times as high, but that of puts of 16 KiB 1.21 times. Filling a
//! whole segment at once raises the p99 of puts from 9.5 to 14.4 ms.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use base::disk::{Disk, File, PAGE_BYTES, Pages, RestartFiles};
use base::random::SplitMix64;

use super::record::{BATCH_BYTES, Owner, RECORDS_AT, SegmentHeader};
use super::recycle::Recycler;
use super::segment::{self, Active, SYNC_NEW, Segment, Unfinished};
use super::{Options, WalError, Writes};
use crate::limits;
use crate::unlinked::Unlinked;

/// Prepares the next segment and recycles obsolete ones, from any thread.
#[derive(Clone, Debug)]
pub struct Preparer {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    disk: Disk,
    dir: PathBuf,
    segment_bytes: u64,
    writes: Writes,
    recycler: Recycler,
    /// All preparation runs under this lock, so a writer that needs the unfinished segment waits for the current step.
    next: Mutex<Next>,
    /// How many bytes of the next segment should be filled, and how many are. Both are hints, read without the lock.
    wanted: AtomicU64,
    filled: AtomicU64,
    /// A moving average of the size of the log's writes, in bytes. Also a hint, and stored only by the log's writer.
    group_bytes: AtomicU64,
    /// The disk was full. Preparation pauses until the log needs the segment or space may be available again.
    given_up: AtomicBool,
}

#[derive(Debug)]
struct Next {
    /// `None` until the cluster is formed.
    owner: Option<Owner>,
    sequence: u64,
    /// Recovery waits for the segment, and has found no space for it.
    uses_restart_file: bool,
    /// Seeded once per process, so no two segments created by one process have the same salt.
    salts: SplitMix64,
    unfinished: Option<Unfinished>,
    ready: Option<Active>,
    /// The file of the last full segment, which is still to be dropped from the page cache.
    full: Option<File>,
}

/// The minimum bytes filled per step, since each step costs a wake-up and a disk request. Small segments use an eighth of their size instead.
const STEP_BYTES: u64 = 128 * 1024;
/// The maximum bytes filled per step, when preparation has fallen behind the log.
const STEP_BYTES_MAX: u64 = 1024 * 1024;
/// The value of `filled` when there is nothing left to fill.
const READY: u64 = u64::MAX;

/// Keeps the unfinished segment for another attempt. If its sync failed, the segment is discarded instead, and preparation starts over (C-6).
fn keep_if_usable(next: &mut Next, unfinished: Unfinished, error: &WalError) {
    let is_lost = matches!(error, WalError::Disk(failed) if failed.operation == SYNC_NEW);
    next.unfinished = (!is_lost).then_some(unfinished);
}

impl Preparer {
    pub(super) fn new(disk: &Disk, dir: PathBuf, options: &Options, salts: SplitMix64) -> Preparer {
        let next = Next {
            owner: None,
            sequence: 0,
            uses_restart_file: false,
            salts,
            unfinished: None,
            ready: None,
            full: None,
        };
        let shared = Shared {
            recycler: Recycler::new(disk, &dir, options.segment_bytes),
            disk: disk.clone(),
            dir,
            segment_bytes: options.segment_bytes,
            writes: options.writes,
            next: Mutex::new(next),
            wanted: AtomicU64::new(0),
            filled: AtomicU64::new(0),
            group_bytes: AtomicU64::new(0),
            given_up: AtomicBool::new(false),
        };
        Preparer { shared: Arc::new(shared) }
    }

    /// Whether there is work to do. If so, call [`Preparer::step`] on a thread that may block on the disk.
    pub fn needed(&self) -> bool {
        self.lags() || self.shared.recycler.needed()
    }

    pub(super) fn recycler(&self) -> &Recycler {
        &self.shared.recycler
    }

    /// Whether the preparation of the next segment lags behind the log.
    fn lags(&self) -> bool {
        let Shared { wanted, filled, given_up, .. } = &*self.shared;
        // These are only hints. `step` checks again under the lock.
        filled.load(Ordering::Relaxed) < wanted.load(Ordering::Relaxed) && !given_up.load(Ordering::Relaxed)
    }

    /// Drops the last full segment from the page cache, recycles one obsolete segment, and performs one step of preparation.
    ///
    /// If the disk is full, preparation pauses until [`Preparer::try_again`] is called or the writer has created a segment itself. After any
    /// other error the process must exit (C-6).
    pub fn step(&self) -> Result<(), WalError> {
        if self.shared.recycler.needed() && self.shared.recycler.step()? && !self.lags() {
            return Ok(());
        }
        let mut next = self.lock();
        if let Some(full) = next.full.take() {
            drop(next); // the writer may need the next segment meanwhile
            full.uncache();
            next = self.lock();
        }
        let result = self.prepare_step(&mut next);
        if result.as_ref().is_err_and(WalError::is_no_space) {
            self.shared.given_up.store(true, Ordering::Relaxed);
        }
        result
    }

    /// Resumes preparation after a full disk, because space may be available again.
    pub fn try_again(&self) {
        self.shared.given_up.store(false, Ordering::Relaxed);
    }

    /// Limits the spare files to `bytes`.
    pub fn limit_spares(&self, bytes: u64) {
        self.shared.recycler.limit_spares(bytes);
    }

    /// The bytes of the files that the log has released, and that are not deleted.
    pub fn spare_bytes(&self) -> u64 {
        self.shared.recycler.spare_bytes()
    }

    /// The deleted segments and spare files whose blocks are not all free yet.
    pub fn unlinked(&self) -> &Unlinked {
        &self.shared.recycler.unlinked
    }

    pub fn segment_bytes(&self) -> u64 {
        self.shared.segment_bytes
    }

    /// The files that a start writes its segment over if the disk is full (C-41a).
    pub fn restart_files(&self) -> RestartFiles {
        RestartFiles::new(&self.shared.dir, "segment", self.urgent_bytes())
    }

    fn prepare_step(&self, next: &mut Next) -> Result<(), WalError> {
        if next.owner.is_none() || next.ready.is_some() {
            self.note_filled(READY);
            return Ok(());
        }
        let mut unfinished = match next.unfinished.take() {
            Some(unfinished) => unfinished,
            None => self.begin(next, 0, self.shared.segment_bytes)?,
        };
        let behind = self.shared.wanted.load(Ordering::Relaxed).saturating_sub(unfinished.filled());
        let step = behind.max(self.step_bytes()).min(STEP_BYTES_MAX).next_multiple_of(PAGE_BYTES);
        let are_groups_large = self.shared.group_bytes.load(Ordering::Relaxed) >= self.step_bytes() / 2;
        let advanced = match are_groups_large {
            _ if unfinished.is_filled() => Ok(()),
            true => unfinished.allocate(step.max(8 * self.step_bytes())),
            false => unfinished.fill(step),
        };
        if let Err(error) = advanced {
            keep_if_usable(next, unfinished, &error);
            return Err(error);
        }
        if unfinished.is_filled() {
            next.ready = Some(self.finish(next, unfinished)?);
            self.note_filled(READY);
        } else {
            self.note_filled(unfinished.filled());
            next.unfinished = Some(unfinished);
        }
        Ok(())
    }

    /// Runs all remaining steps.
    pub fn prepare(&self) -> Result<(), WalError> {
        let is_unfinished = || {
            let next = self.lock();
            next.owner.is_some() && next.ready.is_none()
        };
        while is_unfinished() {
            self.step()?;
        }
        Ok(())
    }

    /// Updates the preparation target after the log wrote `written` bytes. The current segment has `used` of its `of` bytes in use.
    pub(super) fn keep_pace(&self, written: u64, used: u64, of: u64) {
        let Shared { segment_bytes, wanted, group_bytes, .. } = &*self.shared;
        // Cap the sample, so that one huge group among small ones does not dominate the average.
        let mean = (7 * group_bytes.load(Ordering::Relaxed) + written.min(2 * self.step_bytes())) / 8;
        group_bytes.store(mean, Ordering::Relaxed);
        let share = u128::from(*segment_bytes) * u128::from(used) * 3 / 2 / u128::from(of);
        let bytes = u64::try_from(share).unwrap_or(u64::MAX).min(*segment_bytes);
        let steps = if bytes < *segment_bytes { bytes - bytes % self.step_bytes() } else { bytes };
        wanted.store(steps.max(1), Ordering::Relaxed);
    }

    /// Starts preparing segments for `owner`, beginning with `sequence`.
    pub(super) fn start(&self, owner: Owner, sequence: u64) {
        let mut next = self.lock();
        (next.owner, next.sequence, next.unfinished, next.ready) = (Some(owner), sequence, None, None);
    }

    /// Begins the next segment anew, over a restart file. Only recovery may do so, because no other thread runs yet.
    pub(super) fn resort_to_restart_file(&self) {
        let mut next = self.lock();
        next.unfinished = None;
        next.uses_restart_file = true;
    }

    /// Whether `segment` has the name that its copy would get, and its records fill at most half of that copy.
    pub(super) fn can_replace(&self, segment: &Segment) -> bool {
        let is_small = segment.bytes().len() as u64 <= RECORDS_AT.midpoint(self.urgent_bytes());
        is_small && segment.path.ends_with(segment::file_name(segment.header.sequence))
    }

    /// Like [`Preparer::take`], for a segment that takes the place of `old` and begins with its records (C-4). `pages`
    /// keeps the records for the next append.
    pub(super) fn replace(&self, old: &Segment, pages: &mut Pages) -> Result<Active, WalError> {
        let mut next = self.lock();
        assert_eq!(next.sequence, old.header.sequence, "preparation has started with the replaced segment");
        let mut unfinished = self.begin(&mut next, 0, self.urgent_bytes())?;
        unfinished.copy_records(old, pages)?;
        next.unfinished = Some(unfinished);
        let active = self.take_from(&mut next, 0)?;
        active.segment.publish(active.end);
        active.segment.marks.copy_from(&old.marks);
        Ok(active)
    }

    /// Returns the next segment, with capacity for an item of `item_bytes`. Uses the prepared or partly prepared segment if that is large
    /// enough, and otherwise creates a new one. A segment created here is kept small, because the caller waits for it. At startup and at cluster
    /// formation no segment is prepared yet, so the segment is always created here.
    pub(super) fn take(&self, item_bytes: u64) -> Result<Active, WalError> {
        self.take_from(&mut self.lock(), item_bytes)
    }

    /// Replaces `active`, which must be synced, with the next segment. The old segment is later dropped from the page cache. Its pages are not
    /// needed, because the leader keeps the entries that followers still lack in its own memory.
    /// Without direct I/O, four seconds of puts then leave 74 MB in the cache instead of 567 MB, for 1 % of the CPU
    /// time.
    pub(super) fn take_over(&self, active: &mut Active, item_bytes: u64) -> Result<(), WalError> {
        let mut next = self.lock();
        let taken = self.take_from(&mut next, item_bytes)?;
        next.full = Some(std::mem::replace(active, taken).file); // an earlier file that no step has handled stays cached
        Ok(())
    }

    fn take_from(&self, next: &mut Next, item_bytes: u64) -> Result<Active, WalError> {
        let needed = BATCH_BYTES + item_bytes;
        let urgent = self.urgent_bytes();
        let ready = next.ready.take().filter(|active| active.capacity() >= needed);
        let unfinished = next.unfinished.take().filter(|unfinished| ready.is_none() && unfinished.capacity() >= needed);
        let active = match (ready, unfinished) {
            (Some(active), _) => active,
            (None, Some(mut unfinished)) => {
                // The writer is waiting, so end the segment where the filling has got to.
                unfinished.shorten(urgent.max((RECORDS_AT + needed).next_multiple_of(PAGE_BYTES)));
                self.finish(next, unfinished)?
            }
            (None, None) => {
                let unfinished = self.begin(next, item_bytes, urgent)?;
                self.finish(next, unfinished)?
            }
        };
        next.sequence += 1;
        next.uses_restart_file = false;
        self.note_filled(0);
        self.shared.given_up.store(false, Ordering::Relaxed);
        self.shared.wanted.store(1, Ordering::Relaxed);
        Ok(active)
    }

    fn begin(&self, next: &mut Next, item_bytes: u64, bytes_min: u64) -> Result<Unfinished, WalError> {
        let needed = (RECORDS_AT + BATCH_BYTES + item_bytes).next_multiple_of(PAGE_BYTES);
        let owner = next.owner.expect("segments are made for a formed cluster");
        let salt = next.salts.draw();
        let header =
            SegmentHeader { sequence: next.sequence, salt, bytes: bytes_min.max(needed), owner, is_recycled: false };
        let Shared { disk, dir, segment_bytes, writes, recycler, .. } = &*self.shared;
        if needed <= *segment_bytes && recycler.move_spare_to(&Unfinished::path(dir))? && *writes == Writes::Direct {
            let header = SegmentHeader { bytes: *segment_bytes, is_recycled: true, ..header };
            if let Some(unfinished) = Unfinished::reuse(disk, dir, header)? {
                base::mark!("wal: segment recycled");
                return Ok(unfinished);
            }
        }
        if next.uses_restart_file
            && let Some(unfinished) = Unfinished::over(disk, dir, &self.restart_files(), header, *writes)?
        {
            return Ok(unfinished);
        }
        Unfinished::begin(disk, dir, header, *writes)
    }

    /// Completes and opens the segment. If the disk is full, the next attempt resumes where this one stopped.
    fn finish(&self, next: &mut Next, mut unfinished: Unfinished) -> Result<Active, WalError> {
        match unfinished.complete(&self.shared.disk, &self.shared.dir) {
            Ok(()) => unfinished.open().inspect(|active| {
                self.shared.recycler.set_reusable(self.shared.writes == Writes::Direct && active.file.can_be_reused());
            }),
            Err(error) => {
                keep_if_usable(next, unfinished, &error);
                Err(error)
            }
        }
    }

    /// The size of a segment that the writer waits for.
    fn urgent_bytes(&self) -> u64 {
        self.shared.segment_bytes.min(limits::SEGMENT_URGENT_BYTES)
    }

    fn step_bytes(&self) -> u64 {
        (self.shared.segment_bytes / 8).clamp(PAGE_BYTES, STEP_BYTES)
    }

    fn note_filled(&self, bytes: u64) {
        self.shared.filled.store(bytes, Ordering::Relaxed);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Next> {
        self.shared.next.lock().expect("no panic holds it")
    }
}
