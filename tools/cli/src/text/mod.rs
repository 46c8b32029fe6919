//! The command-line notation of keys and values: plain text, `-` for standard input, `@file`, `hex:`, `b64:`, `$'..'` for text with
//! line breaks, and `text:` to escape those prefixes.

pub(crate) mod digits;
pub(crate) mod escaped;
pub(crate) mod json;

use std::fs::File;
use std::io::{self, ErrorKind};

use base::exit_code;
use notation::{decode, intended_path, is_unprintable, read_at_most, refuse_url};
use textwrap::core::{Word, display_width};
use textwrap::wrap_algorithms::wrap_first_fit;

use crate::output::report::Report;

/// The maximum number of characters of a key shown in a message. Valid keys have at most 4 KiB.
const NAME_CHARS_MAX: usize = 4096;
/// The maximum number of characters of invalid input quoted in an error message.
const EXCERPT_CHARS_MAX: usize = 80;

/// No key or value is read beyond this many MiB. The server checks the exact limits, which depend on its settings.
pub(crate) const READ_MIB_MAX: u64 = 2;

/// Parses a key. For text from a file or pipe, strips the line ending and byte-order mark that `echo` and editors add.
pub(crate) fn parse_key(typed: &str) -> Result<Vec<u8>, Report> {
    let given = parse(typed)?;
    let line = if typed == "-" || typed.starts_with('@') { saved_line(&given) } else { None };
    Ok(line.map_or(given, String::into_bytes))
}

/// Strips the line ending and byte-order mark from a single line of text. Returns `None` if there is nothing to strip or the input
/// is not a line of text, such as a binary number whose last byte is 10.
fn saved_line(given: &[u8]) -> Option<String> {
    let text = decode(given).ok()?;
    // A binary number may happen to start with the shorter mark of UTF-16, so that needs a line ending too.
    let may_lack_end = given.starts_with("\u{feff}".as_bytes());
    let line = match text.strip_suffix('\n') {
        Some(line) => line.strip_suffix('\r').unwrap_or(line),
        None if may_lack_end => &text,
        None => return None,
    };
    (!line.is_empty() && !line.chars().any(char::is_control)).then(|| line.to_owned())
}

/// Parses a value in any notation.
pub(crate) fn parse(typed: &str) -> Result<Vec<u8>, Report> {
    let (read, name, remedy) = match typed.strip_prefix('@') {
        Some(path) => (read_file(path), format!("the file `{path}`"), format!("; use `text:{typed}` for literal text")),
        None if typed == "-" => (read_at_most(io::stdin(), READ_MIB_MAX), "standard input".to_owned(), String::new()),
        None => return parse_line(typed).map_err(Report::usage),
    };
    read.map_err(|error| match error.kind() {
        ErrorKind::FileTooLarge => {
            let what = format!("{name} is larger than any key or value");
            Report::new("TOO_LARGE", exit_code::LIMIT, what, "a key has at most 4 KiB, a value 1 MiB: split it")
        }
        _ => Report::usage(format!("{name} cannot be read: {error}{remedy}")),
    })
}

/// Reads the file with this literal name, or else expands the path: shells do not expand the `~` in `@~/app.toml`.
fn read_file(path: &str) -> io::Result<Vec<u8>> {
    refuse_url(path).map_err(io::Error::other)?;
    let file =
        File::open(path).or_else(|error| match intended_path(path, std::env::var_os("HOME").as_deref(), false) {
            Ok(intended) if intended.beside.is_some() => File::open(intended.path).map_err(|_| error),
            _ => Err(error),
        });
    read_at_most(file?, READ_MIB_MAX)
}

/// Parses the notations that [`show`] prints, which are all except `-` and `@file`.
pub(crate) fn parse_line(typed: &str) -> Result<Vec<u8>, String> {
    if let Some(digits) = typed.strip_prefix("hex:") {
        return digits::from_hex(digits).ok_or_else(|| {
            format!("`{}` is not hexadecimal: write hex: followed by pairs of 0-9, a-f", excerpt(typed))
        });
    }
    if let Some(encoded) = typed.strip_prefix("b64:") {
        return digits::from_base64(encoded).map_err(|error| format!("`{}` is not base64: {error}", excerpt(typed)));
    }
    if let Some(text) = escaped::decode(typed) {
        return Ok(text.into_bytes());
    }
    Ok(typed.strip_prefix("text:").unwrap_or(typed).as_bytes().to_vec())
}

/// Parses a key and a value. Only one of them can come from standard input.
pub(crate) fn parse_both(key: &str, value: &str) -> Result<(Vec<u8>, Vec<u8>), Report> {
    if key == "-" && value == "-" {
        return Err(Report::usage("key and value cannot both be standard input; `text:-` is the text `-`"));
    }
    Ok((parse_key(key)?, parse(value)?))
}

