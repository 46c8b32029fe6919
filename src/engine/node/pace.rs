//! The speed of snapshot work, which must not take disk and network bandwidth from the log.
//!
//! Unless the operator sets a fixed rate, the rate adapts once per measuring window. It rises while the log's syncs are about as fast as they
//! were before the work began, and halves when they are slower. It never falls so low that the log outruns the snapshot.
//!
//! A sync of the log waits for the whole write or truncation that is before it, so the rate alone does not bound its
//! delay. Those calls are therefore as small as the rate allows ([`PieceSize`]).
//!
//! The p99.9 latency of updates rises 5.6-fold at a fixed 64 MiB/s, and 1.3-fold at 16 MiB/s. On ext4 mounted with
//! `discard`, a sync takes 0.25 ms alone, 0.5 ms beside a write of 128 KiB, 1.9 ms beside one of 512 KiB, and 1 ms for
//! each MiB that a removal frees. Only syncs are observed, so on a slow link a transfer competes with replication.

use base::disk::PAGE_BYTES;
use base::time::{Span, Time};
use storage::space::Plan;

use crate::limits;

const WINDOW: Span = Span::millis(50);
/// The mean sync may take this much longer during snapshot work, in percent, before the rate is halved.
const TOLERANCE_PERCENT: u64 = 25;
/// The log may grow by this many bytes during one piece of work before the rate is tied to the log's rate. Small snapshots finish sooner.
const LOG_GROWTH_BYTES: u64 = 16 << 20;
/// After that, snapshots move at least this many times as fast as the log grows.
const LOG_RATE_FACTOR: u64 = 2;
/// The same on a disk with little space for the log (C-41c).
const TIGHT_LOG_RATE_FACTOR: u64 = 8;
/// A thread's sleep is rounded up to whole milliseconds. A delay this short is made up for, or high rates could not be
/// reached.
const DELAY_MADE_UP: Span = Span::millis(2);
/// The least size of a write to a snapshot file.
const WRITE_PIECE_BYTES: u64 = 128 << 10;
/// The least size of a truncation. Freeing a byte takes a third as long as writing one.
const FREE_PIECE_BYTES: u64 = 256 << 10;
/// The size to which pieces grow on a disk that cannot reach the rate.
const PIECE_BYTES_MAX: u64 = 16 << 20;
/// The rate at which an idle node frees blocks.
const FREED_BYTES_PER_SECOND_MIN: u64 = 64 << 20;

/// The log's activity since the process started.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogTotals {
    /// The number of group commits.
    pub commits: u64,
    /// The time that they took, in microseconds.
    pub commit_us: u64,
    /// The bytes that they appended.
    pub bytes: u64,
    /// Whether another group commit is in progress.
    pub is_committing: bool,
}

/// Decides the rate limit of all snapshot work on one node.
#[derive(Debug)]
pub struct Pace {
    bytes_per_second: u64,
    is_fixed: bool,
    /// The start of the current window, and the log's totals at that time.
    window: (Time, LogTotals),
    /// The snapshot bytes moved in the current window.
    moved: u64,
    /// The bytes per second of the log and of snapshot work in the last window.
    written_per_second: u64,
    /// The time until which the slowest task waits for its limit. Until then, the work counts as in progress.
    busy_until: Time,
    /// A moving average of the commit time without snapshot work, in microseconds. Zero until it is known.
    quiet_commit_us: u64,
    /// The bytes that the log has appended since the current work began.
    log_growth: u64,
    is_disk_tight: bool,
    /// The rate to which the log is slowed down until the next snapshot is complete (C-41c).
    log_bytes_per_second: Option<u64>,
}

impl Pace {
    /// Creates a pace with a `fixed` rate in bytes per second, or an adaptive one.
    pub(super) fn new(fixed: Option<u64>) -> Pace {
        Pace {
            bytes_per_second: fixed.unwrap_or(limits::SNAPSHOT_BYTES_PER_SECOND.default).max(1),
            is_fixed: fixed.is_some(),
            window: Default::default(),
            moved: 0,
            written_per_second: 0,
            busy_until: Time(0),
            quiet_commit_us: 0,
            log_growth: 0,
            is_disk_tight: false,
            log_bytes_per_second: None,
        }
    }

    pub(super) fn follow(&mut self, plan: &Plan) {
        self.is_disk_tight = plan.is_tight;
        self.log_bytes_per_second = plan.log_bytes_per_second;
    }

