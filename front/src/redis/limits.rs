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
/// The maximum length in bytes of an inline command, and of any command from a client that still has to log in. Equals the smallest read buffer.
pub const SHORT_COMMAND_BYTES_MAX: usize = POOL_CLASS_BYTES[0];
/// When a connection has this many bytes of unsent replies, its further commands wait. The limit is high because many clients send a whole
/// pipeline before they read.
pub const OUT_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum bytes of values or keys in one reply.
pub const REPLY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A write that returns values waits while its connection has this many writes in flight, because each may return a megabyte.
pub const VALUE_WRITES_MAX: usize = 8;
/// Maximum number of commands in a series: a run of pipelined commands that share one log entry and count as one request in flight.
pub const SERIES_COMMANDS_MAX: usize = 32;
/// Maximum bytes of the commands in a series. The limit keeps the log entry small enough to be copied into an arena block.
pub const SERIES_BYTES_MAX: usize = COPIED_COMMAND_BYTES_MAX - 64;
/// Maximum expected size of the values that a series reads, in bytes. This is far below a program's limit, because the values may grow
/// before the series is applied.
pub const SERIES_READ_BYTES_MAX: usize = PROGRAM_READ_BYTES_MAX / 4;
/// If a connection has this many writes in flight, a new series waits until all are answered. The wait bounds the output, because each command
/// of a series may return an error line.
pub const SERIES_IN_FLIGHT_MAX: usize = 512;
/// An idle connection shrinks its queue of in-flight writes to this capacity.
pub const WRITES_KEPT: usize = 512;
/// Longest connection name, library name or channel name, in bytes.
pub const NAME_BYTES_MAX: usize = 256;
/// Maximum number of subscriptions per connection. Sentinel has few channels.
pub const SUBSCRIPTIONS_MAX: usize = 16;
/// Number of databases, as in Redis' default configuration.
pub const DATABASES: u8 = 16;
/// The number of keys that one log entry of FLUSHDB removes. Also the number of keys among which RANDOMKEY chooses.
pub const KEYS_PER_STEP: usize = 1024;
/// The number of pattern matching steps that take as long as examining one key. Used to charge matching to a scan's work limit.
pub const MATCH_STEPS_PER_KEY: u64 = 64;
/// Memory for a node's SCAN cursors, in bytes: enough for tens of thousands of scans at once. Beyond this, the oldest cursors are dropped.
pub const CURSOR_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum number of scripts that a node remembers by their SHA-1.
pub const SCRIPTS_MAX: usize = 1024;
/// Maximum length of a script, in bytes. A longer text is never recognised as a known script.
pub const SCRIPT_BYTES_MAX: usize = 8 * 1024;
/// Maximum number of unknown scripts that a process reports in the server log.
pub const UNKNOWN_SCRIPTS_LOGGED_MAX: usize = 64;
