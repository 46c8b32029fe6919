//! The limits of the Raft core, each with its unit and its reason.

use base::limits::MEMBERS_MAX;

// Digests.

/// Number of state digests that a node keeps for comparison.
pub const DIGESTS_KEPT: usize = 64;

// Bounds and defaults of settings.

/// How long a follower refuses to vote after it grants the leader a read lease, in milliseconds (C-14). If the leader
/// dies, the election of its successor is delayed by at most this time.
pub const READ_LEASE_SPAN_MS: u64 = 60;
/// The percentage of [`READ_LEASE_SPAN_MS`] for which a leader relies on its read lease. The rest is a margin for clock
/// drift, enough for one clock running 10 % fast and another 10 % slow.
pub const READ_LEASE_RELIED_PERCENT: u64 = 80;

// Reads.

/// A round for reads goes to all followers if the fastest have not echoed it within this many times the shortest round
/// trip.
pub const ASKED_ROUND_TRIPS: u64 = 3;
/// The least time for that, in milliseconds. A busy machine delays a thread by about as much.
pub const ASKED_WAIT_MS_MIN: u64 = 2;

// Members and formation.

/// Number of removed members whose disk ids the cluster remembers. If such a member reconnects, it is notified of its
/// removal. A member that the cluster has forgotten waits for admission like a new node.
pub const REMOVED_DISKS_KEPT: usize = 32;

// Connections between nodes. Sizes are in bytes per connection (C-27).

/// Bytes sent to one peer and not yet acknowledged as durable.
pub const PEER_INFLIGHT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Those bytes are at most the largest snapshot for the peer's volume, divided by this number. That is an eighth of the
/// space at which the peer is paused: an entry also enlarges the next snapshot, and the log grows by whole segments.
pub const PEER_INFLIGHT_SNAPSHOT_SHARE: u64 = 32;
/// Bytes of bulk data that urgent messages may wait for on any link, beside one large message (C-12).
pub const PEER_BACKLOG_BYTES: usize = 64 * 1024;
/// Maximum number of unacknowledged AppendEntries per peer: enough to keep a link busy while the follower syncs.
pub const PEER_INFLIGHT_MESSAGES_MAX: usize = 256;

// Reads.

/// Maximum number of reads waiting for their read index at one node (16 bytes each). Further reads are refused and
/// retried. The limit is reached only while a leader cannot commit its first entry.
pub const RAFT_READS_WAITING_MAX: usize = 64 * 1024;

// Snapshots, backups and archives.

/// How long a leader keeps entries for a follower that neither acknowledges new entries nor fetches snapshot bytes, in
/// milliseconds. Long enough for a restart or for loading a large snapshot.
pub const SNAPSHOT_TRANSFER_TIMEOUT_MS: u64 = 60_000;
/// Number of recent snapshot positions that a node remembers as points for log compaction. A slow follower can delay
/// compaction by at most this many snapshots, which bounds the size of the log.
pub const SNAPSHOTS_HELD_MAX: usize = 8;
/// Initial delay after a failed snapshot fetch, in milliseconds. The delay doubles with each failure.
pub const SNAPSHOT_RETRY_MS_MIN: u64 = 200;
/// Longest delay after a failed snapshot fetch, in milliseconds. The delay is short, because the fetching node may be
/// needed for a quorum as soon as a partition heals, and an attempt costs only a connection and a frame.
pub const SNAPSHOT_RETRY_MS_MAX: u64 = 2_000;

// The raft thread and the log.

/// Number of empty entry vectors that Raft keeps for reuse. This is enough for two rounds in the largest cluster, where
/// a round needs one vector for the local append and one for each follower's message.
pub const RAFT_SPARE_VECTORS_MAX: usize = 2 * MEMBERS_MAX;
/// Largest capacity of a spare entry vector, in entries. 18 such vectors use a few MiB.
pub const RAFT_SPARE_ENTRIES_MAX: usize = 2 * 1024;
/// Once entries are applied and on all followers, Raft keeps only `RAFT_TAIL_BYTES_MAX` divided by this number (256
/// KiB) of them. Their memory is then reused while it is still in the CPU cache.
pub const RAFT_TAIL_SPARE_SHARE: usize = 256;
/// The longest pause after a group commit of a log that is slowed down, in milliseconds.
pub const LOG_PAUSE_MS_MAX: u64 = 200;
/// At least this many such pauses fit into the election timeout.
pub const LOG_PAUSES_PER_ELECTION_TIMEOUT: u64 = 5;

// Timers of the raft thread.

/// How long a leader waits to piggyback a new commit index on entries before it sends the index in a separate message,
/// in microseconds. This is short compared with the latency of a follower read, and long compared with the gap between
/// appends under load.
pub const COMMIT_NOTICE_US: u64 = 2_000;

/// The compacted terms whose first and last entries a leader names before it offers a snapshot (C-284).
pub const COMPACTED_TERMS_KEPT: usize = 32;
/// How long a leader must report too low a commit index before it is refuted, in milliseconds (C-284). The messages
/// of a replaced connection end sooner.
pub const DOUBT_MS: u64 = 3_000;
