//! How a node divides its memory, and the worst-case use of each consumer. The figures are derived from `limits`, not measured.

use super::*;

/// Minimum size of the reserve, in bytes. The reserve is the memory that the state may not use. It covers the budgets below, threads and
/// allocator overhead.
const RESERVE_BYTES_MIN: u64 = 48 << 20;
/// The memory of a process without a limit. It is small enough for sums.
const UNLIMITED_BYTES: u64 = 1 << 56;
/// The least [`Budgets::margin`], if memory allows: two pre-faulted spans, a span and its alignment, and the largest write.
const MARGIN_BYTES_MIN: u64 = 10 << 20;
/// The most memory that is set aside for the history, and the most that is set aside for a snapshot.
const SET_ASIDE_BYTES_MAX: u64 = 2 << 30;
/// The largest value of [`Budgets::front_end`].
const FRONT_END_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The most that an idle connection takes: its reply buffer, a TLS record, and its state.
const CONNECTION_BYTES: usize = CLIENT_OUT_BYTES_KEPT + tls::RECORD_BYTES_MAX + 8 * 1024;
/// The most that a watch takes, with its share of the watched keys. The service and the front end each have a copy.
const WATCH_BYTES: usize = 2 * (WATCHED_KEY_BYTES + 256);

/// The limits that follow the memory limit. Most are a share of the reserve in bytes, capped by their constant in `limits`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budgets {
    /// The memory of the process.
    pub memory: u64,
    /// The bytes that the store may take, including its history and the unused space in its spans (C-94).
    pub store: u64,
    /// The bytes kept free between the store and the other consumers, for the entries that are being applied and for defragmentation.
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
    /// Replies that clients have not read yet, per io thread.
    pub unsent: usize,
    /// Unfinished commands that a front end holds for its connections, such as open transactions, per io thread.
    pub front_end: usize,
    /// Writes that wait for the leader.
    pub relayed: usize,
    /// The number of connections per io thread. Further connections are closed at once.
    pub connections: usize,
    /// The number of watches per io thread.
    pub watches: usize,
}

impl Budgets {
    /// The budgets when memory is not limited.
    pub const UNLIMITED: Budgets = Budgets::of_reserve(UNLIMITED_BYTES, UNLIMITED_BYTES / 4, 1);

    /// Computes the budgets for a process limited to `memory` bytes. The reserve is a quarter of `memory`, or the combined worst case of all
    /// consumers with one io thread if that is less. Several io threads share that reserve, so the state's limit does not depend on the cores.
    pub fn within(memory: u64, shape: &Shape) -> Budgets {
        let most: u64 =
            holders(&Shape { io_threads: 1, ..*shape }, &Budgets::UNLIMITED).iter().map(|holder| holder.bytes).sum();
        let reserve = (memory / 4).min(most).max(RESERVE_BYTES_MIN).min(memory / 4 * 3);
        let budgets = Budgets::of_reserve(memory, reserve, shape.io_threads.max(1).into());
        let fitting = keys_within(below_limit(budgets.store) - history_floor(memory - reserve));
        let state = ((memory - reserve).min(fitting) >> 20 << 20).clamp(STATE_BYTES.min, STATE_BYTES.max);
        let per_thread = |share: u64, bytes: usize| (share / u64::from(shape.io_threads.max(1))) as usize / bytes;
        let connections = per_thread(memory / 16, CONNECTION_BYTES).max(CLIENT_CONNECTIONS_MIN);
        let watches = per_thread(memory / 64, WATCH_BYTES).max(WATCHES_MIN);
        Budgets { state, connections, watches, ..budgets }
    }

    /// Returns how much more memory the process needs, in whole 16 MiB, so that its state may take `bytes`.
    pub fn missing_for(&self, bytes: u64) -> u64 {
        let needed = (bytes / 3 * 4).max(bytes + RESERVE_BYTES_MIN);
        needed.saturating_sub(self.memory).max(1).next_multiple_of(16 << 20)
    }

    /// The most bytes of changes that are recorded for watches at one revision. Recording takes up to four times as much.
    pub fn recorded_revision(&self) -> usize {
        (self.recent_changes / 2).clamp(VALUE_BYTES_MAX, RECORDED_REVISION_BYTES_MAX)
    }

