//! A clock that keeps running during system suspend. A lease holder needs such a clock, because its lease can expire while its machine sleeps.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

#[cfg(any(target_os = "linux", target_os = "android"))]
const CLOCK: ClockId = ClockId::Boottime;
/// On Apple systems, this clock includes time spent in suspend.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const CLOCK: ClockId = ClockId::Monotonic;

/// Returns the time since boot.
pub(crate) fn uptime() -> Duration {
    Duration::try_from(clock_gettime(CLOCK)).unwrap_or_default()
}
