//! The limits of the replica, the node and the service, each with its unit and its reason.

use base::limits::{MEMBERS_MAX, SizeLimits};

// Keys and values.

/// Commands up to this size are small: they are copied into an arena (C-27), and are not worth decoding for their cost.
pub const COPIED_COMMAND_BYTES_MAX: usize = 4 * 1024;

// Users and logins.

/// How long a login waits for a majority to confirm that the user table is current, in milliseconds. After that, the local table is used.
pub const LOGIN_CONFIRMATION_MS: u64 = 300;
/// The same for a denial, in milliseconds. It is longer, because a distant follower must get its answer (C-394).
pub const DENIAL_CONFIRMATION_MS: u64 = 2_000;

// The store and its history.

/// Interval between idle reclamation polls, in milliseconds. At this rate, a million versions from a closed view are freed in a few
/// seconds, using a tenth of the thread's time.
pub const RECLAIM_IDLE_MS: u64 = 5;
/// While more old versions than this wait to be freed, `RECLAIM_IDLE_STEPS` are taken every millisecond, whether or not the store is idle.
pub const RECLAIM_BACKLOG_MAX: u64 = 128 * 1024;
/// `history-bytes-max`. The default is a quarter of `state-bytes-max`, or this default if that is less.
pub const HISTORY_BYTES: SizeLimits = SizeLimits { min: 64 << 10, default: 2 << 30, max: 1 << 50 };
/// An automatic compaction frees a sixteenth of the history's limit, but at most this much, so that each has little to free.
pub const HISTORY_TRIM_BYTES_MAX: u64 = 16 << 20;
/// The shortest time between two automatic compactions that one node proposes.
pub const HISTORY_TRIM_MS: u64 = 20;
/// The same for a node that is behind. The compaction that it asks for may be in the log already.
pub const HISTORY_TRIM_BEHIND_MS: u64 = 200;
/// Young changes are kept while the keys and the history together take at most this much more than the keys did at their peak (C-98).
pub const HISTORY_YOUNG_BYTES: u64 = 2 << 30;
/// The time after which a node that needs history asks for it again.
pub const HISTORY_WANTED_MS: u64 = 100;
/// `status` warns if the size limit leaves less history than this.
pub const HISTORY_SHORT_SECONDS: u64 = 600;

// Batches, sessions and leases.

/// Maximum number of lease pages that one io thread requests at once. Further requests are refused as overload.
pub const LEASE_PAGES_MAX: usize = 8;
/// How long a leader waits for more keys to expire before it removes expired keys, in milliseconds.
pub const KEYS_EXPIRED_WAIT_MS: u64 = 10;
/// The Raft log records the offset between log time and the wall clock. A drift of this many milliseconds causes a new record (C-72).
pub const CLOCK_OFFSET_ERROR_MS_MAX: u64 = 100;
/// Maximum number of keys that one expiry entry lists explicitly, which is done for expired keys that block a read (C-50). Even with the
/// longest keys, the list fits in any frame.
pub const OVERDUE_KEYS_PER_ENTRY: usize = 64;
/// Bounds on the interval between entries that only record the log time, in milliseconds. An idle leader appends them because its
/// successor resumes log time from the last entry (C-51). The interval is a tenth of the shortest TTL that this would extend.
pub const LOG_TIME_SILENCE_MS: std::ops::RangeInclusive<u64> = 1_000..=60_000;
/// How long a leader collects lease keep-alives that nobody awaits, in milliseconds (C-44). Short compared with the shortest TTL.
pub const LEASES_GATHERED_MS: u64 = 100;
/// A renewal that has waited this many milliseconds for its entry is answered without it, if that is safe (C-179). With
/// the shortest TTL, etcd's Go client can wait for 0.8 s.
pub const RENEWAL_LATE_MS: u64 = 400;
/// Maximum number of leases whose keep-alives are held back while the log accepts no entries. Their ids use half a
/// megabyte.
pub const LEASES_GATHERED_MAX: usize = 64 * 1024;
/// Maximum number of leases in the queries that wait for a read permit. They use 2 MB if each has its own query.
pub const LEASES_QUERIED_MAX: usize = 16 * 1024;

