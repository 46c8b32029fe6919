//! Limits for the Redis ports, programs and forwarded writes.

use super::{POOL_CLASS_BYTES, VALUE_BYTES_MAX};

// Constants of feature level 4: all nodes apply them.

/// Total bytes of values in the results of one program. The results must fit in one peer frame.
pub const PROGRAM_READ_BYTES_MAX: usize = VALUE_BYTES_MAX;
/// Bytes of stored values that one program may copy to append to them, rename them or change their TTL: a few milliseconds.
pub const PROGRAM_COPIED_BYTES_MAX: usize = 8 * VALUE_BYTES_MAX;
/// Longest text that is parsed as a decimal fraction, in bytes.
pub const FRACTION_BYTES_MAX: usize = 64;

// Forwarding.

/// Default of `redis-leader-wait`, in milliseconds: longer than an election after a crash, shorter than most clients' timeouts.
pub const LEADER_WAIT_MS: u64 = 1_500;
/// Additional time that a write may take once there is a leader, in milliseconds. A stalling disk should not make its outcome unknown.
pub const WRITE_MS: u64 = 10_000;
/// Bytes of forwarded writes that one node may have in flight. This is well below the queue limit of a peer connection.
pub const FORWARDED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Bytes of forwarded results that a peer connection may queue beyond its normal limit. A small write may return the largest value.
pub const VERDICT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Bytes charged against [`FORWARDED_BYTES_MAX`] for a write that returns values. This keeps so few of them in flight that their results always fit.
pub const VALUE_WRITE_BYTES: usize = FORWARDED_BYTES_MAX / (VERDICT_BYTES_MAX / (2 * PROGRAM_READ_BYTES_MAX));
/// Bytes charged for a forwarded write in addition to its command, to cover its frame and its queue slots.
pub const FORWARD_OVERHEAD_BYTES: usize = 256;
/// Bytes of writes waiting for a leader or a result at which further client writes are left in their sockets.
pub const RELAYED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// How long results from a former leader are awaited once its successor is known, in milliseconds: a round trip on a high-latency link.
pub const VERDICT_GRACE_MS: u64 = 250;
/// Delay before forwarding again after a node replied that it is not the leader, in milliseconds, unless another leader is known sooner.
pub const FORWARD_RETRY_MS: u64 = 20;

// Connections.

/// Longest command, in bytes: the size of the largest read buffer.
pub const COMMAND_BYTES_MAX: usize = POOL_CLASS_BYTES[POOL_CLASS_BYTES.len() - 1];
/// Longest refused argument that is skipped, in bytes: Redis' own limit. A longer argument closes the connection.
pub const SKIPPED_ARGUMENT_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Longest inline command, and longest command before a required login, in bytes: the size of the smallest read buffer.
pub const SHORT_COMMAND_BYTES_MAX: usize = POOL_CLASS_BYTES[0];
/// Bytes of unsent replies at which a connection's further commands wait. Many clients send a whole pipeline before they read.
pub const OUT_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum bytes of values or keys in one reply.
pub const REPLY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A write that returns values waits while its connection has this many writes in flight, because each may return a megabyte.
pub const VALUE_WRITES_MAX: usize = 8;
/// Maximum number of pipelined commands in a series. A series shares one log entry and one credit.
pub const SERIES_COMMANDS_MAX: usize = 32;
/// Maximum bytes of the commands in a series. An entry of this size is still copied into an arena block.
pub const SERIES_BYTES_MAX: usize = super::COPIED_COMMAND_BYTES_MAX - 64;
/// Maximum expected size of the values that a series reads, in bytes. This is far below a program's limit, because the values may grow
/// before the series is applied.
pub const SERIES_READ_BYTES_MAX: usize = PROGRAM_READ_BYTES_MAX / 4;
/// If a connection has this many writes in flight, a series waits for all of them, because each of its commands may return an error line.
pub const SERIES_UNDER_WAY_MAX: usize = 512;
/// Number of in-flight writes for which an idle connection keeps capacity.
pub const WRITES_KEPT: usize = 512;
/// Maximum bytes of open transactions, watched keys and unfinished KEYS replies per io thread.
pub const HELD_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Longest connection name, library name or channel name, in bytes.
pub const NAME_BYTES_MAX: usize = 256;
/// Maximum number of subscriptions per connection. Sentinel has few channels.
pub const SUBSCRIPTIONS_MAX: usize = 16;
/// Number of databases, as in Redis' default configuration.
pub const DATABASES: u8 = 16;
/// Keys that one FLUSHDB entry removes, and keys among which RANDOMKEY chooses.
pub const KEYS_PER_STEP: usize = 1024;
/// Bytes of pattern matching that cost as much time as examining one key.
pub const MATCH_STEPS_PER_KEY: u64 = 64;
/// Memory for a node's SCAN cursors, in bytes: enough for tens of thousands of scans at once. Beyond this, the oldest cursors are dropped.
pub const CURSOR_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum number of scripts that a node remembers by their SHA-1.
pub const SCRIPTS_MAX: usize = 1024;
/// Longest text that may be a known script, in bytes.
pub const SCRIPT_BYTES_MAX: usize = 8 * 1024;
/// Maximum number of unknown scripts that a process reports in the server log.
pub const UNKNOWN_SCRIPTS_LOGGED_MAX: usize = 64;
