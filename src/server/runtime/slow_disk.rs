//! Detects a disk whose syncs are slow, and reports it in `status` and the server log.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use base::time::{Span, Time};
use log::warn;

/// The threshold for a slow sync, in milliseconds.
const SLOW_MS: u64 = 250;
/// The number of consecutive slow syncs after which a disk is reported. Healthy disks have isolated slow syncs.
const SLOW_SYNCS: u32 = 5;
/// How long an idle node keeps reporting a slow disk, and the minimum interval between log warnings, in seconds.
const MEMORY_S: u64 = 60;

/// The latest sequence of consecutive slow syncs. Only the wal thread updates it.
#[derive(Debug, Default)]
pub(super) struct SlowDisk {
    in_a_row: AtomicU32,
    last_ms: AtomicU64,
    last_ended: AtomicU64,
    next_warning: AtomicU64,
}

impl SlowDisk {
    /// Records a sync. A fast sync costs one atomic load.
    pub(super) fn synced(&self, start: Time, end: Time) {
        let (ms, in_a_row) = ((end - start).as_millis(), self.in_a_row.load(Relaxed));
        if ms < SLOW_MS {
            if in_a_row > 0 {
                self.in_a_row.store(0, Relaxed);
            }
            return;
        }
        self.last_ms.store(ms, Relaxed);
        self.last_ended.store(end.0, Relaxed);
        self.in_a_row.store(in_a_row.saturating_add(1), Relaxed);
        if let Some(note) = self.note(end).filter(|_| end.0 >= self.next_warning.load(Relaxed)) {
            self.next_warning.store((end + Span::secs(MEMORY_S)).0, Relaxed);
            warn!("{note}");
        }
    }

    /// Returns the warning, if the disk currently counts as slow.
    pub(super) fn note(&self, now: Time) -> Option<String> {
        let is_current = now.since(Time(self.last_ended.load(Relaxed))) < Span::secs(MEMORY_S);
        (is_current && self.in_a_row.load(Relaxed) >= SLOW_SYNCS).then(|| {
            let ms = self.last_ms.load(Relaxed);
            format!("the disk is slow: a sync takes {ms} ms, and writes may wait for it; `raftkv bench storage` measures a disk")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_of_slow_syncs_is_reported_until_a_fast_one_or_a_quiet_minute() {
        let (disk, mut now) = (SlowDisk::default(), Time(0));
        let mut after = |durations: &[u64]| {
            for ms in durations {
                disk.synced(now, now + Span::millis(*ms));
                now += Span::millis(*ms);
            }
            [now, now + Span::secs(60)].map(|at| disk.note(at))
        };
        assert_eq!(after(&[900, 900, 900, 900, 1, 400, 400, 400, 400]), [None, None]);
        let [note, later] = after(&[400]);
        assert!(note.is_some_and(|note| note.contains("400 ms")) && later.is_none());
        assert_eq!(after(&[1]), [None, None]);
    }
}
