//! Escapes keys and values that clap would reject: text that starts with a dash (a certificate, a YAML file, a list item), and bytes
//! that are not UTF-8 (a file name in a legacy encoding).

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use crate::args::ClientCommand;
use crate::text;

/// Escapes the arguments: adds `text:` to each one that starts with a dash but cannot be a flag, and converts invalid UTF-8 to
/// `hex:..`. Returns `None` if nothing needs escaping. A mistyped flag is not treated as text.
pub fn as_text(words: &[OsString]) -> Option<Vec<OsString>> {
    let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
    let spelt_out = |(position, word): (usize, &OsString)| match word.to_str() {
        Some(text) => (position < end && text.starts_with('-') && !may_be_flag(text)).then(|| format!("text:{text}")),
        // Do not escape a flag or a word in a notation such as `@file`, because that would change its meaning.
        None => (!begins_form(word.as_bytes())).then(|| text::show(word.as_bytes())),
    };
    let spelt: Vec<Option<String>> = words.iter().enumerate().map(spelt_out).collect();
    let has_any = spelt.iter().any(Option::is_some);
    let whole = words.iter().zip(spelt).map(|(word, spelt)| spelt.map_or_else(|| word.clone(), OsString::from));
    has_any.then(|| whole.collect())
}

fn begins_form(word: &[u8]) -> bool {
    [&b"-"[..], b"@", b"text:", b"hex:", b"b64:"].iter().any(|form| word.starts_with(form))
}

/// Whether `word` has the syntax of a flag, like `-o`, `-5` or `--output=..`. The part before any `=` must consist of letters, digits,
/// dots and dashes.
fn may_be_flag(word: &str) -> bool {
    let name = word.strip_prefix("--").unwrap_or(&word[1..]);
    let name = name.split_once('=').map_or(name, |(name, _)| name);
    !name.starts_with('-') && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.'))
}

impl ClientCommand {
    /// Whether the command's arguments are keys and values, which may be any text.
    pub fn takes_text(&self) -> bool {
        use ClientCommand::{Cas, Edit, Explain, Export, Get, Increment, Ls, Put, Remove, Scan, Update, Usage};
        matches!(
            self,
            Put { .. }
                | Update { .. }
                | Get { .. }
                | Edit { .. }
                | Ls { .. }
                | Remove { .. }
                | Cas { .. }
                | Increment { .. }
                | Explain(_)
                | Scan(_)
                | Usage(_)
                | Export(_)
                | Self::History(_)
                | Self::Undo(_)
        )
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use super::*;

    #[test]
    fn only_what_can_be_no_flag_is_text() {
        let spelt = |words: &[&str]| as_text(&words.iter().map(OsString::from).collect::<Vec<_>>());
        for word in ["-", "-5", "-0.5", "-o", "-ojson", "--output=json", "--endpoints=a, b", "--mistyped", "k"] {
            assert_eq!(spelt(&["put", word, "v"]), None, "{word}");
        }
        for word in [
            "-----BEGIN CERTIFICATE-----\nMII=\n",
            "---\na: 1\n",
            "---",
            "- item",
            "-verbose is a flag",
            "-\u{fc}",
            "-$x",
        ] {
            let expected = ["put", "k", &format!("text:{word}")].map(OsString::from).to_vec();
            assert_eq!(spelt(&["put", "k", word]), Some(expected), "{word}");
        }
        assert_eq!(spelt(&["put", "--", "- item"]), None);
        let word = |bytes: &[u8]| OsStr::from_bytes(bytes).to_owned();
        assert_eq!(as_text(&[word(b"get"), word(b"caf\xe9")]), Some(vec![word(b"get"), word(b"hex:636166e9")]));
        assert_eq!(as_text(&[word(b"get"), word(b"@caf\xe9")]), None);
    }
}
