//! The limits of the etcd port. Those with a counterpart in etcd have etcd's default.

use base::limits::STORED_VALUE_BYTES_MAX;

/// The default for the largest request that writes. A larger one needs feature level 9.
pub const WRITE_BYTES_MAX: usize = STORED_VALUE_BYTES_MAX;
/// The largest message that is received at all. It rises with the limit of writes.
pub const MESSAGE_BYTES_MAX: usize = WRITE_BYTES_MAX + 512 * 1024;
/// The largest message of a stream, which is a watch or a keep-alive.
pub const STREAMED_BYTES_MAX: usize = 64 * 1024;
/// The default for the most comparisons, and the most operations in each branch, of one transaction.
pub const OPERATIONS_MAX: usize = 128;
/// The most that an operator can raise it to. A large transaction has steps for both branches, and for their guards.
pub const RAISED_OPERATIONS_MAX: usize = protocol::transaction::LARGE_STEPS_MAX / 3;
/// The memory for replies that one operation of a transaction needs.
pub const OPERATION_REPLY_BYTES: usize = 2 * super::kv::outcome::NODE_BYTES;
/// How long a call waits for a leader, or for a step in the cluster, unless its client gives up sooner.
pub const TIMEOUT_MS: u64 = 7_000;
/// How long the Snapshot call waits for the node to write its snapshot.
pub const SNAPSHOT_WAIT_MS: u64 = 3_600_000;
/// A call is reset if its request stays incomplete or its client takes nothing of a backup for this long.
pub const STALL_MS: u64 = 30_000;
/// The default time of silence after which an HTTP/2 client gets a ping.
pub const KEEPALIVE_INTERVAL_MS: u64 = 2 * 3_600_000;
/// The default time that the client then has to send anything.
pub const KEEPALIVE_TIMEOUT_MS: u64 = 20_000;
/// How long the refusal of a small gateway request over HTTP/2 waits for the end of that request.
pub const REFUSAL_DELAY_MS: u64 = 1_000;
/// A reply up to this size is built at once. A larger one is written from the store in pieces of this size, as flow control allows.
pub const PIECE_BYTES: usize = 128 * 1024;
/// The number of keys or changes that a call visits before other calls get their turn.
pub const VISITS_PER_STEP: u64 = 8 * 1024;
/// The number of changes that a watch which keeps up visits for a reply before it takes turns with scans. It is small,
/// because one revision can concern thousands of watches.
pub const LIVE_VISITS_MAX: u64 = 512;
/// The number of renewals that one keep-alive stream has in flight.
pub const RENEWALS_PER_STREAM_MAX: usize = 1024;
/// The default interval between the progress notifications of a quiet watch.
pub const PROGRESS_INTERVAL_MS: u64 = 5_000;
/// The default cost of new bcrypt hashes.
pub const BCRYPT_COST: u32 = 10;
/// The time to live of the lease that a lock or a campaign gets if it names none.
pub const DEFAULT_LEASE_SECONDS: i64 = 60;
/// The memory in which an io thread keeps its searches for leaders, for further observers. Some hundred searches fit.
pub const SHARED_SEARCH_BYTES_MAX: usize = 128 * 1024;
