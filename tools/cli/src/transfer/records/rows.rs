//! The row format of `raftkv scan`: a key, a tab and a value, each in command-line notation.

use std::io::Read;

use notation::is_unprintable;

use super::letters::TextReader;
use super::{Fault, KeyValue, Record, TakeRecord};
use crate::text;

/// Formats a key and its value as one row. A cell with quotes like a spreadsheet's gets `text:`, so that rows which have
/// passed through a spreadsheet are refused.
pub(crate) fn write(key: &[u8], value: &[u8]) -> String {
    format!("{}\t{}", key_cell(key), value_cell(value))
}

fn key_cell(key: &[u8]) -> String {
    let cell = text::show(key);
    if cell.starts_with('"') {
        return format!("text:{cell}");
    }
    cell
}

/// A JSON string is a common value, so only a doubled quote inside quotes counts as a spreadsheet's.
fn value_cell(value: &[u8]) -> String {
    let cell = text::show(value);
    let inner = cell.strip_prefix('"').and_then(|cell| cell.strip_suffix('"'));
    if inner.is_some_and(|inner| inner.contains("\"\"")) {
        return format!("text:{cell}");
    }
    cell
}

/// Passes each row to `take`.
pub(super) fn read(letters: &mut TextReader<impl Read>, take: TakeRecord<'_>) -> Result<(), Fault> {
    while let Some(letter) = letters.peek().map_err(|error| letters.fault(&error))? {
        match letter {
            b'\r' | b'\n' => letters.skip(),
            _ if letters.skip_mark() => {}
            _ => {
                let row = letters.rest_of_line().map_err(|error| letters.fault(&error))?;
                if row.trim_ascii().is_empty() {
                    continue;
                }
                let line = letters.line();
                let taken = parse(line, &row).and_then(|pair| take(Record::KeyValue(pair)));
                taken.map_err(|what| Fault::new(line, what))?;
            }
        }
    }
    Ok(())
}

fn parse(line: u64, row: &str) -> Result<KeyValue, String> {
    let Some((key, value)) = row.split_once('\t') else {
        return Err(format!("expected a key, a tab and a value, but found `{}`", text::excerpt(row)));
    };
    KeyValue::new(line, parse_cell(key, key_cell)?, parse_cell(value, value_cell)?)
}

/// Refuses a cell that `scan` would not print, such as `$'a\n'` with a space after it, because its meaning is unclear.
fn parse_cell(cell: &str, show: fn(&[u8]) -> String) -> Result<Vec<u8>, String> {
    let bytes = text::parse_line(cell)?;
    // Earlier versions wrote `text:` in more places, and direction marks as they are.
    let is_known_form = show(&bytes) == cell || cell.starts_with("text:") || cell.contains(is_unprintable);
    if cell.contains(char::is_control) || !is_known_form {
        return Err(format!("`raftkv scan` prints no cell like `{}`", text::excerpt(cell)));
    }
    Ok(bytes)
}
