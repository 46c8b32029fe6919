//! The record reader for `import` and `batch`. Accepts JSON lines, a JSON array or multi-line JSON, and for `import` also
//! tables. The text is in UTF-8 or marked UTF-16, and may be compressed with gzip. Memory use is bounded.
//!
//! No format is guessed: JSON begins with a bracket, CSV with its header, and the rows of `scan` need an option.
//!
//! * [`input`]: opens the file or pipe and decompresses it.
//! * [`letters`]: decodes the text and tracks the line number.
//! * [`fields`]: parses one object, rejecting duplicate fields.
//! * [`pair`]: extracts the key and value from an object of `import`.
//! * [`table`]: CSV with a column of keys and a column of values.
//! * [`rows`]: the tab-separated output of `scan`.
//! * [`strict`]: parses one JSON value, for `transaction`.

mod fields;
mod input;
mod key_value;
mod letters;
mod rows;
mod strict;
mod table;

use std::io::Read;

pub(crate) use fields::Fields;
pub(crate) use input::Input;
pub(crate) use key_value::{KeyValue, Record};
use letters::TextReader;
pub(crate) use rows::write as show_row;
use serde_json::Value;
use strict::Strict;

use crate::args::Leased;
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
    pub(crate) kind: FaultKind,
}

/// What is wrong with an input, which decides the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// The input as a whole is in no format that is read.
    Format,
    /// A JSON object is invalid.
    Object,
    /// A row of CSV is invalid.
    Csv,
    /// A row is not one that `scan` prints.
    ScanRow,
    /// A key has a lease, and no option says what to do with it.
    Lease,
}

impl Fault {
    /// Creates the fault for an invalid JSON object.
    fn new(line: u64, what: impl Into<String>) -> Self {
        Self { line, what: what.into(), kind: FaultKind::Object }
    }

    fn with_kind(self, kind: FaultKind) -> Self {
        Self { kind, ..self }
    }

    /// Creates the fault for an input that cannot be read at all.
    pub(crate) fn unread(error: &std::io::Error) -> Self {
        Self::new(1, format!("the input cannot be read: {error}")).with_kind(FaultKind::Format)
    }
}

fn shortened(message: &str) -> String {
    match message.char_indices().nth(MESSAGE_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &message[..end]),
        None => message.to_owned(),
    }
}

/// The format of the input of `import`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// JSON or CSV. Without an action, a key with a lease is refused.
    JsonOrCsv(Option<Leased>),
    /// The rows of `raftkv scan`.
    ScanRows,
}

type TakeRecord<'a> = &'a mut dyn FnMut(Record) -> Result<(), String>;

/// Calls `take` for each record of `import`, stopping at the first error.
pub(crate) fn each_record(input: impl Read, form: Form, take: TakeRecord<'_>) -> Result<(), Fault> {
    let Form::JsonOrCsv(leased) = form else {
        let mut letters = TextReader::new(input::unpacked(input)?);
        return rows::read(&mut letters, take).map_err(|fault| fault.with_kind(FaultKind::ScanRow));
    };
    let mut letters = TextReader::new(input::unpacked(input)?);
    match skip_blanks(&mut letters).map_err(|fault| fault.with_kind(FaultKind::Format))? {
        None => Ok(()),
        Some(b'{' | b'[') => objects(&mut letters, &mut |fields| {
            take(Record::of(&fields, leased)?).map_err(|what| Fault::new(fields.line, what))
        }),
        Some(_) => table::read(&mut letters, take),
    }
}

/// Calls `take` for each JSON object, stopping at the first error.
pub(crate) fn each_object(input: impl Read, take: &mut dyn FnMut(Fields) -> Result<(), String>) -> Result<(), Fault> {
    let mut letters = TextReader::new(input::unpacked(input)?);
    objects(&mut letters, &mut |fields| {
        let line = fields.line;
        take(fields).map_err(|what| Fault::new(line, what))
    })
}

fn objects(letters: &mut TextReader<impl Read>, take: fields::Take<'_>) -> Result<(), Fault> {
    let mut list_begun = None;
    let mut may_separate = false;
    while let Some(letter) = skip_blanks(letters)? {
        match letter {
            b'{' => {
                match fields::read_plain(letters) {
                    Some(fields) => take(fields)?,
                    None => fields::read(letters, take)?,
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
            _ => {
                let line = letters.line_ahead();
                let begins = text::excerpt(letters.rest_of_line().unwrap_or_default().trim_end());
                return Err(Fault::new(line, format!("expected a JSON object, {{..}}, but found `{begins}`")));
            }
        }
    }
    match list_begun {
        Some(line) => Err(Fault::new(line, "the list that begins here is not closed: the input was cut off")),
        None => Ok(()),
    }
}

/// Skips what may stand before and between records, and returns the next byte without consuming it.
fn skip_blanks(letters: &mut TextReader<impl Read>) -> Result<Option<u8>, Fault> {
    loop {
        match letters.peek().map_err(|error| letters.fault(&error))? {
            Some(b' ' | b'\t' | b'\r' | b'\n' | RECORD_SEPARATOR) => letters.skip(),
            Some(_) if letters.skip_mark() => {}
            next => return Ok(next),
        }
    }
}

/// Parses `input` as a single JSON value, in any supported encoding. Objects with duplicate fields are rejected.
pub(crate) fn one_value(input: impl Read) -> Result<Value, String> {
    let unpacked = input::unpacked(input).map_err(|fault| fault.to_string())?;
    let mut letters = TextReader::new(unpacked);
    if skip_blanks(&mut letters).map_err(|fault| fault.to_string())?.is_none() {
        return Err("the input is empty".to_owned());
    }
    let Strict(value) =
        serde_json::from_reader(letters).map_err(|error| format!("the input is not a valid JSON object: {error}"))?;
    Ok(value)
}

#[cfg(test)]
mod tests;
