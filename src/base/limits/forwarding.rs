//! Limits for forwarded writes and for programs (commands that consist of instructions on keys). Most forwarded writes are programs.

use super::VALUE_BYTES_MAX;

// Constants of feature level 4: all nodes apply them.

/// Total bytes of values in the results of one program. The results must fit in one peer frame.
pub const PROGRAM_READ_BYTES_MAX: usize = VALUE_BYTES_MAX;
/// Bytes of stored values that one program may copy in order to append to them, rename them or change their TTL. Copying that much takes a
/// few milliseconds.
pub const PROGRAM_COPIED_BYTES_MAX: usize = 8 * VALUE_BYTES_MAX;
/// Longest text that is parsed as a decimal fraction, in bytes.
pub const FRACTION_BYTES_MAX: usize = 64;

// Forwarding.

/// How long a write may run past its deadline while there is a leader, in milliseconds. Without this extra time, a stalling disk would
/// leave the outcome of the write unknown.
pub const WRITE_MS: u64 = 10_000;
/// Bytes of forwarded writes that one node may have in flight. This is well below the queue limit of a peer connection.
pub const FORWARDED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Bytes of forwarded results that a peer connection may queue beyond its normal limit. A small write may return the largest value.
pub const FORWARD_RESULT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Bytes charged against [`FORWARDED_BYTES_MAX`] for a write that returns values. The charge limits the number of such writes in flight, so
/// that their results always fit in [`FORWARD_RESULT_BYTES_MAX`].
pub const VALUE_WRITE_BYTES: usize = FORWARDED_BYTES_MAX / (FORWARD_RESULT_BYTES_MAX / (2 * PROGRAM_READ_BYTES_MAX));
/// Bytes charged for a forwarded write in addition to its command, to cover its frame and its queue slots.
pub const FORWARD_OVERHEAD_BYTES: usize = 256;
/// Maximum bytes of writes that are waiting for a leader or for a result. At the limit, further client writes are left in their sockets.
pub const RELAYED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// How long a node still waits for results from a former leader once the new leader is known, in milliseconds. This covers a round trip on
/// a high-latency link.
pub const FORWARD_RESULT_GRACE_MS: u64 = 250;
/// Delay before forwarding again after a node replied that it is not the leader, in milliseconds, unless another leader is known sooner.
pub const FORWARD_RETRY_MS: u64 = 20;
