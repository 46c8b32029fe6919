//! Estimates the disk space that a node needs (C-41).

use crate::replica::StateSize;
use crate::space::Demand;

/// The inputs for the disk space reserve. `kept` is the size of the existing snapshots, `unfinished` the size of the snapshot in progress,
/// and `log_bytes_min` the minimum log size between two snapshots, all in bytes.
pub fn demand(state: StateSize, kept: u64, unfinished: u64, log_bytes_min: u64) -> Demand {
    let is_snapshot_near = kept > 0 || state.log_bytes >= log_bytes_min / 2;
    Demand { state: state.bytes + state.repeated, snapshots: kept, unfinished, is_snapshot_near }
}

/// Whether a snapshot might fit into `left` free bytes. A snapshot file takes between half and all of the state's size in memory.
pub fn fits_snapshot(left: u64, state: StateSize) -> bool {
    left >= (state.bytes + state.repeated) / 2
}
