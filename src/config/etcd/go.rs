//! The values of flags, in Go's notations.

use jiff::SignedDuration;
use notation::{Millis, items, truth, unquoted};

/// Parses Go's booleans, and those of YAML 1.1, which etcd reads in its file.
pub(super) fn boolean(text: &str) -> Result<bool, String> {
    match unquoted(text).to_ascii_lowercase().as_str() {
        "t" | "y" => Ok(true),
        "f" | "n" => Ok(false),
        _ => truth(text).map_err(|_| format!("`{}` is not true or false", text.escape_debug())),
    }
}

/// Parses an integer literal of Go, in which a leading 0 means octal. Helm writes large integers as `8.589934592e+09`.
pub(super) fn integer(text: &str) -> Result<i64, String> {
    let literal = unquoted(text).replace('_', "").to_ascii_lowercase();
    let digits = literal.strip_prefix(['-', '+']).unwrap_or(&literal);
    let prefixed = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)]
        .into_iter()
        .find_map(|(prefix, radix)| Some((digits.strip_prefix(prefix).filter(|rest| !rest.is_empty())?, radix)));
    let (digits, radix) = prefixed.unwrap_or((digits, 10));
    let exact = u64::from_str_radix(digits, radix).ok().and_then(|number| i64::try_from(number).ok());
    let signed = exact.map(|number| if literal.starts_with('-') { -number } else { number });
    // Without an exponent, 5.000 could mean five thousand.
    let float = literal.parse::<f64>().ok().filter(|_| literal.contains('e') || literal.ends_with(".0"));
    let whole = float.filter(|number| number.fract() == 0.0 && number.abs() < i64::MAX as f64);
    signed.or(whole.map(|number| number as i64)).ok_or_else(|| format!("`{}` is not an integer", text.escape_debug()))
}

pub(super) fn unsigned(text: &str) -> Result<u64, String> {
    u64::try_from(integer(text)?).map_err(|_| format!("`{text}` is negative"))
}

/// Parses a duration such as `1h30m`, and rounds it up. A number without a unit counts `bare`, if there is one.
pub(super) fn duration(text: &str, bare: Option<SignedDuration>) -> Result<Millis, String> {
    let wrong = || format!("`{}` is not a duration; write 500ms, 5s or 1h30m", text.escape_debug());
    let nanos = match (unquoted(text).parse::<i64>(), bare) {
        (Ok(0), _) => 0,
        (Ok(count), Some(unit)) => unit.as_nanos() * i128::from(count),
        _ => unquoted(text).parse::<SignedDuration>().map_err(|_| wrong())?.as_nanos(),
    };
    let millis = u128::try_from(nanos).map_err(|_| wrong())?.div_ceil(1_000_000);
    u64::try_from(millis).map(Millis).map_err(|_| wrong())
}

/// Splits a list whose items have no spaces.
pub(super) fn words(text: &str) -> Vec<String> {
    items(unquoted(text)).into_iter().map(str::to_owned).collect()
}

/// Splits a list whose items, such as paths and common names, may have spaces.
pub(super) fn phrases(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_read_as_go_reads_them() {
        for (text, number) in [
            ("0", 0),
            ("100", 100),
            ("-1", -1),
            ("1_000", 1000),
            ("0x10", 16),
            ("010", 8),
            ("8.589934592e+09", 8 << 30),
            ("100.0", 100),
        ] {
            assert_eq!(integer(text), Ok(number), "{text}");
        }
        for text in ["", "8GB", "1.5", "5.000", "1,000", "09", "--1", "1e40", "inf", "9223372036854775808"] {
            assert!(integer(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_duration_needs_a_unit_unless_its_flag_has_one() {
        for (text, ms) in [("0", 0), ("5s", 5000), ("1h30m", 5_400_000), ("1.5s", 1500), ("10m0s", 600_000), ("1µs", 1)]
        {
            assert_eq!(duration(text, None), Ok(Millis(ms)), "{text}");
        }
        for text in ["5", "-5s", "soon", "1d"] {
            assert!(duration(text, None).is_err(), "{text}");
        }
        assert_eq!(duration("8", Some(SignedDuration::from_hours(1))), Ok(Millis(8 * 3_600_000)));
    }
}