    const fn of_reserve(memory: u64, reserve: u64, io_threads: u64) -> Budgets {
        const fn bounded(share: u64, least: usize, most: usize) -> usize {
            match share {
                _ if share < least as u64 => least,
                _ if share > most as u64 => most,
                _ => share as usize,
            }
        }
        let least = 256 * 1024;
        let margin_min = if memory / 8 < MARGIN_BYTES_MIN { memory / 8 } else { MARGIN_BYTES_MIN };
        Budgets {
            memory,
            store: memory - reserve / 8 * 3,
            margin: if reserve / 8 < margin_min { margin_min } else { reserve / 8 },
            state: STATE_BYTES.max,
            pool: bounded(reserve / 8, POOL_BYTES.min as usize, POOL_BYTES.default as usize) as u64,
            tail: bounded(reserve / 16, least, RAFT_TAIL_BYTES_MAX),
            uncommitted: bounded(reserve / 32, least, RAFT_UNCOMMITTED_BYTES_MAX),
            batch: bounded(reserve / 64 / io_threads, least, IO_BATCH_BYTES_MAX),
            recent_changes: bounded(reserve / 16, least, RECENT_CHANGES_BYTES),
            unsent: bounded(reserve / 8 / io_threads, 4 * CLIENT_OUT_BYTES_MAX, IO_UNSENT_BYTES_MAX),
            front_end: bounded(reserve / 16 / io_threads, 2 * VALUE_BYTES_MAX, FRONT_END_BYTES_MAX),
            relayed: bounded(reserve / 32, least, forwarding::RELAYED_BYTES_MAX),
            connections: CLIENT_CONNECTIONS_MIN,
            watches: WATCHES_MIN,
        }
    }
}

/// The part of a process's `memory` that its reserve always leaves to the state.
pub fn beside_reserve(memory: u64) -> u64 {
    memory.saturating_sub((memory / 4).max(RESERVE_BYTES_MIN))
}

/// The part of a process's `memory` that is left to the state under heavy load, when the buffers and the margin take up
/// to a quarter more than the reserve.
pub fn beside_busy_buffers(memory: u64) -> u64 {
    let state = beside_reserve(memory);
    state.saturating_sub((memory - state) / 4)
}

/// The size that a node aims at for a store that may take `limit`. Writes wait only above the limit.
pub fn below_limit(limit: u64) -> u64 {
    limit - limit / 64
}

/// The size at which keys fill `bytes`. A full store can still grow by two thirty-seconds (C-41).
pub fn keys_within(bytes: u64) -> u64 {
    bytes / 34 * 32
}

/// The memory that is always available for the history of a state with this limit (C-97).
pub fn history_floor(state_bytes_max: u64) -> u64 {
    (state_bytes_max / 8).min(SET_ASIDE_BYTES_MAX)
}

/// The part of a store's `bytes` that history above its floor leaves free, for the old versions that a snapshot holds (C-21).
pub fn snapshot_allowance(bytes: u64) -> u64 {
    (bytes / 8).min(SET_ASIDE_BYTES_MAX)
}

/// The default of `io-threads` for a process that may use `cores` cores and `memory` bytes.
///
/// Two cores are left for the raft thread and for the log and background work. More than 16 threads would mostly make batches smaller, because
/// all writes pass through the one raft thread. The memory bound keeps each thread's share of the reserve above the minimums of its budgets.
pub fn default_io_threads(cores: usize, memory: Option<u64>) -> u16 {
    let affordable = memory.map_or(u64::MAX, |memory| memory / (256 << 20));
    (cores.saturating_sub(2) as u64).min(affordable).clamp(1, 16) as u16
}

impl Default for Budgets {
    fn default() -> Budgets {
        Budgets::UNLIMITED
    }
}

/// The parts of a node's configuration that determine its worst-case memory use.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub io_threads: u16,
    /// Number of cluster members, including this node.
    pub members: usize,
    /// Requests in progress per io thread.
    pub credits: u32,
    /// Memory for client read buffers, in bytes.
    pub pool_bytes: u64,
    pub has_tls: bool,
    /// An enabled front end that keeps state of its own and forwards writes.
    pub front_end: Option<FrontEndMemory>,
}

/// The memory that a front end can use beyond [`Budgets::front_end`].
#[derive(Clone, Copy, Debug)]
pub struct FrontEndMemory {
    /// A description of the data held.
    pub what: &'static str,
    /// The largest reply that an io thread builds.
    pub reply_bytes: usize,
    /// The state that all io threads share.
    pub shared_bytes: usize,
}

/// A consumer of memory and its worst-case use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// A description of the data held.
    pub what: &'static str,
    /// The upper bound, in bytes.
    pub bytes: u64,
}

/// Size of a session's requests and results (see [`SESSION_WINDOW`]). Transaction results are shared, not copied.
const SESSION_BYTES_MAX: u64 = 16 * 1024;
/// Size of a single-write session, including its result and its entries in two trees.
const SINGLE_BYTES: u64 = 384;
/// Ratio of an entry's real memory use to its counted size (header and body). The difference is an overhead of half a header's size, plus
/// the entry's slot in a queue that grows by doubling.
const ENTRY_OVERHEAD_FACTOR: u64 = 3;
/// Worst-case ratio of capacity to length for a vector that grows by doubling.
const VEC_GROWTH_FACTOR: u64 = 2;

