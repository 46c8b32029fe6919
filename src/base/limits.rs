//! All limits, each with its unit and its reason. [`memory`] splits a node's memory among their holders.

pub mod diagnostics;
pub mod floods;
pub mod forwarding;
pub mod memory;
pub mod thresholds;
pub mod tls;

/// Longest key, in bytes. The key is copied into every skip list node, so larger data belongs in the value.
pub const KEY_BYTES_MAX: usize = 4 * 1024;
/// Longest value, in bytes: a value must fit in one frame and one pool buffer, and must not delay a heartbeat.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;
/// Longest value that the store holds. Values above [`VALUE_BYTES_MAX`] come only in extended transactions, and so from
/// feature level 6 on.
pub const STORED_VALUE_BYTES_MAX: usize = 1536 * 1024;
/// Longest value that is parsed as a number, in bytes: enough for any 64-bit number and some leading zeroes. Without this limit, a batch
/// of 128 increments could make every node read 128 MiB to apply one entry.
pub const NUMBER_BYTES_MAX: usize = 32;
/// Commands up to this size are small: they are copied into an arena (C-27), and are not worth decoding for their cost.
pub const COPIED_COMMAND_BYTES_MAX: usize = 4 * 1024;

// users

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
/// How long a login token is valid, in milliseconds of log time. Fixed by the feature level.
pub const TOKEN_MS: u64 = 3_600_000;
/// How long a login waits for a majority to confirm that the user table is current, in milliseconds. After that, the local table is used.
pub const LOGIN_CONFIRMATION_MS: u64 = 300;
/// Maximum number of logins queued for password hashing.
pub const LOGINS_WAITING_MAX: usize = 1000;
/// How long a login may stay queued for password hashing, in milliseconds. After that, the client is asked to retry.
pub const LOGIN_WAIT_MS: u64 = 3_000;
/// How long the password cache is bypassed after a wrong password, in milliseconds. Applies only to that user's logins from that host.
pub const LOGIN_SUSPECT_MS: u64 = 1_000;
/// Longest request on a connection that has not completed a required login, in bytes.
pub const UNAUTHENTICATED_REQUEST_BYTES_MAX: usize = 16 * 1024;
/// How long a connection may stay open without completing a required login, in milliseconds.
pub const UNAUTHENTICATED_TIMEOUT_MS: u64 = 5_000;
/// Maximum number of unauthenticated connections per io thread. The periodic timeout check closes the oldest connections beyond it.
pub const UNAUTHENTICATED_CONNECTIONS_MAX: usize = 1000;

// kv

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
/// Interval between idle reclamation polls, in milliseconds. At this rate, a million versions from a closed view are freed in a few
/// seconds, using a tenth of the thread's time.
pub const RECLAIM_IDLE_MS: u64 = 5;
/// While more old versions than this wait to be freed, [`RECLAIM_IDLE_STEPS`] are taken every millisecond, whether or not the store is idle.
pub const RECLAIM_BACKLOG_MAX: u64 = 128 * 1024;
/// The number of keys that the raft thread visits for ranges and closed leases, before it attends to its peers again (C-85). Takes about 2 ms.
pub const SLICE_KEYS: u64 = 4 * 1024;
/// The removal of a range copies the keys of each slice, so a slice also ends after this many bytes of keys.
pub const SLICE_KEY_BYTES: usize = 1024 * 1024;
/// The number of paged listings for which an io thread remembers how many keys remain (C-84).
pub const RANGE_COUNTS_MAX: usize = 256;
/// `history-bytes-max`. The default is a quarter of `state-bytes-max`, or this default if that is less.
pub const HISTORY_BYTES: SizeLimits = SizeLimits { min: 64 << 10, default: 2 << 30, max: 1 << 50 };
/// An automatic compaction frees a sixteenth of the history's limit, but at most this much, so that each has little to free.
pub const HISTORY_TRIM_BYTES_MAX: u64 = 16 << 20;
/// The shortest time between two automatic compactions that one node proposes.
pub const HISTORY_TRIM_MS: u64 = 20;
/// The same for a node that is behind. The compaction that it asks for may be in the log already.
pub const HISTORY_TRIM_BEHIND_MS: u64 = 200;
/// The default of `history-min-age`, in milliseconds.
pub const HISTORY_MIN_AGE_MS: u64 = 3_600_000;
/// Young changes are kept while the keys and the history together take at most this much more than the keys did at their peak (C-98).
pub const HISTORY_YOUNG_BYTES: u64 = 2 << 30;
/// The time after which a node that needs history asks for it again.
pub const HISTORY_WANTED_MS: u64 = 100;
/// `status` warns if the size limit leaves less history than this.
pub const HISTORY_SHORT_SECONDS: u64 = 600;
/// A clock that is set back this far causes a warning, and raises the feature level that corrects later times.
pub const CLOCK_JUMP_SECONDS_MIN: u32 = 60;

/// Maximum number of operations in a batch, fixed by the encoding. This bounds the work done for one entry.
pub const BATCH_OPERATIONS_MAX: usize = 128;
/// Maximum number of in-flight requests, and of stored results, per session. This is enough to fill a high-latency link, and the results
/// use at most 10 KiB.
pub const SESSION_WINDOW: usize = 256;
/// How long an unused session is kept, in milliseconds of log time. This is longer than a client keeps retrying a request or waits for a
/// partition to heal.
pub const SESSION_TTL_MS: u64 = 300_000;
/// Maximum number of open sessions. With all their results they use 160 MiB.
pub const SESSIONS_MAX: usize = 16 * 1024;
/// Maximum number of single-write sessions (C-53). Together they use about 20 MiB. This constant and the next two can change only with a
/// new feature level.
pub const SINGLES_MAX: usize = 64 * 1024;
/// Total bytes of transaction results stored by all single-write sessions.
pub const SINGLES_RESULTS_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of expired single-write sessions that one entry removes.
pub const SINGLES_EXPIRED_PER_ENTRY: usize = 256;
/// Leases per page of a lease listing. The raft thread collects the page.
pub const LEASES_PER_PAGE: usize = 1024;
/// Maximum number of lease pages that one io thread requests at once. Further requests are refused as overload.
pub const LEASE_PAGES_MAX: usize = 8;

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
/// How long a leader waits for more keys to expire before it removes expired keys, in milliseconds.
pub const KEYS_EXPIRED_WAIT_MS: u64 = 10;
/// The Raft log records the offset between log time and the wall clock. A drift of this many milliseconds causes a new record (C-72).
pub const CLOCK_OFFSET_ERROR_MS_MAX: u64 = 100;
/// Maximum number of keys that one expiry entry lists explicitly, which is done for expired keys that block a read (C-50). Even with the
/// longest keys, the list fits in any frame.
pub const OVERDUE_KEYS_PER_ENTRY: usize = 64;

