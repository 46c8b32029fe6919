//! How a node divides its memory, and the most that each holder can take. Derived from the bounds in `limits`, not measured.

use super::*;

/// The least memory that is kept free of the state, in bytes: the budgets below, threads, and what allocators keep.
const RESERVE_BYTES_MIN: u64 = 48 << 20;

/// The bounds that shrink with the memory limit, in bytes. Each is a share of the reserve, and at most its constant in `limits`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budgets {
    /// The default of `state-bytes-max`.
    pub state: u64,
    /// How far old versions that views show, or a received snapshot, may exceed the bound of the state.
    pub overdraft: u64,
    /// The default of `pool-bytes`.
    pub pool: u64,
    /// Recent entries.
    pub tail: usize,
    /// Writes that are not committed; also what one follower is sent ahead.
    pub uncommitted: usize,
    /// The commands of one batch, and what is applied at a time.
    pub batch: usize,
    /// Changes that are kept for watches.
    pub watch_history: usize,
    /// Replies that clients have not taken, for each io thread.
    pub unsent: usize,
    /// Open Redis transactions, for each io thread.
    pub redis_held: usize,
    /// Writes of Redis clients that wait for the leader.
    pub relayed: usize,
}

impl Budgets {
    /// The budgets where memory is no concern.
    pub const UNLIMITED: Budgets = Budgets::of_reserve(STATE_BYTES.max, u64::MAX, 1);

    /// The budgets of a process that may have so much memory. A quarter is the reserve, but no more than all holders can take.
    pub fn within(memory: u64, shape: &Shape) -> Budgets {
        let most: u64 = holders(shape, &Budgets::UNLIMITED).iter().map(|holder| holder.bytes).sum();
        let reserve = (memory / 4).min(most).max(RESERVE_BYTES_MIN).min(memory / 4 * 3);
        let state = ((memory - reserve) >> 20 << 20).clamp(STATE_BYTES.min, STATE_BYTES.max);
        Budgets::of_reserve(state, reserve, shape.io_threads.max(1).into())
    }

    const fn of_reserve(state: u64, reserve: u64, io_threads: u64) -> Budgets {
        const fn bounded(share: u64, least: usize, most: usize) -> usize {
            match share {
                _ if share < least as u64 => least,
                _ if share > most as u64 => most,
                _ => share as usize,
            }
        }
        let least = 256 * 1024;
        Budgets {
            state,
            overdraft: reserve / 8,
            pool: bounded(reserve / 8, POOL_BYTES.min as usize, POOL_BYTES.default as usize) as u64,
            tail: bounded(reserve / 16, least, RAFT_TAIL_BYTES_MAX),
            uncommitted: bounded(reserve / 32, least, RAFT_UNCOMMITTED_BYTES_MAX),
            batch: bounded(reserve / 64 / io_threads, least, IO_BATCH_BYTES_MAX),
            watch_history: bounded(reserve / 16, least, WATCH_HISTORY_BYTES),
            unsent: bounded(reserve / 8 / io_threads, 4 * CLIENT_OUT_BYTES_MAX, IO_UNSENT_BYTES_MAX),
            redis_held: bounded(reserve / 16 / io_threads, 2 * VALUE_BYTES_MAX, redis::HELD_BYTES_MAX),
            relayed: bounded(reserve / 32, least, redis::RELAYED_BYTES_MAX),
        }
    }
}

impl Default for Budgets {
    fn default() -> Budgets {
        Budgets::UNLIMITED
    }
}

/// What the sum depends on.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Threads for clients.
    pub io_threads: u16,
    /// Members of the cluster, this node among them.
    pub members: usize,
    /// Requests in progress per io thread.
    pub credits: u32,
    /// Memory for read buffers of clients, in bytes.
    pub pool_bytes: u64,
    /// Connections may have TLS.
    pub has_tls: bool,
    /// A Redis port is on.
    pub has_redis: bool,
}

/// A holder of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// What it holds, in words.
    pub what: &'static str,
    /// At most so many bytes.
    pub bytes: u64,
}

