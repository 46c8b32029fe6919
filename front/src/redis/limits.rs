//! Limits of the Redis ports.

use engine::limits::forwarding::PROGRAM_READ_BYTES_MAX;
use engine::limits::memory::FrontEndMemory;
use engine::limits::{COPIED_COMMAND_BYTES_MAX, POOL_CLASS_BYTES};

/// The worst-case memory of this front end, for a node's memory plan.
pub const MEMORY: FrontEndMemory = FrontEndMemory {
    what: "transactions, cursors and forwarded writes of Redis clients",
    reply_bytes: REPLY_BYTES_MAX,
    shared_bytes: CURSOR_BYTES_MAX,
};

/// Default of `redis-leader-wait`, in milliseconds: longer than an election after a crash, shorter than most clients' timeouts.
pub const LEADER_WAIT_MS: u64 = 1_500;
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
pub const SERIES_BYTES_MAX: usize = COPIED_COMMAND_BYTES_MAX - 64;
/// Maximum expected size of the values that a series reads, in bytes. This is far below a program's limit, because the values may grow
/// before the series is applied.
pub const SERIES_READ_BYTES_MAX: usize = PROGRAM_READ_BYTES_MAX / 4;
/// If a connection has this many writes in flight, a series waits for all of them, because each of its commands may return an error line.
pub const SERIES_IN_FLIGHT_MAX: usize = 512;
/// Number of in-flight writes for which an idle connection keeps capacity.
pub const WRITES_KEPT: usize = 512;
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
