//! Slows the log down while it would run out of disk space before the snapshot in progress is complete (C-41).

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use engine::limits;
use engine::time::Span;

/// The limit on the log's rate. The bulk worker sets it, and the wal thread obeys it.
#[derive(Debug)]
pub(super) struct LogRate {
    /// The limit in bytes per second, or 0 if there is none.
    max: AtomicU64,
    pause_max: Span,
}

impl LogRate {
    /// Raft takes a pause for a slow sync, so it must stay well below the election timeout (C-13).
    pub(super) fn new(election_timeout: Span) -> LogRate {
        let share = Span(election_timeout.0 / limits::LOG_PAUSES_PER_ELECTION_TIMEOUT);
        LogRate { max: AtomicU64::new(0), pause_max: share.min(Span::millis(limits::LOG_PAUSE_MS_MAX)) }
    }

    pub(super) fn limit(&self, bytes_per_second: Option<u64>) {
        self.max.store(bytes_per_second.unwrap_or(0), Relaxed);
    }

    /// The pause after a group commit that has appended `bytes` and has lasted for `took`.
    pub(super) fn pause_after(&self, bytes: u64, took: Span) -> Span {
        let allowed_ns = bytes.saturating_mul(1_000_000_000).checked_div(self.max.load(Relaxed)).unwrap_or(0);
        Span(allowed_ns.saturating_sub(took.0)).min(self.pause_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_pauses_for_what_it_has_written_beyond_the_limit_c41() {
        let rate = LogRate::new(Span::millis(5_000));
        let pauses_ms =
            || [1_000, 50_000, 16_000_000].map(|bytes| rate.pause_after(bytes, Span::millis(2)).as_millis());
        assert_eq!(pauses_ms(), [0, 0, 0]);
        rate.limit(Some(1_000_000));
        assert_eq!(pauses_ms(), [0, 48, limits::LOG_PAUSE_MS_MAX]);
        rate.limit(None);
        assert_eq!(pauses_ms(), [0, 0, 0]);
    }

    #[test]
    fn no_pause_comes_near_a_short_election_timeout_c41() {
        let rate = LogRate::new(Span::millis(150));
        rate.limit(Some(1_000_000));
        assert_eq!(rate.pause_after(4_000_000, Span::ZERO), Span::millis(30));
    }
}
