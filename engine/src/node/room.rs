//! What a node needs of its disk (C-41).

use crate::replica::StateSize;
use crate::space::Demand;

/// What is to be held in reserve. `kept` and `unfinished`: bytes of the snapshots that there are, and of one under way;
/// `log_bytes_min`: how much is logged between two snapshots at least.
pub fn demand(state: StateSize, kept: u64, unfinished: u64, log_bytes_min: u64) -> Demand {
    let due = log_bytes_min.max(state.bytes);
    let is_snapshot_near = kept > 0 || state.log_bytes >= due / 2;
    Demand { state: state.bytes, snapshots: kept, unfinished, is_snapshot_near }
}

/// Whether it is worth while to begin a snapshot where so many bytes are left: the file is smaller than the state, but not by half.
pub fn fits_snapshot(left: u64, state: StateSize) -> bool {
    left >= state.bytes / 2
}
