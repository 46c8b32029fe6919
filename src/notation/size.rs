//! Sizes in bytes.

use std::fmt;

use super::amount::{amount, Unit, Units};
use super::{Notation, ParseError};

/// A number of bytes: `4096`, `4KiB`, `64MB`, `1.5G`. All units are powers of 1024, as for systemd, Docker and PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub struct Size(pub u64);

const UNITS: [Unit; 5] = [
    (&["tib", "ti", "tb", "t"], 1 << 40),
    (&["gib", "gi", "gb", "g"], 1 << 30),
    (&["mib", "mi", "mb", "m"], 1 << 20),
    (&["kib", "ki", "kb", "k"], 1 << 10),
    (&["b", "byte", "bytes", ""], 1),
];

impl Notation for Size {
    fn read(text: &str) -> Result<Self, ParseError> {
        amount(text, &Units { what: "a size; write 4096, 4KiB, 64MiB or 1GiB", units: &UNITS, adds_up: false })
            .map(Size)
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
            ("1 048 576", 1 << 20),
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
            ("1.3K", "not a whole number of the smallest unit"),
            ("0.0000000000000000000000001G", "not a whole number of the smallest unit"),
            ("64M # enough", "a comment cannot follow"),
            ("1__0", "is not a size"),
            ("\"64M", "is not a size"),
        ] {
            let Err(ParseError::Shape(why)) = Size::read(text) else { panic!("{text} is read") };
            assert!(why.contains(words), "{text}: {why}");
        }
        for text in ["-1", "-4K", "99999999999GiB", "99999999999999999999999999"] {
            assert_eq!(Size::read(text), Err(ParseError::Range), "{text}");
        }
    }
}
