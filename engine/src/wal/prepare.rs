//! The next segment, made before it is needed (C-2): by the bulk worker when it is asked in time, else by the writer.
//!
//! It grows at the pace of the log, by half as much again as the log has used of its own segment, so that no sync on the disk waits long
//! behind its zeroes. Zeroes spare each sync an update of the file's extents. Large groups gain less by that than the zeroes cost, so
//! ahead of those the blocks are only allocated (D-2).

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use crate::disk::{Disk, File, PAGE_BYTES};
use crate::limits;
use crate::random::SplitMix64;

use super::record::{Owner, SegmentHeader, BATCH_BYTES, RECORDS_AT};
use super::segment::{Active, Unfinished, SYNC_NEW};
use super::{Options, WalError, Writes};

/// Prepares the next segment, from any thread.
#[derive(Clone, Debug)]
pub struct Preparer {
    workshop: Arc<Workshop>,
}

#[derive(Debug)]
struct Workshop {
    disk: Disk,
    dir: PathBuf,
    segment_bytes: u64,
    writes: Writes,
    /// What is made is made under this lock: a writer that comes for a segment in the making waits for the step.
    next: Mutex<Next>,
    /// Bytes of the next segment that should be filled, and those that are. Hints that are looked at without the lock.
    wanted: AtomicU64,
    filled: AtomicU64,
    /// A running mean of the bytes of the log's writes; a hint too. Only the log's writer stores.
    group_bytes: AtomicU64,
    /// There was no space; nothing more is made before the log needs it, or there may be some again.
    given_up: AtomicBool,
}

#[derive(Debug)]
struct Next {
    /// `None` until the cluster is formed.
    owner: Option<Owner>,
    sequence: u64,
    /// From one random start: no two segments of one life have the same.
    salts: SplitMix64,
    making: Option<Unfinished>,
    ready: Option<Active>,
    /// The last full segment's, to be uncached.
    full: Option<File>,
}

/// What is filled at a time, at least: each step costs a wake and a request to the disk. An eighth of a small segment.
const STEP_BYTES: u64 = 128 * 1024;
/// And at most, when the log has run ahead.
const STEP_BYTES_MAX: u64 = 1024 * 1024;
/// Filled when there are no more bytes to be.
const READY: u64 = u64::MAX;

/// A file whose sync failed is begun anew (C-6).
fn keep_if_usable(next: &mut Next, making: Unfinished, error: &WalError) {
    let is_lost = matches!(error, WalError::Disk(failed) if failed.operation == SYNC_NEW);
    next.making = Some(making).filter(|_| !is_lost);
}

impl Preparer {
    pub(super) fn new(disk: &Disk, dir: PathBuf, options: &Options, salts: SplitMix64) -> Preparer {
        let next = Mutex::new(Next { owner: None, sequence: 0, salts, making: None, ready: None, full: None });
        let workshop = Workshop {
            disk: disk.clone(),
            dir,
            segment_bytes: options.segment_bytes,
            writes: options.writes,
            next,
            wanted: AtomicU64::new(0),
            filled: AtomicU64::new(0),
            group_bytes: AtomicU64::new(0),
            given_up: AtomicBool::new(false),
        };
        Preparer { workshop: Arc::new(workshop) }
    }

    /// True if the next segment is behind the log's pace: call [`Preparer::step`] on a thread that may wait for the disk.
    pub fn needed(&self) -> bool {
        let Workshop { wanted, filled, given_up, .. } = &*self.workshop;
        // Hints: the lock decides.
        filled.load(Ordering::Relaxed) < wanted.load(Ordering::Relaxed) && !given_up.load(Ordering::Relaxed)
    }

    /// Uncaches a full segment, if there is one; then one step towards the next segment. Without space it is not
    /// needed any more before [`Preparer::try_again`], or before the log has made one itself. After any other error end the
    /// process (C-6).
    pub fn step(&self) -> Result<(), WalError> {
        let mut next = self.lock();
        if let Some(full) = next.full.take() {
            drop(next); // the log may come for its next segment meanwhile
            full.uncache();
            next = self.lock();
        }
        let result = self.make_some(&mut next);
        if result.as_ref().is_err_and(WalError::is_no_space) {
            self.workshop.given_up.store(true, Ordering::Relaxed);
        }
        result
    }

    /// There may be space again.
    pub fn try_again(&self) {
        self.workshop.given_up.store(false, Ordering::Relaxed);
    }

