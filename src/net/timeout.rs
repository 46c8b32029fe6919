//! Timeouts of connections, as values that tests can shorten.

use std::sync::LazyLock;

use engine::time::Span;

/// The timeout of a limit in milliseconds. A build with debug assertions divides it by `TEST_TIMEOUT_DIVISOR`; a release build never does.
#[inline]
pub fn timeout(limit_ms: u64) -> Span {
    static DIVISOR: LazyLock<u64> = LazyLock::new(|| {
        std::env::var("TEST_TIMEOUT_DIVISOR").ok().and_then(|number| number.parse().ok()).unwrap_or(1).max(1)
    });
    Span::millis(if cfg!(debug_assertions) { limit_ms / *DIVISOR } else { limit_ms })
}