/// Bounds on the interval between entries that only record the log time, in milliseconds. An idle leader appends them because its
/// successor resumes log time from the last entry (C-51). The interval is a tenth of the time until the next key or lease expires.
pub const LOG_TIME_SILENCE_MS: std::ops::RangeInclusive<u64> = 1_000..=60_000;

/// How long a leader collects lease keep-alives for one entry, in milliseconds (C-44). Short compared with the shortest TTL.
pub const LEASES_GATHERED_MS: u64 = 100;
/// A renewal that has waited this many milliseconds for its entry is answered without it, if that is safe (C-179). With
/// the shortest TTL, etcd's Go client can wait for 0.8 s.
pub const RENEWAL_LATE_MS: u64 = 400;
/// Maximum number of leases whose keep-alives are held back while the log accepts no entries. Their ids use half a
/// megabyte.
pub const LEASES_GATHERED_MAX: usize = 64 * 1024;

/// Bytes of recent changes that a node keeps for watches (C-46). This covers a few seconds of writes, so that a client whose node fails
/// can resume its watches at another node.
pub const RECENT_CHANGES_BYTES: usize = 64 * 1024 * 1024;
/// Maximum number of watches per connection.
pub const WATCHES_PER_CONNECTION_MAX: usize = 1024;
/// Maximum number of watches per io thread on ranges other than a single key or a prefix. Every change is compared with each such range.
pub const WATCHES_OF_ODD_RANGES_MAX: usize = 1024;
/// Bytes of changes at which an event frame is full. The frame still takes the rest of the current revision. The limit is small, so that
/// even with thousands of lagging watches, each watch gets a frame several times a second.
pub const WATCH_FRAME_BYTES: usize = 32 * 1024;
/// A revision is split over several frames only if a watch gets more than this many bytes of it, or if it has more than
/// [`PAGE_VISITED_KEYS_MAX`] changes.
pub const WATCH_REVISION_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A revision with more bytes of changes is left out of the recent changes. Watches read it from the history, or get a reset.
pub const RECORDED_REVISION_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Watches that receive the same changes share one encoded frame if the changes have at least this many bytes. Each watch's checksum is
/// then derived from that of the shared frame. For smaller frames, computing the checksum from scratch is just as fast.
pub const WATCH_REPEATED_BYTES_MIN: usize = 1024;
/// Bytes of events that an io thread sends before it handles requests again, which takes about a tenth of a millisecond. Replies that
/// were postponed because of unread output have a separate budget of the same size.
pub const WATCH_BYTES_PER_TURN: usize = 256 * 1024;
/// Maximum ratio of yielded time to running time for an io thread with a backlog of watch events.
pub const WATCH_YIELDED_PER_KEPT: u64 = 4;
/// Minimum charge of one socket write against [`WATCH_BYTES_PER_TURN`], in bytes, because even a short system call has a fixed cost.
pub const WATCH_WRITE_BYTES_MIN: usize = 2 * 1024;
/// The charge against [`WATCH_BYTES_PER_TURN`] for each change that a watch examines, in bytes.
pub const WATCH_VISIT_BYTES: usize = 4;
/// For each byte of changes that an io thread receives in an iteration, it may send this many additional bytes of events. A few watches on
/// all keys can therefore keep up with any write rate.
pub const WATCH_COPIES_PER_TURN: usize = 8;
/// A watch that is more revisions behind than this no longer counts as keeping up.
pub const FAR_BEHIND_REVISIONS: u64 = 10_000;
/// Interval between progress notifications for a watch, in milliseconds.
pub const WATCH_PROGRESS_MS: u64 = 1_000;
/// How long a node keeps serving watches without contact to a majority, in milliseconds (C-45).
pub const WATCH_SILENCE_MS: u64 = 3_000;

/// Number of entries between two comparisons of the nodes' state digests (C-43). A comparison only adds a few bytes to messages. Each
/// node keeps enough digests to check a follower that is hundreds of thousands of entries behind.
pub const DIGEST_INTERVAL: u64 = 4096;
/// Number of state digests that a node keeps for comparison.
pub const DIGESTS_KEPT: usize = 64;

// Lengths are stored in 32 bits.
const _: () = assert!(KEY_BYTES_MAX < 1 << 32);
const _: () = assert!(STORED_VALUE_BYTES_MAX < 1 << 32);

// --- settings that an operator may change: bounds and defaults (config.rs) ---

/// The bounds and the default of a size setting.
#[derive(Clone, Copy, Debug)]
pub struct SizeLimits {
    pub min: u64,
    /// The value used if the setting is absent.
    pub default: u64,
    pub max: u64,
}

/// Maximum number of members in a cluster. With more than nine, every write waits for more disks, and the added fault tolerance is not
/// worth that delay.
pub const MEMBERS_MAX: usize = 9;
/// Highest node id: large enough for many node replacements, and small enough for bit sets.
pub const NODE_ID_MAX: u32 = 1023;
/// Node i of a local cluster listens for clients on port `BASE_PORT + 10 * i`, and for peers on the port after that.
pub const BASE_PORT: u16 = 7400;
/// Maximum number of io threads. Each occupies a reader slot of the skip list.
pub const IO_THREADS_MAX: u16 = 48;
const _: () = assert!(IO_THREADS_MAX as usize + 3 <= READERS_MAX);
/// Lower bound of the election timeout, in milliseconds. A crashed leader is detected much earlier, because its connections close (C-15).
/// The timeout is needed only for an unresponsive leader, so it can be long enough to tolerate thread stalls of hundreds of milliseconds.
pub const ELECTION_TIMEOUT_MIN_MS: u64 = 1000;
/// Longest configurable election timeout, in milliseconds. More than ten minutes is assumed to be a mistake.
pub const ELECTION_TIMEOUT_MS_MAX: u64 = 600_000;
/// Heartbeat interval, in milliseconds: ten heartbeats per election timeout.
pub const HEARTBEAT_MS: u64 = 100;
/// How long a follower refuses to vote after it grants the leader a read lease, in milliseconds (C-14). If the leader dies, the election
/// of its successor is delayed by at most this time.
pub const READ_LEASE_SPAN_MS: u64 = 60;
/// The percentage of [`READ_LEASE_SPAN_MS`] for which a leader relies on its read lease. The rest is a margin for clock drift, enough for
/// one clock running 10 % fast and another 10 % slow.
pub const READ_LEASE_RELIED_PERCENT: u64 = 80;
/// Size of a log segment file. A segment must hold the largest batch.
pub const SEGMENT_BYTES: SizeLimits = SizeLimits { min: 64 << 10, default: 16 << 20, max: 1 << 30 };
/// On a small volume, the default segment shrinks until about this many fit.
pub const SEGMENTS_PER_VOLUME: u64 = 64;
/// The least size of a default segment on a small volume. It holds the largest entry under any settings.
pub const SEGMENT_SMALL_BYTES: u64 = segment_bytes_min(KEY_BYTES_MAX, STORED_VALUE_BYTES_MAX).next_power_of_two();
/// The smallest segment size that holds the largest entry and its headers.
pub const fn segment_bytes_min(key_bytes_max: usize, value_bytes_max: usize) -> u64 {
    key_bytes_max as u64 + value_bytes_max as u64 + SEGMENT_BYTES.min
}
/// Size of a segment that is created on demand because none was prepared. The size is small because zero-filling a segment of 64 MiB
/// delayed the first startup of a cluster by 0.7 s.
pub const SEGMENT_URGENT_BYTES: u64 = 1 << 20;
/// The setting for the longest key, which can only lower [`KEY_BYTES_MAX`].
pub const KEY_BYTES: SizeLimits = SizeLimits { min: 1, default: KEY_BYTES_MAX as u64, max: KEY_BYTES_MAX as u64 };
/// The setting for the longest value, which can only lower [`VALUE_BYTES_MAX`].
pub const VALUE_BYTES: SizeLimits = SizeLimits { min: 1, default: VALUE_BYTES_MAX as u64, max: VALUE_BYTES_MAX as u64 };
/// Default number of requests in progress per io thread (C-26).
pub const CREDITS: u32 = 16 * 1024;
/// Lowest configurable number of credits (requests in progress per io thread). Fewer would stall a pipeline and save nothing.
pub const CREDITS_MIN: u32 = 16;
/// The least share of the free credits that a paused connection gets in its turn. Fewer would make tiny batches.
pub const CREDITS_SHARE_MIN: u32 = 8;
/// Reads and renewals may overdraw the credits by one for this many writes in flight (C-26).
pub const WRITES_PER_OVERDRAWN_CREDIT: i64 = 8;
/// Highest configurable number of credits. Each request in progress may hold a command in memory.
pub const CREDITS_MAX: u32 = 1024 * 1024;
/// Memory for client read buffers, shared by all io threads.
pub const POOL_BYTES: SizeLimits = SizeLimits { min: 8 << 20, default: 64 << 20, max: 64 << 30 };

