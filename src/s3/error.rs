//! The reason why a store cannot be used.

/// The most characters of a store's own words in a message.
const QUOTE_CHARS_MAX: usize = 500;
const BRIEF_CHARS_MAX: usize = 60;

/// A message of one line, which has no credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    pub(crate) kind: Kind,
    text: String,
    brief: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The location, a variable or the login is invalid, so nothing was sent.
    Usage,
    /// No answer has arrived, but one may arrive for the next attempt.
    Unanswered,
    /// The store has answered with this status.
    Status(u16),
    Other,
}

impl Error {
    pub(crate) fn new(kind: Kind, brief: &str, text: &str) -> Error {
        Error { kind, text: printable(text), brief: printable(format!("{brief:.BRIEF_CHARS_MAX$}").trim_end()) }
    }

    pub(crate) fn usage(text: impl AsRef<str>) -> Error {
        Error::new(Kind::Usage, "invalid settings for S3", text.as_ref())
    }

    /// A few words for a status line, such as `403 AccessDenied` or `connection refused`.
    pub fn brief(&self) -> String {
        self.brief.clone()
    }

    /// Whether the location, a variable or the login is invalid.
    pub fn is_usage(&self) -> bool {
        self.kind == Kind::Usage
    }
}

/// Shortens a text that comes from a store.
pub(crate) fn quoted(text: &str) -> String {
    format!("{:.QUOTE_CHARS_MAX$}", text.trim_end())
}

fn printable(text: &str) -> String {
    text.replace(notation::is_unprintable, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_one_printable_line() {
        let error = Error::new(Kind::Other, &"x\n".repeat(100), "a\r\n\u{1b}\u{202e}\u{2028}'é' e\u{301}");
        assert_eq!(error.to_string(), "a     'é' e\u{301}");
        assert_eq!(error.brief(), "x ".repeat(30).trim_end());
    }
}