// Watches.

/// Maximum number of watches per connection.
pub const WATCHES_PER_CONNECTION_MAX: usize = 1024;
/// The number of times that one block of changes may hit ranges other than a key or a prefix, which takes about a millisecond. Beyond it, the
/// watches of such ranges search the rest of the block themselves, in their turns.
pub const INTERVAL_HITS_MAX: usize = 32 * 1024;
/// Bytes of changes at which an event frame is full. The frame still takes the rest of the current revision. The limit is small, so that
/// even with thousands of lagging watches, each watch gets a frame several times a second.
pub const WATCH_FRAME_BYTES: usize = 32 * 1024;
/// A revision is split over several frames only if a watch gets more than this many bytes of it, or if it has more than
/// `PAGE_VISITED_KEYS_MAX` changes.
pub const WATCH_REVISION_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The charge against `WATCH_BYTES_PER_TURN` for each change that a watch examines, in bytes.
pub const WATCH_VISIT_BYTES: usize = 4;
/// A watch that is more revisions behind than this no longer counts as keeping up.
pub const FAR_BEHIND_REVISIONS: u64 = 10_000;
/// Interval between progress notifications for a watch, in milliseconds.
pub const WATCH_PROGRESS_MS: u64 = 1_000;
/// How long a node keeps serving watches without contact to a majority, in milliseconds (C-45).
pub const WATCH_SILENCE_MS: u64 = 3_000;

// Digests.

/// Number of entries between two comparisons of the nodes' state digests (C-43). A comparison only adds a few bytes to messages. Each
/// node keeps enough digests to check a follower that is hundreds of thousands of entries behind.
pub const DIGEST_INTERVAL: u64 = 4096;

// Bounds and defaults of settings.

/// Highest node id: large enough for many node replacements, and small enough for bit sets.
pub const NODE_ID_MAX: u32 = 1023;
/// Reads and renewals may overdraw the credits by one for this many writes in flight (C-26).
pub const WRITES_PER_OVERDRAWN_CREDIT: i64 = 8;

// Members and formation.

/// Interval at which the cluster identity is resent to a connected member that is not known to have it, in milliseconds (C-17).
pub const IDENTITY_RESEND_MS: u64 = 250;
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
/// How long a refused node is listed as waiting for admission, in milliseconds. Such a node retries about once a second.
pub const WAITING_KEPT_MS: u64 = 10_000;
/// How long an empty node relies on an answer at an address in its settings, in milliseconds. Before it asks there
/// again, it waits for each silent IP address of the same name.
pub const ANSWER_KEPT_MS: u64 = 20 * PEER_GREETING_MS;

// Reads.

/// How long a view may go unread before it is closed, in milliseconds (C-21).
pub const VIEW_IDLE_MS: u64 = 30_000;
/// The views that one io thread lends to front ends at a time. With two, one long walk does not block all others.
pub const LENT_VIEWS_MAX: usize = 2;
/// A refused read permit is requested again after this many milliseconds, or as soon as there is a new leader.
pub const READ_RETRY_MS: u64 = 100;

// Connections between nodes. Sizes are in bytes per connection (C-27).

/// Maximum number of accepted peer connections that have not sent HELLO.
pub const PEER_UNAUTHENTICATED_MAX: usize = 32;
/// The time for each step of opening a peer connection, in milliseconds. The steps are the TCP handshake, the TLS
/// handshake and the greeting, and each takes a round trip.
pub const PEER_GREETING_MS: u64 = 3_000;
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
/// A cluster younger than this many milliseconds stops serving if it discovers an older cluster with the same addresses (C-40).
pub const NEW_CLUSTER_GRACE_MS: u64 = 60_000;
/// How long a member that reports its data as damaged must be absent from Raft before its data is replaced, in milliseconds. If the report
/// came from a clone of the member, the real member responds within this time and is not replaced.
pub const DAMAGED_SILENCE_MS: u64 = 3_000;
/// Delay before reconnecting after a refusal, in milliseconds. An operator has to act first.
pub const PEER_REFUSED_RETRY_MS: u64 = 1_000;

