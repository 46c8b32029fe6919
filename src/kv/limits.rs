//! The limits of the state machine, each with its unit and its reason.

use base::limits::{IO_THREADS_MAX, LARGE_VALUE_BYTES_MAX, STORED_VALUE_BYTES_MAX, VALUE_BYTES_MAX};
use protocol::transaction::LARGE_LEVEL;

// Keys and values.

/// Longest value that a state of this feature level holds, in bytes (C-260).
pub const fn value_bytes_max(level: u32) -> usize {
    if level < LARGE_LEVEL {
        return STORED_VALUE_BYTES_MAX;
    }
    LARGE_VALUE_BYTES_MAX
}
/// Longest value that is parsed as a number, in bytes: enough for any 64-bit number and some leading zeroes. Without this limit, a batch
/// of 128 increments could make every node read 128 MiB to apply one entry.
pub const NUMBER_BYTES_MAX: usize = 32;

// Users and logins.

/// Maximum number of users. Every change copies the user table on the raft thread.
pub const USERS_MAX: usize = 4096;
/// Maximum number of prefixes on which a user has permissions. Fixed by the feature level.
pub const GRANTS_PER_USER_MAX: usize = 256;
/// Maximum number of roles, in all and per user. Each key of a request is looked up in each of its user's roles.
pub const ROLES_MAX: usize = 4096;
pub const ROLES_PER_USER_MAX: usize = 256;
/// Maximum size of the encoded users and roles together, in bytes. They must fit in one snapshot block and in one reply.
pub const USERS_BYTES_MAX: usize = 768 * 1024;
/// Maximum number of login tokens, in all and per user. A new token displaces the oldest. Fixed by the feature level.
pub const TOKENS_MAX: usize = 4096;
pub const TOKENS_PER_USER_MAX: usize = 64;
/// Maximum number of displaced tokens that a process remembers. This covers all tokens that logins get as their own.
pub const DISPLACED_TOKENS_MAX: usize = TOKENS_MAX / 2;
/// How long a login token is valid, in milliseconds of log time. Fixed by the feature level.
pub const TOKEN_MS: u64 = 3_600_000;

// The store and its history.

/// Maximum number of threads that read the skip list at once: the io threads, the bulk worker and a few spare. After each entry, the
/// writer scans every reader slot that was ever used.
pub const READERS_MAX: usize = 64;
/// Maximum number of open views, including those being closed (C-21). A view keeps one past revision readable. Each view can therefore
/// retain one old version of every key, which slows down lookups.
pub const VIEWS_MAX: usize = 16;
/// Bytes of old versions that one view may retain. A view that needs more is closed. All views together retain at most `VIEWS_MAX` times
/// this amount, plus the data that is overwritten while a view over the limit is being closed.
pub const VIEW_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of snapshot views, in addition to client views: one being read and one being closed.
pub const SNAPSHOT_VIEWS_MAX: usize = 2;
/// Bytes of compacted changes that are kept for watches and replies that are behind, on a node with much memory (C-97).
pub const HELD_HISTORY_BYTES_MAX: u64 = 2 << 30;
/// Number of nodes of a replaced skip list that are freed before other bulk work runs. Freeing them takes about a millisecond.
pub const REPLACED_LIST_STEPS: usize = 4 * 1024;
/// Number of old versions that are unlinked or freed after each entry, which takes about ten microseconds. Each command in the entry
/// raises the number by four, so that a backlog shrinks under load.
pub const RECLAIM_STEPS: usize = 64;
/// Number of old versions that are unlinked or freed per poll while no entries are applied. This takes a few hundred microseconds, which
/// is the longest that new work has to wait.
pub const RECLAIM_IDLE_STEPS: usize = 1024;
/// The number of keys that the raft thread visits for ranges and closed leases, before it attends to its peers again (C-85). Takes about 2 ms.
pub const SLICE_KEYS: u64 = 4 * 1024;
/// The removal of a range copies the keys of each slice, so a slice also ends after this many bytes of keys.
pub const SLICE_KEY_BYTES: usize = 1024 * 1024;
/// The number of paged listings for which an io thread remembers how many keys remain (C-84).
pub const RANGE_COUNTS_MAX: usize = 256;
/// A clock that is set back this far causes a warning, and raises the feature level that corrects later times.
pub const CLOCK_JUMP_SECONDS_MIN: u32 = 60;

// Batches, sessions and leases.

