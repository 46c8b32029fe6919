//! Limits of the logs about requests, and of the rate limits for clients (C-140 to C-143).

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
