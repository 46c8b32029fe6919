//! How values are written. There is one parser for each kind of value; the settings file, variables and flags all use it, of a
//! node and of a client. A parser takes the usual notations of its kind as far as they have one meaning, and says of every
//! other text why it is refused and what to write instead.
//!
//! The syntax of an address is in `client::Address`, because the client library needs it, too.
#![allow(clippy::disallowed_methods, reason = "tests of paths create files")]

mod amount;
mod environment;
mod file;
mod flag;
mod list;
mod path;
mod peers;
mod plain;
mod size;
mod time;
mod truth;

pub use environment::{forget_empty_variables, forget_variables_of_clients};
pub use file::decode;
pub use flag::{variable_or_flag, FlagReader};
pub use list::items;
pub use path::{existing_or_intended, intended_path, Intended};
pub use peers::{conflict, Peers};
pub use plain::{look_alike, plain, quoted, unquoted};
pub use size::Size;
pub use time::{duration, Millis};
pub use truth::truth;

use std::path::PathBuf;

/// A kind of value that can be typed.
pub trait Notation: Sized {
    /// The settings file may write it as a list.
    const IS_LIST: bool = false;

    /// The value of a text, or why it has none.
    fn read(text: &str) -> Result<Self, Misread>;
    /// The value as it can be typed.
    fn show(&self) -> String;
}

/// Any text, as it was typed.
impl Notation for String {
    fn read(text: &str) -> Result<Self, Misread> {
        Ok(text.to_owned())
    }

    fn show(&self) -> String {
        self.clone()
    }
}

/// Any path, as it was typed; [`intended_path`] says what it means.
impl Notation for PathBuf {
    fn read(text: &str) -> Result<Self, Misread> {
        Ok(text.into())
    }

    fn show(&self) -> String {
        self.display().to_string()
    }
}

/// Why a text has no value of its kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Misread {
    /// The text is not written as this kind is: a sentence for a person, with an example.
    Shape(String),
    /// The text is a number with a right unit, but no setting can have it.
    Range,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Values come from people, files and other programs: every text is read or refused, and what is read can be shown and read.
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