/// Size limit of the state, in bytes. The effective default depends on the available memory ([`memory::Budgets`]).
pub const STATE_BYTES: SizeLimits = SizeLimits { min: 1 << 20, default: 1 << 50, max: 1 << 50 };

// --- logging ---

/// Maximum number of lines queued for the sinks, which have equal shares. Further lines are dropped and counted. The
/// slots use 4 MiB, and the lines that do not fit into a slot may use as much again.
pub const LOG_LINES_QUEUED_MAX: usize = 8 * 1024;
/// Longest line that is stored inline in a queue slot, in bytes, including the thread name and other names. Longer lines allocate.
pub const LOG_SHORT_LINE_BYTES: usize = 480;
/// The `nice` value of the logging thread. Under CPU contention it gets a third of the share of another thread.
pub const LOG_NICENESS: i32 = 5;
/// Longest fatal message of a process, in bytes: the most that a pipe writes atomically (PIPE_BUF).
pub const FATAL_MESSAGE_BYTES_MAX: usize = 4 * 1024;
/// How long a flush of the server log may take while its sinks make progress, in milliseconds. A disk writes a full
/// queue (8 MiB) in less time.
pub const LOG_FLUSH_MS_MAX: u64 = 2_000;
/// Length at which a log message is truncated, in bytes.
pub const LOG_MESSAGE_BYTES_MAX: usize = 4 * 1024;
/// Length at which the name of a thread, logger, module or file is truncated, in bytes. The length is stored in one byte.
pub const LOG_NAME_BYTES_MAX: usize = 255;
/// Bytes of formatted lines that a sink collects for one write.
pub const LOG_WRITE_BYTES: usize = 64 * 1024;
/// Interval at which a log file is checked and failed operations on it are retried, in milliseconds.
pub const LOG_TICK_MS: u64 = 1_000;
/// A repeated message is logged with its count after this many milliseconds, unless a different message is logged first.
pub const LOG_REPEAT_MS: u64 = 5_000;
/// Interval at which a log file that keeps failing is reported on standard error, in milliseconds.
pub const LOG_COMPLAINT_MS: u64 = 60_000;
/// Maximum number of sinks of the server log.
pub const LOG_SINKS_MAX: usize = 8;
/// Default number of rotated files to keep.
pub const LOG_FILES_KEPT: usize = 8;
/// Highest configurable number of rotated files to keep. They are listed at each rotation.
pub const LOG_FILES_KEPT_MAX: usize = 1_000;
/// Highest number in the name of a rotated file. It is below any date (20261123), so that dated files from other tools are not mistaken for ours.
pub const LOG_FILE_NUMBER_MAX: u64 = 9_999_999;
/// Size at which a log file is rotated. The default applies to a file sink that specifies no size.
pub const LOG_ROTATE_BYTES: SizeLimits = SizeLimits { min: 4 << 10, default: 64 << 20, max: 1 << 40 };
/// Maximum number of directives in a log filter, including a filter sent by a client.
pub const LOG_DIRECTIVES_MAX: usize = 64;
/// Longest log filter, in bytes.
pub const LOG_FILTER_BYTES_MAX: usize = 1024;
/// Longest log pattern, in bytes.
pub const LOG_PATTERN_BYTES_MAX: usize = 1024;
/// Maximum width of a field in a log pattern.
pub const LOG_FIELD_WIDTH_MAX: usize = 128;

// replica

/// Interval at which the cluster identity is resent to a connected member that is not known to have it, in milliseconds (C-17).
pub const IDENTITY_RESEND_MS: u64 = 250;
/// How long a member's data directory must be missing before a new data directory may replace it, in milliseconds. This is longer than a
/// reboot of the machine takes.
pub const REPLACE_LOST_DISK_MS: u64 = 300_000;
/// Lowest configurable value for [`REPLACE_LOST_DISK_MS`].
pub const REPLACE_LOST_DISK_MS_MIN: u64 = 1_000;
/// Highest configurable value for [`REPLACE_LOST_DISK_MS`], apart from `never`.
pub const REPLACE_LOST_DISK_MS_MAX: u64 = 30 * 24 * 3_600_000;
/// Maximum number of leadership transfers by a node whose addresses have changed. Only another leader can record the new addresses (C-37).
pub const MOVE_ATTEMPTS_MAX: u32 = 3;
/// Maximum size of a member's name and URLs together, in bytes. A snapshot's header has space for those of all members.
pub const DESCRIPTION_BYTES_MAX: usize = 1024;
/// Number of member calls that a leader queues. It makes one change at a time.
pub const MEMBER_CALLS_MAX: usize = 64;
/// How long a member call waits for its turn at the leader, in milliseconds.
pub const MEMBER_CALL_MS: u64 = 5_000;
/// Interval between a node's attempts to publish its name and URLs, in milliseconds.
pub const PUBLISH_RETRY_MS: u64 = 500;
/// How long a sole founder listens for the members of an existing cluster before it forms a new one, in milliseconds (C-135).
pub const SOLE_FOUNDER_LISTENS_MS: u64 = 5_000;
/// How many callers from other clusters a node compares with its flags. That is enough for three whole clusters
/// (C-138).
pub const CALLERS_KEPT: usize = 3 * MEMBERS_MAX;
/// Interval between the log lines that say what a node without a cluster is waiting for, in milliseconds.
pub const FORMATION_REPORT_MS: u64 = 10_000;
/// Longest `host:port` of a member, in bytes. A host name has at most 253 bytes.
pub const ADDRESS_BYTES_MAX: usize = 264;
/// Number of removed members whose disk ids the cluster remembers. If such a member reconnects, it is notified of its removal. A member
/// that the cluster has forgotten waits for admission like a new node.
pub const REMOVED_DISKS_KEPT: usize = 32;
/// How long a refused node is listed as waiting for admission, in milliseconds. Such a node retries about once a second.
pub const WAITING_KEPT_MS: u64 = 10_000;
/// How long an empty node relies on an answer at an address in its settings, in milliseconds. Before it asks there
/// again, it waits for each silent IP address of the same name.
pub const ANSWER_KEPT_MS: u64 = 20 * PEER_GREETING_MS;
/// How long a view may go unread before it is closed, in milliseconds (C-21).
pub const VIEW_IDLE_MS: u64 = 30_000;
/// A refused read permit is requested again after this many milliseconds, or as soon as there is a new leader.
pub const READ_RETRY_MS: u64 = 100;

