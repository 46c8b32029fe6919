//! The memory ledger, as any thread may read it for status and metrics (C-94).

use base::limits::memory::Budgets;
use health::{Finding, Kind};
use kv::StoreMemory;
use protocol::NodeId;

use super::Memory;
use crate::replica::capacity::OwnCapacity;
use crate::replica::formation::Formation;
use crate::replica::published::Words;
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
    /// The fields of [`StoreMemory`].
    ledger: Words<6>,
    counts: Words<3>,
    /// The memory of this node, the limit of its keys, the id and the memory of a larger member or 0, and the memory
    /// that this node once had if it is full in less, or 0.
    limits: Words<5>,
    /// The sizes of the accounts, in the order of [`Budgets::accounts`](base::limits::memory::Budgets::accounts).
    accounts: Words<3>,
    /// The measured memory beyond the charges to *State*, what a password's hash may take of *State*, and the part
    /// `buffers`.
    uses: Words<3>,
}

impl PublishedMemory {
    /// The charges to *State*. A state that is being received or freed counts as held.
    pub fn ledger(&self) -> StoreMemory {
        let [keys, overhead, history, held, reserve, unused] = self.ledger.get();
        StoreMemory { keys, overhead, history, held, reserve, unused }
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
            ("buffers", self.uses.at(2)),
        ]
    }

    pub fn counts(&self) -> MemoryCounts {
        let [delayed_writes, defragmentations, sheds] = self.counts.get();
        MemoryCounts { delayed_writes, defragmentations, sheds }
    }

    /// The size of [`StoreMemory::keys`] at which this node is full: `state-bytes-max`, or less if memory binds.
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
        let measured = self.uses.at(0);
        [
            ("fixed", fixed, measured.saturating_sub(for_clients)),
            ("clients", clients, for_clients),
            ("state", state, self.ledger().pages()),
        ]
    }

    /// The measured memory that no account covers. It decides nothing.
    pub fn excess(&self, for_clients: u64) -> u64 {
        self.uses.at(0).saturating_sub(self.accounts.at(0) + for_clients)
    }

    /// The memory that a password's hash may take now.
    pub fn spare(&self) -> u64 {
        self.uses.at(1)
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
        let (node, most) = larger.unwrap_or((NodeId(0), 0));
        let is_full =
            self.readings.store.fixed() >= self.plan.own.keys || keys >= budgets.state.max(self.plan.own.state);
        let lowered_from = if is_full && self.highest_limit > budgets.memory { self.highest_limit } else { 0 };

        let published = &published.memory;
        published.ledger.set([keys, overhead, history, held + other_states, reserve, unused]);
        published.counts.set([self.counts.delayed_writes, self.counts.defragmentations, self.counts.sheds]);
        published.limits.set([budgets.memory, keys_max, node.0.into(), most, lowered_from]);
        published.accounts.set(budgets.accounts().map(|(_, bytes)| bytes));
        published.uses.set([measured, self.plan.spare, buffers]);
    }
}
