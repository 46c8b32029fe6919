//! The record reader for `import` and `batch`. Accepts JSON lines, a JSON array or multi-line JSON, in UTF-8 or UTF-16, optionally
//! compressed with gzip. Memory use is bounded.
//!
//! * [`input`]: opens the file or pipe and detects its format.
//! * [`letters`]: decodes the text and tracks the line number.
//! * [`fields`]: parses one object, rejecting duplicate fields.
//! * [`pair`]: extracts the key and value from an `import` record.
//! * [`rows`]: the tab-separated output of `scan`, which `import` also accepts.
//! * [`strict`]: parses one JSON value, for `transaction`.

mod fields;
mod input;
mod letters;
mod pair;
mod rows;
mod strict;

use std::io::Read;

pub(crate) use fields::Fields;
pub(crate) use input::Input;
use letters::TextReader;
pub(crate) use pair::Pair;
use rows::Rows;
pub(crate) use rows::{write as show_row, write_first as show_first_row};
use serde_json::Value;
use strict::Strict;

use crate::text;

/// The byte before each object of a JSON text sequence (RFC 7464), as written by `jq --seq`.
const RECORD_SEPARATOR: u8 = 0x1e;
/// The maximum length of an error message, in characters.
const MESSAGE_CHARS_MAX: usize = 600;

/// An input error: its line and cause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {}", shortened(.what))]
pub(crate) struct Fault {
    /// The line number, starting at 1.
    pub(crate) line: u64,
    pub(crate) what: String,
}

impl Fault {
    fn new(line: u64, what: impl Into<String>) -> Self {
        Self { line, what: what.into() }
    }

    /// Creates the fault for an input that cannot be read at all.
    pub(crate) fn unread(error: &std::io::Error) -> Self {
        Self::new(1, format!("the input cannot be read: {error}"))
    }
}

fn shortened(message: &str) -> String {
    match message.char_indices().nth(MESSAGE_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &message[..end]),
        None => message.to_owned(),
    }
}

/// The kinds of records that the input may contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// JSON objects only.
    Objects,
    /// JSON objects, or rows in the format of `raftkv scan`.
    ObjectsOrRows,
}

/// Calls `take` for each record, stopping at the first error.
pub(crate) fn each(
    input: impl Read,
    form: Form,
    take: &mut dyn FnMut(Fields) -> Result<(), String>,
) -> Result<(), Fault> {
    let mut letters = TextReader::new(input::unpacked(input)?);
    let mut list_begun = None;
    let mut may_separate = false;
    let mut rows = Rows::default();
    while let Some(letter) = letters.peek().map_err(|error| letters.fault(&error))? {
        match letter {
            b'{' => {
                match fields::read_plain(&mut letters) {
                    Some(fields) => {
                        let line = fields.line;
                        take(fields).map_err(|what| Fault::new(line, what))?;
                    }
                    None => fields::read(&mut letters, take)?,
                }
                may_separate = true;
            }
            b',' if may_separate => {
                letters.skip();
                may_separate = false;
            }
            b'[' if list_begun.is_none() => {
                letters.skip();
                list_begun = Some(letters.line());
            }
            b']' if list_begun.is_some() => {
                letters.skip();
                list_begun = None;
            }
            b' ' | b'\t' | b'\r' | b'\n' | RECORD_SEPARATOR | 0 => letters.skip(),
            _ if letters.skip_mark() => {}
            _ if form == Form::ObjectsOrRows && list_begun.is_none() => rows.read(&mut letters, take)?,
            _ => {
                let begins = letters.rest_of_line().unwrap_or_default();
                return Err(Fault::new(letters.line(), no_record(&begins)));
            }
        }
    }
    match list_begun {
        Some(line) => Err(Fault::new(line, "the list that begins here is not closed: the input was cut off")),
        None => Ok(()),
    }
}

/// Parses `input` as a single JSON value, in any supported encoding. Objects with duplicate fields are rejected.
pub(crate) fn one_value(input: impl Read) -> Result<Value, String> {
    let unpacked = input::unpacked(input).map_err(|fault| fault.to_string())?;
    let mut letters = TextReader::new(unpacked);
    let first = loop {
        match letters.peek().map_err(|error| letters.fault(&error).to_string())? {
            Some(b' ' | b'\t' | b'\r' | b'\n') => letters.skip(),
            Some(_) if letters.skip_mark() => {}
            first => break first,
        }
    };
    if first.is_none() {
        return Err("the input is empty".to_owned());
    }
    let Strict(value) =
        serde_json::from_reader(letters).map_err(|error| format!("the input is not a valid JSON object: {error}"))?;
    Ok(value)
}

fn no_record(line: &str) -> String {
    format!("expected a JSON object, {{..}}, but found `{}`", text::excerpt(line.trim_end()))
}

#[cfg(test)]
mod tests;