// --- connections between nodes (net/peer.rs, server/peers.rs); sizes in bytes, per connection (C-27) ---

/// Bytes of entries in one AppendEntries. A larger entry is sent alone.
pub const PEER_APPEND_BYTES_MAX: usize = 1024 * 1024;
/// Bytes sent to one peer and not yet acknowledged as durable.
pub const PEER_INFLIGHT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Those bytes are at most the largest snapshot for the peer's volume, divided by this number. That is an eighth of the
/// space at which the peer is paused: an entry also enlarges the next snapshot, and the log grows by whole segments.
pub const PEER_INFLIGHT_SNAPSHOT_SHARE: u64 = 32;
/// Bytes of bulk data that urgent messages may wait for on any link, beside one large message (C-12).
pub const PEER_BACKLOG_BYTES: usize = 64 * 1024;
/// The largest peer frame: a full AppendEntries or the largest entry, plus headers.
pub const PEER_FRAME_BYTES_MAX: usize = PEER_APPEND_BYTES_MAX + KEY_BYTES_MAX + STORED_VALUE_BYTES_MAX + 64 * 1024;
/// Maximum unsent bytes per connection: the in-flight window plus the largest frame. Further messages are dropped.
pub const PEER_QUEUE_BYTES_MAX: usize = PEER_INFLIGHT_BYTES_MAX + PEER_FRAME_BYTES_MAX;
/// Normal size of the read buffer. The buffer grows temporarily for a larger frame.
pub const PEER_READ_BUFFER_BYTES: usize = 256 * 1024;
/// The interval at which the memory that is held for peers is charged, in milliseconds.
pub const PEER_CHARGE_MS: u64 = 10;
/// The kernel keeps at most this fraction of a small node's memory as unread bytes of one peer.
pub const PEER_RECEIVE_BUFFER_PARTS: u64 = 256;
/// Bytes read from one peer before the other peers are served.
pub const PEER_READ_BYTES_PER_TURN: usize = 1024 * 1024;
/// Bodies of at least this size are sent without copying. Shorter bodies are cheaper to copy than to add to a vectored write.
pub const PEER_BODY_BY_REFERENCE_BYTES_MIN: usize = 512;

// wal

/// Bytes of the newest entries that are loaded into memory at startup. Older entries are read on demand.
pub const RECOVERED_TAIL_BYTES: usize = 16 * 1024 * 1024;
/// Maximum number of unacknowledged AppendEntries per peer: enough to keep a link busy while the follower syncs.
pub const PEER_INFLIGHT_MESSAGES_MAX: usize = 256;
/// Maximum number of accepted peer connections that have not sent HELLO.
pub const PEER_UNAUTHENTICATED_MAX: usize = 32;
/// Peer connections accepted per iteration of the event loop. Accepting them takes a few hundred microseconds, so a flood of connections
/// cannot delay a heartbeat.
pub const PEER_ACCEPTS_PER_TURN: usize = 16;
/// Delay before a failed `accept` is retried, in milliseconds. File descriptors may have been freed, and no event reports that.
pub const ACCEPT_RETRY_MS: u64 = 250;
/// Interval at which a node retries resolving its own host name, in milliseconds.
pub const NAMES_RETRY_MS: u64 = 500;
/// The time for each step of opening a peer connection, in milliseconds. The steps are the TCP handshake, the TLS
/// handshake and the greeting, and each takes a round trip.
pub const PEER_GREETING_MS: u64 = 3_000;
/// How long a name server is waited for before a peer's next address is tried, in milliseconds.
pub const PEER_LOOKUP_MS: u64 = 1_000;
/// How long an answer that came later than that is kept for the next attempt, in milliseconds.
pub const PEER_LATE_ANSWER_MS: u64 = 30_000;
/// A peer connection is closed if the peer's kernel acknowledges nothing for this many milliseconds (`TCP_USER_TIMEOUT`).
pub const PEER_SILENCE_MS: u64 = 5_000;
/// Idle time before a peer connection is probed, in seconds (`TCP_KEEPIDLE`). A connection between two followers is idle until the next
/// election, and a firewall drops an idle connection after a few minutes, or after one minute if the firewall is strict.
pub const PEER_KEEPALIVE_S: u64 = 15;
/// Interval between unanswered keep-alive probes to a peer, in seconds (`TCP_KEEPINTVL`).
pub const PEER_KEEPALIVE_INTERVAL_S: u64 = 5;
/// Unanswered keep-alive probes after which a peer connection is closed (`TCP_KEEPCNT`). On Linux, `TCP_USER_TIMEOUT` takes precedence: a
/// Raft connection closes after the first unanswered probe and is dialled again at once.
pub const PEER_KEEPALIVE_PROBES: u32 = 3;
/// Initial delay between connection attempts, in milliseconds. The delay doubles with each attempt.
pub const PEER_RETRY_MS_MIN: u64 = 10;
/// Longest delay between connection attempts, in milliseconds.
pub const PEER_RETRY_MS_MAX: u64 = 200;
/// How long a node waits for another refusal when it reconnects to a peer that has refused it, in milliseconds. After that, the connection
/// counts as established. The wait covers several round trips on a high-latency link.
pub const PEER_DOUBT_MS: u64 = 1_000;
/// How long a node waits for a peer with a higher id to dial before dialling the peer itself, in milliseconds.
pub const PEER_YIELD_MS: u64 = 1_000;
/// Interval between attempts to reach a node at its advertised address, if the cluster has not recorded that address, in milliseconds.
pub const PEER_CHECK_MS: u64 = 30_000;
/// Two connections between the same nodes count as simultaneous if they were opened within this many milliseconds. Only one of them is kept.
pub const PEER_CROSSING_MS: u64 = 2_000;
/// If a member connects from a new address, its recorded address must be unresponsive for this many milliseconds before the member counts
/// as moved (C-77).
pub const PEER_MOVED_MS: u64 = 5_000;
/// How long a node delays its reply to a HELLO while it probes the address recorded for the sender, in milliseconds (C-77).
pub const PEER_HOLD_MS: u64 = 1_000;
/// Time between two checks that the data directory and its log are still in place, in milliseconds (C-76).
pub const DIRECTORY_CHECK_MS: u64 = 1_000;
/// A cluster younger than this many milliseconds stops serving if it discovers an older cluster with the same addresses (C-40).
pub const NEW_CLUSTER_GRACE_MS: u64 = 60_000;
/// How long a member that reports its data as damaged must be absent from Raft before its data is replaced, in milliseconds. If the report
/// came from a clone of the member, the real member responds within this time and is not replaced.
pub const DAMAGED_SILENCE_MS: u64 = 3_000;
/// Delay before reconnecting after a refusal, in milliseconds. An operator has to act first.
pub const PEER_REFUSED_RETRY_MS: u64 = 1_000;

