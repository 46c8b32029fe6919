//! Disk space management (C-41a, C-41b): the rule in `plan.rs`, and the reserve files that it sizes.
//!
//! ```text
//! data directory
//!   reserve-log         blocks for the log: deletions, votes, no-ops, and writes in flight when the disk fills
//!   reserve-snapshots   blocks for the next snapshot, as far as the older snapshot and its log do not hold them
//!   reserve-*-1, -2     restart files for what a start writes
//! ```
//!
//! When the disk is full, writes draw on these reserves ([`Disk::with_reserve`]). The reserves are refilled once there
//! is free space again. The older snapshot becomes `reserve-snapshots` when it yields, and the next snapshot is written
//! over that file, so another process cannot take those blocks.
#![forbid(unsafe_code)]

mod plan;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use base::disk::{self, Disk, DiskReserve};
use protocol::message::Capacity;

use crate::limits;
use plan::Volume;
pub use plan::{Plan, Sizes, Usage, default_segment_bytes};

const LOG_RESERVE: &str = "reserve-log";
const SNAPSHOT_RESERVE: &str = "reserve-snapshots";

/// Whether this is the name of a reserve file.
pub fn is_reserve(name: &str) -> bool {
    [LOG_RESERVE, SNAPSHOT_RESERVE].contains(&name)
}

/// The space reserves of a data directory, managed by a single thread.
#[derive(Debug)]
pub struct Space {
    disk: Disk,
    dir: PathBuf,
    log: DiskReserve,
    snapshots: DiskReserve,
    capacity: Capacity,
    /// [`Plan::inherited`] of the last check.
    inherited: u64,
    /// The error that prevented the reserves from being allocated, although there is free space.
    reserve_error: Option<io::Error>,
    /// The result of the last [`Space::measure_plenty`].
    has_plenty: bool,
    /// The size to which [`Space::free_piece`] shrinks the snapshot reserve, until the next check.
    shrinks_to: Option<u64>,
}

/// The result of a free space check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceReport {
    pub plan: Plan,
    /// Free bytes, available to any process.
    pub free: u64,
    /// Too few inodes are free, so the free bytes count as 0.
    pub lacks_inodes: bool,
    /// Bytes in the reserve files.
    pub reserved: u64,
    /// The bytes that a snapshot can get: those that are free, those in its reserve, and those that yield.
    pub for_snapshot: u64,
}

