//! Publishes the memory ledger (C-94).

use base::limits::memory::Budgets;
use kv::StoreMemory;

use super::{Memory, OwnCapacity};
use crate::replica::Published;
use crate::replica::formation::Formation;

impl Memory {
    pub fn publish(&self, formation: &Formation, capacity: &OwnCapacity, budgets: &Budgets, published: &Published) {
        let StoreMemory { keys, overhead, history, held, reserve, unused } = self.readings.store;
        let other_states = self.readings.other_states;
        let process = self.process.states.saturating_add_signed(self.process.outside_states);
        // The overhead is a charge, which may exceed all that the process has beside the other parts (C-185).
        let buffers = process.saturating_sub(keys + history + held + unused + other_states);
        let measured = buffers.saturating_sub(overhead);
        let keys_max = self.binding.keys.saturating_sub(overhead + reserve).min(capacity.state_bytes_max());
        let larger = self.reports.larger_member(formation.members(), budgets.memory);
        let is_full =
            self.readings.store.fixed() >= self.plan.own.keys || keys >= budgets.state.max(self.plan.own.state);
        let lowered_from = if is_full && self.highest_limit > budgets.memory { self.highest_limit } else { 0 };

        let published = &published.memory;
        published.ledger.set(StoreMemory { keys, overhead, history, held: held + other_states, reserve, unused });
        published.counts.set(self.counts);
        published.limit.set(budgets.memory);
        published.lowered_from.set(lowered_from);
        published.keys_max.set(keys_max);
        published.larger_member.set(larger.map(|(node, _)| node));
        published.larger_limit.set(larger.map_or(0, |(_, limit)| limit));
        let [(_, fixed), (_, clients), (_, state)] = budgets.accounts();
        published.fixed_size.set(fixed);
        published.clients_size.set(clients);
        published.state_size.set(state);
        published.measured.set(measured);
        published.spare.set(self.plan.spare);
        published.buffers.set(buffers);
    }
}