    /// Adapts the rate if the current window has ended. Call this before each step of snapshot work, and regularly while there is none.
    pub fn observe(&mut self, now: Time, totals: impl FnOnce() -> LogTotals) {
        let (began, before) = self.window;
        if now.since(began) < WINDOW {
            return;
        }
        self.window = (now, totals());
        let LogTotals { commits, commit_us, bytes, .. } = self.window.1;
        let commit_us = (commit_us - before.commit_us).checked_div(commits - before.commits);
        let (appended, moved) = (bytes - before.bytes, std::mem::take(&mut self.moved));
        let per_second = |bytes: u64| bytes.saturating_mul(1_000_000) / now.since(began).as_micros();
        self.written_per_second = per_second(appended + moved);
        if self.is_fixed {
            return;
        }
        let slowest = limits::SNAPSHOT_BYTES_PER_SECOND.default;
        if moved == 0 && self.busy_until <= began {
            self.note_quiet(commit_us);
            (self.bytes_per_second, self.log_growth) = (slowest, 0);
            return;
        }
        let rate = self.bytes_per_second;
        let delays_log = self.log_bytes_per_second.is_some_and(|max| per_second(appended) >= max / 2);
        let wanted = match commit_us {
            _ if delays_log => 2 * rate,
            None if before.is_committing => rate / 2, // one commit has lasted the whole window
            None => 2 * rate,
            Some(us) if us * 100 <= self.quiet_commit_us * (100 + TOLERANCE_PERCENT) => rate + rate / 4,
            Some(_) => rate / 2,
        };
        self.log_growth += appended;
        let factor = match self.is_disk_tight {
            true => TIGHT_LOG_RATE_FACTOR,
            false if self.log_growth > LOG_GROWTH_BYTES => LOG_RATE_FACTOR,
            false => 0,
        };
        let ahead_of_log = factor * per_second(appended);
        // A limit far above the real speed would take many windows to bring down again.
        self.bytes_per_second = wanted.min(2 * per_second(moved)).max(ahead_of_log).max(slowest);
    }

    fn note_quiet(&mut self, commit_us: Option<u64>) {
        self.quiet_commit_us = match (self.quiet_commit_us, commit_us) {
            (average, None) => average,
            (0, Some(us)) => us,
            (average, Some(us)) => (3 * average + us) / 4,
        };
    }
}

/// Holds one kind of snapshot work to the [`Pace`]. There are no bursts: idle time earns no credit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Throttle {
    due: Time,
}

impl Throttle {
    /// The earliest time for the next transfer.
    pub(super) fn due(&self) -> Time {
        self.due
    }

    /// Records that `bytes` were transferred at `now`.
    pub(super) fn spend(&mut self, now: Time, bytes: u64, pace: &mut Pace) {
        self.advance(now, bytes, pace.bytes_per_second);
        pace.moved += bytes;
        pace.busy_until = pace.busy_until.max(self.due);
    }

    /// Records that `bytes` of the disk were freed at `now`. Blocks are freed twice as fast as the node takes others,
    /// so those that wait never raise its use of the disk (C-276).
    pub(super) fn spend_freed(&mut self, now: Time, bytes: u64, pace: &Pace) {
        self.advance(now, bytes, FREED_BYTES_PER_SECOND_MIN.max(2 * pace.written_per_second));
    }

    fn advance(&mut self, now: Time, bytes: u64, bytes_per_second: u64) {
        let nanoseconds = u128::from(bytes) * 1_000_000_000 / u128::from(bytes_per_second);
        let start = self.due.max(Time(now.0.saturating_sub(DELAY_MADE_UP.0)));
        self.due = start + Span(u64::try_from(nanoseconds).unwrap_or(u64::MAX / 2));
    }
}

/// The size of the next write or truncation: the smallest with which a task keeps up with its [`Throttle`]. On a disk
/// where each call takes long, small pieces would let the log outrun the snapshot (C-41c).
#[derive(Clone, Copy, Debug)]
pub(super) struct PieceSize {
    least: u64,
    /// The size of the last piece, or `None` before the first, which cannot be late.
    last: Option<u64>,
}

impl PieceSize {
    pub(super) const OF_WRITES: PieceSize = PieceSize { least: WRITE_PIECE_BYTES, last: None };
    pub(super) const OF_FREEING: PieceSize = PieceSize { least: FREE_PIECE_BYTES, last: None };

