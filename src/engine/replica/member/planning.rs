//! Makes the memory plan, and reviews the capacity for writes, the size of the history and the need for a snapshot, in
//! the batches in which that is due (C-270).

use base::time::Time;

use super::Member;
use crate::replica::history::HistorySpace;
use crate::replica::local::Local;

/// Borrows the parts that bound the history, and leaves the other fields free to be borrowed.
macro_rules! history_space {
    ($member:ident, $local:ident) => {
        HistorySpace {
            memory: &$local.memory,
            budgets: &$local.settings.budgets,
            capacity: &$local.capacity,
            disks: &$local.disks,
            states: &$local.states,
            snapshots: &$member.snapshots,
        }
    };
}

impl Member {
    #[inline]
    pub(super) fn plan_if_due(&mut self, now: Time, local: &mut Local) {
        if self.is_plan_due(now, local) {
            self.plan(now, local);
        }
        local.memory.update_admission(&self.raft, &local.store, &local.settings.budgets);
    }

    #[inline]
    pub(super) fn is_plan_due(&self, now: Time, local: &Local) -> bool {
        local.chores.is_plan_due(now) || self.plans_in_every_batch(local)
    }

    /// A node does so while it delays or restricts writes.
    #[inline]
    pub(super) fn plans_in_every_batch(&self, local: &Local) -> bool {
        !local.memory.is_plan_reusable(&self.raft) || !local.capacity.is_unrestricted(&self.raft, &local.states)
    }

    fn plan(&mut self, now: Time, local: &mut Local) {
        let Local { memory, capacity, store, formation, published, effects, .. } = local;
        let budgets = &local.settings.budgets;
        memory.take_readings(now, store, published);
        let plan = memory.make_plan(now, effects, &self.raft, store, capacity, budgets);
        memory.carry_out(plan, effects, store, published, budgets);
        memory.update_limits(effects, &self.raft, formation, budgets);
        if capacity.update(now, &mut self.raft, &mut local.states, formation, memory, budgets) {
            effects.conditions.push(capacity.describe_fullness(store, memory, budgets));
        }
        local.chores.planned(now, plan.valid_until);
    }

    /// Keeps the history within its limits. These follow from the plan, and from the last review of the members' disks.
    #[inline]
    pub(super) fn trim_if_due(&mut self, now: Time, has_reviewed_members: bool, local: &mut Local) {
        let is_due = local.chores.has_changes() || has_reviewed_members || local.trimming.is_due(now, &local.store);
        // The log must end where the last safety copy does.
        if is_due && !self.snapshots.is_finishing() {
            let mut appender = appender!(&mut self.raft, local);
            local.trimming.trim_if_due(now, &mut local.effects, &mut appender, &history_space!(self, local));
        }
    }

    /// Returns whether a snapshot must begin now.
    #[inline]
    pub(super) fn review_snapshots_if_due(&mut self, now: Time, local: &mut Local) -> bool {
        if local.chores.has_changes() || self.snapshots.is_review_due(now) {
            return self.review_snapshots(now, local);
        }
        if cfg!(debug_assertions) {
            let timer = self.snapshots.next_deadline();
            // A fetch or a stop that begins in this batch may cancel a timer, which need not happen at once.
            let is_needless = !self.review_snapshots(now, local) && self.snapshots.next_deadline() >= timer;
            assert!(is_needless, "C-270: a skipped review would have begun no snapshot and set no timer");
        }
        false
    }

    fn review_snapshots(&mut self, now: Time, local: &mut Local) -> bool {
        self.snapshots.is_due(now, &mut local.effects, &mut self.raft, &local.store, &local.capacity, &local.settings)
    }

    /// Panics if the last batch that may skip the plan would have made another one. The capacity follows from the plan
    /// and its readings, so it needs no check of its own.
    pub(super) fn assert_plan_is_current(&self, local: &Local) {
        let Local { memory, capacity, store, formation, published, settings, .. } = local;
        if let Some(last_use) = local.chores.last_use_of_plan().filter(|at| !self.is_plan_due(*at, local)) {
            let readings = memory.read(store, published);
            memory.assert_same_plan(last_use, &readings, &self.raft, capacity, &settings.budgets);
            memory.assert_same_limits(&self.raft, formation, &settings.budgets);
            if !self.snapshots.is_finishing() {
                local.trimming.assert_no_trim_is_put_off(&self.raft, store, &history_space!(self, local));
            }
        }
    }
}