/// Lists all memory consumers that are not bounded by the size of the state, largest first. Each figure is the worst case that clients can
/// cause. Typical loads use a small fraction of it.
///
/// The store with its history and its views, allocator overhead and stacks are not included.
pub fn holders(shape: &Shape, budgets: &Budgets) -> Vec<Holder> {
    let io_threads = u64::from(shape.io_threads);
    let peers = shape.members.saturating_sub(1) as u64;
    let bytes = |bytes: usize| bytes as u64;
    let largest_write = bytes(KEY_BYTES_MAX + STORED_VALUE_BYTES_MAX);
    let batch = bytes(budgets.batch) + largest_write;
    // The batches in the link's rings, plus one held by each thread.
    let batches = io_threads * (4 * batch + bytes(LINK_BATCHES_MAX * PROPOSALS_DEFERRED_BYTES_MAX));
    let uncommitted = bytes(budgets.uncommitted) + batches;
    let line = bytes(LOG_MESSAGE_BYTES_MAX + 4 * LOG_NAME_BYTES_MAX + 64);
    let snapshot_peer = bytes(PEER_READ_BUFFER_BYTES + SNAPSHOT_FRAME_BYTES_MAX);
    let snapshot_block = bytes(SNAPSHOT_BLOCK_BYTES) + largest_write;
    let line_of = |what, bytes| Holder { what, bytes };
    let mut holders = vec![
        line_of("copies of sessions during a snapshot", SESSIONS_MAX as u64 * SESSION_BYTES_MAX),
        line_of("single-write sessions", SINGLES_MAX as u64 * SINGLE_BYTES + bytes(SINGLES_RESULTS_BYTES_MAX)),
        line_of("client read buffers (pool-bytes)", shape.pool_bytes),
        line_of("unsent replies to clients", io_threads * (bytes(budgets.unsent) + largest_write)),
        line_of("idle reply buffers", io_threads * bytes(budgets.connections * CLIENT_OUT_BYTES_KEPT)),
        // A key pins the arena block that contains it.
        line_of(
            "keys of reads in flight (credits)",
            io_threads * u64::from(shape.credits) * bytes(ARENA_BYTES.max(2 * KEY_BYTES_MAX)),
        ),
        line_of("memory blocks for small commands", (io_threads + 1) * bytes(ARENA_BLOCKS_MAX * ARENA_BYTES)),
        line_of("change history for watches", bytes(budgets.recent_changes) + VEC_GROWTH_FACTOR * batch),
        line_of("watched ranges", io_threads * bytes(budgets.watches * WATCH_BYTES)),
        line_of("cache of recent log entries", ENTRY_OVERHEAD_FACTOR * bytes(budgets.tail)),
        line_of("uncommitted writes", ENTRY_OVERHEAD_FACTOR * uncommitted),
        line_of("log write buffer", VEC_GROWTH_FACTOR * uncommitted),
        line_of("messages queued for peers", peers * bytes(PEER_QUEUE_BYTES_MAX)),
        line_of("log entries read for lagging peers", peers * 2 * bytes(PEER_APPEND_BYTES_MAX)),
        line_of(
            "peer read buffers",
            peers * bytes(PEER_FRAME_BYTES_MAX) + bytes(PEER_UNAUTHENTICATED_MAX * PEER_READ_BUFFER_BYTES),
        ),
        line_of(
            "snapshots being written or transferred",
            ((SNAPSHOTS_SERVED_MAX + BACKUPS_SERVED_MAX) as u64 + peers) * snapshot_peer
                + SNAPSHOT_FETCH_BYTES_MAX
                + VEC_GROWTH_FACTOR * snapshot_block,
        ),
        line_of("cache of rewritten keys", VEC_GROWTH_FACTOR * bytes(SHORTCUT_BYTES_MAX)),
        line_of("pre-faulted memory for state growth", bytes(PREFAULTED_BYTES_MAX)),
        line_of("TLS records and handshakes", if shape.has_tls { tls_bytes(io_threads, budgets) } else { 0 }),
        line_of("queued lines of the server log", LOG_LINES_QUEUED_MAX as u64 * (bytes(LOG_SHORT_LINE_BYTES) + line)),
    ];
    holders.extend(shape.front_end.map(|own| line_of(own.what, front_end_bytes(own, io_threads, peers, budgets))));
    holders.retain(|holder| holder.bytes > 0);
    holders.sort_by_key(|holder| std::cmp::Reverse(holder.bytes));
    holders
}

fn front_end_bytes(own: FrontEndMemory, io_threads: u64, peers: u64, budgets: &Budgets) -> u64 {
    io_threads * VEC_GROWTH_FACTOR * (budgets.front_end + own.reply_bytes) as u64
        + (own.shared_bytes + budgets.relayed) as u64
        + peers * (forwarding::FORWARDED_BYTES_MAX + forwarding::FORWARD_RESULT_BYTES_MAX) as u64
}

