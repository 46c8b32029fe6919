//! The progress of a long operation, as one line on standard error that is redrawn in place.

use std::io::{self, Write as _};
use std::time::{Duration, Instant};

/// A progress line and the clock of its operation. It draws nothing unless standard error is a screen.
pub struct ProgressLine {
    interval: Duration,
    started: Instant,
    drawn: Option<Instant>,
    is_visible: bool,
}

impl Default for ProgressLine {
    fn default() -> Self {
        Self::every(Duration::from_millis(100))
    }
}

impl ProgressLine {
    /// Creates a line that [`Self::update`] redraws at most once per `interval`.
    pub fn every(interval: Duration) -> Self {
        Self { interval, started: Instant::now(), drawn: None, is_visible: crate::is_screen(&io::stderr()) }
    }

    pub fn is_visible(&self) -> bool {
        self.is_visible
    }

    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Restarts the clock.
    pub fn restart(&mut self) {
        self.started = Instant::now();
    }

    /// Shows the text that `line` builds from the elapsed time, unless the line was drawn within the interval.
    pub fn update(&mut self, line: impl FnOnce(Duration) -> String) {
        if self.is_visible && self.drawn.is_none_or(|drawn| drawn.elapsed() >= self.interval) {
            self.say(&line(self.elapsed()));
        }
    }

    /// Shows `line` at once.
    pub fn say(&mut self, line: &str) {
        if self.is_visible {
            self.drawn = Some(Instant::now());
            draw(line);
        }
    }

    pub fn clear(&self) {
        if self.drawn.is_some() {
            draw("");
        }
    }
}

fn draw(line: &str) {
    // The operation continues if the terminal is gone.
    let _ = write!(io::stderr(), "\r{line}\x1b[K");
}
