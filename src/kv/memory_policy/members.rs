//! Finds the limits within which a leader keeps the cluster (C-98).

use protocol::memory::MemoryReport;

use crate::StoreMemory;

/// Another member's last report. It stays valid while the member is down.
#[derive(Clone, Copy, Debug)]
pub struct Reported {
    pub report: MemoryReport,
    /// The member runs a version without fixed accounts, whose reports follow its measured buffers.
    pub is_measured: bool,
    pub is_connected: bool,
}

/// The lowest limits of this node and the members. A member that cannot hold the present keys is left out, because
/// refusing writes would not save it.
pub fn smallest(own: MemoryReport, members: impl Iterator<Item = Reported>, used: &StoreMemory) -> MemoryReport {
    let in_force = |member: Reported| match member.is_measured {
        true => corrected(member, &own, used.overhead + used.reserve),
        false => member.report,
    };
    let can_hold = |report: &MemoryReport| used.fixed() <= report.store.max(report.memory / 8 * 7);
    members.map(in_force).filter(can_hold).fold(own, |smallest, report| MemoryReport {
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

/// Corrects a measured report, which is too low after a peak of the member's buffers, and too high while it is idle.
fn corrected(Reported { report, is_connected, .. }: Reported, own: &MemoryReport, indexes: u64) -> MemoryReport {
    // Such a version keeps a reserve for its buffers, which take up to a quarter more under load.
    let reserve = (report.memory / 4).max(48 << 20).min(report.memory);
    let beside_reserve = report.memory - reserve;
    // Only a member itself can withdraw a low report, and a restart ends both its buffers and its fragmentation.
    let least = if is_connected { 0 } else { report.state.min(beside_reserve) };
    // A larger leader must assume busy buffers, unless the operator has chosen a higher limit.
    let is_raised = report.state > beside_reserve;
    let when_busy = if is_raised { report.state } else { beside_reserve.saturating_sub(reserve / 4) };
    let is_smaller = when_busy < own.state && is_clearly_less(report.memory, own.memory);
    let most = if is_smaller { when_busy.saturating_add(indexes) } else { u64::MAX };
    MemoryReport { store: report.store.max(least), keys: report.keys.max(least).min(most), ..report }
}
