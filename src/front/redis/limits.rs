//! Limits of the Redis ports.

use base::limits::POOL_CLASS_BYTES;
use engine::limits::COPIED_COMMAND_BYTES_MAX;
use kv::limits::PROGRAM_READ_BYTES_MAX;

/// Default of `redis-leader-wait`, in milliseconds: longer than an election after a crash, shorter than most clients' timeouts.
pub const LEADER_WAIT_MS: u64 = 1_500;
/// Longest command, in bytes: the size of the largest read buffer.
pub const COMMAND_BYTES_MAX: usize = POOL_CLASS_BYTES[4];
/// An oversized argument of up to this many bytes is skipped, and a longer argument closes the connection. This is Redis' own limit.
pub const SKIPPED_ARGUMENT_BYTES_MAX: usize = 512 * 1024 * 1024;
/// The maximum length in bytes of an inline command, and of any command from a client that still has to log in. Equals the smallest read buffer.
pub const SHORT_COMMAND_BYTES_MAX: usize = POOL_CLASS_BYTES[0];
/// When a connection has this many bytes of unsent replies, its further commands wait. The limit is high because many clients send a whole
/// pipeline before they read.
pub const OUT_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum bytes of values or keys in one reply.
pub const REPLY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The most bytes of a reply around each of its values.
pub const VALUE_FRAMING_BYTES: usize = 32;
/// Once this many bytes of a connection's replies wait for the results of earlier writes, its further commands wait too.
pub const QUEUED_REPLY_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of commands in a series: a run of pipelined commands that share one log entry and count as one request in flight.
pub const SERIES_COMMANDS_MAX: usize = 32;
/// Maximum bytes of the commands that share one log entry. The limit keeps the entry small enough to be copied into an arena block.
pub const SERIES_BYTES_MAX: usize = COPIED_COMMAND_BYTES_MAX - 64;
/// Maximum expected bytes of the values read by commands that share one log entry. This is far below [`PROGRAM_READ_BYTES_MAX`], because
/// the values may grow before the entry is applied.
pub const SERIES_READ_BYTES_MAX: usize = PROGRAM_READ_BYTES_MAX / 4;
/// If a connection has this many writes in flight, a new series (commands that share a log entry) waits until all those writes are answered.
/// This bounds the output, because every command in a series may return an error line.
pub const SERIES_IN_FLIGHT_MAX: usize = 512;
/// An idle connection shrinks its queue of in-flight writes to this capacity.
pub const WRITES_KEPT: usize = 512;
/// Longest connection name, library name or channel name, in bytes.
pub const NAME_BYTES_MAX: usize = 256;
/// Maximum number of subscriptions per connection. The limit is low because only the few Sentinel channels are supported.
pub const SUBSCRIPTIONS_MAX: usize = 16;
/// Maximum number of names in COMMAND INFO and COMMAND DOCS. A description can be fifty times as long as its name.
pub const DESCRIBED_COMMANDS_MAX: usize = 1024;
/// Number of databases, as in Redis' default configuration.
pub const DATABASES: u8 = 16;
/// The number of keys among which RANDOMKEY chooses.
pub const RANDOM_KEYS: usize = 1024;
/// The numbers of keys that DBSIZE visits, in its database and in the others, before it walks the whole database.
pub const COUNTED_AT_ONCE: [u64; 3] = [64, 512, 4096];
/// A command that has lost this many views fails. The store closes a view that holds too many old values.
pub const VIEWS_PER_WALK_MAX: u8 = 3;
/// This many pattern matching steps count as one examined key towards a scan's work limit, because they take about as long.
pub const MATCH_STEPS_PER_KEY: u64 = 64;
/// The most memory for a node's SCAN cursors, in bytes: enough for tens of thousands of scans at once. Beyond this, the
/// oldest cursors are dropped.
pub const CURSOR_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum number of scripts that a node remembers by their SHA-1.
pub const SCRIPTS_MAX: usize = 1024;
/// Maximum length of a script, in bytes. A longer text is never recognised as a known script.
pub const SCRIPT_BYTES_MAX: usize = 8 * 1024;
