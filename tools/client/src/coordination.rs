//! The rules of leases, locks and queues. The async types add the waiting, and the blocking types wrap those.

pub(crate) mod claims;
pub(crate) mod contenders;
pub(crate) mod keys;
pub(crate) mod returned;
pub(crate) mod safe_time;
pub(crate) mod spread;
pub(crate) mod times_left;

use std::time::Duration;

/// The interval at which a blocked call checks whether it should keep waiting, and the pause before it tries again.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest pause between two attempts to clean up during an outage. Other clients may wait this long after it.
pub(crate) const OUTAGE_PAUSE_MAX: Duration = Duration::from_secs(1);