/// TLS memory: one record of input per client, an encrypted copy of unsent replies, and both directions of each handshake.
fn tls_bytes(io_threads: u64, budgets: &Budgets) -> u64 {
    let of_thread = budgets.connections * tls::RECORD_BYTES_MAX + budgets.unsent;
    io_threads * of_thread as u64 + (tls::HANDSHAKES_MAX * 2 * tls::HANDSHAKE_BYTES_MAX) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn io_threads_follow_the_cores_as_far_as_the_memory_allows() {
        assert_eq!([1, 2, 3, 4, 8, 18, 128].map(|cores| default_io_threads(cores, None)), [1, 1, 1, 2, 6, 16, 16]);
        for (mib, io_threads) in [(128, 1), (512, 2), (1024, 4), (4096, 16), (65_536, 16)] {
            assert_eq!(default_io_threads(32, Some(mib << 20)), io_threads);
            let budgets = Budgets::within(mib << 20, &Shape { io_threads, ..USUAL });
            assert_eq!(budgets.state, Budgets::within(mib << 20, &USUAL).state);
            let of_threads = u64::from(io_threads) * (budgets.batch + budgets.unsent + budgets.front_end) as u64;
            assert!(of_threads <= ((mib << 20) - budgets.state) / 4, "{mib} MiB: {budgets:?}");
        }
    }

    #[test]
    fn the_limits_on_connections_and_watches_grow_with_the_memory_and_never_fall() {
        let limits = |gib: u64, io_threads| {
            let budgets = Budgets::within(gib << 30, &Shape { io_threads, ..USUAL });
            [budgets.connections, budgets.watches].map(|limit| limit * usize::from(io_threads) / 1000)
        };
        assert_eq!([limits(1, 1), limits(1, 4)], [[16, 65], [65, 262]]);
        assert_eq!([limits(64, 1), limits(64, 4)], [[99, 1048]; 2]);
    }

    const USUAL: Shape = Shape {
        io_threads: 1,
        members: 3,
        credits: CREDITS,
        pool_bytes: POOL_BYTES.default,
        has_tls: false,
        front_end: None,
    };

    fn sum(shape: &Shape) -> u64 {
        holders(shape, &Budgets::UNLIMITED).iter().map(|holder| holder.bytes).sum()
    }

    #[test]
    fn the_state_gets_three_quarters_unless_memory_is_scarce_or_plentiful() {
        let state_mib = |mib: u64| Budgets::within(mib << 20, &USUAL).state >> 20;
        assert_eq!([0, 32, 128, 512, 4096].map(state_mib), [1, 8, 80, 384, 3072]);
        assert!((56 << 10..58 << 10).contains(&state_mib(65_536)), "{}", state_mib(65_536));
    }

    #[test]
    fn the_missing_memory_makes_a_state_fit() {
        for (mib, state_mib) in [(64, 40), (128, 81), (128, 150), (1024, 900), (8192, 60_000)] {
            let missing = Budgets::within(mib << 20, &USUAL).missing_for(state_mib << 20);
            assert!(Budgets::within((mib << 20) + missing, &USUAL).state >= (state_mib - 1) << 20, "{mib} MiB");
        }
    }

    #[test]
    fn the_budgets_leave_a_third_of_the_reserve() {
        for (mib, io_threads) in [(128, 1), (512, 1), (512, 4), (4096, 16)] {
            let Budgets { state, margin, pool, tail, uncommitted, batch, recent_changes, unsent, .. } =
                Budgets::within(mib << 20, &Shape { io_threads, ..USUAL });
            let of_threads = usize::from(io_threads) * (batch + unsent);
            let sum = pool + (tail + uncommitted + recent_changes + of_threads) as u64;
            assert!(3 * sum <= 2 * ((mib << 20) - state - margin), "{mib} MiB: {sum}");
        }
    }

    #[test]
    fn threads_members_and_pool_size_raise_the_memory_bound() {
        let more_threads = Shape { io_threads: 2, ..USUAL };
        assert!(sum(&more_threads) - sum(&USUAL) >= IO_UNSENT_BYTES_MAX as u64);
        let more_members = Shape { members: 5, ..USUAL };
        assert!(sum(&more_members) - sum(&USUAL) >= 2 * (PEER_QUEUE_BYTES_MAX + PEER_FRAME_BYTES_MAX) as u64);
        let larger_pool = Shape { pool_bytes: 2 * USUAL.pool_bytes, ..USUAL };
        assert_eq!(sum(&larger_pool) - sum(&USUAL), USUAL.pool_bytes);
    }
}
