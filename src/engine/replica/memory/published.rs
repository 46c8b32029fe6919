//! The memory ledger, as any thread may read it for status and metrics (C-94).

use std::sync::atomic::{AtomicU64, Ordering};

use health::{Finding, Kind};
use protocol::NodeId;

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
    ledger: [AtomicU64; 6],
    counts: [AtomicU64; 3],
    /// The memory of this node, the limit of its keys, and the id and the memory of a larger member or 0.
    limits: [AtomicU64; 4],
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
        let [keys, history, held, reserve, unused, buffers] = load(&self.ledger);
        Ledger { keys, history, held, reserve, unused, buffers }
    }

    pub fn counts(&self) -> MemoryCounts {
        let [delayed_writes, defragmentations, sheds] = load(&self.counts);
        MemoryCounts { delayed_writes, defragmentations, sheds }
    }

    /// The size of [`Ledger::keys`] at which this node is full: `state-bytes-max`, or less if its memory is full
    /// sooner.
    pub fn keys_max(&self) -> u64 {
        load(&self.limits)[1]
    }

    pub(super) fn set(
        &self,
        ledger: Ledger,
        counts: MemoryCounts,
        [memory, keys_max]: [u64; 2],
        larger: Option<(NodeId, u64)>,
    ) {
        let (node, most) = larger.unwrap_or((NodeId(0), 0));
        store(&self.ledger, ledger.parts().map(|(_, bytes)| bytes));
        store(&self.counts, [counts.delayed_writes, counts.defragmentations, counts.sheds]);
        store(&self.limits, [memory, keys_max, node.0.into(), most]);
    }

    /// Returns a warning if another member has more memory.
    pub(in crate::replica) fn finding(&self) -> Option<Finding> {
        let [memory, _, node, most] = load(&self.limits);
        (most > 0).then(|| {
            let text = format!(
                "this node has {} MiB of memory, and node {node} has {} MiB; the cluster keeps within the smaller",
                memory >> 20,
                most >> 20
            );
            Finding::new(Kind::LessMemory, text)
        })
    }
}

fn load<const N: usize>(cells: &[AtomicU64; N]) -> [u64; N] {
    cells.each_ref().map(|cell| cell.load(Ordering::Relaxed))
}

fn store<const N: usize>(cells: &[AtomicU64; N], numbers: [u64; N]) {
    cells.iter().zip(numbers).for_each(|(cell, number)| cell.store(number, Ordering::Relaxed));
}