// Snapshots, backups and archives.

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
/// How long a partly downloaded snapshot stays readable after the client's connection closes, in milliseconds. The client can resume the
/// download even if newer snapshots have replaced the file.
pub const BACKUP_RESUME_MS: u64 = 60_000;
/// A snapshot transfer is abandoned after this many milliseconds without progress. The receiver may have to sync a slow disk.
pub const SNAPSHOT_IDLE_MS: u64 = 30_000;
/// The same limit for a sender that no longer leads. It may hang, and the new leader may need this node for a majority.
pub const SNAPSHOT_DEPOSED_IDLE_MS: u64 = 3_000;
/// Interval at which the progress of a snapshot transfer is reported to the leader, in milliseconds.
pub const SNAPSHOT_PROGRESS_MS: u64 = 1_000;
/// The bounds of a fixed rate limit for snapshots, in bytes per second. An adaptive limit starts at `default`, and never falls below it.
pub const SNAPSHOT_BYTES_PER_SECOND: SizeLimits = SizeLimits { min: 64 << 10, default: 16 << 20, max: 1 << 40 };
/// Interval at which a replaced state is checked for remaining readers, in milliseconds.
pub const RETIRED_POLL_MS: u64 = 20;
/// Delay before retrying a snapshot for which no view was available, in milliseconds.
pub const SNAPSHOT_VIEW_RETRY_MS: u64 = 100;
/// The longest time that a snapshot or a write waits for the history to yield to the disk, in milliseconds.
pub const HISTORY_YIELD_WAIT_MS: u64 = 500;
/// Maximum number of clients waiting for a snapshot. Further clients are refused, because each uses up one of the `CREDITS`.
pub const SNAPSHOT_ASKERS_MAX: usize = 64;
/// Delay before retrying a snapshot that could not be written, in milliseconds.
pub const SNAPSHOT_RETAKE_MS: u64 = 10_000;
/// The same delay if disk space has come back since. The log grows at full speed again, so it must be short (C-41c).
pub const SNAPSHOT_RETAKE_WITH_SPACE_MS: u64 = 1_000;
/// Maximum number of times that [`SNAPSHOT_RETAKE_MS`] doubles for automatic retries. The longest delay is eleven minutes.
pub const SNAPSHOT_RETAKE_DOUBLED_MAX: u32 = 6;

// The raft thread and the log.

/// The largest write that does not wait for its io thread's window, in bytes, with the stored values that it
/// copies.
pub const LIGHT_WRITE_BYTES_MAX: usize = 512;
/// Maximum number of view requests (read a page, close the view) in one batch from an io thread. They need this limit because they do not
/// count against `CREDITS`. Further requests wait in their sockets.
pub const IO_BATCH_UNCREDITED_MAX: usize = 4 * 1024;
/// How long a reply with timings is delayed to include members that have not acknowledged the entry yet, in milliseconds. This covers
/// several syncs on a typical disk.
pub const RECEIPT_HELD_MS: u64 = 50;
/// Applying entries pauses to publish them once they have created this many bytes of versions and results, which takes a few milliseconds.
/// This bounds memory use: nothing is freed before publication, and even a tiny entry may copy the largest value.
pub const APPLIED_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// Interval between checks of the disk's free space, in milliseconds.
pub const SPACE_POLL_MS: u64 = 500;
/// The same while the log grows by whole segments, or a snapshot is being written.
pub const SPACE_BUSY_POLL_MS: u64 = 100;
/// A snapshot that lacks space waits this many milliseconds for the deletion of a log that has yielded.
pub const LOG_DELETION_WAIT_MS: u64 = 2_000;
/// Idle time after which the log writes an empty Batch record, in milliseconds. The record proves that the last write was synced (C-3).
pub const WAL_QUIET_MS: u64 = 10;
/// Idle time after which the log's end is marked, and the time between the marks of a busy log, in milliseconds (C-200).
pub const WAL_REST_MS: u64 = 5_000;
/// The time between the unsynced updates of the commit index in the end mark, in milliseconds (C-284).
pub const WAL_COMMIT_MARK_MS: u64 = 100;
/// Longest time that new writes wait for the previous group of writes to commit, in microseconds. The same limit applies to the wait for
/// more writes after that commit.
pub const PROPOSALS_WAIT_US: u64 = 2_000;
/// Waiting writes are proposed as soon as there are this many. A larger group gains little.
pub const PROPOSALS_WAITING_MAX: usize = 512;
/// Waiting writes are proposed as soon as their commands have this many bytes. See [`PROPOSALS_WAITING_MAX`].
pub const PROPOSALS_WAITING_BYTES_MAX: usize = 256 * 1024;

