//! Sizes in bytes.

use std::fmt;

use super::amount::{checked, wrong};
use super::{Notation, ParseError};

/// A number of bytes: `4096`, `4KiB`, `64MB`, `1.5G`. All units are powers of 1024, as for systemd, Docker and PostgreSQL. A fraction is
/// rounded to the nearest byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub struct Size(pub u64);

impl Notation for Size {
    fn read(text: &str) -> Result<Self, ParseError> {
        const WHAT: &str = "a size; write 4096, 4KiB, 64MiB or 1GiB";
        // Messages give sizes as `512 bytes`.
        let typed = checked(text, WHAT)?.replace("bytes", "B");
        match parse_size::Config::new().with_binary().parse_size(typed) {
            Ok(bytes) => Ok(Size(bytes)),
            Err(parse_size::Error::PosOverflow) => Err(ParseError::Range),
            Err(_) => Err(wrong(text, WHAT)),
        }
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
        let fits = |(_, scale): &&(&str, u64)| self.0 >= *scale && self.0.is_multiple_of(*scale);
        let (unit, scale) = shown.iter().find(fits).unwrap_or(&("B", 1));
        write!(f, "{}{unit}", self.0 / scale)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_notations_of_a_size() {
        for (text, bytes) in [
            ("17", 17),
            ("17B", 17),
            ("17 bytes", 17),
            ("4KiB", 4096),
            ("4kb", 4096),
            ("4K", 4096),
            ("4 k", 4096),
            ("64MB", 64 << 20),
            ("64m", 64 << 20),
            ("64Mi", 64 << 20),
            ("1.5Gi", 3 << 29),
            ("64 MiB\r", 64 << 20),
            ("'64M'", 64 << 20),
            ("1.5G", 3 << 29),
            ("0.125MiB", 1 << 17),
            ("1_048_576", 1 << 20),
            ("1.3 KiB", 1331),
            ("2TiB", 2 << 40),
        ] {
            assert_eq!(Size::read(text), Ok(Size(bytes)), "{text}");
        }
        for text in ["1B", "1023B", "4KiB", "5MiB", "1GiB", "1025B"] {
            assert_eq!(Size::read(text).expect("a size").show(), text);
        }
    }

    #[test]
    fn invalid_or_ambiguous_sizes_are_refused_with_the_cause() {
        for (text, words) in [
            ("", "`` is not a size; write 4096, 4KiB, 64MiB or 1GiB"),
            ("many", "`many` is not a size"),
            ("64Mbit", "is not a size"),
            ("4K4K", "is not a size"),
            ("1,5G", "a comma may separate thousands or a fraction"),
            ("1.500G", "a point before three digits may separate thousands or a fraction"),
            ("16.384", "may separate thousands or a fraction"),
            ("1.000.000", "is not a size"),
            ("1.5", "a fraction needs a unit"),
            ("1 5G", "is not a size"),
            ("64M # enough", "is not a size"),
            ("\"64M", "is not a size"),
        ] {
            let Err(ParseError::Shape(why)) = Size::read(text) else { panic!("{text} is read") };
            assert!(why.contains(words), "{text}: {why}");
        }
        for text in ["-1", "-4K", "99999999999GiB", "99999999999999999999999999", "184467440737095516159"] {
            assert_eq!(Size::read(text), Err(ParseError::Range), "{text}");
        }
    }
}
