//! The text of the progress line during a load.

use std::time::Duration;

use terminal::ProgressLine;

/// The line is erased on drop.
pub struct Progress {
    name: String,
    whole: Whole,
    /// The elapsed time and the count when the line was last drawn.
    shown: (Duration, u64),
    pub(crate) line: ProgressLine,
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
        Progress { name: name.to_owned(), whole, shown: (Duration::ZERO, 0), line: ProgressLine::every(EVERY) }
    }

    /// Shows how far the work is, and its current rate.
    pub fn show(&mut self, completed: u64) {
        self.line.update(|elapsed| {
            let how_far = match self.whole {
                Whole::Time(whole) => format!("{:.1} of {:.1} s", elapsed.as_secs_f64(), whole.as_secs_f64()),
                Whole::Count(whole) => format!("{} %", completed.min(whole) * 100 / whole.max(1)),
                Whole::Unknown => completed.to_string(),
            };
            let (then, before) = std::mem::replace(&mut self.shown, (elapsed, completed));
            let rate = completed.saturating_sub(before) as f64 / (elapsed - then).as_secs_f64().max(1e-3);
            format!("{}  {how_far}  {rate:.0} /s", self.name)
        });
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.line.clear();
    }
}
