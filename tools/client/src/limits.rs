//! The bounds on the client's queues, buffers and tables.

/// The size limit for a frame in either direction. A server's largest frame holds one value, or one page with at least one item.
/// Longer requests are not sent, because no server, whatever its settings, accepts a request much larger than one key and one value.
pub(crate) const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The size of a file of certificates, a key or a password. A system's complete CA bundle is about a quarter of this.
pub(crate) const CREDENTIAL_BYTES_MAX: usize = 1024 * 1024;
/// The number of returned jobs that a queue handle remembers.
pub(crate) const RETURNED_JOBS_MAX: usize = 65_536;
/// The number of free jobs among which a worker chooses. Their keys fit into one page of a scan.
pub(crate) const SPREAD_JOBS_MAX: u32 = 512;
/// The number of sessions that one client has in the cluster, of which all but the newest only keep unknown outcomes.
/// A thousand clients at this bound fill the cluster's table.
pub(crate) const SESSIONS_MAX: usize = 16;

// The async client.

/// The number of writes in flight. It is twice a session's window, so that a freed place is taken at once.
pub(crate) const WRITES_MAX: usize = 512;
/// The number of reads in flight.
pub(crate) const READS_MAX: usize = 1024;
/// The number of renewals in flight, which is as many as share one log entry.
pub(crate) const RENEWALS_MAX: usize = protocol::command::LEASES_KEPT_MAX;
/// The size of the requests in flight, for each of these three kinds. A larger request is in flight alone.
pub(crate) const IN_FLIGHT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The unsent bytes at which a connection is given up. It leaves space for all requests in flight and their retries.
pub(crate) const UNSENT_BYTES_MAX: usize = 4 * FRAME_BYTES_MAX;
/// The number of watches that a node accepts on one connection.
pub(crate) const WATCHES_PER_CONNECTION_MAX: usize = 1024;
/// The size of a watch's two bounds. Each is at most one byte longer than the longest key.
pub(crate) const WATCH_BOUNDS_BYTES_MAX: usize = 2 * 4097;
/// The size of a watch's unread events at which it pauses. The last frame may exceed this.
pub(crate) const UNREAD_BYTES_MAX: usize = 1024 * 1024;
/// The size of the frames that are read from one connection before the others, and so the renewals, get their turn.
pub(crate) const READ_BYTES_PER_TURN_MAX: u64 = 256 * 1024;
/// The default size of a mirror.
pub(crate) const MIRROR_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The number of leases whose cluster a blocking client remembers.
pub(crate) const OPENED_LEASES_MAX: usize = 65_536;
