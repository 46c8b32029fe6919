//! Numbers with units. All arithmetic is exact: a value that is not a whole number of the smallest unit is refused.

use super::{unquoted, Notation, ParseError};

/// A unit's lower-case names and its size in the smallest unit. The empty name matches a number without a unit.
pub(super) type Unit = (&'static [&'static str], u64);

/// The units of one kind of value.
pub(super) struct Units {
    /// The expected format with examples, for error messages: `a time; write 250ms, 2s or 5m`.
    pub(super) what: &'static str,
    pub(super) units: &'static [Unit],
    /// Whether several amounts can be concatenated, as in `1m30s`.
    pub(super) adds_up: bool,
}

fn whole(text: &str) -> Result<u64, ParseError> {
    amount(text, &Units { what: "a whole number", units: &[(&[""], 1)], adds_up: false })
}

macro_rules! whole_numbers {
    ($($type:ty,)*) => {
        $(impl Notation for $type {
            fn read(text: &str) -> Result<Self, ParseError> {
                whole(text)?.try_into().map_err(|_| ParseError::Range)
            }

            fn show(&self) -> String {
                self.to_string()
            }
        })*
    };
}

whole_numbers! {
    u16,
    u32,
    u64,
}

/// Parses an amount and returns it in the smallest unit.
pub(super) fn amount(text: &str, kind: &Units) -> Result<u64, ParseError> {
    let typed = unquoted(text);
    let wrong = |hint: &str| ParseError::Shape(format!("`{}` is not {}{hint}", text.trim(), kind.what));
    let (is_negative, mut rest) = match typed.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, typed),
    };
    let mut sum: Option<u64> = Some(0);
    let mut is_first = true;
    loop {
        let number =
            Number::at(rest).map_err(|hint| wrong(if hint.is_empty() { hint_for_unit(rest) } else { hint }))?;
        rest = rest[number.length..].trim_start();
        let length = rest.find(|letter: char| letter.is_ascii_digit() || letter.is_whitespace()).unwrap_or(rest.len());
        let (name, behind) = rest.split_at(length);
        let scale = scale_of(name, kind.units).ok_or_else(|| wrong(hint_for_unit(name)))?;
        if name.is_empty() && number.fraction.is_some() {
            return Err(wrong(": a fraction needs a unit"));
        }
        let part = number.times(scale).map_err(&wrong)?;
        sum = sum.zip(part).and_then(|(sum, part)| sum.checked_add(part));
        rest = behind.trim_start();
        let is_alone = std::mem::take(&mut is_first) && rest.is_empty();
        if !is_alone && (!kind.adds_up || name.is_empty()) {
            return Err(wrong(hint_for_unit(rest)));
        }
        if rest.is_empty() {
            break;
        }
    }
    sum.filter(|sum| !is_negative || *sum == 0).ok_or(ParseError::Range)
}

fn scale_of(name: &str, units: &[Unit]) -> Option<u64> {
    // `M` is ambiguous: it means a month in systemd and a minute in strftime.
    let is_ambiguous = name == "M" && units.iter().any(|(names, _)| names.contains(&"min"));
    let name = name.to_ascii_lowercase();
    units.iter().find(|(names, _)| names.contains(&name.as_str()) && !is_ambiguous).map(|(_, scale)| *scale)
}

fn hint_for_unit(text: &str) -> &'static str {
    match text {
        _ if text.starts_with('#') => ": a comment cannot follow a value here",
        "M" => ": `M` may be minutes or months",
        _ => "",
    }
}

/// A decimal number parsed from text.
struct Number<'a> {
    digits: String,
    fraction: Option<&'a str>,
    /// The number of input bytes consumed.
    length: usize,
}

impl Number<'_> {
    /// Parses the number at the start of `text`. The error is a hint, or empty if the cause is unknown.
    fn at(text: &str) -> Result<Number<'_>, &'static str> {
        const COMMA: &str = ": a comma may separate thousands or a fraction; write 1500 or 1.5";
        const POINT: &str = ": a point before three digits may separate thousands or a fraction; write 1500 or 1.5";
        let is_digit = |at: usize| text.as_bytes().get(at).is_some_and(u8::is_ascii_digit);
        let mut length = 0;
        let mut digits = String::new();
        loop {
            match text.as_bytes().get(length) {
                Some(digit) if digit.is_ascii_digit() => digits.push(char::from(*digit)),
                // Digit separators: `1_000`, and `1 000` if exactly three digits follow.
                Some(b'_') if length > 0 && is_digit(length - 1) && is_digit(length + 1) => {}
                Some(b' ') if !digits.is_empty() && (1..4).all(|at| is_digit(length + at)) && !is_digit(length + 4) => {
                }
                _ => break,
            }
            length += 1;
        }
        if digits.is_empty() {
            return Err("");
        }
        match text.as_bytes().get(length) {
            Some(b',') => Err(COMMA),
            Some(b'.') => {
                let behind = &text[length + 1..];
                let count = behind.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(behind.len());
                let (fraction, behind) = behind.split_at(count);
                match count {
                    0 => Err(""),
                    _ if behind.starts_with(['.', ',']) => Err(""),
                    3 if digits.len() <= 3 && !digits.starts_with('0') => Err(POINT),
                    _ => Ok(Number { digits, fraction: Some(fraction), length: length + 1 + count }),
                }
            }
            _ => Ok(Number { digits, fraction: None, length }),
        }
    }

    /// Multiplies by `scale`. Returns `None` on overflow, and an error if the result is not a whole number.
    fn times(&self, scale: u64) -> Result<Option<u64>, &'static str> {
        const TOO_FINE: &str = ": it is not a whole number of the smallest unit";
        let whole = self.digits.parse::<u64>().ok().and_then(|number| number.checked_mul(scale));
        let fraction = self.fraction.unwrap_or_default().trim_end_matches('0');
        if fraction.is_empty() {
            return Ok(whole);
        }
        // A fraction with more than 18 digits is never a whole number of the smallest unit.
        let (number, parts) = match (fraction.parse::<u128>(), 10u128.checked_pow(fraction.len() as u32)) {
            (Ok(number), Some(parts)) if fraction.len() <= 18 => (number * u128::from(scale), parts),
            _ => return Err(TOO_FINE),
        };
        if number % parts != 0 {
            return Err(TOO_FINE);
        }
        let part = u64::try_from(number / parts).expect("less than the scale");
        Ok(whole.and_then(|whole| whole.checked_add(part)))
    }
}
