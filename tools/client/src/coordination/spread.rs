//! How a worker avoids the other workers of its queue.
//!
//! Each attempt to claim a job costs a log entry, also if it fails. Workers that all tried the oldest job would spend
//! one entry each on every job. They know nothing of each other, so each one spreads its attempts over a number of
//! places, its *width*, which grows when it loses a race and shrinks when it wins one. The first places are the oldest
//! free jobs. If there are too few of those, the same jobs count again at later times, one attempt's duration apart. A
//! worker that comes later finds its job claimed by reading, which costs no entry.
//!
//! A loss doubles the width and a win takes a quarter off it, so the width settles where ten jobs cost about four lost
//! attempts. A worker without rivals has the width 1, and takes the oldest job at once.

use std::time::Duration;

use crate::limits::SPREAD_JOBS_MAX;

/// The least width after a loss. The losers of one race do not know their number, and should not all meet again.
const WIDTH_AFTER_LOSS_MIN: u32 = 8;
/// The longest pause before an attempt. It bounds the delay that a single slow attempt causes.
const PAUSE_MAX: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Spread {
    /// The number of places, from 1 to [`SPREAD_JOBS_MAX`].
    width: u32,
    /// The duration of the last attempt.
    attempt: Duration,
}

/// The place of one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pick {
    /// The position among the free jobs.
    pub(crate) position: usize,
    pub(crate) pause: Duration,
}

impl Default for Spread {
    fn default() -> Self {
        Self { width: 1, attempt: Duration::ZERO }
    }
}

impl Spread {
    pub(crate) fn width(self) -> usize {
        self.width as usize
    }

    pub(crate) fn has_rivals(self) -> bool {
        self.width > 1
    }

    /// Chooses a place among `free` jobs, while workers hold `claimed` others.
    pub(crate) fn pick(self, free: usize, claimed: usize, random: u64) -> Pick {
        // If no job is claimed, the rivals may have left. A worker that is alone must keep the order of the jobs.
        let jobs = if claimed == 0 { 1 } else { places(free).clamp(1, self.width) };
        let window = PAUSE_MAX.min(self.attempt.saturating_mul((self.width - 1) / jobs));
        let fraction = f64::from((random >> 32) as u32) / f64::from(u32::MAX);
        Pick { position: (random as u32 % jobs) as usize, pause: window.mul_f64(fraction) }
    }

    pub(crate) fn won(&mut self, attempt: Duration) {
        *self = Self { width: (self.width * 3 / 4).max(1), attempt };
    }

    /// Records a lost attempt that was picked with `used`. Tasks that share a handle and lose together double its width
    /// only once. There are at least about as many rivals as `claimed` jobs.
    pub(crate) fn lost(&mut self, used: Self, claimed: usize, attempt: Duration) {
        let width = (2 * used.width).max(self.width).max(places(claimed));
        *self = Self { width: width.clamp(WIDTH_AFTER_LOSS_MIN, SPREAD_JOBS_MAX), attempt };
    }
}

fn places(jobs: usize) -> u32 {
    u32::try_from(jobs).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ATTEMPT: Duration = Duration::from_millis(2);
    const AT_ONCE: Pick = Pick { position: 0, pause: Duration::ZERO };

    fn after_losses(losses: usize) -> Spread {
        let mut spread = Spread::default();
        (0..losses).for_each(|_| spread.lost(spread, 0, ATTEMPT));
        spread
    }

    #[test]
    fn a_worker_without_rivals_takes_the_oldest_job_at_once() {
        assert_eq!(Spread::default().pick(100, 5, u64::MAX), AT_ONCE);
        let mut spread = after_losses(100);
        assert_eq!(spread.pick(100, 0, u64::MAX), Pick { position: 0, pause: PAUSE_MAX });
        (0..20).for_each(|_| spread.won(ATTEMPT));
        assert_eq!(spread.pick(100, 5, u64::MAX), AT_ONCE);
    }

    #[test]
    fn attempts_spread_over_time_only_if_there_are_too_few_jobs() {
        let spread = after_losses(2);
        assert_eq!(spread.pick(100, 1, u64::MAX), Pick { position: 15, pause: Duration::ZERO });
        assert_eq!(spread.pick(4, 1, u64::MAX), Pick { position: 3, pause: 3 * ATTEMPT });
        assert_eq!(spread.pick(4, 1, 0), AT_ONCE);
    }

    /// Each worker sees a new job at the same moment, and pauses. The first to go on wins. Those that go on during its
    /// attempt lose, and the others read its claim.
    #[test]
    fn idle_workers_do_not_race_for_one_job_c303() {
        const JOBS: usize = 40;
        /// The entries that push, claim and finish a job.
        const ENTRIES_OF_JOB: usize = 3;
        let mut workers = [Spread::default(); 24];
        let mut state = 1_u64;
        let mut random = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            state
        };
        let mut entries = 0;
        for _ in 0..JOBS {
            let pauses = workers.map(|worker| worker.pick(1, 0, random()).pause);
            let winner = (0..workers.len()).min_by_key(|number| pauses[*number]).expect("there are workers");
            entries += ENTRIES_OF_JOB;
            for (number, worker) in workers.iter_mut().enumerate() {
                if number == winner {
                    worker.won(ATTEMPT);
                } else if pauses[number] < pauses[winner] + ATTEMPT {
                    worker.lost(*worker, 0, ATTEMPT);
                    entries += 1;
                }
            }
        }
        assert!(entries <= 8 * JOBS, "{entries} entries for {JOBS} jobs");
    }

    #[test]
    fn tasks_that_lose_together_widen_their_handle_once() {
        let used = after_losses(1);
        let mut shared = used;
        (0..50).for_each(|_| shared.lost(used, 0, ATTEMPT));
        assert_eq!(shared.width(), 2 * used.width());
    }
}
