//! The limits of the server's threads, sockets and log, each with its unit and its reason.

pub mod diagnostics;
pub mod tls;

use base::limits::PEER_FRAME_BYTES_MAX;
use engine::limits::{BACKUPS_SERVED_MAX, PROPOSALS_WAITING_BYTES_MAX};
use raft::limits::PEER_INFLIGHT_BYTES_MAX;

// Users and logins.

/// Maximum number of logins queued for password hashing.
pub const LOGINS_WAITING_MAX: usize = 1000;
/// How long a login may stay queued for password hashing, in milliseconds. After that, the client is asked to retry.
pub const LOGIN_WAIT_MS: u64 = 3_000;
/// How long the password cache is bypassed after a wrong password, in milliseconds. Applies only to that user's logins from that host.
pub const LOGIN_SUSPECT_MS: u64 = 1_000;
/// How long a connection may stay open without completing a required login, in milliseconds.
pub const UNAUTHENTICATED_TIMEOUT_MS: u64 = 5_000;

// Watches.

/// Maximum ratio of yielded time to running time for an io thread with a backlog of watch events.
pub const WATCH_YIELDED_PER_KEPT: u64 = 4;

// The server log.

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
/// Default number of rotated files to keep.
pub const LOG_FILES_KEPT: usize = 8;
/// Highest number in the name of a rotated file. It is below any date (20261123), so that dated files from other tools are not mistaken for ours.
pub const LOG_FILE_NUMBER_MAX: u64 = 9_999_999;
/// Maximum number of directives in a log filter, including a filter sent by a client.
pub const LOG_DIRECTIVES_MAX: usize = 64;
/// Longest log filter, in bytes.
pub const LOG_FILTER_BYTES_MAX: usize = 1024;
/// Longest log pattern, in bytes.
pub const LOG_PATTERN_BYTES_MAX: usize = 1024;
/// Maximum width of a field in a log pattern.
pub const LOG_FIELD_WIDTH_MAX: usize = 128;

// Connections between nodes. Sizes are in bytes per connection (C-27).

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
/// Peer connections accepted per iteration of the event loop. Accepting them takes a few hundred microseconds, so a flood of connections
/// cannot delay a heartbeat.
pub const PEER_ACCEPTS_PER_TURN: usize = 16;
/// Longest request for a page at the peer port, in bytes, with its body (C-253).
pub const PEER_PAGE_REQUEST_BYTES_MAX: usize = 8 * 1024;
/// Delay before a failed `accept` is retried, in milliseconds. File descriptors may have been freed, and no event reports that.
pub const ACCEPT_RETRY_MS: u64 = 250;
/// How long a name server is waited for before a peer's next address is tried, in milliseconds.
pub const PEER_LOOKUP_MS: u64 = 1_000;
/// How long an answer that came later than that is kept for the next attempt, in milliseconds.
pub const PEER_LATE_ANSWER_MS: u64 = 30_000;
/// How often a node checks that its machine still has the addresses that it listens on, in milliseconds. While
/// something is wrong with them, it resolves its own names as often.
pub const ADDRESS_CHECK_MS: u64 = 1_000;
/// How often a node resolves its own names otherwise, in milliseconds.
pub const OWN_LOOKUP_MS: u64 = 5_000;
/// A peer connection is closed if the peer's kernel acknowledges nothing for this many milliseconds (`TCP_USER_TIMEOUT`).
pub const PEER_SILENCE_MS: u64 = 5_000;
/// The least time by which a retransmission to a peer comes later than the round trip, in microseconds. The kernel's
/// default is 200 ms. A peer without this option delays its acknowledgements by 40 ms, which must not look like a loss.
pub const PEER_RETRANSMISSION_US_MIN: i32 = 50_000;
/// Idle time before a peer connection is probed, in seconds (`TCP_KEEPIDLE`). A connection between two followers is idle until the next
/// election, and a firewall drops an idle connection after a few minutes, or after one minute if the firewall is strict.
pub const PEER_KEEPALIVE_S: u64 = 15;
/// Interval between unanswered keep-alive probes to a peer, in seconds (`TCP_KEEPINTVL`).
pub const PEER_KEEPALIVE_INTERVAL_S: u64 = 5;
/// Unanswered keep-alive probes after which a peer connection is closed (`TCP_KEEPCNT`). On Linux, `TCP_USER_TIMEOUT` takes precedence: a
/// Raft connection closes after the first unanswered probe and is dialled again at once.
pub const PEER_KEEPALIVE_PROBES: u32 = 3;
/// Time between two checks that the data directory and its log are still in place, in milliseconds (C-76).
pub const DIRECTORY_CHECK_MS: u64 = 1_000;

// Warnings that repeat.

/// Initial interval at which a recurring warning is logged again, in milliseconds. The interval doubles each time.
pub const COMPLAINT_MS_MIN: u64 = 60_000;
/// Longest interval at which a recurring warning is logged again, in milliseconds.
pub const COMPLAINT_MS_MAX: u64 = 3_600_000;
/// Maximum number of distinct warnings that a thread remembers.
pub const COMPLAINTS_MAX: usize = 256;

// The witness of a pair.

