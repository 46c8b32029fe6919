//! Lists on one line or several.

use std::borrow::Cow;

/// Splits a list at commas, semicolons and whitespace. Items may be quoted, and the list may be a JSON or TOML array. Use only for
/// items that cannot contain those separators.
pub fn items(text: &str) -> Vec<&str> {
    let text = text.trim();
    let inner = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
    let text = inner.filter(|inner| inner.trim_start().starts_with(['"', '\''])).unwrap_or(text);
    let is_separator = |letter: char| letter.is_whitespace() || matches!(letter, ',' | ';' | '"' | '\'');
    text.split(is_separator).filter(|item| !item.is_empty()).collect()
}

/// Removes the whitespace around each character in `signs`, so that [`items`] does not split an item at that whitespace.
pub(super) fn tight<'a>(text: &'a str, signs: &[char]) -> Cow<'a, str> {
    if !text.contains(char::is_whitespace) {
        return Cow::Borrowed(text);
    }
    let mut tight = String::with_capacity(text.len());
    for letter in text.chars() {
        if signs.contains(&letter) {
            tight.truncate(tight.trim_end().len());
        }
        if !letter.is_whitespace() || !tight.ends_with(signs) {
            tight.push(letter);
        }
    }
    Cow::Owned(tight)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_may_be_separated_in_several_ways() {
        for text in ["a:1,b:2", "a:1 b:2", "a:1; b:2;", " a:1 ,\r\n b:2\r\n", "[\"a:1\", 'b:2']", "\"a:1\",\"b:2\""] {
            assert_eq!(items(text), ["a:1", "b:2"], "{text}");
        }
        assert_eq!(items("[::1]:7400"), ["[::1]:7400"]);
        assert!(items(" , ").is_empty());
    }

    #[test]
    fn white_space_beside_a_sign_separates_nothing() {
        assert_eq!(tight("0 = a / b  1= c/ d", &['=', '/']), "0=a/b  1=c/d");
    }
}