// --- warnings that repeat (logging/throttle.rs) ---

/// Initial interval at which a recurring warning is logged again, in milliseconds. The interval doubles each time.
pub const COMPLAINT_MS_MIN: u64 = 60_000;
/// Longest interval at which a recurring warning is logged again, in milliseconds.
pub const COMPLAINT_MS_MAX: u64 = 3_600_000;
/// Maximum number of distinct warnings that a thread remembers.
pub const COMPLAINTS_MAX: usize = 256;

// --- snapshots between nodes, and on the disk (server/bulk_worker) ---

/// Bytes of a snapshot file per SNAPSHOT_CHUNK. A chunk takes a few milliseconds of disk or network time.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 256 * 1024;
/// The largest snapshot chunk frame, including headers.
pub const SNAPSHOT_FRAME_BYTES_MAX: usize = SNAPSHOT_CHUNK_BYTES_MAX + 1024;
/// Bytes of a snapshot that are requested and not yet received: enough to keep a link busy while the receiver writes.
pub const SNAPSHOT_FETCH_BYTES_MAX: u64 = 4 * SNAPSHOT_CHUNK_BYTES_MAX as u64;
/// Maximum number of connections over which peers fetch snapshots at once. Each holds a read buffer and one chunk.
pub const SNAPSHOTS_SERVED_MAX: usize = 4;
/// Maximum number of clients that download a snapshot at once. The limit is separate from that for peers, so a backup never makes a follower wait.
pub const BACKUPS_SERVED_MAX: usize = 2;
/// Maximum number of clients that follow the log at once. They do not count as backups, because they never finish.
pub const ARCHIVERS_SERVED_MAX: usize = 2;
/// Maximum number of other snapshot connections of clients. They have only just opened, or only hold the log.
pub const LOG_HOLDERS_SERVED_MAX: usize = 16;
/// A node keeps the log for an archive for this many milliseconds after its archiver's last request.
pub const LOG_HOLD_MS: u64 = 30_000;
/// Maximum number of holds on the log, and of archives whose lag a node shows. Those of its settings come first.
pub const ARCHIVES_MAX: usize = 64;
/// A longer name of an archive is shown without its beginning.
pub const ARCHIVE_NAME_BYTES_MAX: usize = 256;
/// Maximum number of backup connections that an io thread queues for the bulk worker. Further backup connections are closed.
pub const BACKUPS_WAITING_MAX: usize = 2 * BACKUPS_SERVED_MAX;
/// How long a partly downloaded snapshot stays readable after the client's connection closes, in milliseconds. The client can resume the
/// download even if newer snapshots have replaced the file.
pub const BACKUP_RESUME_MS: u64 = 60_000;
/// Number of times a member may fetch the same snapshot from its first byte before the file is suspected of being damaged.
pub const SNAPSHOT_FETCH_STARTS_MAX: u32 = 3;
/// A snapshot transfer is abandoned after this many milliseconds without progress. The receiver may have to sync a slow disk.
pub const SNAPSHOT_IDLE_MS: u64 = 30_000;
/// The same limit for a sender that no longer leads. It may hang, and the new leader may need this node for a majority.
pub const SNAPSHOT_DEPOSED_IDLE_MS: u64 = 3_000;
/// Interval at which the progress of a snapshot transfer is reported to the leader, in milliseconds.
pub const SNAPSHOT_PROGRESS_MS: u64 = 1_000;
/// Minimum bytes of applied entries before a snapshot is due. A large state needs more (D-51).
pub const SNAPSHOT_LOG_BYTES: SizeLimits = SizeLimits { min: 4 << 10, default: 64 << 20, max: 1 << 40 };
/// The bounds of a fixed rate limit for snapshots, in bytes per second. An adaptive limit starts at `default`, and never falls below it.
pub const SNAPSHOT_BYTES_PER_SECOND: SizeLimits = SizeLimits { min: 64 << 10, default: 16 << 20, max: 1 << 40 };
/// Interval at which a replaced state is checked for remaining readers, in milliseconds.
pub const RETIRED_POLL_MS: u64 = 20;

// raft

/// Maximum number of reads waiting for their read index at one node (16 bytes each). Further reads are refused and retried. The limit is
/// reached only while a leader cannot commit its first entry.
pub const RAFT_READS_WAITING_MAX: usize = 64 * 1024;

/// A snapshot is due once replaying the log would take this percentage of the time needed to load the state. A start then spends about equal
/// times on both.
pub const SNAPSHOT_STATE_PERCENT: u64 = 100;
/// Delay before retrying a snapshot for which no view was available, in milliseconds.
pub const SNAPSHOT_VIEW_RETRY_MS: u64 = 100;
/// The longest time that a snapshot or a write waits for the history to yield to the disk, in milliseconds.
pub const HISTORY_YIELD_WAIT_MS: u64 = 500;
/// Maximum number of clients waiting for a snapshot. Further clients are refused, because each uses up one of the [`CREDITS`].
pub const SNAPSHOT_ASKERS_MAX: usize = 64;
/// Delay before retrying a snapshot that could not be written, in milliseconds.
pub const SNAPSHOT_RETAKE_MS: u64 = 10_000;
/// The same delay if disk space has come back since. The log grows at full speed again, so it must be short (C-41).
pub const SNAPSHOT_RETAKE_WITH_SPACE_MS: u64 = 1_000;
/// Maximum number of times that [`SNAPSHOT_RETAKE_MS`] doubles for automatic retries. The longest delay is eleven minutes.
pub const SNAPSHOT_RETAKE_DOUBLED_MAX: u32 = 6;
/// How long a leader keeps entries for a follower that neither acknowledges new entries nor fetches snapshot bytes, in milliseconds. Long
/// enough for a restart or for loading a large snapshot.
pub const SNAPSHOT_TRANSFER_TIMEOUT_MS: u64 = 60_000;
/// Number of recent snapshot positions that a node remembers as points for log compaction. A slow follower can delay compaction by at most
/// this many snapshots, which bounds the size of the log.
pub const SNAPSHOTS_HELD_MAX: usize = 8;
/// Initial delay after a failed snapshot fetch, in milliseconds. The delay doubles with each failure.
pub const SNAPSHOT_RETRY_MS_MIN: u64 = 200;
/// Longest delay after a failed snapshot fetch, in milliseconds. The delay is short, because the fetching node may be needed for a quorum
/// as soon as a partition heals, and an attempt costs only a connection and a frame.
pub const SNAPSHOT_RETRY_MS_MAX: u64 = 2_000;

