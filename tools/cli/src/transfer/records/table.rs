//! CSV with the header `key` and `value`, separated by a comma or a semicolon. Cells are literal. A header with a tab
//! could not be told from a row of `scan`.
//!
//! The crate `csv` finds a meaning for any input: an unclosed quote takes in the rows after it. So each row is compared
//! with the text from which it was parsed.

use std::io::{self, Read};

use csv::{ByteRecord, ReaderBuilder};

use super::letters::TextReader;
use super::{Fault, FaultKind, KeyValue, Record, TakeRecord};
use crate::{long_values, text};

/// The longest row: the longest value with every byte a doubled quote, and ample space for its key.
const ROW_BYTES_MAX: usize = 2 * long_values::BYTES_MAX + (1 << 20);

/// Checks the header, and passes each later row to `take`.
pub(super) fn read(letters: &mut TextReader<impl Read>, take: TakeRecord<'_>) -> Result<(), Fault> {
    let delimiter = read_header(letters).map_err(|fault| fault.with_kind(FaultKind::Format))?;
    read_rows(letters, delimiter, take).map_err(|fault| fault.with_kind(FaultKind::Csv))
}

/// Returns the delimiter.
fn read_header(letters: &mut TextReader<impl Read>) -> Result<u8, Fault> {
    let header = letters.rest_of_line().map_err(|error| letters.fault(&error))?;
    delimiter_of_header(header.as_bytes()).ok_or_else(|| {
        let found = text::excerpt(&header);
        Fault::new(letters.line(), format!("expected JSON, or the CSV header `key,value`, but found `{found}`"))
    })
}

/// Returns the delimiter, if `line` is a header.
fn delimiter_of_header(line: &[u8]) -> Option<u8> {
    let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
    let position = line.iter().position(|byte| b",;".contains(byte))?;
    let is_named = |cell: &[u8], name: &[u8]| {
        let unquoted = cell.strip_prefix(b"\"").and_then(|cell| cell.strip_suffix(b"\""));
        unquoted.unwrap_or(cell).eq_ignore_ascii_case(name)
    };
    let is_header = is_named(&line[..position], b"key") && is_named(&line[position + 1..], b"value");
    is_header.then_some(line[position])
}

fn read_rows(letters: &mut TextReader<impl Read>, delimiter: u8, take: TakeRecord<'_>) -> Result<(), Fault> {
    let lines = Lines { letters, row: Vec::new(), line: 0 };
    let mut parser = ReaderBuilder::new().delimiter(delimiter).has_headers(false).flexible(true).from_reader(lines);
    let mut cells = ByteRecord::new();
    loop {
        parser.get_mut().row.clear();
        let has_row = parser.read_byte_record(&mut cells);
        let Lines { letters, row, line } = parser.get_ref();
        match has_row {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(_) if row.len() > ROW_BYTES_MAX => {
                return Err(Fault::new(
                    *line,
                    "the row is longer than any key with its value, or a quote is not closed",
                ));
            }
            Err(error) => return Err(Fault::new(letters.line_ahead(), error.to_string())),
        }
        let invalid = |what| Fault::new(*line, what);
        if let Some(pair) = pair_of(*line, &cells, row).map_err(invalid)? {
            take(Record::KeyValue(pair)).map_err(invalid)?;
        }
    }
}

/// Converts the `cells` that were parsed from `row`. Returns `None` for an empty row.
fn pair_of(line: u64, cells: &ByteRecord, row: &[u8]) -> Result<Option<KeyValue>, String> {
    if !are_quotes_closed(cells, row) {
        return Err("a quote is not closed at the end of its cell".to_owned());
    }
    let is_blank_line = cells.len() == 1 && row.trim_ascii().is_empty();
    if is_blank_line || cells.iter().all(<[u8]>::is_empty) {
        return Ok(None);
    }
    if delimiter_of_header(row.trim_ascii_end()).is_some() {
        return Err("the header appears again".to_owned());
    }
    if cells.len() != 2 {
        return Err(format!("the row has {}, but the header has 2", text::counted(cells.len() as u64, "cell")));
    }
    KeyValue::new(line, cells[0].to_vec(), cells[1].to_vec()).map(Some)
}

/// Whether each cell that begins with a quote in `row` also ends with one, and has only doubled quotes in between.
fn are_quotes_closed(cells: &ByteRecord, row: &[u8]) -> bool {
    let mut rest = row;
    for cell in cells {
        let after = match rest.strip_prefix(b"\"") {
            Some(inner) => strip_quoted(inner, cell),
            None => rest.strip_prefix(cell),
        };
        let Some(after) = after else { return false };
        // The delimiter or the line ending follows.
        rest = after.get(1..).unwrap_or_default();
    }
    true
}

/// Removes `cell` with its quotes doubled, and a closing quote, from the start of `text`.
fn strip_quoted<'a>(mut text: &'a [u8], cell: &[u8]) -> Option<&'a [u8]> {
    for (number, part) in cell.split(|byte| *byte == b'"').enumerate() {
        if number > 0 {
            text = text.strip_prefix(b"\"")?;
        }
        text = text.strip_prefix(part)?.strip_prefix(b"\"")?;
    }
    Some(text)
}

/// Gives the parser at most one line at a time, so that it never reads beyond the row that it returns.
struct Lines<'a, R> {
    letters: &'a mut TextReader<R>,
    /// The text of the current row, without the empty lines before it.
    row: Vec<u8>,
    /// The line on which the current row begins.
    line: u64,
}

impl<R: Read> Read for Lines<'_, R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.row.len() > ROW_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        if self.letters.peek()?.is_none() {
            return Ok(0);
        }
        let ahead = self.letters.ahead();
        let ahead = &ahead[..ahead.len().min(out.len())];
        let end = ahead.iter().position(|byte| matches!(byte, b'\r' | b'\n'));
        let length = end.map_or(ahead.len(), |end| end + 1);
        out[..length].copy_from_slice(&ahead[..length]);
        if self.row.is_empty() {
            self.line = self.letters.line_ahead();
        }
        let is_empty_line = self.row.is_empty() && end == Some(0);
        if !is_empty_line {
            self.row.extend_from_slice(&out[..length]);
        }
        // Text without a line ending is skipped much faster.
        self.letters.skip_all(end.unwrap_or(length));
        if end.is_some() {
            self.letters.skip();
        }
        Ok(length)
    }
}
