//! The terminal on which an undo reports and asks.

use std::io;

use crate::args::{Globals, Output};
use crate::output;

pub(super) trait Console {
    fn format(&self) -> Output;
    /// Prints a line to standard output.
    fn line(&mut self, line: &str) -> io::Result<()>;
    /// Prints a note to standard error.
    fn note(&mut self, note: &str);
    /// Asks whether to go ahead.
    fn is_confirmed(&mut self) -> bool;
}

/// The standard streams of this process.
pub(super) struct Terminal<'a>(pub(super) &'a Globals);

impl Console for Terminal<'_> {
    fn format(&self) -> Output {
        self.0.output
    }

    fn line(&mut self, line: &str) -> io::Result<()> {
        output::try_line(line)
    }

    fn note(&mut self, note: &str) {
        output::note(self.0, note);
    }

    fn is_confirmed(&mut self) -> bool {
        output::is_confirmed(self.0)
    }
}
