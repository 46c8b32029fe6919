//! The characters of users' text that must not reach a terminal or a log as they are.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Whether a character can control a terminal, end a line, or change the direction of the text around it.
pub fn is_unprintable(letter: char) -> bool {
    let is_direction_mark =
        matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    letter.is_control() || is_direction_mark || matches!(letter, '\u{2028}' | '\u{2029}')
}

/// Escapes the unprintable characters that JSON allows in strings. The JSON keeps its meaning.
pub fn printable_json(json: &str) -> Cow<'_, str> {
    let is_escaped = |letter: char| !letter.is_ascii() && is_unprintable(letter);
    if json.is_ascii() || !json.contains(is_escaped) {
        return Cow::Borrowed(json);
    }
    let mut printable = String::with_capacity(json.len());
    for letter in json.chars() {
        match is_escaped(letter) {
            true => drop(write!(printable, "\\u{:04x}", u32::from(letter))),
            false => printable.push(letter),
        }
    }
    Cow::Owned(printable)
}