/// How often a member checks that it could use the witness, and how often while that fails or a member is alone.
pub const WITNESS_CHECK_MS: u64 = 60_000;
pub const WITNESS_RECHECK_MS: u64 = 10_000;
/// How often that check writes to a bucket that keeps each write as a version.
pub const WITNESS_VERSION_MS: u64 = 3_600_000;
/// How long a failed request to the witness counts. The replica has repeated one that it still needs by then.
pub const WITNESS_FAILURE_MS: u64 = 5_000;
/// The shortest pause between two checks, for which a request of the replica may ask.
pub const WITNESS_CHECK_GAP_MS: u64 = 250;
/// The races between two conditional writes that a store must pass, counted over all voters.
pub const WITNESS_RACES: u32 = 200;
/// How long a `witness set` that has stopped polling keeps another from testing a store.
pub const WITNESS_TURN_MS: u64 = 2_000;
/// How often a leader looks whether it must set the witness of its setting, and how far the trials are.
pub const WITNESS_SETTER_MS: u64 = 1_000;
/// The pause after the first failure of that. It doubles with each further one. The maximum holds only
/// after an attempt without races.
pub const WITNESS_RETRY_MS_MIN: u64 = 2_000;
pub const WITNESS_RETRY_MS_MAX: u64 = 600_000;
/// How long a voter that has ended its races looks for the other voters' objects.
pub const WITNESS_MEETING_MS: u64 = 5_000;

// Snapshots, backups and archives.

/// Maximum number of backup connections that an io thread queues for the bulk worker. Further backup connections are closed.
pub const BACKUPS_WAITING_MAX: usize = 2 * BACKUPS_SERVED_MAX;
/// A snapshot is due once replaying the log would take this percentage of the time needed to load the state. A start then spends about equal
/// times on both.
pub const SNAPSHOT_STATE_PERCENT: u64 = 100;

// The raft thread and the log.

/// Rounds of processing the replica's effects before sockets are polled again, so that applying a long log does not stop heartbeats.
pub const EFFECT_ROUNDS_MAX: usize = 8;
/// Interval at which the log checks for free space after running out of it, in milliseconds.
pub const NO_SPACE_RETRY_MS: u64 = 100;
/// A batch of writes smaller than this many bytes does not wake the raft thread while that thread is delaying proposals anyway.
pub const PROPOSALS_DEFERRED_BYTES_MAX: usize = PROPOSALS_WAITING_BYTES_MAX / 4;

// The admin port and readiness.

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

// Timers of the raft thread.

/// Longest sleep of the raft thread, in milliseconds.
pub const RAFT_SLEEP_MS_MAX: u64 = 10_000;
/// The raft thread counts as hung after this many milliseconds without an iteration of its event loop (`/livez`).
pub const RAFT_SILENT_MS: u64 = 3 * RAFT_SLEEP_MS_MAX;

// Connections and requests of clients.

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
/// Clients that may be open beyond their limit, while each is on its way to the thread at which it displaces another
/// (C-250). They use some of [`OPEN_FILES_KEPT`].
pub const DISPLACING_CLIENTS_MAX: usize = 8;
/// Closed connections whose input an io thread still discards (C-251). A further one ends the oldest.
pub const DISCARDED_CONNECTIONS_MAX: usize = 256;
/// The size of one read of such input, in bytes.
pub const DISCARD_READ_BYTES: usize = 16 * 1024;
/// Such reads from one connection before the other connections are served.
pub const DISCARD_READS_PER_TURN: usize = 16;
/// How long a stopping leader waits for another node to take over, in milliseconds. A handover usually takes a few round trips.
pub const HANDOVER_MS_MAX: u64 = 2_000;
/// The same for a member of a pair, which also waits to be demoted (C-390). Its last second is for a slow sync.
pub const PAIR_HANDOVER_MS_MAX: u64 = engine::limits::STOP_WAIT_MS + 1_000;
const _: () = assert!(PAIR_HANDOVER_MS_MAX + STOP_TIMEOUT_MS + LAST_COPY_MS_MAX < STOP_MS_MAX);
/// How long a stopping sole member waits for its safety copy, in milliseconds (C-201).
pub const LAST_COPY_MS_MAX: u64 = 2_000;
/// The process exits this many milliseconds after SIGTERM, whatever it waits for. Docker kills it after 10 s.
pub const STOP_MS_MAX: u64 = 7_000;
/// Timeout for a client to send HELLO or to complete a frame that it has started, in milliseconds. The connection is then closed.
pub const CLIENT_TIMEOUT_MS: u64 = 30_000;
/// Idle time before a client connection is probed, in seconds (`TCP_KEEPIDLE`). Otherwise a client that vanishes without closing (power
/// loss, a firewall dropping the connection) would occupy a connection slot forever.
pub const CLIENT_KEEPALIVE_S: u64 = 60;
/// Interval between unanswered keep-alive probes to a client, in seconds (`TCP_KEEPINTVL`).
pub const CLIENT_KEEPALIVE_INTERVAL_S: u64 = 10;
/// Unanswered keep-alive probes after which a client connection is closed (`TCP_KEEPCNT`).
pub const CLIENT_KEEPALIVE_PROBES: u32 = 3;
/// Each buffer of a client's socket has at most one of this many parts of the clients' account.
pub const SOCKET_BUFFER_PARTS: u64 = 512;
/// The least bound of such a buffer, which is two segments of a loopback device, and the most that is set.
pub const SOCKET_BUFFER_BYTES: std::ops::Range<u64> = 128 * 1024..1024 * 1024;
/// How long a stopping server waits for pending replies to its clients, in milliseconds.
pub const STOP_TIMEOUT_MS: u64 = 500;
