//! Decodes the CBOR (RFC 8949) that an API server writes: all lengths are definite, and strings may be bytes.

use serde_json::{Map, Value};

use super::{Budget, DEPTH_MAX, text_or_hex};

/// The tag of self-described CBOR.
pub(super) const MAGIC: &[u8] = b"\xd9\xd9\xf7";

pub(super) fn decode(mut bytes: &[u8], budget: &mut Budget) -> Option<Value> {
    item(&mut bytes, 0, budget).filter(|_| bytes.is_empty())
}

fn item(bytes: &mut &[u8], depth: usize, budget: &mut Budget) -> Option<Value> {
    budget.spend(1)?;
    let head = *bytes.split_off_first().filter(|_| depth < DEPTH_MAX)?;
    let info = head & 0x1f;
    let argument = match info {
        0..=23 => u64::from(info),
        24..=27 => bytes.split_off(..1 << (info - 24))?.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)),
        _ => return None,
    };
    // Each item takes at least one byte, so a false length fails at the end of the input.
    Some(match (head >> 5, info) {
        (0, _) => argument.into(),
        (1, _) => (-1 - i64::try_from(argument).ok()?).into(),
        (2 | 3, _) => text_or_hex(bytes.split_off(..usize::try_from(argument).ok()?)?),
        (4, _) => Value::Array((0..argument).map(|_| item(bytes, depth + 1, budget)).collect::<Option<_>>()?),
        (5, _) => {
            let entry =
                |_| Some((item(bytes, depth + 1, budget)?.as_str()?.to_owned(), item(bytes, depth + 1, budget)?));
            Value::Object((0..argument).map(entry).collect::<Option<Map<_, _>>>()?)
        }
        (6, _) => item(bytes, depth + 1, budget)?,
        (_, 20 | 21) => (info == 21).into(),
        (_, 25) => half_precision(argument as u16).into(),
        (_, 26) => f32::from_bits(argument as u32).into(),
        (_, 27) => f64::from_bits(argument).into(),
        _ => Value::Null,
    })
}

/// Converts a finite number of 16 bits: a sign, five bits of exponent and ten of fraction.
fn half_precision(bits: u16) -> f64 {
    let exponent = i32::from(bits >> 10 & 0x1f);
    let significand = f64::from(bits & 0x3ff) + if exponent == 0 { 0.0 } else { 1024.0 };
    let magnitude = significand * 2_f64.powi(exponent.max(1) - 25);
    if bits >> 15 == 0 { magnitude } else { -magnitude }
}
