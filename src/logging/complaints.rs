//! Rate limiting for recurring messages. The first occurrence is logged at once; later ones are logged with a count, at growing intervals.

use std::collections::BTreeMap;

use engine::limits;
use engine::time::{Span, Time};
use log::{log, Level};

/// The rate limiter for one recurring event.
#[derive(Debug, Default)]
pub struct Repeats {
    /// Until this time, occurrences are counted but not logged.
    next: Time,
    pause: Span,
    untold: u64,
}

/// The rate limiters of one thread, keyed by message text.
#[derive(Debug, Default)]
pub struct Complaints {
    told: BTreeMap<String, Repeats>,
}

impl Repeats {
    /// Records `times` more occurrences. If the event is due to be logged, returns the count since it was last logged.
    pub fn met(&mut self, now: Time, times: u64) -> Option<u64> {
        self.untold += times;
        if now < self.next {
            return None;
        }
        self.pause = if self.is_over(now) {
            Span::millis(limits::COMPLAINT_MS_MIN)
        } else {
            self.pause.times(2).min(Span::millis(limits::COMPLAINT_MS_MAX))
        };
        self.next = now + self.pause;
        Some(std::mem::take(&mut self.untold))
    }

    /// Returns true if the event has not occurred for a whole interval, which resets the backoff.
    fn is_over(&self, now: Time) -> bool {
        now >= self.next + self.pause
    }
}

impl Complaints {
    /// Logs a warning, or only counts it if the same text was logged recently.
    pub fn say(&mut self, now: Time, text: String) {
        self.tell(now, Level::Warn, text);
    }

    /// Logs `text` at `level`, or only counts it if the same text was logged recently.
    pub fn tell(&mut self, now: Time, level: Level, text: String) {
        if self.told.len() >= limits::COMPLAINTS_MAX && !self.told.contains_key(&text) {
            self.told.retain(|_, repeats| !repeats.is_over(now));
            if self.told.len() >= limits::COMPLAINTS_MAX {
                self.told.clear();
            }
        }
        match self.told.entry(text.clone()).or_default().met(now, 1) {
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
    fn what_lasts_is_told_at_once_then_rarely_with_its_count() {
        let mut repeats = Repeats::default();
        // Once a second, for a day.
        let told: Vec<(u64, u64)> =
            (1..=86_400).filter_map(|second| Some((second, repeats.met(Time(0) + Span::secs(second), 1)?))).collect();
        assert_eq!(told[..4], [(1, 1), (61, 60), (181, 120), (421, 240)]);
        assert!(told.len() < 40, "{told:?}");
        let later = Time(0) + Span::secs(2 * 86_400);
        assert!(repeats.met(later, 3).is_some(), "it was over");
        assert_eq!(repeats.met(later + Span::secs(60), 5), Some(5), "and is told as news is");
    }

    #[test]
    fn so_many_different_complaints_are_remembered() {
        let mut complaints = Complaints::default();
        for number in 0..3 * limits::COMPLAINTS_MAX {
            complaints.say(Time(0), format!("complaint {number}"));
            assert!(complaints.told.len() <= limits::COMPLAINTS_MAX);
        }
    }
}
