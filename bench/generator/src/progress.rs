//! A progress line shown during a load, only if stderr is a terminal that supports control sequences.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

/// The line is erased on drop.
pub struct Progress {
    name: String,
    whole: Whole,
    start: Instant,
    /// The elapsed time and the count when the line was last drawn.
    shown: Option<(Duration, u64)>,
    pub(crate) is_shown: bool,
}

/// The end of the work.
#[derive(Clone, Copy)]
pub enum Whole {
    Time(Duration),
    Count(u64),
    Unknown,
}

const EVERY: Duration = Duration::from_millis(500);

impl Progress {
    pub fn start(name: &str, whole: Whole) -> Progress {
        let has_control_sequences = std::env::var_os("TERM").is_some_and(|term| !term.is_empty() && term != "dumb");
        let is_shown = has_control_sequences && std::io::stderr().is_terminal();
        Progress { name: name.to_owned(), whole, start: Instant::now(), shown: None, is_shown }
    }

    /// Shows how far the work is, and its current rate.
    pub fn show(&mut self, completed: u64) {
        let elapsed = self.start.elapsed();
        let is_recent = self.shown.is_some_and(|(then, _)| elapsed < then + EVERY);
        if !self.is_shown || is_recent {
            return;
        }
        let how_far = match self.whole {
            Whole::Time(whole) => format!("{:.1} of {:.1} s", elapsed.as_secs_f64(), whole.as_secs_f64()),
            Whole::Count(whole) => format!("{} %", completed.min(whole) * 100 / whole.max(1)),
            Whole::Unknown => completed.to_string(),
        };
        let (then, before) = self.shown.unwrap_or_default();
        let rate = completed.saturating_sub(before) as f64 / (elapsed - then).as_secs_f64().max(1e-3);
        // Ignore write errors, so that the measurement continues if the terminal is gone.
        let _ = write!(std::io::stderr(), "\r\x1b[K{}  {how_far}  {rate:.0} /s", self.name);
        self.shown = Some((elapsed, completed));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown.is_some() {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}
