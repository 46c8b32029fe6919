//! This node's judgement of its own ability to lead (C-313). It travels in the disk report, and `raft/succession.rs`
//! draws the conclusions.

use base::time::Time;
use protocol::suitability::Suitability;
use raft::Raft;

use super::REVIEW_INTERVAL;
use crate::replica::formation::Formation;

#[derive(Debug, Default)]
pub struct OwnSuitability {
    /// The settings, and the links as they were last examined.
    known: Suitability,
    /// When the links are next examined, which is too costly for every batch.
    next_update: Time,
}

impl OwnSuitability {
    pub fn set_priority(&mut self, priority: u8) {
        self.known.priority = priority;
    }

    pub fn set_reachable(&mut self, is_reachable: bool) {
        self.known.is_unreachable = !is_reachable;
    }

    pub(super) fn note_disconnection(&mut self) {
        self.next_update = Time(0);
    }

    #[inline]
    pub(super) fn judge(&mut self, now: Time, has_slow_disk: bool, raft: &Raft, formation: &Formation) -> Suitability {
        if now >= self.next_update {
            self.next_update = now + REVIEW_INTERVAL;
            self.known.reach = raft.reach(now, |voter| formation.is_disk_connected(voter));
        }
        Suitability { is_frozen: raft.is_frozen(), has_slow_disk, ..self.known }
    }
}