/// Maximum bytes of commands in one batch from an io thread to the raft thread. Further writes wait in their sockets. Together with the
/// raft thread's own limit, this bounds the commands that are decoded but not yet in the log to three full batches per io thread.
pub const IO_BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The largest write that does not wait for its io thread's window, in bytes, with the stored values that it
/// copies.
pub const LIGHT_WRITE_BYTES_MAX: usize = 512;
/// Maximum number of batches in flight from one thread to another. All but two are small ([`PROPOSALS_DEFERRED_BYTES_MAX`]).
pub const LINK_BATCHES_MAX: usize = 16;
/// Maximum number of view requests (read a page, close the view) in one batch from an io thread. They need this limit because they do not
/// count against [`CREDITS`]. Further requests wait in their sockets.
pub const IO_BATCH_UNCREDITED_MAX: usize = 4 * 1024;

// --- raft thread and wal thread (server) ---

/// How long a reply with timings is delayed to include members that have not acknowledged the entry yet, in milliseconds. This covers
/// several syncs on a typical disk.
pub const RECEIPT_HELD_MS: u64 = 50;

/// Number of empty entry vectors that Raft keeps for reuse. This is enough for two rounds in the largest cluster, where a round needs one
/// vector for the local append and one for each follower's message.
pub const RAFT_SPARE_VECTORS_MAX: usize = 2 * MEMBERS_MAX;
/// Largest capacity of a spare entry vector, in entries. 18 such vectors use a few MiB.
pub const RAFT_SPARE_ENTRIES_MAX: usize = 2 * 1024;
/// Recent entries that Raft keeps in memory for its followers, in bytes; the rest is read from the log by the bulk worker.
pub const RAFT_TAIL_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Once entries are applied and on all followers, Raft keeps only [`RAFT_TAIL_BYTES_MAX`] divided by this number (256 KiB) of them. Their
/// memory is then reused while it is still in the CPU cache.
pub const RAFT_TAIL_SPARE_SHARE: usize = 256;
/// Maximum bytes that a leader has appended and that are not yet committed or not yet durable locally. At this limit, reading from clients
/// pauses (C-26).
pub const RAFT_UNCOMMITTED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Size at which no more appends join a group commit, in bytes. A long sync would look like a hung disk (C-13).
pub const WAL_GROUP_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Applying entries pauses to publish them once they have created this many bytes of versions and results, which takes a few milliseconds.
/// This bounds memory use: nothing is freed before publication, and even a tiny entry may copy the largest value.
pub const APPLIED_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// Rounds of processing the replica's effects before sockets are polled again, so that applying a long log does not stop heartbeats.
pub const EFFECT_ROUNDS_MAX: usize = 8;
/// Disk space reserved for the log. It covers the writes in flight when the disk fills up ([`RAFT_UNCOMMITTED_BYTES_MAX`] plus one batch
/// per io thread) and about 100,000 deletions.
pub const LOG_RESERVE_BYTES: u64 = 64 << 20;
/// On a small disk, the log reserve is at most the disk size divided by this number.
pub const LOG_RESERVE_SHARE: u64 = 8;
/// A running node leaves its log reserve divided by this number to later starts, each of which writes a segment.
pub const LOG_RESERVE_START_SHARE: u64 = 8;
/// A file system with fewer free inodes than this counts as full.
pub const FILES_KEPT: u64 = 16;
/// Bytes by which a reserve grows in one step. Some file systems write every allocated byte.
pub const RESERVE_STEP_BYTES: u64 = 256 << 20;
/// Interval between checks of the disk's free space, in milliseconds.
pub const SPACE_POLL_MS: u64 = 500;
/// The same while the log grows by whole segments, or a snapshot is being written.
pub const SPACE_BUSY_POLL_MS: u64 = 100;
/// Until a due snapshot is complete, the log is slowed down so that its remaining space would last as long as a
/// snapshot takes, but at least this many seconds.
pub const LOG_SPACE_SECONDS_MIN: u64 = 4;
/// A snapshot that has taken longer than this may have been stuck, which must not slow the log of a large disk.
pub const LOG_SPACE_SECONDS_MAX: u64 = 64;
/// The log is never slowed down below this rate, in bytes per second.
pub const LOG_BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// A snapshot that lacks space waits this many milliseconds for the deletion of a log that has yielded.
pub const LOG_DELETION_WAIT_MS: u64 = 2_000;
/// The longest pause after a group commit of a log that is slowed down, in milliseconds.
pub const LOG_PAUSE_MS_MAX: u64 = 200;
/// At least this many such pauses fit into the election timeout.
pub const LOG_PAUSES_PER_ELECTION_TIMEOUT: u64 = 5;
/// The share of a file system that the snapshot reserve and spare files leave free. A kubelet evicts pods below it.
pub const KEPT_FREE_PERCENT: u64 = 15;
/// A short disk limits the history to no less than the size of the keys divided by this number, so that watches work.
pub const HISTORY_KEPT_SHARE: u64 = 8;
/// Few keys also keep half the log's reserve as history, up to the node's space divided by this number.
pub const HISTORY_KEPT_SPACE_SHARE: u64 = 32;
/// Interval at which the log checks for free space after running out of it, in milliseconds.
pub const NO_SPACE_RETRY_MS: u64 = 100;
/// Idle time after which the log writes an empty Batch record, in milliseconds. The record proves that the last write was synced (C-3).
pub const WAL_QUIET_MS: u64 = 10;
/// Longest time that new writes wait for the previous group of writes to commit, in microseconds. The same limit applies to the wait for
/// more writes after that commit.
pub const PROPOSALS_WAIT_US: u64 = 2_000;
/// Waiting writes are proposed as soon as there are this many. A larger group gains little.
pub const PROPOSALS_WAITING_MAX: usize = 512;
/// Waiting writes are proposed as soon as their commands have this many bytes. See [`PROPOSALS_WAITING_MAX`].
pub const PROPOSALS_WAITING_BYTES_MAX: usize = 256 * 1024;
/// A batch of writes smaller than this many bytes does not wake the raft thread while that thread is delaying proposals anyway.
pub const PROPOSALS_DEFERRED_BYTES_MAX: usize = PROPOSALS_WAITING_BYTES_MAX / 4;
/// Size of the writes that zero-fill a segment through the page cache, in bytes. The kernel then caches the file in units of this size,
/// and accounts a whole unit as written when any part of it is synced. Zero-filling one page at a time would take 50 % longer.
pub const SEGMENT_FILL_BYTES: u64 = 16 << 10;
/// Bytes that a sync writes in addition to the appended bytes. An append begins in one unit of [`SEGMENT_FILL_BYTES`] and may end in
/// another, and both units are written in full.
pub const DISK_BYTES_PER_SYNC: u64 = 2 * SEGMENT_FILL_BYTES;

