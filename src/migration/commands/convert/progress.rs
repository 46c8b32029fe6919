//! Shows on a terminal how far one phase of a conversion is.

use std::io::{self, IsTerminal as _, Write as _};

pub(super) struct Progress {
    phase: &'static str,
    done: u64,
    all: u64,
    shown: Option<u64>,
}

impl Progress {
    pub(super) fn new(phase: &'static str, all: u64) -> Progress {
        Progress { phase, done: 0, all, shown: None }
    }

    pub(super) fn add(&mut self, done: u64) {
        self.done += done;
        let percent = 100 * self.done / self.all.max(1);
        if self.shown.replace(percent) != Some(percent) && io::stderr().is_terminal() {
            let _ = write!(io::stderr(), "{}: {percent} %\r", self.phase);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown.is_some() && io::stderr().is_terminal() {
            let _ = write!(io::stderr(), "{:1$}\r", "", self.phase.len() + ": 100 %".len());
        }
    }
}
