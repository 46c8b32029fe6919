//! Encodes multi-line text on one line in the quoting of bash and zsh: `$'port = 80\nname = "x"\n'`. raftkv also decodes this notation
//! itself, so the result is the same whether a shell expands the text or a script passes it on literally.

use std::fmt::Write as _;

use notation::is_unprintable;

/// Encodes `text` on one line, escaping control characters and direction marks.
pub(crate) fn encode(text: &str) -> String {
    encode_with(text, is_unprintable)
}

fn encode_with(text: &str, is_escaped: fn(char) -> bool) -> String {
    let mut line = "$'".to_owned();
    for letter in text.chars() {
        match letter {
            '\n' => line.push_str("\\n"),
            '\r' => line.push_str("\\r"),
            '\t' => line.push_str("\\t"),
            '\\' => line.push_str("\\\\"),
            '\'' => line.push_str("\\'"),
            _ if is_escaped(letter) => {
                for byte in letter.encode_utf8(&mut [0; 4]).bytes() {
                    let _ = write!(line, "\\x{byte:02x}");
                }
            }
            _ => line.push(letter),
        }
    }
    line.push('\'');
    line
}

/// Whether `text` should be shown in this notation. Text with a NUL is excluded, because a shell ends an argument there.
pub(crate) fn is_needed(text: &str) -> bool {
    text.contains(is_unprintable) && !text.contains('\0')
}

/// Decodes a line produced by [`encode`]. Returns `None` for any other text, even if it looks similar.
pub(crate) fn decode(line: &str) -> Option<String> {
    let mut letters = line.strip_prefix("$'")?.strip_suffix('\'')?.bytes();
    let mut bytes = Vec::new();
    while let Some(letter) = letters.next() {
        if letter != b'\\' {
            bytes.push(letter);
            continue;
        }
        bytes.push(match letters.next()? {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'x' => {
                let mut digit = || char::from(letters.next()?).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
                digit()? << 4 | digit()?
            }
            letter => letter,
        });
    }
    let text = String::from_utf8(bytes).ok()?;
    // Earlier versions escaped only control characters.
    let is_encoded_with =
        |is_escaped: fn(char) -> bool| text.contains(is_escaped) && encode_with(&text, is_escaped) == line;
    (is_needed(&text) && (is_encoded_with(is_unprintable) || is_encoded_with(char::is_control))).then_some(text)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_configuration_file_is_readable_on_one_line() {
        let file = "port = 80\n\n[names]\r\n'a' = \"c:\\\\d\"\t# \u{fc}\u{1b}\u{85}";
        let line = r#"$'port = 80\n\n[names]\r\n\'a\' = "c:\\\\d"\t# ü\x1b\xc2\x85'"#;
        assert_eq!(encode(file), line);
        assert_eq!(decode(line).as_deref(), Some(file));
    }

    #[test]
    fn what_only_looks_alike_stays_what_it_is() {
        for typed in [
            "$'plain'",
            "$'",
            "$''",
            "$'a\\nb",
            "$'a\\qb\\n'",
            "$'a'b\\n'",
            "$'\\x4'",
            "$'\\x0A'",
            "a\\nb",
            "$'a\\n\\'",
        ] {
            assert_eq!(decode(typed), None, "{typed}");
        }
    }

    proptest! {
        #[test]
        fn every_text_comes_back(text in any::<String>()) {
            let line = encode(&text);
            prop_assert!(!line.chars().any(char::is_control));
            prop_assert_eq!(decode(&line), is_needed(&text).then_some(text));
        }
    }
}