/// Maximum number of operations in a batch, fixed by the encoding. This bounds the work done for one entry.
pub const BATCH_OPERATIONS_MAX: usize = 128;
/// Maximum number of in-flight requests, and of stored results, per session. This is enough to fill a high-latency link, and the results
/// use at most 10 KiB.
pub const SESSION_WINDOW: usize = 256;
/// How long an unused session is kept, in milliseconds of log time. This is longer than a client keeps retrying a request or waits for a
/// partition to heal.
pub const SESSION_TTL_MS: u64 = 300_000;
/// Maximum number of open sessions and leases. With all their results they use 160 MiB.
pub const SESSIONS_MAX: usize = 16 * 1024;
/// The number of open sessions and leases at which a leader refuses further leases. The places up to [`SESSIONS_MAX`]
/// stay free for the sessions that writes need (C-392).
pub const LEASE_PLACES_MAX: usize = SESSIONS_MAX - 2 * 1024;
/// Maximum number of single-write sessions (C-53). Together they use about 20 MiB. This constant and the next two can change only with a
/// new feature level.
pub const SINGLES_MAX: usize = 64 * 1024;
/// Total bytes of transaction results stored by all single-write sessions.
pub const SINGLES_RESULTS_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of expired single-write sessions that one entry removes.
pub const SINGLES_EXPIRED_PER_ENTRY: usize = 256;
/// Leases per page of a lease listing. The raft thread collects the page.
pub const LEASES_PER_PAGE: usize = 1024;
/// Shortest and longest TTL of a lease, in milliseconds (C-52). Fixed by the feature level, because all nodes enforce it when applying.
pub const LEASE_MS: std::ops::RangeInclusive<u64> = 2_000..=24 * 3_600_000;
/// Maximum number of keys attached to a lease. All of them are removed at one revision (C-52).
pub const KEYS_PER_LEASE_MAX: usize = 1024;
/// Maximum number of named leases at a feature level (C-87). They do not count towards [`SESSIONS_MAX`].
pub const fn named_leases_max(level: u32) -> usize {
    if level < 7 {
        return 256 * 1024;
    }
    2 * 1024 * 1024
}
/// The longest time to live of a named lease, about 285 years.
pub const NAMED_LEASE_MS_MAX: u64 = 9_000_000_000_000;
/// An election extends a named lease to its TTL, or to this if that is less (C-87).
pub const LEASE_EXTENSION_MS_MAX: u64 = 60_000;
/// Maximum number of expired keys that one entry removes (C-50). Removing them takes a few hundred microseconds.
pub const KEYS_EXPIRED_PER_ENTRY: usize = 1024;
/// Bytes of transaction results that a session stores to answer retries. A lock operation needs a few dozen bytes at most.
pub const SESSION_RESULTS_BYTES_MAX: usize = 16 * 1024;

// Bounds and defaults of settings.

const _: () = assert!(IO_THREADS_MAX as usize + 3 <= READERS_MAX);

// Lookups.

/// Number of skip list searches that are interleaved: enough to hide memory latency, and few enough that their nodes fit in the L1 cache.
pub const WARM_KEYS: usize = 16;
/// Number of nodes that a reader keeps from its interleaved searches, for the lookups that follow.
pub const WARM_KEYS_KEPT: usize = 4 * WARM_KEYS;

// Connections and requests of clients.

/// Bytes of keys and values in one scan page. A single larger item is still returned.
pub const PAGE_BYTES_MAX: usize = 256 * 1024;
/// Bytes of keys and values in any native reply. With its headers, the frame has at most the 16 MiB that clients accept.
pub const REPLY_BYTES_MAX: usize = 16 * 1024 * 1024 - 1024;
/// Keys covered by one page of a count-only scan. Counting them takes a few milliseconds.
pub const PAGE_COUNTED_KEYS_MAX: u64 = 16 * 1024;
/// Keys examined for one scan page, including keys that are skipped because they were created after the scan's revision. A page may
/// therefore be empty and carry only the key at which to continue.
pub const PAGE_VISITED_KEYS_MAX: u64 = 2 * PAGE_COUNTED_KEYS_MAX;

// Snapshot files and restores.

/// Maximum number of items or sessions per snapshot block. The snapshot's view is pinned only while one block of keys is read (C-21).
pub const SNAPSHOT_BLOCK_KEYS: usize = 256;
/// Maximum size of the cluster identity in a snapshot header, in bytes: as much as a meta file holds.
pub const SNAPSHOT_IDENTITY_BYTES_MAX: usize = 16 * 1024;
/// Additional revisions that a restore skips for each millisecond of the backup's age. Two restores of the same backup therefore never
/// assign the same revision (C-42). A year adds 3 * 10^12.
pub const RESTORE_REVISIONS_PER_MS: u64 = 100;

// Programs. These are fixed by feature level 4.

/// Total bytes of values in the results of one program. The results must fit in one peer frame.
pub const PROGRAM_READ_BYTES_MAX: usize = VALUE_BYTES_MAX;
/// Bytes of stored values that one program may copy in order to append to them, rename them or change their TTL. Copying that much takes a
/// few milliseconds.
pub const PROGRAM_COPIED_BYTES_MAX: usize = 8 * VALUE_BYTES_MAX;
/// Longest text that is parsed as a decimal fraction, in bytes.
pub const FRACTION_BYTES_MAX: usize = 64;