/// Formats bytes on one line, in a notation that can be parsed again. Plain text is unchanged, but gets `text:` if it starts with a
/// space or looks like another notation. Text with line breaks is shown as `$'..'`, and anything else as `hex:`.
pub(crate) fn show(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if escaped::is_needed(text) => escaped::encode(text),
        Ok(text) if text.contains('\0') => hex(bytes),
        Ok(text) if is_form(text) || text.starts_with(' ') => format!("text:{text}"),
        Ok(text) => text.to_owned(),
        Err(_) => hex(bytes),
    }
}

/// Formats a whole value for a terminal. Text keeps its lines and tabs, unless it has other unprintable characters too.
pub(crate) fn on_terminal(value: &[u8]) -> String {
    let is_harmless =
        |text: &&str| !text.lines().any(|line| line.contains(|letter| letter != '\t' && is_unprintable(letter)));
    str::from_utf8(value).ok().filter(is_harmless).map_or_else(|| show(value), str::to_owned)
}

fn hex(bytes: &[u8]) -> String {
    format!("hex:{}", hex::encode(bytes))
}

/// Formats a key for a message, like [`show`] but truncated if it is long.
pub(crate) fn name(bytes: &[u8]) -> String {
    let shown = show(bytes);
    match shown.char_indices().nth(NAME_CHARS_MAX) {
        Some((end, _)) => format!("{}... ({} bytes)", &shown[..end], bytes.len()),
        None => shown,
    }
}

/// Returns the start of invalid input, escaped for use in an error message.
pub(crate) fn excerpt(text: &str) -> String {
    match text.char_indices().nth(EXCERPT_CHARS_MAX) {
        Some((end, _)) => format!("{}...", printable(&text[..end])),
        None => printable(text),
    }
}

/// Formats a count with its noun: "1 key", "2 keys". The noun must form its plural with "s".
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The indentation of continuation lines in wrapped text.
pub(crate) const INDENT: &str = "  ";

