//! The store's part of the memory ledger (C-94), and the means by which its owner frees memory.

use protocol::transaction::Expiry;

use protocol::Index;

use super::{skiplist, Store};
use crate::pool::SPAN_BYTES;

/// The memory that the removal of one key takes until its change is compacted and freed, in bytes.
pub const REMOVAL_BYTES: u64 = skiplist::REMOVAL_BYTES;

/// The uses of the store's memory, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreMemory {
    /// The existing keys, the leases and the sessions. `state-bytes-max` limits this.
    pub keys: u64,
    /// The indexes of the existing keys: the jumps of their versions, and the writer's fingers.
    /// The times and authors of the history count here too.
    pub overhead: u64,
    /// The bytes that compacting the whole history would free.
    pub history: u64,
    /// Old versions outside the history. Snapshots, views or readers hold them, or they are about to be freed.
    pub held: u64,
    /// Not allocated, but set aside for the removal of the keys that have a deadline or a lease (C-95).
    pub reserve: u64,
    /// Mapped, but in no block.
    pub unused: u64,
}

/// The limits on the memory that the readers of a store hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReaderLimits {
    /// Bytes of compacted changes (C-97).
    pub held_bytes: u64,
    /// Readers have had no time to see the changes from this revision on. Those that [`Hold::keeping_up`] asks for are
    /// held even beyond `held_bytes`.
    pub unseen: Index,
    /// Bytes of old versions in all client views together.
    pub view_bytes: u64,
    /// The snapshot in progress should finish as soon as possible.
    pub is_snapshot_urgent: bool,
}

/// The compacted changes that the clients of one reader still need (C-97).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    /// The store keeps the history readable as if it were compacted at this revision, while it has the memory.
    pub revision: Index,
    /// The same without the clients that the store has already overtaken. Only these changes are kept beyond
    /// [`ReaderLimits::held_bytes`], so a client that has stopped reading delays no write.
    pub keeping_up: Index,
}

/// A count, in slices, of the keys in a range whose removal has no reserve.
#[derive(Debug)]
pub struct RemovalCount {
    /// The key at which the count continues, or `None` if it is complete.
    from: Option<Vec<u8>>,
    to: Option<Vec<u8>>,
    pub keys: u64,
}

impl StoreMemory {
    /// The memory that is in use or mapped.
    pub fn pages(&self) -> u64 {
        self.keys + self.overhead + self.history + self.held + self.unused
    }

    /// The memory that only removing keys can free.
    pub fn fixed(&self) -> u64 {
        self.keys + self.overhead + self.reserve
    }
}

impl Hold {
    /// The hold of clients that all keep up.
    pub fn at(revision: Index) -> Hold {
        Hold { revision, keeping_up: revision }
    }
}

impl RemovalCount {
    pub fn new(from: &[u8], to: Option<&[u8]>) -> Self {
        Self { from: Some(from.to_vec()), to: to.map(<[u8]>::to_vec), keys: 0 }
    }

    /// Counts the next keys, visiting at most `allowance` of them. Returns whether the count is complete.
    pub fn advance(&mut self, store: &Store, allowance: &mut u64) -> bool {
        let Some(from) = self.from.take() else { return true };
        let mut range = store.list.range(&from, self.to.as_deref()).at_most(*allowance);
        while let Some((_, expiry)) = range.next_with_expiry() {
            self.keys += u64::from(expiry == Expiry::Never);
        }
        *allowance -= range.looked();
        self.from = range.rest().map(<[u8]>::to_vec);
        self.from.is_none()
    }
}

impl Store {
    pub fn memory(&self) -> StoreMemory {
        let list = self.list.memory();
        let keys = list.keys + self.expiries.bytes() + self.sessions.bytes();
        let reserve = self.expiries.keys() * REMOVAL_BYTES;
        // The last run of the stamps outlives every compaction, so they do not count as history.
        StoreMemory { keys, overhead: list.overhead + self.stamps.bytes(), reserve, ..list }
    }

    /// The bytes that the store's heaps have mapped.
    pub fn mapped(&self) -> u64 {
        self.list.mapped()
    }

    /// The memory, beyond the reserve, that removing all keys at once would take.
    pub fn memory_to_remove_all(&self) -> u64 {
        self.keys.saturating_sub(self.expiries.keys()) * REMOVAL_BYTES
    }

    /// Sets what readers may hold. Client views above the limit are closed at once, and held changes by the next
    /// reclamation.
    pub fn limit_readers(&mut self, limits: ReaderLimits) {
        self.list.limit_readers(limits);
    }

    /// Whether [`Store::reclaim`] will free memory without any further entry, once the current pins have ended.
    pub fn can_free(&self) -> bool {
        self.list.can_free()
    }

    /// Returns cached blocks and idle spans to the system.
    pub fn release_idle(&mut self) {
        self.list.release_idle();
    }

    /// Begins to empty the sparsest spans, as many as `unused_bytes` would fill (C-96). The moves may map up to
    /// `free_bytes` meanwhile. Returns false if no span is sparse.
    pub fn begin_defragmenting(&mut self, unused_bytes: u64, free_bytes: u64) -> bool {
        let clamp = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        self.list.begin_defragmenting((clamp(unused_bytes) / SPAN_BYTES).max(1), clamp(free_bytes))
    }

    pub fn is_defragmenting(&self) -> bool {
        self.list.is_defragmenting()
    }

    /// Continues to defragment, for about `steps` visited keys or changes. Unless `may_move`, only finishes what has
    /// been begun.
    pub fn defragment(&mut self, steps: usize, may_move: bool) {
        self.list.defragment(steps, may_move);
    }
}
