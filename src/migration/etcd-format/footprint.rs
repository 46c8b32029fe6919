//! Estimates the memory and the disk space that etcd's data takes in raftkv, and judges whether it fits a node.
//!
//! The estimate needs only the lengths of keys and values, so that a check can run beside an etcd that has the memory.

use std::path::Path;

use base::disk::Disk;
use base::limits::memory::{Budgets, SMALL_MEMORY_BYTES};
use base::pool::{block_bytes, charged_bytes};
use kv::{REMOVAL_BYTES, SESSION_BYTES, expiry_bytes};
use notation::first_existing;
use storage::limits::LOG_RESERVE_BYTES;
use storage::snapshot::ForeignState;

use super::Obstacle;
use crate::limits::ETCD_BATCH_BYTES;

const MIB: u64 = 1 << 20;
/// The bytes of the lowest node of the skip list beside its key. A test compares these sizes with a real store.
const NODE_BYTES: usize = 32;
/// The average bytes for the higher levels of a node.
const TOWER_BYTES: u64 = 3;
/// The bytes of a version beside its value.
const VERSION_BYTES: usize = 40;
/// The bytes that a lease adds to a version.
const LEASE_BYTES: usize = 16;
/// The bytes of a row in the index of the leases' keys, beside its copy of the key.
const EXPIRY_ROW_BYTES: u64 = 16;
/// The disk space of a node without keys, with its reserves.
const EMPTY_DISK_BYTES: u64 = 256 * MIB;
/// The memory of a converting process beside its index: a batch of records, a page, a block, and the program's own.
const CONVERSION_BUFFER_BYTES: u64 = 2 * ETCD_BATCH_BYTES as u64 + 16 * MIB;

/// The size of a state in a node's memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// The part that `state-bytes-max` limits.
    pub state_bytes: u64,
    /// The waste in slabs, and the reserve for the expiry of keys.
    overhead_bytes: u64,
    /// The history that a takeover keeps. A node with too little memory for it compacts it (C-99).
    history_bytes: u64,
    /// The peak of a takeover's memory before the node loads its store.
    conversion_bytes: u64,
}

/// The limits that a node has by its settings and its machine.
#[derive(Clone, Copy, Debug)]
pub struct NodeLimits {
    pub budgets: Budgets,
    pub state_bytes_max: u64,
    /// The free space for the data directory, if that is to be judged.
    pub free_bytes: Option<u64>,
}

impl NodeLimits {
    pub fn new(budgets: Budgets, state_bytes_max: u64) -> NodeLimits {
        NodeLimits { budgets, state_bytes_max, free_bytes: None }
    }

    /// Adds the free space of the file system on which `data` is, or would be created.
    pub fn with_disk_of(self, data: &Path) -> NodeLimits {
        let free = Disk::real().free_space(&first_existing(data)).ok();
        NodeLimits { free_bytes: free.map(|free| free.bytes), ..self }
    }
}

impl Footprint {
    pub fn of(state: &ForeignState) -> Footprint {
        let mut footprint = Footprint::of_leases(state.leases.len());
        for (key, stored) in &state.keys {
            footprint.add_key(key.len(), stored.value.len(), stored.lease != 0);
        }
        footprint
    }

    pub(super) fn of_leases(leases: usize) -> Footprint {
        Footprint { state_bytes: leases as u64 * SESSION_BYTES, ..Footprint::default() }
    }

    /// Adds the needs of a takeover, whose reader takes `index_bytes` to know where the records are.
    pub(super) fn in_takeover(self, history_bytes: u64, index_bytes: usize) -> Footprint {
        Footprint { history_bytes, conversion_bytes: index_bytes as u64 + CONVERSION_BUFFER_BYTES, ..self }
    }

    pub(super) fn add_key(&mut self, key_bytes: usize, value_bytes: usize, has_lease: bool) {
        let version_bytes = VERSION_BYTES + value_bytes + usize::from(has_lease) * LEASE_BYTES;
        for bytes in [NODE_BYTES + key_bytes, version_bytes] {
            self.state_bytes += block_bytes(bytes) as u64;
            self.overhead_bytes += charged_bytes(bytes).saturating_sub(block_bytes(bytes)) as u64;
        }
        self.state_bytes += TOWER_BYTES;
        if has_lease {
            let unused_in_index = expiry_bytes(0) - EXPIRY_ROW_BYTES;
            self.state_bytes += expiry_bytes(key_bytes) - unused_in_index;
            self.overhead_bytes += unused_in_index + REMOVAL_BYTES;
        }
    }

    /// The memory of a node with default settings that converts and holds this state, and a quarter more for growth.
    pub fn memory_bytes(self) -> u64 {
        self.memory_above(Budgets::within(SMALL_MEMORY_BYTES, Budgets::UNLIMITED.shape))
    }

    /// The disk space for two snapshots, the log, and the next snapshot while it is written.
    pub fn disk_bytes(self) -> u64 {
        (4 * self.with_history(self.state_bytes)).next_multiple_of(MIB) + EMPTY_DISK_BYTES
    }

