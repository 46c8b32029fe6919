//! Keeps the log out of the space that the next snapshot needs (C-41c).
//!
//! The log is slowed down while it would run out of space before the snapshot that is due is complete. And each check
//! of the disk grants it only a part of the space that it has found, so a late check stops the log.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use base::time::Span;
use raft::log_pause_max;
use storage::limits;

/// The grant of a check that cannot measure the disk.
const UNMEASURED_GRANT_BYTES: u64 = limits::LOG_RESERVE_BYTES / 4;

/// The limits on the log. The bulk worker sets them, and the wal thread obeys them.
#[derive(Debug)]
pub(in crate::runtime) struct LogRate {
    /// The limit in bytes per second, or 0 if there is none.
    max: AtomicU64,
    pause_max: Span,
    /// The bytes that the log has appended since the start, and the total at which it must wait for another check.
    appended: AtomicU64,
    granted: AtomicU64,
}

impl LogRate {
    pub(in crate::runtime) fn new(election_timeout: Span) -> LogRate {
        LogRate {
            max: AtomicU64::new(0),
            pause_max: log_pause_max(election_timeout),
            appended: AtomicU64::new(0),
            granted: AtomicU64::new(limits::SEGMENT_SMALL_BYTES),
        }
    }

    pub(in crate::runtime) fn count(&self, bytes: u64) {
        self.appended.fetch_add(bytes, Relaxed);
    }

    pub(in crate::runtime) fn appended(&self) -> u64 {
        self.appended.load(Relaxed)
    }

    /// Grants the log the `bytes` that a check has found for it. `appended` was read before the check.
    pub(in crate::runtime) fn grant(&self, appended: u64, bytes: u64) {
        let bytes = if bytes == 0 { UNMEASURED_GRANT_BYTES } else { bytes };
        self.granted.store(appended.saturating_add(bytes), Relaxed);
    }

    pub(in crate::runtime) fn awaits_check(&self) -> bool {
        self.appended() >= self.granted.load(Relaxed)
    }

    pub(in crate::runtime) fn limit(&self, bytes_per_second: Option<u64>) {
        self.max.store(bytes_per_second.unwrap_or(0), Relaxed);
    }

    /// The largest group that the longest pause makes up for, if its commit lasts for `takes`.
    pub(in crate::runtime) fn group_bytes_max(&self, takes: Span) -> Option<usize> {
        let rate = Some(self.max.load(Relaxed)).filter(|rate| *rate > 0)?;
        Some((self.pause_max + takes).bytes_at(rate))
    }

    /// The pause after a group commit that has appended `bytes` and has lasted for `took`.
    pub(in crate::runtime) fn pause_after(&self, bytes: u64, took: Span) -> Span {
        let allowed_ns = bytes.saturating_mul(1_000_000_000).checked_div(self.max.load(Relaxed)).unwrap_or(0);
        Span(allowed_ns.saturating_sub(took.0)).min(self.pause_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_pauses_for_what_it_has_written_beyond_the_limit_c41c() {
        let rate = LogRate::new(Span::millis(5_000));
        let pauses_ms =
            || [1_000, 50_000, 16_000_000].map(|bytes| rate.pause_after(bytes, Span::millis(2)).as_millis());
        assert_eq!(pauses_ms(), [0, 0, 0]);
        rate.limit(Some(1_000_000));
        assert_eq!(pauses_ms(), [0, 48, raft::limits::LOG_PAUSE_MS_MAX]);
        rate.limit(None);
        assert_eq!(pauses_ms(), [0, 0, 0]);
    }

    #[test]
    fn the_log_waits_for_a_check_before_it_takes_the_space_of_the_next_snapshot_c41c() {
        let rate = LogRate::new(Span::millis(5_000));
        let before_check = rate.appended();
        rate.count(100 << 20);
        rate.grant(before_check, 150 << 20);
        assert!(!rate.awaits_check());
        rate.count(50 << 20);
        assert!(rate.awaits_check(), "what was appended during the check counts too");
        rate.grant(rate.appended(), 0);
        rate.count(8 << 20);
        assert!(!rate.awaits_check(), "a disk that cannot be measured must not slow the log down to a crawl");
    }

    #[test]
    fn no_pause_comes_near_a_short_election_timeout_c41c() {
        let rate = LogRate::new(Span::millis(150));
        rate.limit(Some(1_000_000));
        assert_eq!(rate.pause_after(4_000_000, Span::ZERO), Span::millis(30));
    }
}
