//! Parsers for the values of settings. Each kind of value has one parser, shared by the settings file, environment variables and
//! flags of both nodes and clients. A parser accepts all common unambiguous notations; its errors give the reason and a valid example.
//!
//! Addresses are parsed by `protocol::address`, because the client library needs them too.
#![allow(clippy::disallowed_methods, reason = "tests of paths create files")]

mod amount;
mod clients;
mod encoding;
mod environment;
mod file;
mod flag;
mod large_file;
mod list;
mod log_file;
mod object;
mod path;
mod peers;
mod point;
mod quotes;
mod size;
mod time;
mod truth;
mod unprintable;

pub use clients::{Limits, selection};
pub use encoding::{Decoder, decode};
pub use environment::{forget_empty_variables, forget_variables_of_clients, set_variable_of};
pub use file::read_at_most;
pub use flag::{FlagReader, variable_or_flag};
pub use large_file::LargeFile;
pub use list::items;
pub use log_file::{log_file_options, restrict_log_file};
pub use object::{Object, Opaque, Secrets, uncompressed, uncompressed_len};
pub use path::{
    Intended, behind_links, existing_or_intended, first_existing, intended_path, refuse_url, sync_directory,
    unless_unsupported,
};
pub use peers::{Peers, conflict};
pub use point::{Dated, Point, Undated, full_time, local_time, rfc_3339};
pub use quotes::{quoted, unquoted};
pub use size::Size;
pub use time::{Millis, duration};
pub use truth::truth;
pub use unprintable::{is_unprintable, printable_json};

use std::path::PathBuf;

/// A kind of value that can be parsed from text and formatted back.
pub trait Notation: Sized {
    /// Whether the settings file may write the value as an array.
    const IS_LIST: bool = false;

    fn read(text: &str) -> Result<Self, ParseError>;
    /// Formats the value so that [`Notation::read`] accepts it.
    fn show(&self) -> String;
}

/// Accepts any text unchanged.
impl Notation for String {
    fn read(text: &str) -> Result<Self, ParseError> {
        Ok(text.to_owned())
    }

    fn show(&self) -> String {
        self.clone()
    }
}

/// Accepts any path unchanged; [`intended_path`] interprets it.
impl Notation for PathBuf {
    fn read(text: &str) -> Result<Self, ParseError> {
        Ok(text.into())
    }

    fn show(&self) -> String {
        self.display().to_string()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParseError {
    /// The syntax is invalid. Contains a message for the user, with an example.
    Shape(String),
    /// The number and unit are valid, but the value is out of range for every setting.
    Range,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// No input makes a parser panic, and every parsed value survives formatting and parsing again.
        #[test]
        fn no_text_breaks_a_parser(text in "[0-9a-zA-Z ._:;,=/~$\\[\\]{}\"'#\r\n%-]{0,24}|\\PC{0,12}") {
            if let Ok(size) = Size::read(&text) {
                prop_assert_eq!(Size::read(&size.show()), Ok(size));
            }
            if let Ok(time) = Millis::read(&text) {
                prop_assert_eq!(Millis::read(&time.show()), Ok(time));
            }
            if let Ok(peers) = Peers::read(&text) {
                prop_assert_eq!(Peers::read(&peers.show()), Ok(peers));
            }
            let _ = (u32::read(&text), bool::read(&text), duration(&text, true), items(&text), decode(text.as_bytes()));
            if let Ok(intended) = intended_path(&text, None, true) {
                let again = intended_path(&intended.path.to_string_lossy(), None, true);
                prop_assert_eq!(again.map(|again| again.path), Ok(intended.path));
            }
        }
    }
}