/// A session's requests and results (see [`SESSION_WINDOW`]); what transactions brought is shared, not copied.
const SESSION_BYTES_MAX: u64 = 16 * 1024;
/// A single-write session with its result and its places in two trees.
const SINGLE_BYTES: u64 = 384;
/// An entry in memory is charged its header and body; beside them it takes half a header more, and its place in a queue that doubles.
const ENTRIES_TAKE: u64 = 3;
/// A vector that grows doubles.
const GROWN: u64 = 2;

/// All that something else than the state bounds, the largest first. Each line is the most that its holder has if clients do their worst;
/// usual loads leave nearly all of it unused.
///
/// On top come the state, what allocators keep, and stacks.
pub fn holders(shape: &Shape, budgets: &Budgets) -> Vec<Holder> {
    let io_threads = u64::from(shape.io_threads);
    let peers = shape.members.saturating_sub(1) as u64;
    let bytes = |bytes: usize| bytes as u64;
    let largest_write = bytes(KEY_BYTES_MAX + VALUE_BYTES_MAX);
    let batch = bytes(budgets.batch) + largest_write;
    // Those in the links' rings, and one in each thread's hands.
    let batches = io_threads * (4 * batch + bytes(LINK_BATCHES_MAX * PROPOSALS_DEFERRED_BYTES_MAX));
    let uncommitted = bytes(budgets.uncommitted) + batches;
    let line = bytes(LOG_MESSAGE_BYTES_MAX + 4 * LOG_NAME_BYTES_MAX + 64);
    let snapshot_peer = bytes(PEER_READ_BUFFER_BYTES + SNAPSHOT_FRAME_BYTES_MAX);
    let snapshot_block = bytes(SNAPSHOT_BLOCK_BYTES) + largest_write;
    let line_of = |what, bytes| Holder { what, bytes };
    let mut holders = vec![
        line_of("old versions that views of clients show", bytes(VIEWS_MAX * VIEW_BYTES_MAX).min(budgets.overdraft)),
        line_of(
            "old versions that views of snapshots show",
            bytes(SNAPSHOT_VIEWS_MAX * SNAPSHOT_VIEW_BYTES_MAX).min(budgets.overdraft),
        ),
        line_of("copies of sessions, while a snapshot is taken", SESSIONS_MAX as u64 * SESSION_BYTES_MAX),
        line_of("single-write sessions", SINGLES_MAX as u64 * SINGLE_BYTES + bytes(SINGLES_RESULTS_BYTES_MAX)),
        line_of("read buffers of clients (pool-bytes)", shape.pool_bytes),
        line_of("replies that clients have not taken", io_threads * (bytes(budgets.unsent) + largest_write)),
        line_of("empty reply buffers", io_threads * bytes(CLIENT_CONNECTIONS_MAX * CLIENT_OUT_BYTES_KEPT)),
        // A key keeps the block that it lies in.
        line_of(
            "keys of reads in progress (credits)",
            io_threads * u64::from(shape.credits) * bytes(ARENA_BYTES.max(2 * KEY_BYTES_MAX)),
        ),
        line_of("blocks for small commands", (io_threads + 1) * bytes(ARENA_BLOCKS_MAX * ARENA_BYTES)),
        line_of("newest changes, for those who watch", bytes(budgets.watch_history) + GROWN * batch),
        line_of("ranges that clients watch", io_threads * 2 * bytes(WATCHED_KEY_BYTES_MAX + WATCHES_MAX * 256)),
        line_of(
            "transactions, cursors and forwarded writes of Redis clients",
            if shape.has_redis { redis_bytes(io_threads, peers, budgets) } else { 0 },
        ),
        line_of("recent entries", ENTRIES_TAKE * bytes(budgets.tail)),
        line_of("writes that are not committed", ENTRIES_TAKE * uncommitted),
        line_of("what is written to the log at a time", GROWN * uncommitted),
        line_of("messages to peers", peers * bytes(PEER_QUEUE_BYTES_MAX)),
        line_of("old entries for peers", peers * 2 * bytes(PEER_APPEND_BYTES_MAX)),
        line_of(
            "read buffers of peers",
            peers * bytes(PEER_FRAME_BYTES_MAX) + bytes(PEER_STRANGERS_MAX * PEER_READ_BUFFER_BYTES),
        ),
        line_of(
            "snapshots on their way",
            ((SNAPSHOTS_SERVED_MAX + BACKUPS_SERVED_MAX) as u64 + peers) * snapshot_peer
                + SNAPSHOT_FETCH_BYTES_MAX
                + GROWN * snapshot_block,
        ),
        line_of("shortcuts to keys that are written again", GROWN * bytes(SHORTCUT_BYTES_MAX)),
        line_of("what is touched ahead for a state that grows", bytes(AHEAD_BYTES_MAX)),
        line_of("TLS records and handshakes", if shape.has_tls { tls_bytes(io_threads, budgets) } else { 0 }),
        line_of("lines of the text log", LOG_LINES_QUEUED_MAX as u64 * (bytes(LOG_SHORT_LINE_BYTES) + line)),
    ];
    holders.retain(|holder| holder.bytes > 0);
    holders.sort_by_key(|holder| std::cmp::Reverse(holder.bytes));
    holders
}

