//! The limits of the settings, each with its unit and its reason.

use base::limits::{KEY_BYTES_MAX, LARGE_VALUE_BYTES_MAX, SizeLimits, VALUE_BYTES_MAX};
use front::etcd::limits::WRITE_BYTES_MAX;

/// The default of `history-min-age`, in milliseconds.
pub const HISTORY_MIN_AGE_MS: u64 = 3_600_000;
/// Node i of a local cluster listens for clients on port `BASE_PORT + 10 * i`, and for peers on the port after that.
pub const BASE_PORT: u16 = 7400;
/// Longest configurable election timeout, in milliseconds. More than ten minutes is assumed to be a mistake.
pub const ELECTION_TIMEOUT_MS_MAX: u64 = 600_000;
/// The setting for the longest key, which can only lower [`KEY_BYTES_MAX`].
pub const KEY_BYTES: SizeLimits = SizeLimits { min: 1, default: KEY_BYTES_MAX as u64, max: KEY_BYTES_MAX as u64 };
/// The setting for the longest value, which can only lower [`VALUE_BYTES_MAX`].
pub const VALUE_BYTES: SizeLimits = SizeLimits { min: 1, default: VALUE_BYTES_MAX as u64, max: VALUE_BYTES_MAX as u64 };
/// The setting for the largest etcd request that writes.
pub const ETCD_REQUEST_BYTES: SizeLimits =
    SizeLimits { min: 1, default: WRITE_BYTES_MAX as u64, max: LARGE_VALUE_BYTES_MAX as u64 };
/// Lowest configurable number of credits (requests in progress per io thread). Fewer would stall a pipeline and save nothing.
pub const CREDITS_MIN: u32 = 16;
/// Highest configurable number of credits. Each request in progress may hold a command in memory.
pub const CREDITS_MAX: u32 = 1024 * 1024;
/// Maximum number of sinks of the server log.
pub const LOG_SINKS_MAX: usize = 8;
/// Highest configurable number of rotated files to keep. They are listed at each rotation.
pub const LOG_FILES_KEPT_MAX: usize = 1_000;
/// Size at which a log file is rotated. The default applies to a file sink that specifies no size.
pub const LOG_ROTATE_BYTES: SizeLimits = SizeLimits { min: 4 << 10, default: 64 << 20, max: 1 << 40 };
/// How long a member's data directory must be missing before a new data directory may replace it, in milliseconds. This is longer than a
/// reboot of the machine takes.
pub const REPLACE_LOST_DISK_MS: u64 = 300_000;
/// Lowest configurable value for [`REPLACE_LOST_DISK_MS`].
pub const REPLACE_LOST_DISK_MS_MIN: u64 = 1_000;
/// Highest configurable value for [`REPLACE_LOST_DISK_MS`], apart from `never`.
pub const REPLACE_LOST_DISK_MS_MAX: u64 = 30 * 24 * 3_600_000;
/// Lowest configurable value for `witness-claim-after`, in milliseconds.
pub const WITNESS_CLAIM_AFTER_MS_MIN: u64 = 1_000;
/// Highest configurable value for `witness-claim-after`, apart from `never`.
pub const WITNESS_CLAIM_AFTER_MS_MAX: u64 = 30 * 24 * 3_600_000;
/// Interval at which a node retries resolving its own host name, in milliseconds.
pub const NAMES_RETRY_MS: u64 = 500;