    fn make_some(&self, next: &mut Next) -> Result<(), WalError> {
        if next.owner.is_none() || next.ready.is_some() {
            self.note_filled(READY);
            return Ok(());
        }
        let mut making = match next.making.take() {
            Some(making) => making,
            None => self.begin(next, 0, self.workshop.segment_bytes)?,
        };
        let behind = self.workshop.wanted.load(Ordering::Relaxed).saturating_sub(making.filled());
        let step = behind.max(self.step_bytes()).min(STEP_BYTES_MAX).next_multiple_of(PAGE_BYTES);
        let are_groups_large = self.workshop.group_bytes.load(Ordering::Relaxed) >= self.step_bytes() / 2;
        if let Err(error) =
            if are_groups_large { making.allocate(step.max(8 * self.step_bytes())) } else { making.fill(step) }
        {
            keep_if_usable(next, making, &error);
            return Err(error);
        }
        if making.is_filled() {
            next.ready = Some(self.finish(next, making)?);
            self.note_filled(READY);
        } else {
            self.note_filled(making.filled());
            next.making = Some(making);
        }
        Ok(())
    }

    /// All steps that are left.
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

    /// The log has just written so many bytes, and has used so many of its segment.
    pub(super) fn keep_pace(&self, written: u64, used: u64, of: u64) {
        let Workshop { segment_bytes, wanted, group_bytes, .. } = &*self.workshop;
        // One huge group among small ones does not tip the mean.
        let mean = (7 * group_bytes.load(Ordering::Relaxed) + written.min(2 * self.step_bytes())) / 8;
        group_bytes.store(mean, Ordering::Relaxed);
        let share = u128::from(*segment_bytes) * u128::from(used) * 3 / 2 / u128::from(of);
        let bytes = u64::try_from(share).unwrap_or(u64::MAX).min(*segment_bytes);
        let steps = if bytes < *segment_bytes { bytes - bytes % self.step_bytes() } else { bytes };
        wanted.store(steps.max(1), Ordering::Relaxed);
    }

    /// From now on segments for this owner are made, beginning with this sequence.
    pub(super) fn start(&self, owner: Owner, sequence: u64) {
        let mut next = self.lock();
        (next.owner, next.sequence) = (Some(owner), sequence);
        (next.making, next.ready) = (None, None);
    }

    /// The next segment: the prepared one, or as much of it as there is, or a new one if that must hold an item of so many bytes
    /// and cannot, or none was begun. What is made here is waited for (always at a start, and when a cluster is formed), so it is
    /// small.
    pub(super) fn take(&self, item_bytes: u64) -> Result<Active, WalError> {
        self.take_from(&mut self.lock(), item_bytes)
    }

    /// The next segment takes over from `active`, which is synced. What followers lack of that one is in the leader's memory, so
    /// any pages in which it is cached are better used otherwise (D-5).
    pub(super) fn take_over(&self, active: &mut Active, item_bytes: u64) -> Result<(), WalError> {
        let mut next = self.lock();
        let taken = self.take_from(&mut next, item_bytes)?;
        next.full = Some(std::mem::replace(active, taken).file); // one that nobody has come to stays cached
        Ok(())
    }

    fn take_from(&self, next: &mut Next, item_bytes: u64) -> Result<Active, WalError> {
        let needed = BATCH_BYTES + item_bytes;
        let urgent = self.workshop.segment_bytes.min(limits::SEGMENT_URGENT_BYTES);
        let ready = next.ready.take().filter(|active| active.room() >= needed);
        let making = next.making.take().filter(|making| ready.is_none() && making.room() >= needed);
        let active = match (ready, making) {
            (Some(active), _) => active,
            (None, Some(mut making)) => {
                // The log waits for it, so it ends where it has come to.
                making.shorten(urgent.max((RECORDS_AT + needed).next_multiple_of(PAGE_BYTES)));
                self.finish(next, making)?
            }
            (None, None) => {
                let making = self.begin(next, item_bytes, urgent)?;
                self.finish(next, making)?
            }
        };
        next.sequence += 1;
        self.note_filled(0);
        self.workshop.given_up.store(false, Ordering::Relaxed);
        self.workshop.wanted.store(1, Ordering::Relaxed);
        Ok(active)
    }

    fn begin(&self, next: &mut Next, item_bytes: u64, bytes_min: u64) -> Result<Unfinished, WalError> {
        let needed = (RECORDS_AT + BATCH_BYTES + item_bytes).next_multiple_of(PAGE_BYTES);
        let owner = next.owner.expect("segments are made for a formed cluster");
        let header =
            SegmentHeader { sequence: next.sequence, salt: next.salts.draw(), bytes: bytes_min.max(needed), owner };
        Unfinished::begin(&self.workshop.disk, &self.workshop.dir, header, self.workshop.writes)
    }

    /// Without space it goes on where it was, the next time.
    fn finish(&self, next: &mut Next, mut making: Unfinished) -> Result<Active, WalError> {
        match making.complete(&self.workshop.disk, &self.workshop.dir) {
            Ok(()) => making.open(),
            Err(error) => {
                keep_if_usable(next, making, &error);
                Err(error)
            }
        }
    }

    fn step_bytes(&self) -> u64 {
        (self.workshop.segment_bytes / 8).clamp(PAGE_BYTES, STEP_BYTES)
    }

    fn note_filled(&self, bytes: u64) {
        self.workshop.filled.store(bytes, Ordering::Relaxed);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Next> {
        self.workshop.next.lock().expect("no panic holds it")
    }
}
