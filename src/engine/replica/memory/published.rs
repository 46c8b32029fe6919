//! The memory ledger, as any thread may read it for status and metrics (C-94).

use health::{Finding, Kind};
use protocol::NodeId;

use crate::kv::StoreMemory;
use crate::replica::published::Words;
use crate::replica::Replica;

/// The uses of a node's memory, in bytes. Without `reserve`, the parts add up to the anonymous memory of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    /// The existing keys, the leases and the sessions. `state-bytes-max` limits this.
    pub keys: u64,
    /// The bytes that compacting the whole history would free.
    pub history: u64,
    /// Old versions that snapshots and readers hold or that are about to be freed, and a state that is being received
    /// or freed.
    pub held: u64,
    /// Not in use, but set aside for the removal of the keys that expire.
    pub reserve: u64,
    /// Mapped for the store, but in no block.
    pub unused: u64,
    /// Everything else: requests, replies, the log's tail, search indexes and threads.
    pub buffers: u64,
}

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
    ledger: Words<6>,
    counts: Words<3>,
    /// The memory of this node, the limit of its keys, the id and the memory of a larger member or 0, and the memory
    /// that this node once had if it is full in less, or 0.
    limits: Words<5>,
    /// The sizes of the accounts, in the order of [`Budgets::accounts`](crate::limits::memory::Budgets::accounts).
    accounts: Words<3>,
    /// The measured memory outside *State*, the charges to *State*, and what a password's hash may take of it.
    uses: Words<3>,
}

impl Ledger {
    /// The parts with their names.
    pub fn parts(&self) -> [(&'static str, u64); 6] {
        let Ledger { keys, history, held, reserve, unused, buffers } = *self;
        [
            ("keys", keys),
            ("history", history),
            ("held", held),
            ("reserve", reserve),
            ("unused", unused),
            ("buffers", buffers),
        ]
    }
}

impl PublishedMemory {
    pub fn ledger(&self) -> Ledger {
        let [keys, history, held, reserve, unused, buffers] = self.ledger.get();
        Ledger { keys, history, held, reserve, unused, buffers }
    }

    pub fn counts(&self) -> MemoryCounts {
        let [delayed_writes, defragmentations, sheds] = self.counts.get();
        MemoryCounts { delayed_writes, defragmentations, sheds }
    }

    /// The size of [`Ledger::keys`] at which this node is full: `state-bytes-max`, or less if memory binds.
    pub fn keys_max(&self) -> u64 {
        self.limits.get()[1]
    }

    /// The memory that the process may use.
    pub fn limit(&self) -> u64 {
        self.limits.at(0)
    }

    /// The name, the size and the use of each account. `for_clients` is the use of *Clients*. The use of *Fixed* is
    /// what a measurement of the process leaves beside the other two.
    pub fn accounts(&self, for_clients: u64) -> [(&'static str, u64, u64); 3] {
        let [fixed, clients, state] = self.accounts.get();
        let [measured, for_state, _] = self.uses.get();
        [
            ("fixed", fixed, measured.saturating_sub(for_clients)),
            ("clients", clients, for_clients),
            ("state", state, for_state),
        ]
    }

    /// The measured memory that no account covers. It decides nothing.
    pub fn excess(&self, for_clients: u64) -> u64 {
        self.uses.at(0).saturating_sub(self.accounts.at(0) + for_clients)
    }

    /// The memory that a password's hash may take now.
    pub fn spare(&self) -> u64 {
        self.uses.at(2)
    }

    /// Reports a lowered limit that has made the store full, and another member that has more memory.
    pub(in crate::replica) fn findings(&self) -> impl Iterator<Item = Finding> {
        let [memory, _, node, most, lowered_from] = self.limits.get();
        let [memory_mib, most_mib, from_mib] = [memory, most, lowered_from].map(|bytes| bytes >> 20);
        let lowered = (lowered_from > 0).then(|| {
            let text = format!("this node's memory limit has been lowered from {from_mib} MiB to {memory_mib} MiB");
            Finding::new(Kind::StateFull, text)
        });
        let smaller = (most > 0).then(|| {
            let text = format!(
                "this node has {memory_mib} MiB of memory, and node {node} has {most_mib} MiB; the cluster keeps within the smaller"
            );
            Finding::new(Kind::LessMemory, text)
        });
        lowered.into_iter().chain(smaller)
    }
}

impl Replica {
    pub(in crate::replica) fn publish_memory(&self) {
        let memory = &self.memory;
        let budgets = &self.settings.budgets;
        let StoreMemory { keys, overhead, history, held, reserve, unused } = memory.readings.store;
        let other_states = memory.readings.other_states;
        let in_states = memory.readings.store.pages() + other_states;
        let process = memory.process.states.saturating_add_signed(memory.process.outside_states);
        let measured = process.saturating_sub(in_states);
        let ledger = Ledger { keys, history, held: held + other_states, reserve, unused, buffers: measured + overhead };
        let keys_max = memory.binding.keys.saturating_sub(overhead + reserve).min(self.capacity.state_bytes_max());
        let larger = memory.reports.larger_member(self.formation.members(), budgets.memory);
        let (node, most) = larger.unwrap_or((NodeId(0), 0));
        let is_full =
            memory.readings.store.fixed() >= memory.plan.own.keys || keys >= budgets.state.max(memory.plan.own.state);
        let lowered_from = if is_full && memory.highest_limit > budgets.memory { memory.highest_limit } else { 0 };

        let published = &self.published.memory;
        published.ledger.set(ledger.parts().map(|(_, bytes)| bytes));
        published.counts.set([memory.counts.delayed_writes, memory.counts.defragmentations, memory.counts.sheds]);
        published.limits.set([budgets.memory, keys_max, node.0.into(), most, lowered_from]);
        published.accounts.set(budgets.accounts().map(|(_, bytes)| bytes));
        published.uses.set([measured, in_states, memory.plan.spare]);
    }
}