    /// Returns the reasons why a node with these limits could not convert the state, or would refuse new keys at once.
    pub fn obstacles(self, node: &NodeLimits) -> Vec<Obstacle> {
        let mut obstacles = Vec::new();
        let keys_take = format!("the keys take {} MiB", self.state_bytes.div_ceil(MIB));
        let exceeds_limit = self.state_bytes >= node.state_bytes_max;
        let is_limit_set = node.state_bytes_max != node.budgets.state;
        if exceeds_limit && is_limit_set {
            let what = format!("{keys_take}, but state-bytes-max is {} MiB", node.state_bytes_max / MIB);
            let remedy = "raise that limit (under etcd's flags it is --quota-backend-bytes), or remove keys";
            obstacles.push(Obstacle::new("state_limit", what, remedy));
        }
        let exceeds_memory = self.state_bytes + self.overhead_bytes >= node.budgets.keys_max();
        if exceeds_memory || exceeds_limit && !is_limit_set {
            let what = format!("{keys_take}, which is too much for {} MiB of memory", node.budgets.memory / MIB);
            let remedy = format!("give the member {} MiB, or remove keys", self.memory_above(node.budgets) / MIB);
            obstacles.push(Obstacle::new("memory", what, remedy));
        } else if self.conversion_bytes > node.budgets.memory {
            let needed = self.conversion_bytes.div_ceil(MIB);
            let what =
                format!("the conversion takes {needed} MiB, but there are {} MiB of memory", node.budgets.memory / MIB);
            let remedy = format!("give the member {} MiB, or compact etcd", self.memory_above(node.budgets) / MIB);
            obstacles.push(Obstacle::new("memory", what, remedy));
        }
        // The cluster's first snapshot is written beside the converted one. The node accepts writes only if it also has
        // space for its log and the log's reserve.
        if node.free_bytes.is_some_and(|free| free < 2 * (self.state_bytes + self.history_bytes + LOG_RESERVE_BYTES)) {
            obstacles.extend(self.lack_of_disk(node));
        }
        obstacles
    }

    /// Returns a finding if the node has less free space than [`Self::disk_bytes`].
    pub fn lack_of_disk(self, node: &NodeLimits) -> Option<Obstacle> {
        let free = node.free_bytes.filter(|free| *free < self.disk_bytes())?;
        let what = format!("the disk of the data directory has only {} MiB free", free / MIB);
        Some(Obstacle::new("disk", what, format!("provide {} MiB beside etcd's files", self.disk_bytes() / MIB)))
    }

    fn memory_above(self, budgets: Budgets) -> u64 {
        let wanted = self.with_history(self.state_bytes + self.overhead_bytes);
        let for_store = budgets.memory + if budgets.keys_max() < wanted { budgets.missing_for(wanted) } else { 0 };
        for_store.max(self.conversion_bytes.next_multiple_of(16 * MIB))
    }

    /// Adds the moved history, and a quarter for the history and the keys to come.
    fn with_history(self, bytes: u64) -> u64 {
        bytes + bytes / 4 + self.history_bytes
    }
}

#[cfg(test)]
mod tests {
    use kv::Store;
    use protocol::Index;
    use storage::snapshot::{self, ForeignKey, Loaded};

    use super::*;

    #[test]
    fn the_estimate_is_within_a_twentieth_of_a_real_store() {
        for (value_bytes, lease) in [(0, 0), (20, 7), (100, 0), (3_000, 7), (20_000, 0)] {
            let revision = Index(5);
            let mut state = ForeignState { revision, leases: [(7, 60_000)].into(), ..ForeignState::default() };
            for number in 0..500 {
                let value = vec![1; value_bytes];
                let stored = ForeignKey { value, revision, create_revision: revision, version: 1, lease };
                state.keys.insert(format!("{number}/{}", "k".repeat(number % 50)).into_bytes(), stored);
            }
            let dir = tempfile::tempdir().expect("a directory");
            let path = dir.path().join("backup");
            state.write(&Disk::real(), &path).expect("written");
            let Ok(Loaded::State(loaded)) = snapshot::load_within(&Disk::real(), &path, 1 << 40) else {
                panic!("the backup loads")
            };
            let real = Store::restore(*loaded).memory().keys;
            let estimate = Footprint::of(&state).state_bytes;
            assert!(real.abs_diff(estimate) < real / 20, "values of {value_bytes} bytes: {estimate} for {real}");
        }
    }

    #[test]
    fn each_shortage_is_named_and_the_advised_node_has_none() {
        let footprint = Footprint { state_bytes: 900 * MIB, overhead_bytes: 20 * MIB, ..Footprint::default() };
        let kinds = |memory, limit: Option<u64>, free| {
            let budgets = Budgets::within(memory, Budgets::UNLIMITED.shape);
            let node = NodeLimits { budgets, state_bytes_max: limit.unwrap_or(budgets.state), free_bytes: Some(free) };
            footprint.obstacles(&node).iter().map(|obstacle| obstacle.kind).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(kinds(footprint.memory_bytes(), None, footprint.disk_bytes()), "");
        assert_eq!(kinds(1024 * MIB, None, 2048 * MIB), "memory");
        assert_eq!(kinds(footprint.memory_bytes(), None, 1809 * MIB), "disk", "the conversion fits, but no write");
        assert_eq!(kinds(1024 * MIB, Some(16 * MIB), 1024 * MIB), "state_limit memory disk");
    }

    /// etcd's history may have had many more keys than are left.
    #[test]
    fn the_advice_covers_the_conversion_and_the_moved_history_c216() {
        let keys = Footprint { state_bytes: 150 * MIB, ..Footprint::default() };
        assert!(keys.in_takeover(64 * MIB, 0).memory_bytes() >= keys.memory_bytes() + 64 * MIB);
        let footprint = keys.in_takeover(0, 900 << 20);
        let obstacles =
            |memory| footprint.obstacles(&NodeLimits::new(Budgets::within(memory, Budgets::UNLIMITED.shape), u64::MAX));
        assert!(obstacles(900 * MIB)[0].what.starts_with("the conversion takes"));
        assert_eq!(obstacles(footprint.memory_bytes()), []);
    }
}
