//! A progress line shown during a load, only if stderr is a terminal that supports control sequences.

use std::io::{IsTerminal, Write};
use std::time::Duration;

pub(crate) struct Progress {
    name: String,
    whole: Duration,
    shown: Option<(Duration, u64)>,
    is_shown: bool,
}

const EVERY: Duration = Duration::from_millis(500);

impl Progress {
    pub(crate) fn new(name: &str, whole: Duration) -> Progress {
        let has_control_sequences = std::env::var_os("TERM").is_some_and(|term| !term.is_empty() && term != "dumb");
        let is_shown = has_control_sequences && std::io::stderr().is_terminal();
        Progress { name: name.to_owned(), whole, shown: None, is_shown }
    }

    /// Shows the elapsed time and the current rate.
    pub(crate) fn show(&mut self, elapsed: Duration, completed: u64) {
        let (at, whole) = (elapsed.as_secs_f64(), self.whole.as_secs_f64());
        self.write(&format!("{at:.1} of {whole:.1} s"), elapsed, completed);
    }

    /// Shows the completed percentage and the current rate.
    pub(crate) fn show_count(&mut self, elapsed: Duration, completed: u64, whole: u64) {
        self.write(&format!("{:.0} %", completed as f64 * 100.0 / whole.max(1) as f64), elapsed, completed);
    }

    /// Shows the count and the current rate, for work whose end is not known.
    pub(crate) fn show_total(&mut self, elapsed: Duration, completed: u64) {
        self.write(&completed.to_string(), elapsed, completed);
    }

    /// Whether the line is shown, and old enough to be drawn again.
    fn is_due(&self, elapsed: Duration) -> bool {
        self.is_shown && self.shown.is_none_or(|(then, _)| elapsed >= then + EVERY)
    }

    fn write(&mut self, how_far: &str, elapsed: Duration, completed: u64) {
        if !self.is_due(elapsed) {
            return;
        }
        let (then, before) = self.shown.unwrap_or_default();
        let rate = completed.saturating_sub(before) as f64 / elapsed.saturating_sub(then).as_secs_f64().max(1e-3);
        let name = &self.name;
        // Ignore write errors, so that the measurement continues if the terminal is gone.
        let _ = write!(std::io::stderr(), "\r\x1b[K{name}  {how_far}  {rate:.0} /s");
        self.shown = Some((elapsed, completed));
    }

    pub(crate) fn is_shown(&self) -> bool {
        self.is_shown
    }

    pub(crate) fn clear(&mut self) {
        if self.is_shown && self.shown.is_some() {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}
