//! Estimates the size of a snapshot from the memory of the state, for the rule for disk space (C-41).
//!
//! A file is smaller than the memory of the keys and the history, except that it repeats the key in each change. Below
//! feature level 7, it also repeats the values of the existing keys.

use protocol::configuration::RECORDED_LEVEL;

use crate::kv::{Store, StoreMemory};

/// The estimated parts of a snapshot, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct SnapshotSize {
    keys: u64,
    pub(super) history: u64,
}

impl SnapshotSize {
    pub(super) fn of(store: &Store, memory: &StoreMemory) -> SnapshotSize {
        let history = store.history_size();
        // This counts the keys and values that the changes share with each other and with the existing keys.
        let shared = history.bytes.saturating_sub(history.memory);
        let repeated = if store.level() < RECORDED_LEVEL { shared } else { shared.min(store.history_key_bytes()) };
        SnapshotSize {
            // The users are charged for several versions in memory, and a file has one.
            keys: memory.keys + memory.overhead.saturating_sub(store.users().charge()),
            history: history.memory + repeated,
        }
    }

    pub(super) fn total(self) -> u64 {
        self.keys + self.history
    }
}
