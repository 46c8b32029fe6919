//! Every threshold of the memory planner (C-94 to C-99). Sizes are in bytes.
//!
//! ```text
//!  0             keys_within(usable)     usable          store        + entry_margin     + margin
//!  |  keys, indexes  |  history, and what  |  unused space,  |  the leader's  |  entries wait;   |
//!  |  and reserve    |  readers hold       |  a late trim    |  writes wait   |  only moves go on |
//! ```

use std::ops::RangeInclusive;

const SPAN_BYTES: u64 = 2 << 20;

/// The margin is this fraction of the memory, within these bounds. The least is the largest write and two spans.
pub const MARGIN_SHARE: u64 = 64;
pub const MARGIN_BYTES: RangeInclusive<u64> = 6 << 20..=256 << 20;
/// The most memory that is set aside for the history, and the most that is set aside for a snapshot.
const SET_ASIDE_BYTES_MAX: u64 = 2 << 30;

/// The io threads get at least this long, and at most twice as long, to pass a change on before its memory is taken
/// back. Without that, a follower that catches up would apply a change and its trim at once.
pub const DELIVERY_MS: u64 = 200;
/// While anything waits for memory, the planner runs this often, and each time has this many rounds of reclamation.
pub const URGENT_MS: u64 = 1;
pub const URGENT_ROUNDS: usize = 16;
/// An entry that needs memory which clients are using waits this long for it, before the process ends.
pub const LOAN_TIMEOUT_MS: u64 = 30_000;
/// The io threads get this long to end the clients whose borrowed memory an entry needs. That usually takes one turn.
pub const RECALL_TIMEOUT_MS: u64 = 1_000;
/// The offer to the clients changes in steps of this size, so that most batches leave it as it is.
pub const OFFER_STEP_BYTES: u64 = 1 << 20;

/// Space must stay unused for this long before it is reclaimed in the background, because new writes may fill it.
pub const DEFRAGMENT_IDLE_MS: u64 = 5_000;
/// The steps of a cycle between two pauses, and the pause in milliseconds. In the background this takes about a tenth
/// of the raft thread's time.
pub const BACKGROUND_PACE: (usize, u64) = (1024, 2);
pub const URGENT_PACE: (usize, u64) = (16 * 1024, 1);

/// Once the memory is full, sessions and their results may take this fraction of it. They expire by themselves.
pub const RESULTS_SHARE: u64 = 16;
/// On a short disk, sessions keep further values only while they take less than this (C-41e). That much fits beside the
/// next snapshot on the smallest volume.
pub const SHORT_DISK_RESULT_BYTES_MAX: u64 = 2 * 1024 * 1024;

/// The free bytes that a growing reserve leaves for the metadata of the file system, which XFS needs.
pub const METADATA_BYTES: u64 = 1024 * 1024;

/// A node whose disk has kept committed entries from it for this long turns etcd's clients away (C-41f). A follower
/// that only lags applies some entry much sooner.
pub const DISK_WAIT_MS: u64 = 3_000;

/// After its start, a node waits this long for the members' reports before it assumes that a silent member is small.
/// A connected member has the same time to report the size of its volume, before its former size is forgotten.
pub const REPORT_GRACE_MS: u64 = 10_000;

/// The part of the margin that entries may take. The rest is for defragmentation.
pub fn entry_margin(margin: u64) -> u64 {
    margin / 3
}

/// The memory that the history keeps however large the keys are. It is more than the largest value.
pub fn history_min(margin: u64) -> u64 {
    entry_margin(margin).min(2 << 20)
}

/// The unused space that is not worth defragmenting, even if memory is short.
pub fn tolerated_unused(store: u64) -> u64 {
    (store / 32).max((store / 8).min(SPAN_BYTES))
}

/// The unused space that is not worth defragmenting in the background, beside `used` bytes.
pub fn ignored_unused(used: u64) -> u64 {
    (used / 8).max(4 * SPAN_BYTES)
}

/// The part of a store that the keys and the history may fill. A 64th lets writes go on until a trim is applied.
pub fn usable(store: u64) -> u64 {
    store - store / 64 - tolerated_unused(store)
}

/// A snapshot that holds less than this is not worth waiting for.
pub fn significant(store: u64) -> u64 {
    store / 128
}

/// The size at which keys fill `bytes`. A full store can still grow by two thirty-seconds (C-41e).
pub fn keys_within(bytes: u64) -> u64 {
    bytes / 34 * 32
}

/// The memory that the history of a state with this limit never gives up for a snapshot (C-97).
pub fn history_floor(state_bytes_max: u64) -> u64 {
    (state_bytes_max / 8).min(SET_ASIDE_BYTES_MAX)
}

/// The part of a store that history above its floor leaves free, for the old versions that a snapshot holds (C-21).
pub fn snapshot_allowance(store: u64) -> u64 {
    (store / 8).min(SET_ASIDE_BYTES_MAX)
}

/// How far the process may exceed its accounts without a warning, because of the allocator's own waste.
pub fn slack(memory: u64) -> u64 {
    (8 << 20) + memory / 64
}
