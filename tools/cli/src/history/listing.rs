//! A table of revisions, newest first, that is printed while it is being read.

use std::io::{BufWriter, StdoutLock, Write as _};

use client::Index;
use protocol::timeline::Stamp;

use crate::output::report::Report;
use crate::{output, text};

/// The first rows decide the widths of the columns, so they are held back up to this number and size.
const HELD_ROWS_MAX: usize = 200;
const HELD_BYTES_MAX: usize = 1 << 20;
const UNKNOWN: &str = "unknown";

pub(super) struct Listing {
    out: BufWriter<StdoutLock<'static>>,
    /// The headings of the last two columns. The first of them is hidden if it is empty in all rows.
    headings: [&'static str; 2],
    held: Vec<Row>,
    held_bytes: usize,
    /// The widths of all columns but the last, once the heading is printed. A width of 0 hides a column.
    widths: Option<[usize; 4]>,
}

struct Row {
    cells: [String; 4],
    rest: String,
}

impl Listing {
    pub(super) fn new(headings: [&'static str; 2]) -> Listing {
        let out = BufWriter::new(std::io::stdout().lock());
        Listing { out, headings, held: Vec::new(), held_bytes: 0, widths: None }
    }

    /// Prints a line that is no part of the table.
    pub(super) fn line(&mut self, line: &str) -> Result<(), Report> {
        output::check(output::write_line(&mut self.out, line))
    }

    pub(super) fn row(&mut self, revision: Index, stamp: &Stamp, [summary, rest]: [String; 2]) -> Result<(), Report> {
        let time = stamp.time.map_or(UNKNOWN.to_owned(), notation::local_time);
        let author = text::printable(stamp.author.as_deref().unwrap_or_default());
        self.held_bytes += rest.len();
        self.held.push(Row { cells: [revision.to_string(), time, author, summary], rest });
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
            let cells =
                ["revision", "time", if has_authors { "author" } else { "" }, self.headings[0]].map(str::to_owned);
            rows.insert(0, Row { cells, rest: self.headings[1].to_owned() });
            let widest = |column: usize| rows.iter().map(|row| row.cells[column].len()).max().unwrap_or(0);
            self.widths = Some([0, 1, 2, 3].map(widest));
        }
        let [revisions, times, authors, summaries] = self.widths.unwrap_or_default();
        let padded = |cell: &str, width: usize| if width == 0 { String::new() } else { format!("{cell:width$}  ") };
        for Row { cells: [revision, time, author, summary], rest } in rows {
            let author = padded(if author.is_empty() { UNKNOWN } else { &author }, authors);
            self.line(&format!(
                "{revision:>revisions$}  {time:times$}  {author}{}{rest}",
                padded(&summary, summaries)
            ))?;
        }
        Ok(())
    }
}
