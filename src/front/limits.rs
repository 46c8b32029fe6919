//! The limits of client connections in all protocols, each with its unit and its reason.

// Users and logins.

/// Longest request on a connection that has not completed a required login, in bytes.
pub const UNAUTHENTICATED_REQUEST_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of unauthenticated connections per io thread. The sweep closes those beyond it (C-250).
pub const UNAUTHENTICATED_CONNECTIONS_MAX: usize = 1000;

// Watches.

/// Watches that receive the same changes share one encoded frame if the changes have at least this many bytes. Each watch's checksum is
/// then derived from that of the shared frame. For smaller frames, computing the checksum from scratch is just as fast.
pub const WATCH_REPEATED_BYTES_MIN: usize = 1024;
/// Bytes of events that an io thread sends before it handles requests again, which takes about a tenth of a millisecond. Replies that
/// were postponed because of unread output have a separate budget of the same size.
pub const WATCH_BYTES_PER_TURN: usize = 256 * 1024;
/// Minimum charge of one socket write against [`WATCH_BYTES_PER_TURN`], in bytes, because even a short system call has a fixed cost.
pub const WATCH_WRITE_BYTES_MIN: usize = 2 * 1024;
/// For each byte of changes that an io thread receives in an iteration, it may send this many additional bytes of events. A few watches on
/// all keys can therefore keep up with any write rate.
pub const WATCH_COPIES_PER_TURN: usize = 8;
/// Up to this many etcd watches get their events together with the replies of an iteration, instead of after them.
pub const WATCHES_WITH_REPLIES_MAX: usize = 8;

// Bounds and defaults of settings.

/// The least share of the free credits that a paused connection gets in its turn. Fewer would make tiny batches.
pub const CREDITS_SHARE_MIN: u32 = 8;

// Connections and requests of clients.

/// How long a finished connection waits for its client to read, in milliseconds. One that sends nothing for as long is
/// idle.
pub const CLIENT_SILENCE_MS: u64 = 30_000;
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
/// Interval at which an event loop with paused connections checks for freed resources, in milliseconds. Freeing them sends no wake-up.
pub const PAUSED_POLL_MS: u64 = 5;
/// How long the rest of a refused request is discarded, in milliseconds (C-251).
pub const DISCARD_MS: u64 = 5_000;
/// Interval between checks of the connections for timeouts, in milliseconds.
pub const SWEEP_MS: u64 = 1_000;

/// The most bytes of a refused request that are discarded at a port whose requests may have `request_bytes_max`
/// (C-251). That is several times as much, because a request is often refused for its size, and JSON inflates it.
pub const fn discarded_bytes_max(request_bytes_max: usize) -> usize {
    let usual = base::limits::STORED_VALUE_BYTES_MAX;
    8 * if request_bytes_max > usual { request_bytes_max } else { usual }
}

// Diagnostics (C-93).

/// How long an io thread samples requests after its samples were last taken.
pub const SAMPLING_MS: u64 = 5_000;
/// The most requests that an io thread samples in one period.
pub const SAMPLES_MAX: usize = 2_048;
/// Longer keys are sampled by their start.
pub const SAMPLED_KEY_BYTES_MAX: usize = 256;

// Logs about requests, and rate limits (C-140 to C-143).

/// A limited client that has been idle may use this much of its rates at once.
pub const RATE_BURST_MS: u64 = 1_000;
/// The most limits that a node has.
pub const RATE_LIMITS_MAX: usize = 1_000;
/// The bytes that are read ahead from a limited connection. They are held outside the pool while it waits.
pub const LIMITED_READ_BYTES: usize = 4 * 1024;
/// How long a connection waits for its limit after its client has hung up.
pub const LIMITED_AFTER_END_MS: u64 = 1_000;
/// How long `status` warns of a rate limit after it has last delayed a request, in milliseconds.
pub const RATE_DELAY_REPORTED_MS: u64 = 60_000;

// TLS.

/// Bytes that the other side may send before it is authenticated. A chain of eight RSA-4096 certificates fits.
pub const HANDSHAKE_BYTES_MAX: usize = 16 * 1024;
/// The memory of a handshake: its bytes in both directions, and its socket.
pub const HANDSHAKE_MEMORY_BYTES: usize = 2 * HANDSHAKE_BYTES_MAX;
/// Number of handshakes allowed beyond the limit on client connections. After the handshake, each surplus connection is closed and
/// counted, as it would be without TLS.
pub const SURPLUS_HANDSHAKES_MAX: usize = 4;
