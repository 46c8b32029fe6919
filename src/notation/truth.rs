//! Boolean values.

use super::{Notation, ParseError, unquoted};

/// Parses `true`, `yes`, `on`, `1` and their opposites, ignoring case.
pub fn truth(text: &str) -> Result<bool, ParseError> {
    match unquoted(text).to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(ParseError::Shape(format!("`{}` is not true or false", text.trim()))),
    }
}

impl Notation for bool {
    fn read(text: &str) -> Result<Self, ParseError> {
        truth(text)
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_notations_of_true_and_false() {
        for (text, is_true) in [("true", true), ("True\r", true), ("'yes'", true), ("ON", true), ("1", true)] {
            assert_eq!(truth(text), Ok(is_true), "{text}");
        }
        for text in ["false", "no", "Off", "0"] {
            assert_eq!(truth(text), Ok(false), "{text}");
        }
        assert_eq!(truth("perhaps"), Err(ParseError::Shape("`perhaps` is not true or false".to_owned())));
    }
}
