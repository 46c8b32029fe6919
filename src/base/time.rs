//! `Time` and `Span`, the only time types in the pure layers. Those layers receive the time as an argument and never read a clock.

use std::ops::{Add, AddAssign, Sub};

/// An instant on a monotonic clock that includes suspend (`CLOCK_BOOTTIME`), in nanoseconds. Only differences are meaningful.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

/// A length of time in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Span(pub u64);

impl Time {
    /// Later than any moment that occurs: "no deadline".
    pub const NEVER: Time = Time(u64::MAX);

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Time) -> Span {
        Span(self.0.saturating_sub(earlier.0))
    }
}

impl Span {
    pub const ZERO: Span = Span(0);

    pub const fn secs(n: u64) -> Span {
        Span(n * 1_000_000_000)
    }

    pub const fn millis(n: u64) -> Span {
        Span(n * 1_000_000)
    }

    pub const fn micros(n: u64) -> Span {
        Span(n * 1_000)
    }

    pub const fn as_millis(self) -> u64 {
        self.0 / 1_000_000
    }

    /// The bytes that this rate moves in the span's whole milliseconds.
    pub fn bytes_at(self, bytes_per_second: u64) -> usize {
        usize::try_from(bytes_per_second.saturating_mul(self.as_millis()) / 1_000).unwrap_or(usize::MAX)
    }

    pub const fn as_micros(self) -> u64 {
        self.0 / 1_000
    }

    /// Multiplies the span by `n`, saturating on overflow.
    pub const fn times(self, n: u64) -> Span {
        Span(self.0.saturating_mul(n))
    }

    /// Halves the span, rounding down.
    pub const fn half(self) -> Span {
        Span(self.0 / 2)
    }
}

impl From<Span> for std::time::Duration {
    fn from(span: Span) -> Self {
        std::time::Duration::from_nanos(span.0)
    }
}

impl From<std::time::Duration> for Span {
    fn from(duration: std::time::Duration) -> Self {
        Span(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
    }
}

impl Add<Span> for Time {
    type Output = Time;
    fn add(self, span: Span) -> Time {
        Time(self.0.saturating_add(span.0))
    }
}

impl AddAssign<Span> for Time {
    fn add_assign(&mut self, span: Span) {
        *self = *self + span;
    }
}

impl Sub<Time> for Time {
    type Output = Span;
    fn sub(self, earlier: Time) -> Span {
        self.since(earlier)
    }
}

impl Add for Span {
    type Output = Span;
    fn add(self, other: Span) -> Span {
        Span(self.0.saturating_add(other.0))
    }
}
