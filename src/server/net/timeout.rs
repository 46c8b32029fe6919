//! Connection timeouts that tests can shorten.

use std::sync::LazyLock;

use base::time::Span;

/// Converts a limit in milliseconds to a timeout. Builds with debug assertions divide the limit by `TEST_TIMEOUT_DIVISOR`; other
/// builds never do.
#[inline]
pub fn timeout(limit_ms: u64) -> Span {
    static DIVISOR: LazyLock<u64> = LazyLock::new(|| {
        std::env::var("TEST_TIMEOUT_DIVISOR").ok().and_then(|number| number.parse().ok()).unwrap_or(1).max(1)
    });
    Span::millis(if cfg!(debug_assertions) { limit_ms / *DIVISOR } else { limit_ms })
}
