//! Values as `history show` and `history diff` print them for people (C-159).

use notation::{encryption_key, Object, Secrets};

use crate::text;

/// Returns the lines of an object of Kubernetes, or one line for an encrypted one. Other values have none.
pub(super) fn object(value: &[u8], secrets: Secrets) -> Option<String> {
    match encryption_key(value) {
        Some(key) => Some(format!("{} bytes, encrypted with {}\n", value.len(), text::excerpt(&key))),
        None => Object::decode(value).map(|object| object.text(secrets)),
    }
}

/// Escapes everything that could steer a terminal or forge a line, but keeps line ends and tabs.
pub(super) fn printable_lines(value: &str) -> String {
    let line = |line: &str| line.split('\t').map(text::printable).collect::<Vec<_>>().join("\t");
    value.split('\n').map(line).collect::<Vec<_>>().join("\n")
}
