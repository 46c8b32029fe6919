//! The row format of `raftkv scan`: a key, a tab and a value, each in command-line notation. Other tab-separated tables are rejected
//! where they can be recognised, because their headings and quotes would be stored as data.

use std::io::Read;

use notation::is_unprintable;

use super::letters::TextReader;
use super::{Fault, Fields};
use crate::text;

/// Formats a key and its value as one row.
pub(crate) fn write(key: &[u8], value: &[u8]) -> String {
    let (key, value) = (text::show(key), text::show(value));
    let form = |is_ambiguous| if is_ambiguous { "text:" } else { "" };
    let is_key_ambiguous = key.starts_with(['{', '[', '"']) || is_heading(&key, &value);
    format!("{}{key}\t{}{value}", form(is_key_ambiguous), form(is_quoted(&value)))
}

/// Whether the two cells look like column headings.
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
        let taken = self.parse(&row).and_then(|(key, value)| take(Fields::of_row(line, &key, &value)));
        taken.map_err(|what| Fault::new(line, what))
    }

    fn parse(&mut self, row: &str) -> Result<(Vec<u8>, Vec<u8>), String> {
        let Some((key, value)) = row.split_once('\t') else { return Err(super::no_record(row)) };
        let other = |why: &str| format!("{why}, so this is not the output of `raftkv scan`; convert it to JSON");
        // Earlier versions wrote direction marks as they are.
        let has_raw_mark =
            !value.contains('\t') && row.contains(|letter: char| !letter.is_control() && is_unprintable(letter));
        let (key, value) = (text::parse_line(key)?, text::parse_line(value)?);
        if !has_raw_mark && write(&key, &value) != row {
            return Err(other("the row is a heading, has a quoted cell, or has more than one tab"));
        }
        if !self.last_key.is_empty() && key <= self.last_key {
            let [key, last] = [&key, &self.last_key].map(|key| text::excerpt(&text::show(key)));
            return Err(other(&format!("the key `{key}` is out of order after `{last}`")));
        }
        self.last_key.clone_from(&key);
        Ok((key, value))
    }
}
