//! How a node splits its memory into three accounts (C-94). Everything here follows from the limit and the settings,
//! and nothing is measured.
//!
//! ```text
//!  |  Fixed: one line per holder  |  Clients: `client-bytes`  |  State: store                        + margin  |
//! ```

use super::thresholds::{MARGIN_BYTES, MARGIN_SHARE, entry_margin, keys_within, usable};
use super::*;

const MIB: u64 = 1 << 20;
/// The memory of a process without a limit. It is small enough for sums.
const UNLIMITED_BYTES: u64 = 1 << 56;
/// The setting `client-bytes`. Its default depends on the memory, and is at most this one.
pub const CLIENT_BYTES: SizeLimits = SizeLimits { min: 8 << 20, default: 8 << 30, max: 1 << 40 };
/// A node with no more memory than this keeps no spare pages, neither for the store nor in the allocator.
pub const SMALL_MEMORY_BYTES: u64 = 256 << 20;
/// The store's size leaves out the last span of each of its four heaps.
pub const LAST_SPANS_BYTES: u64 = 8 * MIB;

/// The three accounts, and the bounds of the holders in them. All sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budgets {
    /// The memory of the process.
    pub memory: u64,
    /// The settings that the split depends on.
    pub shape: Shape,
    /// The account *Fixed*, which is the sum of [`Budgets::holders`].
    pub fixed: u64,
    /// The part of *Fixed* for the passing copies of the largest request.
    pub passing: u64,
    /// The account *Clients*.
    pub clients: u64,
    /// The part of the account *State* that the store may fill, with its history and the unused space in its spans.
    pub store: u64,
    /// The rest of *State*. It is for the entries in flight, and for defragmentation.
    pub margin: u64,
    /// The default of `state-bytes-max`.
    pub state: u64,
    /// The default of `pool-bytes`.
    pub pool: u64,
    /// Recent log entries kept in memory.
    pub tail: usize,
    /// Uncommitted writes. Also limits the bytes in flight to one follower.
    pub uncommitted: usize,
    /// The commands of one batch. Also limits the bytes applied at once.
    pub batch: usize,
    /// Changes that are kept for watches.
    pub recent_changes: usize,
    /// Writes that wait for the leader.
    pub relayed: usize,
    /// The weight of the heavy writes that one io thread has in flight.
    pub window: usize,
    /// The default of `credits`.
    pub credits: u32,
    /// The entries of one message to a follower, of one read of the log, and of one round of applying.
    pub entries: usize,
    /// The writer's cache of rewritten keys.
    pub shortcuts: usize,
    /// The lines that the server log can queue.
    pub log_lines: usize,
}

/// The settings that the split depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    pub io_threads: u16,
    /// The setting `client-bytes`, if it is given. It is cut to half of the memory.
    pub client_bytes: Option<u64>,
}

/// A line of the account *Fixed*.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// A description of the data held.
    pub what: &'static str,
    pub bytes: u64,
}

impl Budgets {
    /// The budgets when memory is not limited.
    pub const UNLIMITED: Budgets = Budgets::unsplit(UNLIMITED_BYTES, Shape { io_threads: 1, client_bytes: None });

    /// Splits `memory` bytes.
    pub fn within(memory: u64, shape: Shape) -> Budgets {
        let unsplit = Budgets::unsplit(memory, shape);
        let wanted: u64 = unsplit.holders().iter().map(|holder| holder.bytes).sum();
        let fixed = wanted.min(memory / 2);
        // A node that is too small for all lines lacks this one first.
        let passing = unsplit.passing_copies().saturating_sub(wanted - fixed);
        // A small node needs a larger share, because the largest request and its reply do not shrink with it.
        let share = (memory / 8).min(32 * MIB).max(memory / 10).clamp(CLIENT_BYTES.min, CLIENT_BYTES.default);
        let clients = shape.client_bytes.unwrap_or(share).min(memory / 2);
        let account = memory - fixed - clients;
        let margin = (memory / MARGIN_SHARE).clamp(*MARGIN_BYTES.start(), *MARGIN_BYTES.end()).min(account / 4);
        let store = account - margin;
        // The rest is for the indexes of the keys, and for the history.
        let state = (usable(store) / 11 * 10 / MIB * MIB).clamp(STATE_BYTES.min, STATE_BYTES.max);
        Budgets { fixed, passing, clients, store, margin, state, ..unsplit }
    }