fn redis_bytes(io_threads: u64, peers: u64, budgets: &Budgets) -> u64 {
    io_threads * GROWN * (budgets.redis_held + redis::REPLY_BYTES_MAX) as u64
        + (redis::CURSOR_BYTES_MAX + budgets.relayed) as u64
        + peers * (redis::FORWARDED_BYTES_MAX + redis::VERDICT_BYTES_MAX) as u64
}

/// A record's worth of input for each client, an encrypted copy of unsent replies, and both sides' part of each handshake.
fn tls_bytes(io_threads: u64, budgets: &Budgets) -> u64 {
    let of_thread = CLIENT_CONNECTIONS_MAX * tls::RECORD_BYTES_MAX + budgets.unsent;
    io_threads * of_thread as u64 + (tls::HANDSHAKES_MAX * 2 * tls::HANDSHAKE_BYTES_MAX) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Shape = Shape {
        io_threads: 1,
        members: 3,
        credits: CREDITS,
        pool_bytes: POOL_BYTES.default,
        has_tls: false,
        has_redis: false,
    };

    fn sum(shape: &Shape) -> u64 {
        holders(shape, &Budgets::UNLIMITED).iter().map(|holder| holder.bytes).sum()
    }

    #[test]
    fn most_of_what_a_usual_node_may_hold_is_for_views_and_reads() {
        let all = holders(&USUAL, &Budgets::UNLIMITED);
        let most: u64 = all.iter().take(3).map(|holder| holder.bytes).sum();
        assert!(sum(&USUAL) < 4608 << 20, "{all:#?}");
        assert!(most > sum(&USUAL) / 2, "{all:#?}");
    }

    #[test]
    fn the_state_gets_three_quarters_unless_memory_is_scarce_or_plentiful() {
        let state_mib = |mib: u64| Budgets::within(mib << 20, &USUAL).state >> 20;
        assert_eq!([0, 32, 128, 512, 4096].map(state_mib), [1, 8, 80, 384, 3072]);
        assert_eq!(state_mib(65_536), ((64 << 30) - sum(&USUAL)) >> 20);
    }

    #[test]
    fn the_budgets_leave_a_third_of_the_reserve() {
        for (mib, io_threads) in [(128, 1), (512, 1), (512, 4), (4096, 16)] {
            let Budgets { state, overdraft, pool, tail, uncommitted, batch, watch_history, unsent, .. } =
                Budgets::within(mib << 20, &Shape { io_threads, ..USUAL });
            let of_threads = usize::from(io_threads) * (batch + unsent);
            let sum = overdraft + pool + (tail + uncommitted + watch_history + of_threads) as u64;
            assert!(3 * sum <= 2 * ((mib << 20) - state), "{mib} MiB: {sum}");
        }
    }

    #[test]
    fn each_thread_member_and_setting_adds_what_it_may_hold() {
        let more_threads = Shape { io_threads: 2, ..USUAL };
        assert!(sum(&more_threads) - sum(&USUAL) >= IO_UNSENT_BYTES_MAX as u64);
        let more_members = Shape { members: 5, ..USUAL };
        assert!(sum(&more_members) - sum(&USUAL) >= 2 * (PEER_QUEUE_BYTES_MAX + PEER_FRAME_BYTES_MAX) as u64);
        let larger_pool = Shape { pool_bytes: 2 * USUAL.pool_bytes, ..USUAL };
        assert_eq!(sum(&larger_pool) - sum(&USUAL), USUAL.pool_bytes);
    }
}