// --- admin endpoints (server/admin) ---

/// Maximum number of connections to the admin port. At the limit, the connection closest to its timeout is evicted.
pub const ADMIN_CONNECTIONS_MAX: usize = 32;
/// Longest request head, in bytes. A browser's request with cookies is a tenth of this.
pub const ADMIN_HEAD_BYTES_MAX: usize = 8 * 1024;
/// Reads from one admin connection before the other connections are served.
pub const ADMIN_READS_PER_TURN: usize = 16;
/// Timeout for receiving a request head, counted from its first byte or from the start of the connection, in milliseconds.
pub const ADMIN_HEAD_MS: u64 = 5_000;
/// Timeout for sending a response, in milliseconds. This is enough to send a few hundred KiB over the slowest reasonable link.
pub const ADMIN_ANSWER_MS: u64 = 10_000;
/// How long an admin connection may be idle between requests, in milliseconds. Scrapes arrive two to four times a minute.
pub const ADMIN_IDLE_MS: u64 = 65_000;
/// How long the client has to close the connection after the last response, in milliseconds.
pub const ADMIN_DRAIN_MS: u64 = 1_000;
/// A node is ready if it is at most this many entries behind the leader's commit index. Under load, that is a fraction of a second.
pub const READY_BEHIND_ENTRIES_MAX: u64 = 10_000;
/// A leader calls a member that has begun to listen within this many milliseconds, which allows for several attempts.
pub const LEADER_CALLS_WITHIN_MS: u64 = 10 * PEER_RETRY_MS_MAX;
/// How long a node that a leader has called expects its admission, beyond `replace-lost-disk`, in milliseconds.
pub const ADMISSION_MS: u64 = 60_000;
/// Number of skip list searches that are interleaved: enough to hide memory latency, and few enough that their nodes fit in the L1 cache.
pub const WARM_KEYS: usize = 16;
/// Number of nodes that a reader keeps from its interleaved searches, for the lookups that follow.
pub const WARM_KEYS_KEPT: usize = 4 * WARM_KEYS;
/// Maximum size of the skip list writer's cache of overwritten keys, in bytes. The cache then holds up to 327,680 keys.
pub const SHORTCUT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// How long a leader waits to piggyback a new commit index on entries before it sends the index in a separate message, in microseconds.
/// This is short compared with the latency of a follower read, and long compared with the gap between appends under load.
pub const COMMIT_NOTICE_US: u64 = 2_000;
/// Longest sleep of the raft thread, in milliseconds.
pub const RAFT_SLEEP_MS_MAX: u64 = 10_000;
/// The raft thread counts as hung after this many milliseconds without an iteration of its event loop (`/livez`).
pub const RAFT_SILENT_MS: u64 = 3 * RAFT_SLEEP_MS_MAX;
/// A sync of the log is overdue after this many milliseconds (C-175). etcd warns of a sync after the same time.
pub const SYNC_OVERDUE_MS: u64 = 1_000;
/// A sync hangs after this many milliseconds. A write that needs it has then outlasted the timeout of `etcdctl`.
pub const SYNC_HUNG_MS: u64 = 5_000;
/// A node that has appended nothing for this many milliseconds probes its disk with a write and a sync (C-175).
pub const DISK_PROBE_MS: u64 = 5_000;

// --- buffers and connections of clients (pool, net) ---

/// Read buffer sizes, in bytes. The first holds one socket read, and the second a deep pipeline of small requests. The third is an
/// intermediate size. The last two hold a request with the longest usual or stored value, plus the start of the next.
pub const POOL_CLASS_BYTES: [usize; 5] =
    [16 * 1024, 64 * 1024, 256 * 1024, VALUE_BYTES_MAX + 64 * 1024, STORED_VALUE_BYTES_MAX + 64 * 1024];

// --- clients (net/connection.rs, server/io_loop) ---

