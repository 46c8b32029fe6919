//! Linearizable reads (C-18): the permits, the read lease that saves them, and the views of paged scans.
//!
//! Invariant: a permit that Raft has granted is counted, so that it is delivered once its index is applied.

mod lease;
mod permits;
mod views;

use base::time::Time;
use kv::Store;
use protocol::{Index, NodeId};
use raft::Raft;

use self::permits::{Permits, Refused};
use super::Settings;
use super::memory::Memory;
use super::states::awaits_vote;
use super::{Completion, Effects, is_listed_as_learner};

pub use self::lease::{LeasePolicy, ReadsBy};
pub use self::permits::Reader;
pub use self::views::Views;

/// The requests for read permits, on their way to Raft and back.
#[derive(Debug, Default)]
pub struct Reads {
    permits: Permits,
    /// The leader as of the last batch.
    leader: Option<NodeId>,
    /// These vectors are empty between calls, and are reused to avoid allocations.
    tokens: Vec<u64>,
    refused: Vec<Refused>,
    granted: Vec<(Reader, Index)>,
}

impl Reads {
    pub fn add(&mut self, now: Time, reader: Reader, deadline: Time, is_for_watches: bool) {
        self.permits.add(now, reader, deadline, is_for_watches);
    }

    /// Asks Raft for the read permits that are due.
    pub fn ask(&mut self, now: Time, raft: &mut Raft) {
        self.permits.ask(now, &mut self.tokens);
        for token in self.tokens.drain(..) {
            raft.step(now, raft::Input::Read { token });
        }
    }

    /// Records Raft's answer: a read index, or `None` for a refusal.
    pub fn answered(&mut self, now: Time, token: u64, index: Option<Index>) {
        self.permits.answered(now, token, index);
    }

    /// Returns whether there is a new leader, whom the refused requests ask at once.
    pub fn note_leader(&mut self, now: Time, leader: Option<NodeId>) -> bool {
        let is_new = self.leader != leader && leader.is_some();
        self.leader = leader;
        if is_new {
            self.permits.leader_changed(now);
        }
        is_new
    }

    /// Takes the read permits that Raft has granted and whose read index is applied.
    pub fn take_granted(
        &mut self,
        raft: &Raft,
        store: &Store,
        settings: &Settings,
    ) -> std::vec::Drain<'_, (Reader, Index)> {
        let applied = store.applied();
        if self.permits.has_granted() && !is_voter_only_by_list(raft, settings) {
            self.permits.take_ready(applied, &mut self.granted);
        }
        self.granted.drain(..)
    }

    /// Refuses the requests whose deadline has passed.
    pub fn expire(&mut self, now: Time, store: &Store, memory: &Memory, effects: &mut Effects) {
        let is_in_entry = store.is_unfinished() || memory.is_entry_blocked();
        self.permits.excuse_watches(now, is_in_entry.then(|| store.applied().next()));
        self.permits.expire(now, self.leader, &mut self.refused);
        for Refused { reader, reason, leader } in self.refused.drain(..) {
            // Late renewals that get no permit go on waiting for their entry, and queries have their own deadlines.
            let Reader::IoLoop { io_loop, token } = reader else { continue };
            effects.completions.push((io_loop, Completion::Read { token, result: Err((reason, leader)) }));
        }
    }

    pub fn next_deadline(&self) -> Time {
        self.permits.next_deadline()
    }

    pub fn assert_invariants(&self) {
        self.permits.assert_invariants();
    }
}

/// Whether the member list shows this node as a voter before it is one. It then gets no read permit, because
/// scripts take a linearizable read as proof that they may stop another member (C-177).
fn is_voter_only_by_list(raft: &Raft, settings: &Settings) -> bool {
    awaits_vote(raft, settings) && !is_listed_as_learner(raft.committed_configuration(), settings.id)
}