    /// The bytes of the piece that begins at `now`, in whole pages.
    pub(super) fn next(&mut self, now: Time, throttle: &Throttle) -> u64 {
        // A delay that is not made up for is lost, so the size grows faster than it shrinks.
        let bytes = match self.last {
            None => self.least,
            Some(last) if now.since(throttle.due) > DELAY_MADE_UP => last + last / 2,
            Some(last) => last - last / 8,
        };
        *self.last.insert(bytes.clamp(self.least, PIECE_BYTES_MAX) / PAGE_BYTES * PAGE_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A node whose disk can move at most 1,000 MiB of snapshots per second.
    struct Rig {
        pace: Pace,
        now: Time,
        totals: LogTotals,
    }

    impl Rig {
        /// Starts with a quiet second, in which a commit takes 200 us.
        fn new(fixed: Option<u64>) -> Rig {
            let mut rig = Rig { pace: Pace::new(fixed), now: Time(0), totals: LogTotals::default() };
            rig.second(false, MIB, |_| 200);
            rig
        }

        /// Runs for a second and returns the MiB of snapshots moved. `commit_us` gives the time of a commit at a snapshot rate in MiB/s.
        fn second(&mut self, is_busy: bool, log_bytes: u64, commit_us: impl Fn(u64) -> u64) -> u64 {
            let mut moved = 0;
            for _ in 0..20 {
                let rate = if is_busy { self.pace.bytes_per_second.min(1_000 * MIB) } else { 0 };
                Throttle::default().spend(self.now, rate / 20, &mut self.pace);
                moved += rate / 20;
                if log_bytes > 0 {
                    self.totals.commits += 10;
                    self.totals.commit_us += 10 * commit_us(rate / MIB);
                    self.totals.bytes += log_bytes / 20;
                }
                self.now += WINDOW;
                self.pace.observe(self.now, || self.totals);
            }
            moved.div_ceil(MIB)
        }
    }

    #[test]
    fn beside_an_idle_log_snapshots_reach_the_speed_of_the_disk_within_a_second() {
        let mut rig = Rig::new(None);
        assert!(rig.second(true, 0, |_| 0) > 700);
        assert_eq!(rig.second(true, 0, |_| 0), 1_000);
    }

    #[test]
    fn the_rate_settles_near_the_point_where_syncs_slow_down() {
        let mut rig = Rig::new(None);
        rig.second(true, 0, |_| 0);
        let slow_above_100 = |rate| if rate > 100 { 600 } else { 210 };
        rig.second(true, MIB, slow_above_100);
        let moved = rig.second(true, MIB, slow_above_100);
        assert!((60..=100).contains(&moved), "{moved}");
        rig.second(true, MIB, |_| 600);
        assert_eq!(rig.second(true, MIB, |_| 600), 16, "the lowest rate");
    }

    #[test]
    fn the_log_does_not_outrun_a_snapshot_however_slow_its_syncs_are() {
        let mut rig = Rig::new(None);
        rig.second(true, 80 * MIB, |_| 5_000);
        assert_eq!(rig.second(true, 80 * MIB, |_| 5_000), 160);
        rig.second(false, 80 * MIB, |_| 200);
        assert_eq!(rig.pace.bytes_per_second, 16 * MIB, "the next snapshot starts slowly again");
    }

    #[test]
    fn a_snapshot_that_slows_the_log_down_runs_at_the_speed_of_the_disk_c41c() {
        let mut rig = Rig::new(None);
        rig.pace.follow(&Plan { log_bytes_per_second: Some(MIB), ..Plan::default() });
        rig.second(true, MIB, |_| 5_000);
        assert_eq!(rig.second(true, MIB, |_| 5_000), 1_000);
    }

    #[test]
    fn a_sync_that_hangs_is_not_mistaken_for_an_idle_log() {
        let mut rig = Rig::new(None);
        rig.second(true, 0, |_| 0);
        rig.totals.is_committing = true;
        rig.second(true, 0, |_| 0);
        assert_eq!(rig.pace.bytes_per_second, 16 * MIB);
    }

    #[test]
    fn pieces_are_as_small_as_the_disk_allows_without_losing_the_rate_c276() {
        let largest_piece = |call_takes: Span| {
            let mut pace = Pace::new(Some(60 * MIB));
            let mut throttle = Throttle::default();
            let mut pieces = PieceSize::OF_WRITES;
            let mut now = Time(0) + Span::secs(1);
            let mut largest = 0;
            while now < Time(0) + Span::secs(11) {
                let bytes = pieces.next(now, &throttle);
                throttle.spend(now, bytes, &mut pace);
                largest = largest.max(bytes);
                now = throttle.due().max(now + call_takes);
            }
            assert!(pace.moved > 540 * MIB, "{} MiB in 10 s", pace.moved / MIB);
            largest
        };
        assert_eq!(largest_piece(Span::micros(400)), WRITE_PIECE_BYTES);
        assert!(largest_piece(Span::millis(10)) < MIB);
    }

    #[test]
    fn blocks_are_freed_faster_than_the_log_takes_others_c276() {
        for fixed in [None, Some(MIB)] {
            let mut rig = Rig::new(fixed);
            rig.second(false, 200 * MIB, |_| 200);
            let mut throttle = Throttle::default();
            throttle.spend_freed(rig.now, 400 * MIB, &rig.pace);
            assert_eq!(throttle.due(), rig.now + Span::millis(998));
        }
    }

    #[test]
    fn a_fixed_rate_never_changes() {
        let mut rig = Rig::new(Some(20 * MIB));
        assert_eq!([rig.second(true, 0, |_| 0), rig.second(true, 80 * MIB, |_| 5_000)], [20, 20]);
    }

    #[test]
    fn transfers_are_paced_and_idle_time_earns_no_credit() {
        let (mut pace, mut throttle) = (Pace::new(Some(1000)), Throttle::default());
        let start = Time(5_000_000_000);
        assert!(throttle.due() <= start);
        throttle.spend(start, 500, &mut pace);
        assert_eq!(throttle.due(), start + Span::millis(498));
        throttle.spend(start, 500, &mut pace);
        assert_eq!(throttle.due(), start + Span::millis(998), "what was spent early is paid back");
        let later = start + Span::secs(60);
        throttle.spend(later, 1000, &mut pace);
        assert_eq!(throttle.due(), later + Span::millis(998));
    }
}
