//! Limits of the dashboard, and of the commands that show what a cluster holds and does (C-93).

use base::limits::KEY_BYTES_MAX;

/// The queries that may wait for each of the two threads that answer them.
pub const QUERIES_WAITING_MAX: usize = 16;
/// The longest query. Its two keys may each take three characters per byte.
pub const QUERY_BYTES_MAX: usize = 6 * KEY_BYTES_MAX + 64;
/// The longest report of one node.
pub const NODE_REPORT_BYTES_MAX: usize = 1024 * 1024;
/// The memory for each byte of a node's report, while it is received, parsed, merged and encoded again.
pub const REPORT_EXPANSION: usize = 8;
/// The stack size of the threads that ask and answer other nodes.
pub const THREAD_STACK_BYTES: usize = 256 * 1024;
/// How long a report about the cluster waits for another node.
pub const PEER_WAIT_MS: u64 = 1_000;
/// How long a connection to another node may stall before it is closed.
pub const PEER_TIMEOUT_MS: u64 = 3_000;
/// How long an unused connection to another node stays open.
pub const PEER_IDLE_MS: u64 = 10_000;
/// How long a query waits for an io thread or the raft thread.
pub const THREAD_WAIT_MS: u64 = 2_000;
/// The interval between two samples of a node's metrics, and for how long they are kept.
pub const TIMELINE_STEP_MS: u64 = 2_000;
pub const TIMELINE_MS: u64 = 15 * 60 * 1_000;
/// The number of recent events that a node keeps.
pub const EVENTS_MAX: usize = 100;
/// The shortest period over which requests are sampled.
pub const SAMPLING_PERIOD_MS: u64 = 900;
/// The most groups of connections that a node lists, and the most leases that it traces to their clients.
pub const CLIENT_GROUPS_MAX: usize = 1_000;
pub const HOLDERS_MAX: usize = 10_000;
/// The number of leases and keys that the raft thread visits for a query before it returns to its own work.
pub const LEASE_VISITS_PER_STEP: usize = 2_048;
/// How long a query may search the leases.
pub const LEASE_SEARCH_MS: u64 = 2_000;
/// The bytes of keys and values after which a page of leases or a list of locks ends.
pub const PAGE_BYTES: usize = 256 * 1024;
/// The number of keys that are counted under one pin, and the pause after them. The pauses add about 2.5 s for 10,000,000 keys.
pub const KEYS_PER_PIN: u64 = 1_024;
pub const COUNT_PAUSE_US: u64 = 200;
/// How long one query continues a count of keys.
pub const COUNT_STEP_MS: u64 = 100;
/// The most counts of keys that may be in progress, and how long one is kept without being continued.
pub const COUNTS_MAX: usize = 8;
pub const COUNT_IDLE_MS: u64 = 30_000;
/// The most parts of their names by which keys can be grouped.
pub const DEPTH_MAX: u64 = 16;
