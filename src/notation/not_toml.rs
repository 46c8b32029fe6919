//! Explains why a settings file or a profile is not TOML.

use crate::look_alike;

/// Describes the error that a TOML parser has reported with `message` at the byte `offset` of `text`.
///
/// The parser guesses the type of a value without quotes by its first letter, and so calls `info` an invalid float.
pub fn not_toml(text: &str, offset: usize, message: &str) -> String {
    let (before, after) = text.split_at_checked(offset).unwrap_or((text, ""));
    let before = before.rsplit('\n').next().unwrap_or_default();
    let line = [before, after.lines().next().unwrap_or_default()].concat();
    let has_look_alike = line.chars().any(|letter| look_alike(letter).is_some());
    let assignment = line.split_once('=').filter(|_| before.contains('=') && !has_look_alike);
    match assignment.and_then(|(key, value)| Some((key.trim(), with_quotes(value)?))) {
        Some((key, value)) => format!("this is not TOML: text needs quotes, as in `{key} = {value}`"),
        None => format!("this is not TOML: {message}"),
    }
}

/// Quotes a value, or each item of a list on one line. Returns `None` if missing quotes cannot be the mistake.
fn with_quotes(value: &str) -> Option<String> {
    let value = value.split(" #").next().unwrap_or_default().trim();
    if value.is_empty() || value.contains(['"', '\'']) || value.starts_with('#') {
        return None;
    }
    let quoted = |text: &str| format!("\"{}\"", text.trim().escape_debug());
    Some(match value.strip_prefix('[').and_then(|list| list.strip_suffix(']')) {
        Some(list) => format!("[{}]", list.split(',').map(quoted).collect::<Vec<_>>().join(", ")),
        None => quoted(value),
    })
}
