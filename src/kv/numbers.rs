//! Number parsing and formatting for programs. Floating point is avoided, because every node and version must compute the same bytes.

use std::fmt;

use crate::limits::FRACTION_BYTES_MAX;

const PLACES: u32 = 17;

/// Parses an integer in canonical form: no plus sign, no leading zero, no "-0".
pub fn integer(text: &[u8]) -> Option<i64> {
    match text {
        b"0" => Some(0),
        [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] if text.len() <= 20 => std::str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}

/// A decimal number with 17 places, below 1.7e21 in magnitude.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Fraction(i128);

impl Fraction {
    /// Reads `[+-]digits[.digits][e[+-]digits]`; further places are rounded half away from zero.
    pub(super) fn parse(text: &[u8]) -> Option<Fraction> {
        if text.len() > FRACTION_BYTES_MAX {
            return None;
        }
        let text = std::str::from_utf8(text).ok()?;
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, places) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        if whole.is_empty() && places.is_empty() {
            return None;
        }
        let mut power = whole.len() as i32 + i32::from(exponent.parse::<i16>().ok()?) + PLACES as i32;
        let mut units: i128 = 0;
        for digit in whole.chars().chain(places.chars()) {
            power -= 1;
            units = units.checked_add(match (digit.to_digit(10)?, power) {
                (digit @ 1.., 0..) => 10i128.checked_pow(power.cast_unsigned())?.checked_mul(digit.into())?,
                (5.., -1) => 1,
                _ => 0,
            })?;
        }
        Some(Fraction(if text.starts_with('-') { -units } else { units }))
    }

    /// Adds two numbers. Returns `None` if the sum is outside the range that [`Fraction::parse`] accepts.
    pub(super) fn checked_add(self, other: Fraction) -> Option<Fraction> {
        self.0.checked_add(other.0).filter(|sum| *sum != i128::MIN).map(Fraction)
    }
}

impl fmt::Display for Fraction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (units, one) = (self.0.unsigned_abs(), 10u128.pow(PLACES));
        write!(f, "{}{}", if self.0 < 0 { "-" } else { "" }, units / one)?;
        let (mut places, mut width) = (units % one, PLACES as usize);
        if places == 0 {
            return Ok(());
        }
        while places % 10 == 0 {
            (places, width) = (places / 10, width - 1);
        }
        write!(f, ".{places:0width$}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_integer_has_one_notation() {
        for number in [0, -1, 10, i64::MAX, i64::MIN] {
            assert_eq!(integer(number.to_string().as_bytes()), Some(number));
        }
        for text in ["", "-", "-0", "+1", "01", " 1", "1 ", "1.0", "9223372036854775808"] {
            assert_eq!(integer(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn fractions_are_added_exactly() {
        let sum = |a: &str, b: &str| Fraction::parse(a.as_bytes())?.checked_add(Fraction::parse(b.as_bytes())?);
        for (a, b, expected) in [
            ("0.1", ".2", "0.3"),
            ("5.0e3", "+2.E2", "5200"),
            ("-1.05", "1", "-0.05"),
            ("-0", "0e999", "0"),
            ("5e-18", "4e-18", "0.00000000000000001"),
        ] {
            assert_eq!(sum(a, b).expect("numbers").to_string(), expected);
        }
        for wrong in ["", ".", "e1", "1e", "--1", "1.2.3", " 1", "inf", "nan", "1e22", "1e21"] {
            assert_eq!(sum("1e21", wrong), None, "{wrong}");
        }
    }
}