    /// The sizes of the three accounts, with their names.
    pub fn accounts(&self) -> [(&'static str, u64); 3] {
        [("fixed", self.fixed), ("clients", self.clients), ("state", self.store + self.margin)]
    }

    /// The size at which the keys, with their indexes and the reserve for their expiry, fill the store.
    pub fn keys_max(&self) -> u64 {
        keys_within(usable(self.store))
    }

    /// The part of *Fixed* that *State* takes instead of ending the process. The passing copies and half of the rest
    /// are for a load of writes, which a node does not have while it replays its log or while its store is full.
    pub fn idle_fixed(&self) -> u64 {
        self.fixed.midpoint(self.passing)
    }

    /// The largest request is copied while it is converted, and its changes while they are recorded. These copies do
    /// not shrink with the memory. From 256 MiB on they fit into the other lines, which are never all full.
    fn passing_copies(&self) -> u64 {
        (SMALL_MEMORY_BYTES.saturating_sub(self.memory) / 64 * 3).min(6 * MIB)
    }

    /// The most that *Clients* lends. The rest lets an administrator connect and remove keys.
    pub fn lendable_max(&self) -> u64 {
        self.clients / 4 * 3
    }

    /// The largest store that a node can hold, with all that it can borrow.
    pub fn store_max(&self) -> u64 {
        self.store + entry_margin(self.margin) + self.idle_fixed() + self.lendable_max()
    }

    /// Returns how much more memory the process needs, in whole 16 MiB, so that its keys may take `bytes`.
    pub fn missing_for(&self, bytes: u64) -> u64 {
        let mut missing = 0;
        loop {
            let keys_max = Budgets::within(self.memory + missing, self.shape).keys_max();
            if missing > 0 && keys_max >= bytes {
                return missing;
            }
            missing += bytes.saturating_sub(keys_max).max(1).next_multiple_of(16 * MIB);
        }
    }

    /// The most bytes of changes that are recorded for watches at one revision. Recording takes up to four times as
    /// much.
    pub fn recorded_revision(&self) -> usize {
        (self.recent_changes / 2).clamp(VALUE_BYTES_MAX, RECORDED_REVISION_BYTES_MAX)
    }

    /// The changes and results on their way to an io thread, above which no more entries are applied.
    pub fn undelivered_max(&self) -> u64 {
        self.recent_changes as u64 / 4
    }

    /// The line of *Fixed* for the peers. What more or larger peers take beyond it is charged to *Clients*.
    pub fn for_peers(&self) -> usize {
        self.uncommitted + PEER_FRAME_BYTES_MAX
    }

    /// The lines of *Fixed*. They are the same for any cluster, and for any number of io threads up to the most that
    /// the memory has by default, so that nodes with equal memory have equal limits.
    pub fn holders(&self) -> [Holder; 10] {
        let threads = u64::from(self.shape.io_threads.max(default_io_threads(usize::MAX, Some(self.memory))));
        let batch = bounded(self.memory / 256 / threads, BATCH_BYTES_MIN, IO_BATCH_BYTES_MAX) as u64;
        let largest_write = (KEY_BYTES_MAX + STORED_VALUE_BYTES_MAX) as u64;
        let log_write = self.uncommitted.min(WAL_GROUP_BYTES_MAX) as u64;
        let prefaulted = if self.memory > SMALL_MEMORY_BYTES { PREFAULTED_BYTES_MAX as u64 } else { 0 };
        let line = |what, bytes| Holder { what, bytes };
        [
            line("threads, and the reply that each io thread is encoding", (2 + 2 * threads) * MIB),
            line("passing copies of the largest request", self.passing_copies()),
            // A small entry takes about twice its counted size.
            line("recent and uncommitted log entries", 2 * self.tail as u64),
            line("writes on their way into the log", 2 * threads * batch + log_write + largest_write),
            line("requests in flight, also those that wait for the leader", self.relayed as u64),
            line("windows and read buffers of peers", self.for_peers() as u64),
            line("recent changes for watches", self.recent_changes as u64),
            line("blocks of snapshots", 2 * SNAPSHOT_BLOCK_BYTES as u64 + largest_write),
            line("reports, users, the server log and caches", MIB + (self.memory / 128).min(16 * MIB)),
            line("the store's last and pre-faulted spans", LAST_SPANS_BYTES + prefaulted),
        ]
    }

    /// The bounds of the holders, with all memory still in *State*.
    const fn unsplit(memory: u64, shape: Shape) -> Budgets {
        let io_threads = if shape.io_threads == 0 { 1 } else { shape.io_threads as u64 };
        let least = MIB as usize;
        let batch = bounded(memory / 256 / io_threads, BATCH_BYTES_MIN, IO_BATCH_BYTES_MAX);
        let relayed = bounded(memory / 128, least, RELAYED_BYTES_MAX);
        let credits = memory / 128 / CREDIT_BYTES / io_threads;
        Budgets {
            memory,
            shape,
            fixed: 0,
            passing: 0,
            clients: 0,
            store: memory - memory / MARGIN_SHARE,
            margin: memory / MARGIN_SHARE,
            state: STATE_BYTES.max,
            pool: bounded(memory / 32, POOL_BYTES.min as usize, POOL_BYTES.default as usize) as u64,
            tail: bounded(memory / 128, least, RAFT_TAIL_BYTES_MAX),
            uncommitted: bounded(memory / 128, least, RAFT_UNCOMMITTED_BYTES_MAX),
            batch,
            recent_changes: bounded(memory / 64, 2 * least, RECENT_CHANGES_BYTES),
            relayed,
            window: relayed / io_threads as usize + 2 * batch,
            credits: bounded(credits, DEFAULT_CREDITS_MIN, CREDITS as usize) as u32,
            entries: bounded(memory / 1024, least / 4, PEER_APPEND_BYTES_MAX),
            shortcuts: bounded(memory / 256, least / 2, SHORTCUT_BYTES_MAX),
            log_lines: bounded(memory / 256 / LOG_SHORT_LINE_BYTES as u64, 1024, LOG_LINES_QUEUED_MAX),
        }
    }
}

/// The largest request that a node with this much memory can carry (C-262).
///
/// No line of *Fixed* is set aside for large requests. Instead, such a request is no larger than the lines for queues,
/// which are shares of the memory, and which each exceed their bound by at most one entry.
pub fn request_bytes_within(memory: u64) -> usize {
    bounded(memory / 128, STORED_VALUE_BYTES_MAX, LARGE_VALUE_BYTES_MAX)
}

const BATCH_BYTES_MIN: usize = 256 * 1024;
/// A request in flight has a record in each queue that it passes, and the queues keep their capacity.
const CREDIT_BYTES: u64 = 1024;
const DEFAULT_CREDITS_MIN: usize = 1024;

const fn bounded(share: u64, least: usize, most: usize) -> usize {
    match share {
        _ if share < least as u64 => least,
        _ if share > most as u64 => most,
        _ => share as usize,
    }
}

/// The default of `io-threads` for a process that may use `cores` cores and `memory` bytes.
///
/// Two cores are left for the raft thread and for the log and background work. More than 16 threads would mostly make
/// batches smaller, because all writes pass through the one raft thread. Each thread also takes a part of *Fixed*.
pub fn default_io_threads(cores: usize, memory: Option<u64>) -> u16 {
    let affordable = memory.map_or(u64::MAX, |memory| memory / (256 << 20));
    (cores.saturating_sub(2) as u64).min(affordable).clamp(1, 16) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Shape = Shape { io_threads: 1, client_bytes: None };

    #[test]
    fn io_threads_follow_the_cores_and_leave_the_limit_of_the_keys_alone() {
        assert_eq!([1, 2, 3, 4, 8, 18, 128].map(|cores| default_io_threads(cores, None)), [1, 1, 1, 2, 6, 16, 16]);
        for (mib, io_threads) in [(128, 1), (512, 2), (1024, 4), (4096, 16), (65_536, 16)] {
            assert_eq!(default_io_threads(32, Some(mib << 20)), io_threads);
            let budgets = Budgets::within(mib << 20, Shape { io_threads, ..USUAL });
            assert_eq!(budgets.state, Budgets::within(mib << 20, USUAL).state);
        }
    }

    #[test]
    fn the_accounts_add_up_to_the_limit_c94() {
        for mib in [0, 1, 32, 64, 128, 257, 1024, 65_536] {
            for shape in [USUAL, Shape { io_threads: IO_THREADS_MAX, client_bytes: Some(CLIENT_BYTES.max) }] {
                let accounts = Budgets::within(mib << 20, shape).accounts();
                assert_eq!(accounts.iter().map(|(_, bytes)| bytes).sum::<u64>(), mib << 20);
            }
        }
    }

    #[test]
    fn the_limits_of_the_keys_are_those_of_the_manual() {
        let state_mib = |mib: u64| Budgets::within(mib << 20, USUAL).state >> 20;
        assert_eq!([128, 256, 512, 1024, 4096].map(state_mib), [62, 156, 339, 700, 2895]);
    }

    /// Earlier versions let the store take all memory but three eighths of a reserve, which was a quarter.
    #[test]
    fn a_store_of_an_earlier_version_fits_into_the_same_memory_c99() {
        for mib in (96..2048).step_by(16).chain([4096, 16_384]) {
            let budgets = Budgets::within(mib << 20, USUAL);
            let earlier = (mib << 20) - (mib / 4).max(48) * MIB / 8 * 3;
            let unused = earlier / 64 + (earlier / 32).max(4 * MIB);
            assert!(budgets.store_max() >= keys_within(earlier - unused) / 32 * 33, "{mib} MiB: {budgets:?}");
        }
    }

    #[test]
    fn the_missing_memory_makes_the_keys_fit() {
        for (mib, keys_mib) in [(64, 40), (128, 81), (128, 150), (1024, 900), (8192, 60_000)] {
            let missing = Budgets::within(mib << 20, USUAL).missing_for(keys_mib << 20);
            let keys_max = |missing: u64| Budgets::within((mib << 20) + missing, USUAL).keys_max();
            assert!(keys_max(missing) >= keys_mib << 20 && keys_max(missing - 16 * MIB) < keys_mib << 20, "{mib} MiB");
        }
    }
}
