//! Collects the numbers that a member publishes after each batch.

use base::time::Time;
use protocol::reply::Role;
use raft::Raft;
use raft::safety::rollbacks;

use super::Member;
use crate::replica::local::Local;
use crate::replica::states::awaits_vote;
use crate::replica::{Figures, Numbers, Standing, StateSize, Wait};

impl Member {
    pub fn publish(&mut self, now: Time, local: &Local) {
        let Local { settings, formation, store, memory, capacity, disks, published, .. } = local;
        let raft = &self.raft;
        published.set_standing(match raft.leads_from() {
            None => Standing::Follows,
            Some(first) if store.applied() < first => Standing::CatchesUp,
            Some(_) => Standing::Leads,
        });
        let numbers = Numbers {
            role: role_of(raft),
            term: raft.term(),
            largest_entry: self.writes.largest_entry(),
            leader: raft.leader(),
            leader_commit: raft.leader_commit(),
            lacking_commit: raft.lacking_commit(),
            has_fallen_behind: disks.has_fallen_behind(now),
            needs_snapshot: raft.needs_snapshot(),
            for_another_state: memory.plan().for_another_state,
            is_second_cluster: formation.is_second_cluster(),
            awaits_vote: awaits_vote(raft, settings),
            replayed_at: self.replay.advance(raft, store.applied()),
            last_index: raft.last().index,
            last_term: raft.last().term,
            commit: raft.commit_index(),
            durable_commit: rollbacks::durable_commit(raft),
            applied: store.applied(),
            durable: raft.durable_index(),
            own_capacity: capacity.for_writes(local.states.capacity(raft)),
            leader_capacity: disks.condition().leader_capacity,
            writes_refused: capacity.refused_writes(),
            paused: self.writes.is_blocked()
                || local.relay.is_full()
                || memory.delayed().bytes() >= settings.budgets.uncommitted,
        };
        published.set_numbers(now, &numbers);
        let last = raft.is_leader().then(|| raft.last().index);
        published.waits.set(now, Wait::of(&numbers, last, !memory.delayed().is_empty()));
        // An estimate that counts from no time stands still.
        published.set_log_time(
            if local.rules.is_read_only() { Time::NEVER } else { now },
            raft.log_time(now),
            self.snapshots.log_time(),
        );
        published.set_clock_offset(local.rules.clock().offset());
        published.archive.set_readable(numbers.applied.min(numbers.durable));
        published.digests.set_comparisons(raft);
    }

    /// Publishes what follows from the store.
    pub fn publish_figures(&self, local: &Local) {
        let Local { store, trimming, published, .. } = local;
        published.set_figures(&self.figures(local));
        published.history.set(store, trimming.bytes_max());
        published.digests.set_newest(store);
    }

    fn figures(&self, local: &Local) -> Figures {
        let Local { settings, store, memory, capacity, trimming, published, .. } = local;
        Figures {
            keys: store.keys(),
            deadlines: store.deadlines(),
            sessions: store.sessions().counts(),
            changes: store.change_counts(),
            state: StateSize {
                is_replaying: published.replayed_at().is_none(),
                ..self.snapshots.state_size(store, memory)
            },
            lacks_history: settings.enrolment.is_some() && trimming.awaits_history(store),
            is_state_full: capacity.is_setting_reached(&settings.budgets),
            is_memory_full: capacity.is_full(),
        }
    }

    pub(super) fn assert_figures_are_current(&self, local: &Local) {
        let Local { store, published, .. } = local;
        let figures = self.figures(local);
        // The batch that ends a replay publishes that after its figures.
        let state = StateSize { is_replaying: published.state().is_replaying, ..figures.state };
        let is_current = state == published.state()
            && figures.keys == published.keys()
            && figures.sessions == published.sessions()
            && figures.lacks_history == published.lacks_history()
            && figures.is_memory_full == published.is_memory_full()
            && store.history_status().compacted == published.compacted();
        assert!(is_current, "C-270: the batch that changes a figure publishes it: {figures:?}");
    }
}

/// The role as status reports show it.
fn role_of(raft: &Raft) -> Role {
    match raft.role() {
        raft::Role::Follower(_) if raft.is_voter() => Role::Follower,
        raft::Role::Follower(_) => Role::Learner,
        raft::Role::PreCandidate(_) | raft::Role::Candidate(_) => Role::Candidate,
        raft::Role::Leader(_) => Role::Leader,
    }
}