// The admin port and readiness.

/// A node is ready if it is at most this many entries behind the leader's commit index. Under load, that is a fraction of a second.
pub const READY_BEHIND_ENTRIES_MAX: u64 = 10_000;
/// A leader calls a member that has begun to listen within this many milliseconds, which allows for several attempts.
pub const LEADER_CALLS_WITHIN_MS: u64 = 10 * PEER_RETRY_MS_MAX;
/// How long a node that a leader has called expects its admission, beyond `replace-lost-disk`, in milliseconds.
pub const ADMISSION_MS: u64 = 60_000;

// Timers of the raft thread.

/// A sync of the log is overdue after this many milliseconds (C-175). etcd warns of a sync after the same time.
pub const SYNC_OVERDUE_MS: u64 = 1_000;
/// A sync hangs after this many milliseconds. A write that needs it has then outlasted the timeout of `etcdctl`.
pub const SYNC_HUNG_MS: u64 = 5_000;
/// A sync, or the pause of a follower, is slow from this many milliseconds on. That is well above the syncs of a
/// rotating disk, and above one retransmission by TCP.
pub const SLOW_MS: u64 = 250;
/// An idle node whose last sync was slow probes its disk after this many milliseconds, to see it recover (C-175).
pub const SLOW_DISK_PROBE_MS: u64 = 5_000;
/// The same for a sound disk, while the health of any member is polled.
pub const POLLED_DISK_PROBE_MS: u64 = 60_000;
/// How long a check of the disks waits for a member, in milliseconds. This covers an overdue sync and a round trip.
pub const DISK_CHECK_MS: u64 = SYNC_OVERDUE_MS + 500;

// Connections and requests of clients.

/// Longest deadline of a request, and the default for a request without one, in milliseconds.
pub const REQUEST_DEADLINE_MS_MAX: u64 = 60_000;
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

// Snapshot files and restores.

/// Number of complete snapshots to keep while they fit (C-41b). The older one and its log can replace the newest.
pub const SNAPSHOTS_KEPT: usize = 2;

// Diagnostics (C-93).

/// The number of leases that a connection remembers, so that a lease can be traced to its client.
pub const LEASES_PER_CONNECTION_MAX: usize = 16;

// Logs about requests, and rate limits (C-140 to C-143).

/// The default of the setting `slow-request`.
pub const SLOW_REQUEST_MS: u64 = 100;
/// A request is reported before its end only from this age on, so that most slow requests get a single line.
pub const PENDING_REPORT_MS: u64 = 1_000;
/// The number of slow requests that a node keeps for reports.
pub const SLOW_REQUESTS_KEPT: usize = 100;
/// The slow requests of one connection that are recorded at once, and the interval after that. One deep pipeline must
/// not displace the requests of all other clients.
pub const SLOW_BURST_PER_CONNECTION: u64 = 5;
pub const SLOW_INTERVAL_PER_CONNECTION_MS: u64 = 1_000;
/// The lines about slow requests that a node logs at once, and the interval after that.
pub const SLOW_LINES_BURST: u64 = 30;
pub const SLOW_LINES_INTERVAL_MS: u64 = 1_000;
/// The audit lines about one user's requests without effect that a node logs at once, and the interval after that.
pub const AUDIT_LINES_BURST: u64 = 20;
pub const AUDIT_LINES_INTERVAL_MS: u64 = 10_000;
/// Longer keys are logged by their start.
pub const LOGGED_KEY_BYTES_MAX: usize = 256;
/// The number of changes between waits that a replica remembers. A write under load sees about three.
pub const WAITS_KEPT: usize = 256;