impl Space {
    /// Opens the reserves in `dir`, at the size that the previous process left them.
    pub fn open(disk: &Disk, dir: &Path) -> io::Result<Space> {
        let reserve = |name| DiskReserve::open(disk, dir.join(name));
        Ok(Space {
            disk: disk.clone(),
            dir: dir.to_owned(),
            log: reserve(LOG_RESERVE)?,
            snapshots: reserve(SNAPSHOT_RESERVE)?,
            capacity: Capacity::Enough,
            inherited: 0,
            reserve_error: None,
            has_plenty: false,
            shrinks_to: None,
        })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The handle whose writes draw on no reserve.
    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    pub fn log_reserve(&self) -> &DiskReserve {
        &self.log
    }

    /// The handle through which the log and the node's small files are written. Its writes can draw on the log's
    /// reserve.
    pub fn for_log(&self) -> Disk {
        self.disk.with_reserve(&self.log)
    }

    /// The handle through which snapshots are written. Its writes can draw on the snapshot reserve.
    pub fn for_snapshots(&self) -> Disk {
        self.disk.with_reserve(&self.snapshots)
    }

    /// Whether so much space is free that nothing waits for the blocks that the node gives up. If so, the next checks
    /// leave it to [`Space::free_piece`] to shrink the snapshot reserve (C-276).
    pub fn measure_plenty(&mut self, sizes: &Sizes, usage: &Usage) -> bool {
        let needed = (usage.next + sizes.log_reserve).saturating_mul(limits::PLENTY_SNAPSHOTS);
        let is_plenty = |found: disk::FreeSpace| {
            let kept_free = found.total / 100 * limits::KEPT_FREE_PERCENT;
            found.bytes >= kept_free.saturating_add(needed) && found.files >= limits::FILES_KEPT
        };
        // A quota shows only in the capacity.
        self.has_plenty = self.capacity == Capacity::Enough && self.disk.free_space(&self.dir).is_ok_and(is_plenty);
        self.has_plenty
    }

    /// Shrinks the snapshot reserve by at most `bytes_max` bytes. Returns their number, or `None` if it has its size.
    pub fn free_piece(&mut self, bytes_max: u64) -> Option<u64> {
        let has = self.snapshots.bytes();
        let wanted = self.shrinks_to.filter(|wanted| *wanted < has)?;
        let left = wanted.max(has.saturating_sub(bytes_max));
        if let Err(error) = self.snapshots.resize(left) {
            self.reserve_error = Some(error);
            self.shrinks_to = None;
        }
        Some(has - left)
    }

    /// Checks the free space, makes a plan, and resizes the reserves towards it. Call this a few times per second.
    pub fn check(&mut self, sizes: &Sizes, usage: &Usage) -> io::Result<SpaceReport> {
        let found = self.disk.free_space(&self.dir)?;
        let mut free = found.bytes;
        let plan = self.plan(sizes, usage, found.total, free);
        self.reserve_error = None;
        self.log.keep(plan.log_reserve / limits::LOG_RESERVE_START_SHARE);
        // A reserve that shrinks comes first, because the other one may need its space.
        let snapshot_reserve = plan.snapshot_reserve.saturating_sub(usage.ahead);
        let has = self.snapshots.bytes();
        self.shrinks_to = Some(snapshot_reserve).filter(|wanted| self.has_plenty && *wanted < has);
        let snapshot_reserve = if self.shrinks_to.is_some() { has } else { snapshot_reserve };
        let mut reserves = [(&self.log, plan.log_reserve), (&self.snapshots, snapshot_reserve)];
        reserves.sort_by_key(|(reserve, wanted)| reserve.bytes() <= *wanted);
        for (reserve, wanted) in reserves {
            match adjust(reserve, wanted, free) {
                Ok(left) => free = left,
                // The file system, a system call filter or a file size limit refused the allocation. Rely on the free
                // space alone.
                Err(error) => self.reserve_error = Some(error),
            }
        }
        let lacks_inodes = found.files < limits::FILES_KEPT;
        if lacks_inodes {
            free = 0;
        }
        // Growing a reserve may have shown that a quota leaves less than the file system reports.
        // The history stays, because discarding it frees no inode.
        let mut plan = Plan { next_max: plan.next_max, ..self.plan(sizes, usage, found.total, free) };
        if lacks_inodes {
            plan.capacity = plan.capacity.lower(Capacity::NoGrowth);
        }
        self.capacity = plan.capacity;
        self.inherited = plan.inherited;
        let reserved = self.log.bytes() + self.snapshots.bytes() + usage.ahead;
        let can_yield = usage.fallback + usage.held + usage.spares + plan.log_loan;
        let for_snapshot = free.saturating_add(self.snapshots.bytes() + can_yield);
        Ok(SpaceReport { plan, free, lacks_inodes, reserved, for_snapshot })
    }

    pub fn snapshot_reserve(&self) -> u64 {
        self.snapshots.bytes()
    }

    /// The error, other than a full disk, that prevented the last check from resizing the reserves.
    pub fn reserve_error(&self) -> Option<&io::Error> {
        self.reserve_error.as_ref()
    }

    fn plan(&self, sizes: &Sizes, usage: &Usage, total: u64, free: u64) -> Plan {
        let volume = Volume {
            total,
            free,
            log_reserve: self.log.bytes(),
            snapshot_reserve: self.snapshots.bytes() + usage.ahead,
            inherited: self.inherited,
        };
        Plan::new(sizes, usage, &volume, self.capacity)
    }
}

/// Resizes a reserve towards `wanted`. Returns the remaining free bytes, or 0 if the reserve could not grow although
/// there seemed to be space (because of a quota).
fn adjust(reserve: &DiskReserve, wanted: u64, free: u64) -> io::Result<u64> {
    let has = reserve.bytes();
    if has > wanted {
        reserve.resize(wanted)?;
        // Only whole blocks become free, and an allocation of one byte too many would get none of them.
        let freed = (has - wanted) / disk::PAGE_BYTES * disk::PAGE_BYTES;
        return Ok(free.saturating_add(freed));
    }
    let more = (wanted - has).min(free).min(limits::RESERVE_STEP_BYTES);
    // XFS needs some of the free blocks for the file's metadata, and so refuses to allocate them all.
    let with_slack = free.checked_sub(base::limits::thresholds::METADATA_BYTES).filter(|less| (1..more).contains(less));
    for more in [more].into_iter().chain(with_slack) {
        match reserve.resize(has + more) {
            Ok(()) => return Ok(free.saturating_sub(reserve.bytes().saturating_sub(has))),
            Err(error) if disk::is_full(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(0)
}
