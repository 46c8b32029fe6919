//! Bounds of the Redis ports, of programs, and of forwarded writes.

use super::{POOL_CLASS_BYTES, VALUE_BYTES_MAX};

// Constants of feature level 4: all nodes apply them.

/// Bytes of the values among the results of one program: they fit one frame between nodes.
pub const PROGRAM_READ_BYTES_MAX: usize = VALUE_BYTES_MAX;
/// Bytes of stored values that one program copies, because it appends to them, renames them or changes their time: a few milliseconds.
pub const PROGRAM_COPIED_BYTES_MAX: usize = 8 * VALUE_BYTES_MAX;
/// Longest text that is read as a decimal fraction, in bytes.
pub const FRACTION_BYTES_MAX: usize = 64;

// Forwarding.

/// Default of `redis-leader-wait`, in milliseconds: longer than an election after a crash, shorter than most clients' patience.
pub const LEADER_WAIT_MS: u64 = 1_500;
/// How much longer a write may take once there is a leader, in milliseconds: a stalling disk should not make its outcome unknown.
pub const WRITE_MS: u64 = 10_000;
/// Bytes of one node's forwarded writes without a verdict; well below what a peer connection queues.
pub const FORWARDED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Bytes of verdicts that a peer connection queues beyond its bound: a small write may bring the largest value.
pub const VERDICT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Bytes of [`FORWARDED_BYTES_MAX`] which a write takes if it returns values: so few are under way that their verdicts always fit.
pub const VALUE_WRITE_BYTES: usize = FORWARDED_BYTES_MAX / (VERDICT_BYTES_MAX / (2 * PROGRAM_READ_BYTES_MAX));
/// Bytes that a write counts for besides its command: its frame, and its place in queues.
pub const FORWARD_OVERHEAD_BYTES: usize = 256;
/// Bytes of writes that wait for a leader or a verdict, at which clients' further writes stay in their sockets.
pub const RELAYED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// How long a former leader's verdicts are awaited once its successor is known, in milliseconds: a round trip of a long link.
pub const VERDICT_GRACE_MS: u64 = 250;
/// Pause after a node said that it does not lead, in milliseconds, unless another leader is known sooner.
pub const FORWARD_RETRY_MS: u64 = 20;

// Connections.

/// Bytes of one command: the largest read buffer.
pub const COMMAND_BYTES_MAX: usize = POOL_CLASS_BYTES[POOL_CLASS_BYTES.len() - 1];
/// The longest argument that is skipped after its refusal, in bytes: Redis' own limit. A longer one closes the connection.
pub const SKIPPED_ARGUMENT_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Bytes of an inline command, and of any command before a required login: the smallest read buffer.
pub const SHORT_COMMAND_BYTES_MAX: usize = POOL_CLASS_BYTES[0];
/// Unsent replies of one connection at which its further commands wait, in bytes. Many clients send a whole pipeline before they read.
pub const OUT_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Bytes of the values or keys in one reply.
pub const REPLY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A write that returns values waits while its connection has so many writes under way: each may bring a megabyte.
pub const VALUE_WRITES_MAX: usize = 8;
/// Pipelined commands that share one entry, and one credit.
pub const SERIES_COMMANDS_MAX: usize = 32;
/// Their bytes: an entry of this size still lies in an arena's block.
pub const SERIES_BYTES_MAX: usize = super::COPIED_COMMAND_BYTES_MAX - 64;
/// Bytes that the values which a series reads are expected to have: far below the bound of a program, since they may grow meanwhile.
pub const SERIES_READ_BYTES_MAX: usize = PROGRAM_READ_BYTES_MAX / 4;
/// A series waits for all of its connection's writes if they are so many: each of its commands may bring a line of error.
pub const SERIES_UNDER_WAY_MAX: usize = 512;
/// Writes under way that an idle connection keeps memory for.
pub const WRITES_KEPT: usize = 512;
/// Bytes of open transactions, watched keys and unfinished KEYS replies of one io thread.
pub const HELD_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Bytes of a connection's name, of its library's name, and of a channel.
pub const NAME_BYTES_MAX: usize = 256;
/// Subscriptions of one connection; Sentinel has few channels.
pub const SUBSCRIPTIONS_MAX: usize = 16;
/// Databases, as in Redis' default configuration.
pub const DATABASES: u8 = 16;
/// Keys that one entry of FLUSHDB removes, and among which RANDOMKEY chooses.
pub const KEYS_PER_STEP: usize = 1024;
/// Bytes that a pattern is compared with in the time that it takes to look at one key.
pub const MATCH_STEPS_PER_KEY: u64 = 64;
/// Bytes of a node's SCAN cursors; beyond, the oldest are forgotten. Some ten thousand scans at a time.
pub const CURSOR_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Texts of scripts that a node knows by their SHA-1.
pub const SCRIPTS_MAX: usize = 1024;
/// Longest text that may be a known script, in bytes.
pub const SCRIPT_BYTES_MAX: usize = 8 * 1024;
/// Unknown scripts that a process names in its log.
pub const UNKNOWN_SCRIPTS_LOGGED_MAX: usize = 64;
