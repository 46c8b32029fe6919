//! Finds the longest time in which a load had no success.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The interval between checks of the count of acknowledged requests.
pub const POLL_INTERVAL: Duration = Duration::from_micros(100);

/// Samples `count` until `end` and returns the longest interval in which it did not change.
pub fn longest_pause(count: &AtomicU64, end: Instant) -> Duration {
    let sample = || {
        std::thread::sleep(POLL_INTERVAL);
        (count.load(Ordering::Relaxed), Instant::now())
    };
    // Include the first sample after the end, because a pause may extend past it.
    let first = (count.load(Ordering::Relaxed), Instant::now());
    longest_between(first, std::iter::successors(Some(sample()), |(_, now)| (*now < end).then(sample)))
}

/// Returns the longest interval in which the count did not change, given (count, time) samples.
fn longest_between(first: (u64, Instant), samples: impl Iterator<Item = (u64, Instant)>) -> Duration {
    let ((mut last, mut since), mut longest) = (first, Duration::ZERO);
    for (next, now) in samples {
        longest = longest.max(now - since);
        if next != last {
            (last, since) = (next, now);
        }
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_pause_is_one_between_two_counts() {
        let begin = Instant::now();
        let at = |(count, ms)| (count, begin + Duration::from_millis(ms));
        let samples = [(0, 4), (1, 5), (1, 40), (2, 65), (3, 70), (3, 90)].map(at);
        assert_eq!(longest_between(at((0, 0)), samples.into_iter()), Duration::from_millis(60));
        assert_eq!(
            longest_between(at((0, 0)), samples[..1].iter().copied()),
            Duration::from_millis(4),
            "it still stands"
        );
    }
}