// Forwarded writes.

/// How long a write may run past its deadline while there is a leader, in milliseconds. Without this extra time, a stalling disk would
/// leave the outcome of the write unknown.
pub const WRITE_MS: u64 = 10_000;
/// Bytes of forwarded writes that one node may have in flight. This is well below the queue limit of a peer connection.
pub const FORWARDED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Bytes of forwarded results that a peer connection may queue beyond its normal limit. A small write may return the largest value.
pub const FORWARD_RESULT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Bytes charged for a forwarded write in addition to its command, to cover its frame and its queue slots.
pub const FORWARD_OVERHEAD_BYTES: usize = 256;
/// How long a node still waits for results from a former leader once the new leader is known, in milliseconds. This covers a round trip on
/// a high-latency link.
pub const FORWARD_RESULT_GRACE_MS: u64 = 250;
/// Delay before forwarding again after a node replied that it is not the leader, in milliseconds, unless another leader is known sooner.
pub const FORWARD_RETRY_MS: u64 = 20;

/// How long the other voter of a pair may be disconnected before this one claims. A broken connection is back sooner.
pub const PARTNER_DISCONNECTED_MS: u64 = 250;
/// How long a member that stops leaves to the other's claim, before it offers to be demoted without the witness (C-390).
pub const STOP_CLAIM_MS: u64 = 500;
/// The time after the beginning of the stop at which that offer ends. A hand-over comes first, and may be slow.
pub const STOP_OFFER_MS: u64 = 2_500;
/// The time at which the member exits, unless a disarming has arrived. The rest is for one that is on its way.
pub const STOP_WAIT_MS: u64 = 3_000;
/// How long the other voter of a pair may be stalled before this one claims. A single sync hangs after just that time.
pub const PARTNER_STALLED_MS: u64 = SYNC_HUNG_MS - SYNC_OVERDUE_MS;
/// How long a demoted member must not have been stalled before its promotion. An idle disk is probed meanwhile.
pub const PARTNER_RECOVERED_MS: u64 = 2 * SLOW_DISK_PROBE_MS;
/// How long a request to the witness may take before it is repeated.
pub const WITNESS_TIMEOUT_MS: u64 = 2_000;
/// The first pause after a request to the witness has failed. It doubles with each further failure.
pub const WITNESS_RETRY_MS_MIN: u64 = 50;
/// The longest of those pauses.
pub const WITNESS_RETRY_MS_MAX: u64 = 2_000;
/// How often each member of a pair checks that the ticket can still be won.
pub const WITNESS_INSPECTION_MS: u64 = 10_000;
/// The same without a leader, while the ticket has a holder whose time alone the witness does not show yet.
pub const WITNESS_DECIDED_INSPECTION_MS: u64 = 1_000;
/// How long an election waits for such a check, after a start or a lost claim.
pub const WITNESS_ELECTION_WAIT_MS: u64 = 2_000;
/// How long a leader tries to change the witness. A change must not take effect long after its command has failed.
pub const WITNESS_CHANGE_MS: u64 = 8_000;
/// The election timeouts for which a pair stays disarmed, so that a refused change of its voters can be repeated.
pub const DISARMED_FOR_CHANGE_TIMEOUTS: u64 = 4;
/// A member of a pair that is demoted within this time of its last promotion is put on probation.
pub const DEMOTED_AGAIN_MS: u64 = 600_000;
/// The longest probation, in election timeouts.
pub const PROBATION_TIMEOUTS_MAX: u64 = 64;
