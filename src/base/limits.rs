//! The limits that several crates share. [`memory`] splits a node's memory among their holders.
//!
//! A change here rebuilds every crate, so any other limit is in the module `limits` of the lowest crate that uses it.

pub mod memory;
pub mod thresholds;

// Keys and values.

/// Longest key, in bytes. The key is copied into every skip list node, so larger data belongs in the value.
pub const KEY_BYTES_MAX: usize = 4 * 1024;
/// Longest value, in bytes: a value must fit in one frame and one pool buffer, and must not delay a heartbeat.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;
/// Longest value that the store holds below feature level 9. Values above [`VALUE_BYTES_MAX`] come only in extended
/// transactions, and so from feature level 6 on.
pub const STORED_VALUE_BYTES_MAX: usize = 1536 * 1024;
/// Longest value from feature level 9 on, and the largest request that an operator can allow (C-260). It is the most
/// that etcd recommends, and fits into a native frame beside the rest of a watch's batch.
pub const LARGE_VALUE_BYTES_MAX: usize = 10 * 1024 * 1024;
/// Longest command of a large transaction.
pub const LARGE_COMMAND_BYTES_MAX: usize = large_command_bytes(LARGE_VALUE_BYTES_MAX);

/// The longest command for a large request of this size. A step has a longer head in a command than in a request.
pub const fn large_command_bytes(request_bytes: usize) -> usize {
    request_bytes + request_bytes / 5
}

// Watches.

/// Bytes of recent changes that a node keeps for watches (C-46). This covers a few seconds of writes, so that a client whose node fails
/// can resume its watches at another node.
pub const RECENT_CHANGES_BYTES: usize = 64 * 1024 * 1024;
/// A revision with more bytes of changes is left out of the recent changes. Watches read it from the history, or get a reset.
pub const RECORDED_REVISION_BYTES_MAX: usize = 8 * 1024 * 1024;

// Digests.

// Lengths are stored in 32 bits.
const _: () = assert!(KEY_BYTES_MAX < 1 << 32);
const _: () = assert!(LARGE_COMMAND_BYTES_MAX < 1 << 32);

// Bounds and defaults of settings.

/// The bounds and the default of a size setting.
#[derive(Clone, Copy, Debug)]
pub struct SizeLimits {
    pub min: u64,
    /// The value used if the setting is absent.
    pub default: u64,
    pub max: u64,
}
/// Maximum number of members in a cluster. With more than nine, every write waits for more disks, and the added fault tolerance is not
/// worth that delay.
pub const MEMBERS_MAX: usize = 9;
/// Maximum number of io threads. Each occupies a reader slot of the skip list.
pub const IO_THREADS_MAX: u16 = 48;
/// Lower bound of the election timeout, in milliseconds. A crashed leader is detected much earlier, because its connections close (C-15).
/// The timeout is needed only for an unresponsive leader, so it can be long enough to tolerate thread stalls of hundreds of milliseconds.
pub const ELECTION_TIMEOUT_MIN_MS: u64 = 1000;
/// Heartbeat interval, in milliseconds: ten heartbeats per election timeout.
pub const HEARTBEAT_MS: u64 = 100;
/// Size of a log segment file. A segment must hold the largest batch.
pub const SEGMENT_BYTES: SizeLimits = SizeLimits { min: 64 << 10, default: 16 << 20, max: 1 << 30 };
/// The smallest segment size that holds the largest entry and its headers.
pub const fn segment_bytes_min(key_bytes_max: usize, value_bytes_max: usize) -> u64 {
    key_bytes_max as u64 + value_bytes_max as u64 + SEGMENT_BYTES.min
}
/// Default number of requests in progress per io thread (C-26).
pub const CREDITS: u32 = 16 * 1024;
/// Memory for client read buffers, shared by all io threads.
pub const POOL_BYTES: SizeLimits = SizeLimits { min: 8 << 20, default: 64 << 20, max: 64 << 30 };
/// Size limit of the state, in bytes. The effective default depends on the available memory ([`memory::Budgets`]).
pub const STATE_BYTES: SizeLimits = SizeLimits { min: 1 << 20, default: 1 << 50, max: 1 << 50 };

// The server log.

