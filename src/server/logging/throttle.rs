//! Rate limiting for recurring messages. The first occurrence is logged at once; later ones are logged with a count, at growing intervals.

use std::collections::BTreeMap;

use base::time::{Span, Time};
use log::{Level, log};

use crate::limits;

/// The rate limiter for one recurring event.
#[derive(Debug, Default)]
pub struct EventThrottle {
    /// Until this time, occurrences are counted but not logged.
    next: Time,
    pause: Span,
    unlogged: u64,
}

/// The rate limiters of one thread, keyed by message text.
#[derive(Debug, Default)]
pub struct LogThrottle {
    logged: BTreeMap<String, EventThrottle>,
}

impl EventThrottle {
    /// Records `times` more occurrences. If the event is due to be logged, returns the count since it was last logged.
    pub fn record(&mut self, now: Time, times: u64) -> Option<u64> {
        self.unlogged += times;
        if now < self.next {
            return None;
        }
        self.pause = if self.is_over(now) {
            Span::millis(limits::COMPLAINT_MS_MIN)
        } else {
            self.pause.times(2).min(Span::millis(limits::COMPLAINT_MS_MAX))
        };
        self.next = now + self.pause;
        Some(std::mem::take(&mut self.unlogged))
    }

    /// Returns true if the event has not occurred for a whole interval, which resets the backoff.
    fn is_over(&self, now: Time) -> bool {
        now >= self.next + self.pause
    }
}

impl LogThrottle {
    /// Logs a warning, or only counts it if the same text was logged recently.
    pub fn warn(&mut self, now: Time, text: String) {
        self.log_at(now, Level::Warn, text);
    }

    /// Logs `text` at `level`, or only counts it if the same text was logged recently.
    pub fn log_at(&mut self, now: Time, level: Level, text: String) {
        if self.logged.len() >= limits::COMPLAINTS_MAX && !self.logged.contains_key(&text) {
            self.logged.retain(|_, repeats| !repeats.is_over(now));
            if self.logged.len() >= limits::COMPLAINTS_MAX {
                self.logged.clear();
            }
        }
        match self.logged.entry(text.clone()).or_default().record(now, 1) {
            None => {}
            Some(1) => log!(level, "{text}"),
            Some(times) => log!(level, "{text} ({times} times since this was last logged)"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recurring_event_is_logged_at_once_then_rarely_with_its_count() {
        let mut repeats = EventThrottle::default();
        // Once a second, for a day.
        let logged: Vec<(u64, u64)> = (1..=86_400)
            .filter_map(|second| Some((second, repeats.record(Time(0) + Span::secs(second), 1)?)))
            .collect();
        assert_eq!(logged[..4], [(1, 1), (61, 60), (181, 120), (421, 240)]);
        assert!(logged.len() < 40, "{logged:?}");
        let later = Time(0) + Span::secs(2 * 86_400);
        assert!(repeats.record(later, 3).is_some(), "it was over");
        assert_eq!(repeats.record(later + Span::secs(60), 5), Some(5), "and is told as news is");
    }

    #[test]
    fn the_number_of_remembered_messages_is_bounded() {
        let mut throttle = LogThrottle::default();
        for number in 0..3 * limits::COMPLAINTS_MAX {
            throttle.warn(Time(0), format!("complaint {number}"));
            assert!(throttle.logged.len() <= limits::COMPLAINTS_MAX);
        }
    }
}
