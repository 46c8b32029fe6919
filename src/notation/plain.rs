//! Cleans up values that were copied from editors, shells, web pages and environment files.

use std::borrow::Cow;

/// Strips surrounding whitespace and one pair of quotes, and converts full-width characters (`１００ｍｓ`) and typographic spaces and
/// quotes to ASCII. Use only for kinds of values that never contain such characters.
pub fn plain(text: &str) -> Cow<'_, str> {
    if text.is_ascii() {
        return Cow::Borrowed(unquoted(text));
    }
    let folded: String = text.chars().filter_map(fold).collect();
    Cow::Owned(unquoted(&folded).to_owned())
}

/// Strips surrounding whitespace and one pair of quotes, as a shell or systemd would. Docker's `--env-file` keeps both.
pub fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let inner = ['"', '\''].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote));
    match inner {
        Some(inner) if !inner.contains(['"', '\'']) => inner.trim(),
        _ => text,
    }
}

/// Describes a character that only looks like a plain space or quote, as produced by word processors and web pages.
pub fn look_alike(letter: char) -> Option<String> {
    let is_odd = !letter.is_ascii() && (letter.is_whitespace() || "“”„‘’‚".contains(letter));
    is_odd.then(|| format!("U+{:04X}, which only looks like a plain space or quote", u32::from(letter)))
}

/// Maps a look-alike character to its ASCII form. Returns `None` for invisible characters.
fn fold(letter: char) -> Option<char> {
    match letter {
        // Full-width forms are in the order of ASCII.
        '\u{ff01}'..='\u{ff5e}' => char::from_u32(u32::from(letter) - 0xfee0),
        '\u{feff}' | '\u{200b}'..='\u{200f}' | '\u{2060}' => None,
        '“' | '”' | '„' | '‟' => Some('"'),
        '‘' | '’' | '‚' | '‛' => Some('\''),
        _ if letter.is_whitespace() && !letter.is_ascii() => Some(' '),
        _ => Some(letter),
    }
}

/// Quotes the text, if needed, so that a shell reads it as one word.
pub fn quoted(text: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_./=:,@%+[]".contains(letter);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn surrounding_whitespace_and_quotes_are_stripped() {
        for text in [
            "250ms",
            " 250ms ",
            "250ms\r\n",
            "\"250ms\"",
            "'250ms'\r",
            "\u{feff}250ms",
            "\u{a0}250ms\u{3000}",
            "２５０ｍｓ",
            "“250ms”",
            "\" 250ms \"",
        ] {
            assert_eq!(plain(text), "250ms", "{text:?}");
        }
        assert_eq!(plain("2\u{202f}min"), "2 min");
        assert_eq!(plain("\"a\",\"b\""), "\"a\",\"b\"", "two quoted texts are not one");
        assert_eq!(plain("\"250ms"), "\"250ms", "one quote belongs to nothing");
        assert_eq!(plain(" \"\" \r"), "");
        assert_eq!(plain("\""), "\"");
    }
}
