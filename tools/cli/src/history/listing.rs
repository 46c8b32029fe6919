//! A table of revisions, newest first, that is printed while it is being read.

use std::io::{BufWriter, StdoutLock, Write as _};

use client::{Index, Stamp};

use crate::report::Report;
use crate::{output, text};

/// The first rows decide the widths of the columns, so they are held back up to this number and size.
const HELD_ROWS_MAX: usize = 200;
const HELD_BYTES_MAX: usize = 1 << 20;
const UNKNOWN: &str = "unknown";

pub(super) struct Listing {
    out: BufWriter<StdoutLock<'static>>,
    /// The heading of the last column.
    heading: &'static str,
    held: Vec<Row>,
    held_bytes: usize,
    /// The widths of the revision, the time and the author, once the heading is printed. A width of 0 hides the author.
    widths: Option<[usize; 3]>,
}

struct Row {
    cells: [String; 3],
    rest: String,
}

impl Listing {
    pub(super) fn new(heading: &'static str) -> Listing {
        let out = BufWriter::new(std::io::stdout().lock());
        Listing { out, heading, held: Vec::new(), held_bytes: 0, widths: None }
    }

    /// Prints a line that is no part of the table.
    pub(super) fn line(&mut self, line: &str) -> Result<(), Report> {
        output::check(output::write_line(&mut self.out, line))
    }

    pub(super) fn row(&mut self, revision: Index, stamp: &Stamp, rest: String) -> Result<(), Report> {
        let time = stamp.time.map_or(UNKNOWN.to_owned(), notation::local_time);
        let author = text::printable(stamp.author.as_deref().unwrap_or_default());
        self.held_bytes += rest.len();
        self.held.push(Row { cells: [revision.to_string(), time, author], rest });
        if self.widths.is_some() || self.held.len() >= HELD_ROWS_MAX || self.held_bytes >= HELD_BYTES_MAX {
            self.print_held()?;
        }
        Ok(())
    }

    pub(super) fn finish(&mut self) -> Result<(), Report> {
        self.print_held()?;
        output::check(self.out.flush())
    }

    fn print_held(&mut self) -> Result<(), Report> {
        let mut rows = std::mem::take(&mut self.held);
        if self.widths.is_none() && !rows.is_empty() {
            // Only administrators get the authors.
            let has_authors = rows.iter().any(|row| !row.cells[2].is_empty());
            let cells = ["revision", "time", if has_authors { "author" } else { "" }].map(str::to_owned);
            rows.insert(0, Row { cells, rest: self.heading.to_owned() });
            let widest = |column: usize| rows.iter().map(|row| row.cells[column].len()).max().unwrap_or(0);
            self.widths = Some([0, 1, 2].map(widest));
        }
        let [revisions, times, authors] = self.widths.unwrap_or_default();
        for Row { cells: [revision, time, author], rest } in rows {
            let author = if author.is_empty() { UNKNOWN } else { &author };
            let author = if authors == 0 { String::new() } else { format!("{author:authors$}  ") };
            self.line(&format!("{revision:>revisions$}  {time:times$}  {author}{rest}"))?;
        }
        Ok(())
    }
}
