//! Deliberate bugs (`sabotage.rs`) that take more than an expression. No release build has this file.

use super::ready::Append;
use super::{Raft, Role};
use crate::time::Time;

impl Raft {
    /// Everything that waits for a sync leaves, as if it had completed.
    pub(super) fn answer_early(&mut self, now: Time, mut append: Append) -> Append {
        self.outbox.append(&mut append.waiting);
        self.durable_hard_state = self.hard_state;
        self.log.persisted(append.sequence, now);
        self.own_vote_persisted(now);
        self.commit_by_quorum();
        append
    }

    /// Who is told to campaign leads without a vote.
    pub(super) fn lead_at_once(&mut self, now: Time) {
        if self.durable_hard_state == self.hard_state {
            self.lead(now);
        }
    }

    /// What was verified against one leader counts for the next.
    pub(super) fn keep_matched(&mut self, before: &Role) {
        if let (Role::Follower(before), Role::Follower(follower)) = (before, &mut self.role) {
            follower.matched = before.matched;
        }
    }
}
