//! What lasts is told at once, then more and more rarely, with how often it was met: a text log is for reading.

use std::collections::BTreeMap;

use engine::limits;
use engine::time::{Span, Time};
use log::{log, Level};

/// Something that may happen again and again.
#[derive(Debug, Default)]
pub struct Repeats {
    /// Until then it is only counted.
    next: Time,
    pause: Span,
    untold: u64,
}

/// What one thread says again and again, each text with its repeats.
#[derive(Debug, Default)]
pub struct Complaints {
    told: BTreeMap<String, Repeats>,
}

impl Repeats {
    /// It was met `times` more. If it is to be told now: how often it was met since it was told last.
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

    /// It was not met for a whole pause: the next time it is news.
    fn is_over(&self, now: Time) -> bool {
        now >= self.next + self.pause
    }
}

impl Complaints {
    /// Logs a warning, or counts it if the same one was logged lately.
    pub fn say(&mut self, now: Time, text: String) {
        self.tell(now, Level::Warn, text);
    }

    /// The same, at any level.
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
            Some(times) => log!(level, "{text} ({times} times since this was last said)"),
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
