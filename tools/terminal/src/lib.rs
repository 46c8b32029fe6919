//! The output that the client's commands, the archive and the benchmarks have in common.
#![forbid(unsafe_code)]
#![allow(clippy::disallowed_types, reason = "a progress line has a clock")]

mod progress;
pub mod table;

use std::io::IsTerminal;

pub use progress::ProgressLine;

/// Whether a standard stream is a terminal that understands control sequences.
pub fn is_screen(stream: &impl IsTerminal) -> bool {
    let term = std::env::var_os("TERM");
    stream.is_terminal() && term.is_some_and(|term| !term.is_empty() && term != "dumb")
}

/// Formats a size with one decimal, in the largest unit that it reaches.
pub fn size(bytes: u64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB"].into_iter().zip(1..).map(|(unit, power)| (unit, 1_u64 << (10 * power)));
    let unit = units.take_while(|(_, size)| bytes >= *size).last();
    unit.map_or_else(|| format!("{bytes} B"), |(unit, size)| format!("{:.1} {unit}", bytes as f64 / size as f64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_has_the_largest_unit_that_it_reaches() {
        assert_eq!([0, 1_023, 1_536, 5 << 30].map(size), ["0 B", "1023 B", "1.5 KiB", "5.0 GiB"]);
    }
}