/// Listen backlog of each port. When a leader dies, all its clients connect to the next leader at once. If the backlog is full, the first
/// packet of a connection is dropped and retransmitted after a second.
pub const CONNECTIONS_WAITING_MAX: i32 = 4 * 1024;
/// Clients accepted per iteration of the event loop. Accepting them takes a few milliseconds, so connected clients are still served during
/// a flood of new connections.
pub const CLIENT_ACCEPTS_PER_TURN: usize = 256;
/// File descriptors that clients may not use, plus three per io thread. They cover the log and its next segment, the meta files, peers,
/// unauthenticated connections to the peer port, polls and wakers. Without this reserve, clients could leave the log unable to open its
/// next segment, and the process would exit.
pub const OPEN_FILES_KEPT: usize = 128 + ADMIN_CONNECTIONS_MAX;
/// How long a stopping leader waits for another node to take over, in milliseconds. A handover usually takes a few round trips.
pub const HANDOVER_MS_MAX: u64 = 2_000;
/// The process exits this many milliseconds after SIGTERM, whatever it waits for. Docker kills it after 10 s.
pub const STOP_MS_MAX: u64 = 7_000;
/// The open file limit that is assumed if the system does not report one.
pub const OPEN_FILES_ASSUMED: usize = 1024;
/// Timeout for a client to send HELLO or to complete a frame that it has started, in milliseconds. The connection is then closed.
pub const CLIENT_TIMEOUT_MS: u64 = 30_000;
/// How long a client may go without reading any of its pending replies before it is disconnected, in milliseconds.
pub const CLIENT_SILENCE_MS: u64 = 30_000;
/// Idle time before a client connection is probed, in seconds (`TCP_KEEPIDLE`). Otherwise a client that vanishes without closing (power
/// loss, a firewall dropping the connection) would occupy a connection slot forever.
pub const CLIENT_KEEPALIVE_S: u64 = 60;
/// Interval between unanswered keep-alive probes to a client, in seconds (`TCP_KEEPINTVL`).
pub const CLIENT_KEEPALIVE_INTERVAL_S: u64 = 10;
/// Unanswered keep-alive probes after which a client connection is closed (`TCP_KEEPCNT`).
pub const CLIENT_KEEPALIVE_PROBES: u32 = 3;
/// Bytes of unsent replies at which a connection's further requests wait. The limit may be exceeded by one reply of the largest size.
pub const CLIENT_OUT_BYTES_MAX: usize = 1024 * 1024;
/// The bytes per second that a client must send or receive while the node waits for it and memory is short (C-181).
pub const CLIENT_RATE_MIN: u64 = 256 * 1024;
/// A client is slow once it is this many milliseconds behind [`CLIENT_RATE_MIN`].
pub const CLIENT_SLOW_AFTER_MS: u64 = 1_000;
/// Interval between searches for slow clients while memory is short, in milliseconds.
pub const INSPECTION_MS: u64 = 100;
/// The same interval after a search has ended a client, and while the clients' account is overdrawn.
pub const URGENT_INSPECTION_MS: u64 = 10;
/// Interval between measurements of the sockets in use while memory is scarce, in milliseconds.
pub const TRANSPORT_MEASURED_MS: u64 = 2;
/// Each buffer of a client's socket has at most one of this many parts of the clients' account.
pub const SOCKET_BUFFER_PARTS: u64 = 512;
/// The least bound of such a buffer, which is two segments of a loopback device, and the most that is set.
pub const SOCKET_BUFFER_BYTES: std::ops::Range<u64> = 128 * 1024..1024 * 1024;
/// How long a connection that does not fit may stay for a probe or a renewal, in milliseconds.
pub const BRIEF_CONNECTION_MS: u64 = 1_000;
/// Capacity for replies that a connection keeps through an inspection, in bytes. Between inspections it may keep up to
/// [`CLIENT_OUT_BYTES_MAX`], while memory is ample.
pub const CLIENT_OUT_BYTES_KEPT: usize = 16 * 1024;
/// Reads are postponed while a connection has too much unsent output. At most this many of them are answered before other connections are
/// served, and fewer if the replies reach `CLIENT_OUT_BYTES_MAX` bytes.
pub const CLIENT_POSTPONED_PER_TURN: usize = 64;
/// Reads from one client socket before the other connections are served.
pub const CLIENT_READS_PER_TURN: usize = 4;
/// Requests decoded from one connection before the other connections are served. Decoding that many small requests takes half a
/// millisecond. The limit is doubled for a connection that had to wait.
pub const CLIENT_FRAMES_PER_TURN: u32 = 512;
/// Longest deadline of a request, and the default for a request without one, in milliseconds.
pub const REQUEST_DEADLINE_MS_MAX: u64 = 60_000;
/// Bytes of keys and values in one scan page. A single larger item is still returned.
pub const PAGE_BYTES_MAX: usize = 256 * 1024;
/// Keys covered by one page of a count-only scan. Counting them takes a few milliseconds.
pub const PAGE_COUNTED_KEYS_MAX: u64 = 16 * 1024;
/// Keys examined for one scan page, including keys that are skipped because they were created after the scan's revision. A page may
/// therefore be empty and carry only the key at which to continue.
pub const PAGE_VISITED_KEYS_MAX: u64 = 2 * PAGE_COUNTED_KEYS_MAX;
/// Keys that an io thread examines for scans per iteration, which takes a few tens of milliseconds at most. The page that reaches the limit
/// is completed, and further scans wait.
pub const SCANNED_KEYS_PER_TURN: u64 = 64 * 1024;
/// The keys that one connection may visit before the other connections have had their turn.
pub const SCANNED_KEYS_PER_ROUND: u64 = 8 * 1024;
/// Copying this many bytes takes about as long as visiting a key.
pub const VISITED_KEY_BYTES: usize = 256;
/// Size of an arena block for small commands, in bytes. A block holds a few hundred commands.
pub const ARENA_BYTES: usize = 64 * 1024;
/// The largest body in an arena. Less than an eighth of a full block is therefore unused.
pub const ARENA_BODY_BYTES_MAX: usize = ARENA_BYTES / 8;
const _: () = assert!(COPIED_COMMAND_BYTES_MAX <= ARENA_BODY_BYTES_MAX);
/// The blocks in which an io thread keeps the keys of its reads in flight, in bytes.
pub const ARENA_KEYS_BYTES_MAX: usize = 4 * ARENA_BYTES;
/// Pre-faulted memory that is kept ready for growing heaps, in bytes: two spans of 2 MiB. At 100,000 new keys of 256 B per second, a span
/// is used up in 50 ms.
pub const PREFAULTED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// How long a stopping server waits for pending replies to its clients, in milliseconds.
pub const STOP_TIMEOUT_MS: u64 = 500;
/// Interval at which an event loop with paused connections checks for freed resources, in milliseconds. Freeing them sends no wake-up.
pub const PAUSED_POLL_MS: u64 = 5;
/// Interval between checks of the connections for timeouts, in milliseconds.
pub const SWEEP_MS: u64 = 1_000;

// --- snapshot files (kv/snapshot, snapshot) ---

/// Maximum number of items or sessions per snapshot block. The snapshot's view is pinned only while one block of keys is read (C-21).
pub const SNAPSHOT_BLOCK_KEYS: usize = 256;
/// Size at which a snapshot block is full, in bytes. The last record may exceed it by up to the largest value.
pub const SNAPSHOT_BLOCK_BYTES: usize = 256 * 1024;
/// Maximum size of the cluster identity in a snapshot header, in bytes: as much as a meta file holds.
pub const SNAPSHOT_IDENTITY_BYTES_MAX: usize = 16 * 1024;
/// Bytes written to a snapshot file between two syncs of the file. Each such sync delays log syncs by a few milliseconds.
pub const SNAPSHOT_SYNC_BYTES: u64 = 1024 * 1024;
/// The same if the file is written directly.
pub const SNAPSHOT_DIRECT_SYNC_BYTES: u64 = 16 * 1024 * 1024;
/// The least size of a direct write to a snapshot file, in bytes. Each such write waits for the disk.
pub const SNAPSHOT_DIRECT_BYTES: usize = 384 * 1024;
/// Number of complete snapshots to keep while they fit (C-41). The older one and its log can replace the newest.
pub const SNAPSHOTS_KEPT: usize = 2;
/// Number of damaged snapshots that are kept for inspection. Older ones are deleted, because each may be as large as the state.
pub const SNAPSHOTS_DAMAGED_KEPT: usize = 2;
/// Revisions skipped between a backup and the first write of a cluster restored from it. This is more than the old cluster can have
/// assigned since the backup (115 days at 100,000 writes per second). Even after thousands of restores, revisions fit in a JSON number.
pub const RESTORE_REVISIONS_SKIPPED: u64 = 1_000_000_000_000;
/// Revisions skipped by the restore of a snapshot of etcd, unless the operator gives a number. Some clients of etcd
/// keep revisions in 32 bits, so this is less than 2^31.
pub const RESTORE_ETCD_REVISIONS_SKIPPED: u64 = 1_000_000_000;
/// Additional revisions that a restore skips for each millisecond of the backup's age. Two restores of the same backup therefore never
/// assign the same revision (C-42). A year adds 3 * 10^12.
pub const RESTORE_REVISIONS_PER_MS: u64 = 100;
