//! Removes and adds the quotes of a shell.

/// Strips surrounding whitespace and one pair of quotes, as a shell or systemd would. Docker's `--env-file` keeps both. A byte-order
/// mark counts as whitespace, because `$(cat FILE)` keeps it.
pub fn unquoted(text: &str) -> &str {
    let text = text.trim_start_matches('\u{feff}').trim();
    let inner = ['"', '\''].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote));
    match inner {
        Some(inner) if !inner.contains(['"', '\'']) => inner.trim(),
        _ => text,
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
            "\" 250ms \"",
        ] {
            assert_eq!(unquoted(text), "250ms", "{text:?}");
        }
        assert_eq!(unquoted("\"a\",\"b\""), "\"a\",\"b\"", "two quoted texts are not one");
        assert_eq!(unquoted("\"250ms"), "\"250ms", "one quote belongs to nothing");
        assert_eq!(unquoted(" \"\" \r"), "");
        assert_eq!(unquoted("\""), "\"");
    }
}
