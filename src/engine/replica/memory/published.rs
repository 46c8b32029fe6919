//! The memory ledger, as any thread may read it for status and metrics (C-94).

use health::{Finding, Kind};
use protocol::NodeId;

use crate::replica::published::Words;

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
    /// The memory of this node, the limit of its keys, and the id and the memory of a larger member or 0.
    limits: Words<4>,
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

    /// The size of [`Ledger::keys`] at which this node is full: `state-bytes-max`, or less if its memory is full
    /// sooner.
    pub fn keys_max(&self) -> u64 {
        self.limits.get()[1]
    }

    pub(super) fn set(
        &self,
        ledger: Ledger,
        counts: MemoryCounts,
        [memory, keys_max]: [u64; 2],
        larger: Option<(NodeId, u64)>,
    ) {
        let (node, most) = larger.unwrap_or((NodeId(0), 0));
        self.ledger.set(ledger.parts().map(|(_, bytes)| bytes));
        self.counts.set([counts.delayed_writes, counts.defragmentations, counts.sheds]);
        self.limits.set([memory, keys_max, node.0.into(), most]);
    }

    /// Returns a warning if another member has more memory.
    pub(in crate::replica) fn finding(&self) -> Option<Finding> {
        let [memory, _, node, most] = self.limits.get();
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
