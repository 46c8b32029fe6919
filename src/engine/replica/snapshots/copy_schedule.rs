//! Decides when a sole member at rest renews its safety copy (C-201).
//!
//! A copy writes the whole state for what may be one changed key. The entries since the last copy and the passing time
//! must therefore pay for it. Only a state that has doubled is copied at once, which sums up to twice its final size.

use base::time::{Span, Time};

use super::schedule::{IDLE, IDLE_COST, Replay};

/// The bytes that a file system writes to create, sync and rename a file.
const FILE_COST: u64 = 64 * 1024;
/// An entry pays this many bytes, and half of its own. At rest, the log writes two pages for each entry.
const BYTES_PER_ENTRY: u64 = 512;
/// Time pays this much, so that the last writes get into a copy too. That is at most 22 MB a day.
const BYTES_PER_SECOND: u64 = 256;
/// The least time between two copies that are paid for.
const PAUSE: Span = Span::secs(30);

#[derive(Debug, Default)]
pub(super) struct CopySchedule {
    /// The entries since the last copy began.
    uncopied: Replay,
    copied_at: Time,
    /// The size of the largest state that this process has copied.
    largest: u64,
    /// The end of the period being watched for rest, and the cost of `uncopied` at its beginning.
    watched: Option<(Time, u64)>,
}

impl CopySchedule {
    #[inline]
    pub(super) fn note_applied(&mut self, entry: Replay) {
        self.uncopied += entry;
    }

    /// Whether a copy is due. `bytes` measures the state, and is called once per period at most.
    pub(super) fn is_due(&mut self, now: Time, bytes: impl FnOnce() -> u64) -> bool {
        if self.watched.is_some_and(|(end, _)| now < end) {
            return false;
        }
        let cost = self.uncopied.cost();
        let ended = self.watched.replace((now + IDLE, cost));
        let is_at_rest = ended.is_some_and(|(_, before)| cost - before < IDLE_COST);
        is_at_rest && self.can_afford(now, bytes())
    }

    /// Records that a copy of `bytes` has begun. One that fails has been paid for too.
    pub(super) fn begun(&mut self, now: Time, bytes: u64) {
        *self = CopySchedule { copied_at: now, largest: self.largest.max(bytes), ..CopySchedule::default() };
    }

    /// Stops watching the log, because no copy can start now.
    pub(super) fn pause(&mut self) {
        self.watched = None;
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.watched.map(|(end, _)| end)
    }

    fn can_afford(&self, now: Time, bytes: u64) -> bool {
        let waited = now.since(self.copied_at);
        let by_entries = self.uncopied.entries * BYTES_PER_ENTRY + self.uncopied.bytes / 2;
        let paid = by_entries + waited.as_millis() / 1_000 * BYTES_PER_SECOND;
        bytes > 2 * self.largest || waited >= PAUSE && paid >= bytes + FILE_COST
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of copies of a state of `bytes` in a day, with `burst` small writes every `interval` seconds.
    fn copies(bytes: u64, interval: u64, burst: u64) -> u64 {
        let mut schedule = CopySchedule::default();
        let mut copies = 0;
        for second in 0..86_400 {
            let now = Time(0) + Span::secs(second);
            if second % interval == 0 {
                schedule.uncopied.entries += burst;
                schedule.uncopied.bytes += 100 * burst;
            }
            if schedule.is_due(now, || bytes) {
                schedule.begun(now, bytes);
                copies += 1;
            }
        }
        copies
    }

    #[test]
    fn copies_add_less_than_half_to_the_disk_writes_of_a_trickle_c201() {
        for bytes in [1_000, 1 << 20, 16 << 20] {
            for interval in [1, 4, 10] {
                let renewals = copies(bytes, interval, 1) - 1;
                let of_log = 86_400 / interval * 8_192;
                assert!((1..of_log / 2).contains(&(renewals * (bytes + FILE_COST))), "{bytes} bytes, {interval} s");
            }
        }
    }

    #[test]
    fn a_busy_node_makes_no_copy_c201() {
        assert_eq!(copies(1_000, 1, 1_000), 0);
    }
}
