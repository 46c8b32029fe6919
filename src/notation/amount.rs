//! Whole numbers, and the rules that sizes and durations add to those of their libraries.

use super::{Notation, ParseError, unquoted};

fn whole(text: &str) -> Result<u64, ParseError> {
    let typed = checked(text, "a whole number")?;
    typed.parse().map_err(|_| wrong(text, "a whole number"))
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

/// `what` is the expected kind with examples: `a time; write 250ms, 2s or 5m`.
pub(super) fn wrong(text: &str, what: &str) -> ParseError {
    ParseError::Shape(format!("`{}` is not {what}", text.trim()))
}

/// Returns an amount without its quotes and underscores, unless one of its numbers is ambiguous or out of range. The
/// libraries would read `1.500G` and `1,5s` as fractions, and `1 5G` as 15G.
pub(super) fn checked(text: &str, what: &str) -> Result<String, ParseError> {
    let refuse = |why: &str| Err(wrong(text, &format!("{what}: {why}")));
    let typed = unquoted(text).replace('_', "");
    if typed.contains(',') {
        return refuse("a comma may separate thousands or a fraction; write 1500 or 1.5");
    }
    for number in typed.split(char::is_alphabetic).map(str::trim).filter(|number| !number.is_empty()) {
        let magnitude = number.strip_prefix('-').unwrap_or(number);
        let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
        let digits = [whole, fraction].concat();
        if whole.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(wrong(text, what));
        }
        if fraction.len() == 3 && whole.len() <= 3 && !whole.starts_with('0') {
            return refuse("a point before three digits may separate thousands or a fraction; write 1500 or 1.5");
        }
        if !fraction.is_empty() && number == typed {
            return refuse("a fraction needs a unit");
        }
        // `parse-size` can overflow with more digits than this.
        if magnitude != number || digits.parse::<u64>().is_err() {
            return Err(ParseError::Range);
        }
    }
    Ok(typed)
}