/// Maximum number of lines queued for the sinks, which have equal shares. Further lines are dropped and counted. The
/// slots use 4 MiB, and the lines that do not fit into a slot may use as much again.
pub const LOG_LINES_QUEUED_MAX: usize = 8 * 1024;
/// Longest line that is stored inline in a queue slot, in bytes, including the thread name and other names. Longer lines allocate.
pub const LOG_SHORT_LINE_BYTES: usize = 480;

// Connections between nodes. Sizes are in bytes per connection (C-27).

/// Bytes of entries in one AppendEntries. A larger entry is sent alone.
pub const PEER_APPEND_BYTES_MAX: usize = 1024 * 1024;
/// The largest peer frame without large requests: a full AppendEntries or the largest entry, plus headers.
pub const PEER_FRAME_BYTES_MAX: usize = PEER_APPEND_BYTES_MAX + KEY_BYTES_MAX + STORED_VALUE_BYTES_MAX + 64 * 1024;
/// The largest peer frame. The first large request is forwarded before it raises the level, and its entry may reach a
/// follower before the entry that does. So every node accepts this size, and buffers grow only when it arrives (C-261).
pub const LARGE_PEER_FRAME_BYTES_MAX: usize = LARGE_COMMAND_BYTES_MAX + 64 * 1024;

// Snapshots, backups and archives.

/// Minimum bytes of applied entries before a snapshot is due. A large state needs more.
pub const SNAPSHOT_LOG_BYTES: SizeLimits = SizeLimits { min: 4 << 10, default: 64 << 20, max: 1 << 40 };

// The raft thread and the log.

/// Maximum bytes of commands in one batch from an io thread to the raft thread. Further writes wait in their sockets. Together with the
/// raft thread's own limit, this bounds the commands that are decoded but not yet in the log to three full batches per io thread.
pub const IO_BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of batches in flight from one thread to another. All but two are small (`PROPOSALS_DEFERRED_BYTES_MAX`).
pub const LINK_BATCHES_MAX: usize = 16;
/// Recent entries that Raft keeps in memory for its followers, in bytes; the rest is read from the log by the bulk worker.
pub const RAFT_TAIL_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum bytes that a leader has appended and that are not yet committed or not yet durable locally. At this limit, reading from clients
/// pauses (C-26).
pub const RAFT_UNCOMMITTED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Size at which no more appends join a group commit, in bytes. A long sync would look like a hung disk (C-13).
pub const WAL_GROUP_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Size of the writes that zero-fill a segment through the page cache, in bytes. The kernel then caches the file in units of this size,
/// and accounts a whole unit as written when any part of it is synced. Zero-filling one page at a time would take 50 % longer.
pub const SEGMENT_FILL_BYTES: u64 = 16 << 10;

// Lookups.

/// Maximum size of the skip list writer's cache of overwritten keys, in bytes. The cache then holds up to 327,680 keys.
pub const SHORTCUT_BYTES_MAX: usize = 4 * 1024 * 1024;

// Connections and requests of clients.

/// Read buffer sizes, in bytes. The first holds one socket read, and the second a deep pipeline of small requests. The third is an
/// intermediate size. The last two hold a request with the longest usual or stored value, plus the start of the next.
/// A large request gets a buffer of its own size.
pub const POOL_CLASS_BYTES: [usize; 5] =
    [16 * 1024, 64 * 1024, 256 * 1024, VALUE_BYTES_MAX + 64 * 1024, STORED_VALUE_BYTES_MAX + 64 * 1024];
/// Pre-faulted memory that is kept ready for growing heaps, in bytes: two spans of 2 MiB. At 100,000 new keys of 256 B per second, a span
/// is used up in 50 ms.
pub const PREFAULTED_BYTES_MAX: usize = 4 * 1024 * 1024;

// Snapshot files and restores.

/// Size at which a snapshot block is full, in bytes. The last record may exceed it by up to the largest value.
pub const SNAPSHOT_BLOCK_BYTES: usize = 256 * 1024;

// Forwarded writes.

/// Maximum bytes of writes that are waiting for a leader or for a result. At the limit, further client writes are left in their sockets.
pub const RELAYED_BYTES_MAX: usize = 32 * 1024 * 1024;
