//! Planted bugs (`sabotage.rs`) that need more than one expression. Release builds do not include this file.

use base::time::Time;

use super::Raft;
use super::ready::Append;

impl Raft {
    /// Sends all messages that wait for a sync, as if the sync had completed.
    pub(super) fn answer_early(&mut self, now: Time, mut append: Append) -> Append {
        self.outbox.append(&mut append.waiting);
        let was_storing_vote = self.is_storing_vote();
        self.durable_hard_state = self.hard_state;
        self.log.persisted(append.sequence, now);
        if was_storing_vote {
            self.vote_persisted(now);
        }
        self.commit_by_quorum();
        append
    }

    /// Makes the target of a leadership transfer the leader without an election.
    pub(super) fn lead_at_once(&mut self, now: Time) {
        if self.durable_hard_state == self.hard_state {
            self.lead(now);
        }
    }
}
