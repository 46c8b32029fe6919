//! This node's judgement of its own ability to lead. It travels in the disk report, and `leadership` draws
//! the conclusions.

use base::time::Time;
use protocol::fitness::FitnessReport;
use raft::Raft;

use super::REVIEW_INTERVAL;
use crate::replica::formation::Formation;
use crate::replica::states::MemberStates;

#[derive(Debug, Default)]
pub struct OwnFitness {
    /// The settings, and the links as they were last examined.
    known: FitnessReport,
    /// When the links are next examined, which is too costly for every batch.
    next_update: Time,
}

impl OwnFitness {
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
    pub(super) fn report(
        &mut self,
        now: Time,
        raft: &Raft,
        states: &MemberStates,
        formation: &Formation,
    ) -> FitnessReport {
        if now >= self.next_update {
            self.next_update = now + REVIEW_INTERVAL;
            self.known.links = states.links(now, raft, |voter| formation.is_disk_connected(voter));
        }
        self.known
    }
}
