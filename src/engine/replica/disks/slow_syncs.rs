//! The one definition of a slow disk, for `status`, the server log and the choice of a leader.
//!
//! Healthy disks have isolated slow syncs, so an operator hears only of a run of them. A single one already keeps the
//! role from this node until its next sync, because an idle disk gets only one probe before a hand-over.

use base::time::{Span, Time};

use crate::replica::Effects;
use crate::replica::published::slow_disk_note;

const SLOW: Span = Span::millis(crate::limits::SLOW_MS);
/// The number of consecutive slow syncs from which a disk is reported.
const REPORTED_FROM: u32 = 5;
/// The least time between two warnings in the server log.
const WARNING_INTERVAL: Span = Span::secs(60);

/// The latest run of consecutive slow syncs.
#[derive(Debug, Default)]
pub(super) struct SlowSyncs {
    in_a_row: u32,
    latest: Span,
    next_warning: Time,
}

impl SlowSyncs {
    pub(super) fn synced(&mut self, duration: Span) {
        self.in_a_row = if duration >= SLOW { self.in_a_row.saturating_add(1) } else { 0 };
        self.latest = duration;
    }

    pub(super) fn was_latest_slow(&self) -> bool {
        self.in_a_row > 0
    }

    /// The duration of the latest sync, if the disk is reported as slow.
    pub(super) fn reported(&self) -> Option<Span> {
        (self.in_a_row >= REPORTED_FROM).then_some(self.latest)
    }

    pub(super) fn warn_if_due(&mut self, now: Time, effects: &mut Effects) {
        if let Some(duration) = self.reported().filter(|_| now >= self.next_warning) {
            self.next_warning = now + WARNING_INTERVAL;
            effects.warnings.push(slow_disk_note(duration));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_of_slow_syncs_is_reported_until_a_fast_one() {
        let mut disk = SlowSyncs::default();
        let mut after = |durations: &[u64]| {
            durations.iter().for_each(|ms| disk.synced(Span::millis(*ms)));
            (disk.was_latest_slow(), disk.reported())
        };
        assert_eq!(after(&[900, 900, 900, 900, 1, 400, 400, 400, 400]), (true, None));
        assert_eq!(after(&[400]), (true, Some(Span::millis(400))));
        assert_eq!(after(&[249]), (false, None));
    }
}