/// Wraps a line at spaces to fit into `columns`. Longer words are not split.
pub(crate) fn wrap(line: &str, columns: usize) -> String {
    let later_columns = columns.saturating_sub(INDENT.len());
    let parts = unbroken_parts(line, later_columns);
    let words = Vec::from_iter(parts.iter().map(|part| Word {
        whitespace: " ",
        width: display_width(part),
        word: part,
        penalty: "",
    }));
    let lines = wrap_first_fit(&words, &[columns as f64, later_columns as f64]);
    let joined = |line: &[Word<'_>]| Vec::from_iter(line.iter().map(|word| word.word)).join(" ");
    Vec::from_iter(lines.into_iter().map(joined)).join(&format!("\n{INDENT}"))
}

/// Splits a line at blanks. A command in backticks stays whole if it fits into `width`, so that it can be pasted.
fn unbroken_parts(line: &str, width: usize) -> Vec<String> {
    let words = Vec::from_iter(line.split(' '));
    let has_one_end = |word: &&str| word.matches('`').count() % 2 == 1;
    let mut parts = Vec::new();
    let mut rest = &words[..];
    while let Some((first, later)) = rest.split_first() {
        let closing = has_one_end(first).then(|| later.iter().position(has_one_end)).flatten();
        let (quoted, after) = rest.split_at(closing.map_or(1, |position| position + 2));
        let whole = quoted.join(" ");
        match display_width(&whole) <= width {
            true => parts.push(whole),
            false => parts.extend(quoted.iter().map(|word| (*word).to_owned())),
        }
        rest = after;
    }
    parts
}

/// Escapes control characters and direction marks, so that the text cannot control a terminal or forge a line.
pub fn printable(text: &str) -> String {
    let mut printable = String::with_capacity(text.len());
    for letter in text.chars() {
        match is_unprintable(letter) {
            true => printable.extend(letter.escape_default()),
            false => printable.push(letter),
        }
    }
    printable
}

/// Whether the command line would interpret this text as a flag or a special notation.
fn is_form(text: &str) -> bool {
    let is_flag = text.starts_with('-') && !is_negative_number(text);
    let begins = |form: &&str| text.starts_with(*form);
    is_flag || ["@", "hex:", "b64:", "text:", "$'"].iter().any(begins)
}

/// Whether the command line parses this text as a negative number rather than a flag.
fn is_negative_number(text: &str) -> bool {
    let (whole, part) = text.split_once('.').unwrap_or((text, "0"));
    let are_digits = |digits: &str| !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    whole.strip_prefix('-').is_some_and(are_digits) && are_digits(part)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn typed_forms_mean_bytes() {
        let table: [(&str, &[u8]); 12] = [
            ("plain", b"plain"),
            ("", b""),
            ("hex:00fF", &[0, 255]),
            ("hex:", b""),
            ("b64:AP8=", &[0, 255]),
            ("b64:AP\n8=\n", &[0, 255]),
            ("text:-", b"-"),
            ("text:@file", b"@file"),
            ("text:hex:00", b"hex:00"),
            ("text:text:", b"text:"),
            (r"$'a\nb'", b"a\nb"),
            (r"text:$'a\nb'", br"$'a\nb'"),
        ];
        for (typed, expected) in table {
            assert_eq!(parse(typed).ok().as_deref(), Some(expected), "{typed}");
        }
    }

    #[test]
    fn malformed_forms_are_refused_with_words() {
        for typed in ["hex:0", "hex:0g", "b64:?", "@/no/such/file"] {
            let error = parse(typed).expect_err(typed).what;
            assert!(error.contains(typed.trim_start_matches('@')), "{error}");
        }
        let long = format!("b64:{}", "?".repeat(300_000));
        assert!(parse(&long).expect_err("no letters").what.len() < 200);
    }

    #[test]
    fn a_command_is_broken_only_if_it_is_longer_than_a_line() {
        let line = "so run `a b c`, or `d` or `e f`";
        assert_eq!(wrap(line, 11), "so run\n  `a b c`,\n  or `d` or\n  `e f`");
        assert_eq!(wrap(line, 9), "so run `a\n  b c`,\n  or `d`\n  or\n  `e f`");
        assert_eq!(wrap("one ` alone", 7), "one `\n  alone");
    }

    #[test]
    fn standard_input_is_read_once() {
        assert!(parse_both("-", "-").expect_err("twice").what.contains("both"));
        assert_eq!(parse_both("k", "text:-").ok(), Some((b"k".to_vec(), b"-".to_vec())));
    }

    #[test]
    fn a_trailing_newline_is_stripped_from_a_key_file_but_not_a_value_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("key");
        let typed = format!("@{}", path.display());
        for (content, expected) in [
            (&b"mykey\n"[..], Some(&b"mykey"[..])),
            (b"mykey\r\n", Some(b"mykey")),
            (b"\xef\xbb\xbfmykey\r\n", Some(b"mykey")),
            (b"\xef\xbb\xbfmykey", Some(b"mykey")),
            (b"\xff\xfek\0\r\0\n\0", Some(b"k")),
            (b"\xfe\xff\0k\0\n", Some(b"k")),
            (b"\xff\xfek\0", None),
            (b"\xef\xbb\xbf", None),
            (b"my key", None),
            (b"two\nlines\n", None),
            (b"\0\0\0\n", None),
            (b"\xff\n", None),
            (b"\n", None),
        ] {
            std::fs::write(&path, content).expect("written");
            let key = parse_key(&typed).expect("it can be read");
            assert_eq!(key, expected.unwrap_or(content));
            assert_eq!(parse(&typed).ok().as_deref(), Some(content));
        }
        assert_eq!(parse_key("a\n").ok(), Some(b"a\n".to_vec()), "typed, it is meant");
    }

    #[test]
    fn what_is_shown_can_be_typed_again() {
        for (bytes, shown) in [
            (&b"plain"[..], "plain"),
            (b"hex:ff", "text:hex:ff"),
            (b"-", "text:-"),
            (b"-5", "-5"),
            (b"-0.5", "-0.5"),
            (b"-x", "text:-x"),
            (b"--limit", "text:--limit"),
            (b"port = 80\n", r"$'port = 80\n'"),
            (br"$'a\n'", r"text:$'a\n'"),
            (br"$'a", r"text:$'a"),
            (b" a", "text: a"),
            ("a\u{202e}b".as_bytes(), r"$'a\xe2\x80\xaeb'"),
            (b"a\0b\n", "hex:6100620a"),
            (&[0, 255], "hex:00ff"),
        ] {
            assert_eq!(show(bytes), shown);
            assert_eq!(parse_line(shown).as_deref(), Ok(bytes));
        }
    }

    proptest! {
        #[test]
        fn whatever_is_shown_is_one_line_and_means_the_same(bytes in prop_oneof![
            any::<Vec<u8>>(), any::<String>().prop_map(String::into_bytes), r"(text:|hex:|\$'|-|@|\\n|'|\n){0,6}".prop_map(String::into_bytes),
        ]) {
            let shown = show(&bytes);
            prop_assert!(!shown.contains(is_unprintable));
            prop_assert!(!shown.starts_with(['-', '@']) || is_negative_number(&shown), "{}", shown);
            prop_assert_eq!(parse_line(&shown), Ok(bytes));
        }
    }
}
