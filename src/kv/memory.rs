//! The store's part of the memory ledger (C-94), and the means by which its owner frees memory.

use std::ops::Add;

use base::pool::SPAN_BYTES;
use protocol::Index;
use protocol::transaction::Expiry;

use super::{Store, skiplist};

/// The memory that the removal of one key takes until its change is compacted and freed, in bytes.
pub const REMOVAL_BYTES: u64 = skiplist::REMOVAL_BYTES;

/// The most bytes that are mapped beyond [`StoreMemory::pages`]: the span that is being filled in each of the heaps of
/// the nodes, the fingers, the change log and the tables. A small heap has only that span, of which little is resident.
pub const UNCOUNTED_BYTES: u64 = 4 * SPAN_BYTES as u64;

/// The uses of the store's memory, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreMemory {
    /// The existing keys, the leases and the sessions. `state-bytes-max` limits this.
    pub keys: u64,
    /// The memory that those take beyond their own size: the waste in slabs, spans and tables, the jumps of the
    /// versions, and the writer's fingers. Single-write sessions, large tables of users, and the times and authors of
    /// the history count here too.
    pub overhead: u64,
    /// The bytes that compacting the whole history would free.
    pub history: u64,
    /// Old versions outside the history, and old sessions. Snapshots, views or readers hold them, or they are about to
    /// be freed.
    pub held: u64,
    /// Not allocated, but set aside for the removal of the keys that have a deadline or a lease (C-95).
    pub reserve: u64,
    /// Mapped, but charged to no block. Defragmentation returns it (C-96).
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

    /// Accounts for what a heap has mapped beyond the charges for its blocks and its last span. The rest of the slabs
    /// that are being filled, which `untouched` returns, is overhead, because no move can free it.
    pub(super) fn beyond_blocks(mapped: usize, charged: usize, untouched: impl FnOnce() -> usize) -> Self {
        let excess = mapped.saturating_sub(charged + SPAN_BYTES);
        let overhead = if excess == 0 { 0 } else { untouched().min(excess) };
        Self { overhead: overhead as u64, unused: (excess - overhead) as u64, ..Self::default() }
    }
}

impl Add for StoreMemory {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            overhead: self.overhead + other.overhead,
            history: self.history + other.history,
            held: self.held + other.held,
            reserve: self.reserve + other.reserve,
            unused: self.unused + other.unused,
        }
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
        // The last run of the stamps outlives every compaction, so they do not count as history.
        let rest = StoreMemory { overhead: self.stamps.bytes() + self.users.charge(), ..StoreMemory::default() };
        self.list.memory() + self.memory_of_tables() + rest
    }

    pub(super) fn memory_of_tables(&self) -> StoreMemory {
        let limited = self.expiries.memory() + self.sessions.memory();
        let all = limited + self.sessions.memory_of_singles();
        // Any other block is one that a snapshot has captured, and an entry has since replaced.
        let held = self.table_heap.bytes() - all.allocated;
        let blocks = StoreMemory {
            keys: limited.rows as u64,
            overhead: (all.charged - limited.rows) as u64,
            held: held as u64,
            reserve: self.expiries.keys() * REMOVAL_BYTES,
            ..StoreMemory::default()
        };
        blocks
            + StoreMemory::beyond_blocks(self.table_heap.mapped(), all.charged + held, || self.table_heap.untouched())
    }

    /// The part of [`StoreMemory::overhead`] that the heaps have not mapped (C-185). The tables' nodes may be fuller
    /// than their charge assumes, and the users are charged for the most versions that a node holds.
    pub fn unmapped(&self) -> u64 {
        let tables = self.expiries.memory() + self.sessions.memory() + self.sessions.memory_of_singles();
        tables.unmapped(&self.table_heap) as u64 + self.users.charge()
    }

    /// The most bytes by which [`StoreMemory::held`] grows if an entry renews, uses, closes or expires this many
    /// sessions or leases, apart from the result that it stores. This is 0 unless a snapshot has captured the sessions.
    pub fn copy_bytes_max(&self, sessions: u64) -> u64 {
        self.sessions.copy_bytes_max(usize::try_from(sessions).unwrap_or(usize::MAX)) as u64
    }

    /// The bytes that the store's heaps have mapped.
    pub fn mapped(&self) -> u64 {
        self.list.mapped() + self.table_heap.mapped() as u64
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
        self.table_heap.trim();
    }
}
