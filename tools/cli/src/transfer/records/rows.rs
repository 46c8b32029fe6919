//! The row format of `raftkv scan`: a key, a tab and a value, each in command-line notation. Other tab-separated tables are rejected
//! where they can be recognised, because their headings and quotes would be stored as data.
//!
//! A spreadsheet's title that sorts before its keys is a valid row. So `import` refuses a first row that has the words
//! of a title, and `scan` writes `text:` before such a row. For other words in the first row, `import` prints a note.

use std::io::Read;

use notation::is_unprintable;

use super::letters::TextReader;
use super::{input, Fault, Fields};
use crate::text;

/// The usual headings of a column of keys, and of a column of values.
const KEY_HEADINGS: &[&str] = &["key", "keys", "name", "id", "path", "setting", "parameter", "property", "variable"];
const VALUE_HEADINGS: &[&str] = &["value", "values", "val", "content", "wert", "valeur", "valor", "valore", "waarde"];

/// Formats a key and its value as one row.
pub(crate) fn write(key: &[u8], value: &[u8]) -> String {
    let (key, value) = (text::show(key), text::show(value));
    let form = |is_ambiguous| if is_ambiguous { "text:" } else { "" };
    let is_key_ambiguous = key.starts_with(['{', '[', '"']) || is_heading(&key, &value);
    format!("{}{key}\t{}{value}", form(is_key_ambiguous), form(is_quoted(&value)))
}

/// Formats the row with which a file begins. It must look neither like a title nor like the signature of another
/// format.
pub(crate) fn write_first(key: &[u8], value: &[u8]) -> String {
    let row = write(key, value);
    let is_title = plain_cells(&row, key).is_some_and(|(key, value)| is_title(key, value));
    if is_title || input::other_format(row.as_bytes()).is_some() {
        return format!("text:{row}");
    }
    row
}

/// Returns the two cells of a row, unless a notation such as `text:` shows that the first is meant as the `key`.
fn plain_cells<'a>(row: &'a str, key: &[u8]) -> Option<(&'a str, &'a str)> {
    row.split_once('\t').filter(|(cell, _)| cell.as_bytes() == key)
}

/// Whether the cells look like the title above a table, or like the headings of its columns.
fn is_title(key: &str, value: &str) -> bool {
    let is_among = |cell: &str, headings: &[&str]| headings.iter().any(|heading| cell.eq_ignore_ascii_case(heading));
    let is_capitalised = key.starts_with(char::is_uppercase) && key.contains(char::is_lowercase) && is_words(key);
    match value {
        "" => is_capitalised || key.contains(' '),
        _ => (is_capitalised || is_among(key, KEY_HEADINGS)) && is_among(value, VALUE_HEADINGS),
    }
}

/// Whether the cell has no digit, slash or other sign that is rare in a heading.
fn is_words(cell: &str) -> bool {
    cell.chars().all(|letter| letter.is_alphabetic() || " _()".contains(letter))
}

/// Whether the two cells look like column headings, in any row.
fn is_heading(key: &str, value: &str) -> bool {
    ["key", "name"].iter().any(|name| key.eq_ignore_ascii_case(name)) && value.eq_ignore_ascii_case("value")
}

/// Whether the cell looks quoted by a spreadsheet, such as `"say ""hi"""`.
fn is_quoted(cell: &str) -> bool {
    let inner = cell.strip_prefix('"').and_then(|cell| cell.strip_suffix('"'));
    inner.is_some_and(|inner| inner.contains("\"\""))
}

/// The row parser for one input. Checks that the keys are in ascending order.
#[derive(Debug, Default)]
pub(super) struct Rows {
    last_key: Vec<u8>,
}

impl Rows {
    /// Reads the next row and passes it to `take`.
    pub(super) fn read(
        &mut self,
        letters: &mut TextReader<impl Read>,
        take: &mut dyn FnMut(Fields) -> Result<(), String>,
    ) -> Result<(), Fault> {
        let row = letters.rest_of_line().map_err(|error| letters.fault(&error))?;
        let line = letters.line();
        let taken = self.parse(line, &row).and_then(take);
        taken.map_err(|what| Fault::new(line, what))
    }

    fn parse(&mut self, line: u64, row: &str) -> Result<Fields, String> {
        let Some((key, value)) = row.split_once('\t') else { return Err(super::no_record(row)) };
        let other = |why: &str| format!("{why}, so this is not the output of `raftkv scan`; convert it to JSON");
        // Earlier versions wrote direction marks as they are.
        let has_raw_mark =
            !value.contains('\t') && row.contains(|letter: char| !letter.is_control() && is_unprintable(letter));
        let (key, value) = (text::parse_line(key)?, text::parse_line(value)?);
        // Scans that were put together have a first row in the middle.
        if !has_raw_mark && write(&key, &value) != row && write_first(&key, &value) != row {
            return Err(other(
                "the row is a heading, has a quoted cell, a second tab, a control character, or a space before its value",
            ));
        }
        let first_cells = plain_cells(row, &key).filter(|_| self.last_key.is_empty());
        if first_cells.is_some_and(|(key, value)| is_title(key, value)) {
            let key = text::excerpt(&text::show(&key));
            return Err(format!("the row looks like a title; remove it, or write `text:{key}` if that is a key"));
        }
        if !self.last_key.is_empty() && key <= self.last_key {
            let [key, last] = [&key, &self.last_key].map(|key| text::excerpt(&text::show(key)));
            return Err(other(&format!("the key `{key}` is out of order after `{last}`")));
        }
        self.last_key.clone_from(&key);
        let may_be_title = first_cells.is_some_and(|(key, value)| is_words(key) && is_words(value));
        Ok(Fields::of_row(line, &key, &value, may_be_title))
    }
}
