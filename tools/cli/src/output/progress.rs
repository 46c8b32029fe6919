//! Progress output for long operations, shown only on a terminal that supports control sequences.

use std::time::{Duration, Instant};

use crate::{output, text};

/// A progress bar and its start time.
pub(crate) struct Progress {
    started: Instant,
    shown: Option<Instant>,
    size: Option<u64>,
    is_shown: bool,
}

const PROGRESS_EVERY: Duration = Duration::from_millis(100);

impl Progress {
    pub(crate) fn new(size: Option<u64>) -> Self {
        Self { started: Instant::now(), shown: None, size, is_shown: output::is_screen(&std::io::stderr()) }
    }

    /// Shows the number of records and bytes processed, at most once per [`PROGRESS_EVERY`].
    pub(crate) fn show(&mut self, records: u64, bytes: impl FnOnce() -> u64) {
        let size = self.size;
        self.update(|took| bar(records, bytes(), size, took));
    }

    /// Shows the number of keys processed, of `all` if that is known.
    pub(crate) fn show_part(&mut self, keys: u64, all: Option<u64>) {
        self.update(|took| bar(keys, keys, all, took));
    }

    /// Shows the text that `line` builds from the elapsed time, at most once per [`PROGRESS_EVERY`].
    pub(crate) fn update(&mut self, line: impl FnOnce(Duration) -> String) {
        if self.is_shown && self.shown.is_none_or(|shown| shown.elapsed() >= PROGRESS_EVERY) {
            self.say(&line(self.elapsed()));
        }
    }

    /// Restarts the clock.
    pub(crate) fn restart(&mut self) {
        self.started = Instant::now();
    }

    /// Replaces the progress output with `line`.
    pub(crate) fn say(&mut self, line: &str) {
        if self.is_shown {
            self.shown = Some(Instant::now());
            eprint!("\r{line}\x1b[K");
        }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    pub(crate) fn clear(&self) {
        if self.shown.is_some() {
            eprint!("\r\x1b[K");
        }
    }
}

fn bar(records: u64, bytes: u64, size: Option<u64>, took: Duration) -> String {
    let seconds = took.as_secs_f64().max(1e-9);
    let rate = records as f64 / seconds;
    let keys = text::counted(records, "key");
    let Some(size) = size.filter(|size| *size > 0) else {
        return format!("{keys}  {rate:.0}/s");
    };
    let part = (bytes as f64 / size as f64).min(1.0);
    let filled = (part * 30.0) as usize;
    let left = if part > 0.0 { seconds * (1.0 - part) / part } else { 0.0 };
    format!(
        "[{}{}] {:3.0} %  {keys}  {rate:.0}/s  {left:.0} s left",
        "#".repeat(filled),
        ".".repeat(30 - filled),
        part * 100.0
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_shows_part_rate_and_time_left() {
        let shown = bar(50, 500, Some(1000), Duration::from_secs(10));
        assert_eq!(shown, "[###############...............]  50 %  50 keys  5/s  10 s left");
        assert_eq!(bar(50, 500, None, Duration::from_secs(10)), "50 keys  5/s");
    }
}
