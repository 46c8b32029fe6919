//! Finds the limits within which a leader keeps the cluster (C-98).

use protocol::memory::MemoryReport;

use crate::StoreMemory;

/// The lowest limits of this node and the members. A member that cannot hold the present keys is left out, because
/// refusing writes would not save it.
pub fn smallest(own: MemoryReport, members: impl Iterator<Item = MemoryReport>, used: &StoreMemory) -> MemoryReport {
    let can_hold = |report: &MemoryReport| used.fixed() <= report.store.max(report.memory / 8 * 7);
    members.filter(can_hold).fold(own, |smallest, report| MemoryReport {
        memory: smallest.memory.min(report.memory),
        state: smallest.state.min(report.state),
        store: smallest.store.min(report.store),
        keys: smallest.keys.min(report.keys),
        is_disk_short: smallest.is_disk_short || report.is_disk_short,
    })
}

/// Compares the memory of two nodes. Equal machines differ by a little.
pub fn is_clearly_less(memory: u64, other: u64) -> bool {
    memory < other - other / 16
}
