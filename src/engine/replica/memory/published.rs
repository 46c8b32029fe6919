//! The memory ledger, as any thread may read it for status and metrics (C-94).

use base::limits::memory::Budgets;
use health::{Finding, Kind};
use kv::StoreMemory;
use protocol::NodeId;

use super::Memory;
use crate::replica::capacity::OwnCapacity;
use crate::replica::formation::Formation;
use crate::replica::published::Atomic;
use crate::replica::Published;

/// Events since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryCounts {
    /// Writes that had to wait for memory.
    pub delayed_writes: u64,
    /// Cycles of defragmentation.
    pub defragmentations: u64,
    /// Times that the node discarded history before the cluster did.
    pub sheds: u64,
}

/// Two of these numbers may be from different moments.
#[derive(Debug, Default)]
pub struct PublishedMemory {
    ledger: Atomic<StoreMemory>,
    counts: Atomic<MemoryCounts>,
    limit: Atomic<u64>,
    /// The limit that this node once had, if it is full in the present one. Otherwise 0.
    lowered_from: Atomic<u64>,
    keys_max: Atomic<u64>,
    /// A member that has clearly more memory than this node, and that memory.
    larger_member: Atomic<Option<NodeId>>,
    larger_limit: Atomic<u64>,
    /// The sizes of the three accounts.
    fixed_size: Atomic<u64>,
    clients_size: Atomic<u64>,
    state_size: Atomic<u64>,
    /// The measured memory beyond the charges to *State*.
    measured: Atomic<u64>,
    spare: Atomic<u64>,
    /// The part `buffers` of [`PublishedMemory::parts`].
    buffers: Atomic<u64>,
}

impl PublishedMemory {
    /// The charges to *State*. A state that is being received or freed counts as held.
    pub fn ledger(&self) -> StoreMemory {
        self.ledger.get()
    }

    /// The uses of the node's memory, with their names. Without `reserve`, they add up to the anonymous memory of the
    /// process, so `buffers` is everything else: requests, replies, the log's tail, search indexes and threads.
    pub fn parts(&self) -> [(&'static str, u64); 6] {
        let StoreMemory { keys, history, held, reserve, unused, .. } = self.ledger();
        [
            ("keys", keys),
            ("history", history),
            ("held", held),
            ("reserve", reserve),
            ("unused", unused),
            ("buffers", self.buffers.get()),
        ]
    }

    pub fn counts(&self) -> MemoryCounts {
        self.counts.get()
    }

    /// The size of [`StoreMemory::keys`] at which this node is full: `state-bytes-max`, or less if memory binds.
    pub fn keys_max(&self) -> u64 {
        self.keys_max.get()
    }

    /// The memory that the process may use.
    pub fn limit(&self) -> u64 {
        self.limit.get()
    }

    /// The name, the size and the use of each account. `for_clients` is the use of *Clients*. The use of *Fixed* is
    /// what a measurement of the process leaves beside the other two.
    pub fn accounts(&self, for_clients: u64) -> [(&'static str, u64, u64); 3] {
        [
            ("fixed", self.fixed_size.get(), self.measured.get().saturating_sub(for_clients)),
            ("clients", self.clients_size.get(), for_clients),
            ("state", self.state_size.get(), self.ledger().pages()),
        ]
    }

    /// The measured memory that no account covers. It decides nothing.
    pub fn excess(&self, for_clients: u64) -> u64 {
        self.measured.get().saturating_sub(self.fixed_size.get() + for_clients)
    }

    /// The memory that a password's hash may take now.
    pub fn spare(&self) -> u64 {
        self.spare.get()
    }

    /// Reports a lowered limit that has made the store full, and another member that has more memory.
    pub(in crate::replica) fn findings(&self) -> impl Iterator<Item = Finding> {
        let memory_mib = self.limit.get() >> 20;
        let lowered_from = self.lowered_from.get();
        let lowered = (lowered_from > 0).then(|| {
            let from_mib = lowered_from >> 20;
            let text = format!("this node's memory limit has been lowered from {from_mib} MiB to {memory_mib} MiB");
            Finding::new(Kind::StateFull, text)
        });
        let smaller = self.larger_member.get().map(|NodeId(node)| {
            let most_mib = self.larger_limit.get() >> 20;
            let text = format!(
                "this node has {memory_mib} MiB of memory, and node {node} has {most_mib} MiB; the cluster keeps \
                 within the smaller"
            );
            Finding::new(Kind::LessMemory, text)
        });
        lowered.into_iter().chain(smaller)
    }
}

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
