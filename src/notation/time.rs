//! Durations.

use std::fmt;
use std::time::Duration;

use jiff::SpanRelativeTo;
use jiff::fmt::friendly::SpanParser;

use super::amount::{checked, wrong};
use super::{Notation, ParseError, unquoted};

/// A duration in milliseconds: `250`, `250ms`, `1.5 s`, `2 min`, `1m30s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub struct Millis(pub u64);

/// The longest duration of any kind, a thousand years. It is far enough below the limits of `jiff` to be read back in any unit.
const MILLIS_MAX: u64 = 1000 * 365 * 86_400_000;

impl Notation for Millis {
    fn read(text: &str) -> Result<Self, ParseError> {
        const WHAT: &str = "a time; write 250ms, 2s or 5m";
        let typed = checked(text, WHAT)?;
        let millis = match typed.parse::<u64>() {
            Ok(bare) => i128::from(bare),
            Err(_) => {
                let span = SpanParser::new().parse_span(&typed);
                let time = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));
                let time = time.map_err(|_| wrong(text, WHAT))?;
                if time.subsec_nanos() % 1_000_000 != 0 {
                    return Err(wrong(text, &format!("{WHAT}: it is not a whole number of milliseconds")));
                }
                time.as_millis()
            }
        };
        u64::try_from(millis).ok().filter(|millis| *millis <= MILLIS_MAX).map(Millis).ok_or(ParseError::Range)
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            ms if ms >= 1000 && ms % 1000 == 0 => write!(f, "{}s", ms / 1000),
            ms => write!(f, "{ms}ms"),
        }
    }
}

/// The longest duration that a client option accepts.
const LONGEST: Duration = Duration::from_secs(3600);
/// The largest number of seconds that a client's environment variable may give without a unit. A larger number might be meant as
/// milliseconds, which is the default unit of a node's variables.
const LONGEST_BARE: u64 = 60;

/// Parses the duration of a client option, such as `5` or `250ms`. A number without a unit means seconds. `is_variable` is true if
/// the text came from an environment variable.
pub fn duration(text: &str, is_variable: bool) -> Result<Duration, String> {
    let typed = unquoted(text);
    let is_bare = !typed.is_empty() && typed.bytes().all(|byte| byte.is_ascii_digit() || b"_ .".contains(&byte));
    if is_bare && is_variable && typed.parse::<u64>().map_or(true, |number| number > LONGEST_BARE) {
        return Err(format!("`{typed}` has no unit; write {typed}ms or {typed}s"));
    }
    let read = if is_bare { Millis::read(&format!("{typed}s")) } else { Millis::read(typed) };
    let out_of_bounds = || format!("`{typed}` is out of bounds; the time must be from 1ms to 1h");
    match read {
        Ok(Millis(ms)) => {
            let time = Duration::from_millis(ms);
            Some(time).filter(|time| !time.is_zero() && *time <= LONGEST).ok_or_else(out_of_bounds)
        }
        Err(ParseError::Range) => Err(out_of_bounds()),
        Err(ParseError::Shape(words)) => Err(words),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_notations_of_a_time() {
        for (text, ms) in [
            ("250", 250),
            ("250ms", 250),
            ("250 ms", 250),
            ("250 msec\r\n", 250),
            ("1_000", 1000),
            ("2s", 2000),
            ("1.5s", 1500),
            ("0.25 s", 250),
            ("5m", 300_000),
            ("2 min", 120_000),
            ("30d", 30 * 86_400_000),
            ("1_500ms", 1500),
            ("1h", 3_600_000),
            ("1m30s", 90_000),
            ("1 h 1 ms", 3_600_001),
            ("\"2s\"", 2000),
        ] {
            assert_eq!(Millis::read(text), Ok(Millis(ms)), "{text}");
        }
        for text in ["0ms", "999ms", "1s", "1500ms"] {
            assert_eq!(Millis::read(text).expect("a time").show(), text);
        }
        assert_eq!(Millis::read("-1"), Err(ParseError::Range));
    }

    #[test]
    fn an_ambiguous_time_is_refused() {
        for (text, words) in [
            ("soon", "`soon` is not a time; write 250ms, 2s or 5m"),
            ("1.5", "a fraction needs a unit"),
            ("5M", "is not a time"),
            ("1.5d", "is not a time"),
            ("1mo", "is not a time"),
            ("1:30:00", "is not a time"),
            ("1.500s", "a point before three digits"),
            ("1m1.500s", "a point before three digits"),
            ("1,5s", "a comma may separate"),
            ("1s 5", "is not a time"),
            ("5 1s", "is not a time"),
            ("0.5ms", "not a whole number of milliseconds"),
            ("250ms # fast", "is not a time"),
        ] {
            let Err(ParseError::Shape(why)) = Millis::read(text) else { panic!("{text} is read") };
            assert!(why.contains(words), "{text}: {why}");
        }
    }

    #[test]
    fn a_client_counts_seconds_and_a_long_time_in_a_variable_needs_a_unit() {
        let secs = Duration::from_secs;
        for is_variable in [false, true] {
            for (text, time) in [
                ("5", secs(5)),
                ("30", secs(30)),
                ("60", secs(60)),
                ("250ms", Duration::from_millis(250)),
                ("2m", secs(120)),
                ("500s", secs(500)),
                ("1h\r", secs(3600)),
            ] {
                assert_eq!(duration(text, is_variable), Ok(time), "{text}");
            }
            for text in ["0", "0ms", "61m", "99999999999999999999s", "-5", "", "soon"] {
                assert!(duration(text, is_variable).is_err(), "{text}");
            }
        }
        assert_eq!(duration("500", false), Ok(secs(500)));
        for text in ["61", "500", "5000"] {
            let why = duration(text, true).expect_err(text);
            assert_eq!(why, format!("`{text}` has no unit; write {text}ms or {text}s"));
        }
    }
}
