//! Estimates the size of a snapshot from the memory of the state, for the rule for disk space (C-41b).
//!
//! A file is smaller than the memory of the keys and the history, except that it repeats the key in each change. Below
//! feature level 7, it also repeats the values of the existing keys.

use kv::{HistorySize, Store, StoreMemory};
use protocol::configuration::RECORDED_LEVEL;

/// The estimated parts of a snapshot, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct SnapshotSize {
    keys: u64,
    pub(super) history: u64,
}

impl SnapshotSize {
    pub(super) fn of(store: &Store, memory: &StoreMemory) -> SnapshotSize {
        SnapshotSize {
            // The users are charged for several versions in memory, and a file has one.
            keys: memory.keys + memory.overhead.saturating_sub(store.users().charge()),
            history: history_in_file(store)(store.history_size()),
        }
    }

    pub(super) fn total(self) -> u64 {
        self.keys + self.history
    }
}

/// The function that estimates the bytes of a history in this store's snapshots.
pub fn history_in_file(store: &Store) -> fn(HistorySize) -> u64 {
    // `bytes` counts each change with its key and a value, which is the most that a file can repeat.
    match store.level() < RECORDED_LEVEL {
        true => |size| size.bytes.max(size.memory),
        false => |size| size.bytes.clamp(size.memory, size.memory + size.key_bytes),
    }
}
