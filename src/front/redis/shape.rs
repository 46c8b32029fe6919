//! Converts the results of a program into the reply to its command.

use protocol::forward::ForwardResult;
use protocol::reply::Reason;
use protocol::transaction::{Expiry, Results, StepResult};

use super::errors::{self, Halt};
use crate::redis::limits::VALUE_FRAMING_BYTES;
use crate::resp::Writer;

/// The form of a reply. Each variant consumes one result, unless noted otherwise.
#[derive(Clone, Debug, Default)]
pub(super) enum Shape {
    /// Replies OK, or null if the write was skipped.
    #[default]
    Ok,
    /// Replies OK, or an error if the key is missing.
    Renamed,
    /// The value, or null.
    Value,
    /// The bytes of the value between these positions, inclusive.
    Range(i64, i64),
    /// `string` or `none`.
    Type,
    /// Replies with the resulting integer, with 0 if the key is missing, or with null if the instruction was skipped.
    Integer,
    /// The length after APPEND.
    Appended,
    /// The remaining TTL, in units of `unit` milliseconds.
    TimeLeft { unit: i64 },
    /// The key's deadline plus `offset`, in units of `unit` milliseconds.
    Deadline { offset: i64, unit: i64 },
    /// The number if it is positive, else 0.
    Positive,
    /// This number if the instruction took effect, else 0.
    Flag(usize),
    /// Consumes this many results, and counts those that found their key and were not skipped.
    Count(usize),
    /// Like `Count`, minus one.
    CountFromMinusOne(usize),
    /// An array of this many values.
    Values(usize),
    /// An array of a counter and its remaining TTL. Consumes two results.
    Window,
    /// An array of replies.
    List(Vec<Shape>),
    /// A reply that is already encoded. Consumes no result.
    Literal(Vec<u8>),
    /// OK. Consumes no result.
    Done,
    /// One reply for each command of a series (C-75).
    Series(Vec<Part>),
}

/// A command of a series.
#[derive(Clone, Debug)]
pub(super) struct Part {
    pub(super) shape: Shape,
    pub(super) is_read: bool,
}

impl Shape {
    /// The memory of a shape of several commands and of the reply to them, without the values that they return.
    #[inline]
    pub(super) fn compound_bytes(&self) -> usize {
        let of_command = |shape: &Shape| match shape {
            Self::Literal(reply) => 2 * reply.len() + VALUE_FRAMING_BYTES,
            Self::Values(count) => count * b"$-1\r\n".len() + VALUE_FRAMING_BYTES,
            _ => VALUE_FRAMING_BYTES,
        };
        match self {
            Self::List(shapes) => shapes.capacity() * size_of::<Shape>() + shapes.iter().map(of_command).sum::<usize>(),
            Self::Series(parts) => parts.capacity() * size_of::<Part>() + parts.len() * VALUE_FRAMING_BYTES,
            _ => 0,
        }
    }

    pub(super) fn write_result(&self, result: &ForwardResult, is_alone: bool, out: &mut Writer<'_>) {
        if let (Self::Series(parts), ForwardResult::NotExecuted(_) | ForwardResult::Unknown(_)) = (self, result) {
            // A read has no effect, so it is safe to retry. So is a series whose results were too large: it was not executed, and
            // failed only because another client enlarged the values meanwhile.
            let is_too_large = *result == ForwardResult::NotExecuted(Reason::ResultsTooLarge);
            return parts.iter().for_each(|part| match part.is_read || is_too_large {
                true => Halt::Unavailable("the log entry shared with other commands failed").write(false, out),
                false => part.shape.write_result(result, false, out),
            });
        }
        match result {
            ForwardResult::One(result) => self.write(&mut std::iter::once(*result), out),
            ForwardResult::Many(results) => {
                self.write(&mut Results::decode(results).expect("forwarded results were validated"), out);
            }
            ForwardResult::Whole(_) => errors::unknown(Reason::Malformed).write(is_alone, out),
            ForwardResult::Stopped => _ = out.null_array(),
            ForwardResult::ResultsGone => _ = out.error("ERR executed before; the session no longer keeps the result"),
            ForwardResult::NotExecuted(reason) => errors::not_executed(*reason).write(is_alone, out),
            ForwardResult::Unknown(reason) => errors::unknown(*reason).write(is_alone, out),
        }
    }

    /// Writes exactly one reply per command, even if the results do not match the shape. They may not match if a client reuses a session's
    /// sequence number, because the session then returns the saved results of a different command.
    pub(super) fn write<'r>(&self, results: &mut impl Iterator<Item = StepResult<'r>>, out: &mut Writer<'_>) {
        let mut next = || results.next().unwrap_or(StepResult::Missing);
        match self {
            Self::Count(of) | Self::CountFromMinusOne(of) => {
                let count = (0..*of).filter(|_| took_effect(next())).count() as i64;
                out.integer(count - i64::from(matches!(self, Self::CountFromMinusOne(_))));
            }
            Self::Values(count) => {
                out.array(*count);
                (0..*count).for_each(|_| Self::Value.write_one(next(), out));
            }
            Self::Window => match [next(), next()] {
                [error @ (StepResult::NotANumber | StepResult::Overflow), _] => Self::Integer.write_one(error, out),
                both => {
                    out.array(2);
                    both.into_iter().for_each(|result| Self::Integer.write_one(result, out));
                }
            },
            Self::List(shapes) => {
                out.array(shapes.len());
                shapes.iter().for_each(|shape| shape.write(results, out));
            }
            Self::Literal(reply) => out.bytes.extend_from_slice(reply),
            Self::Done => _ = out.status("OK"),
            Self::Series(parts) => parts.iter().for_each(|part| part.shape.write(results, out)),
            _ => self.write_one(next(), out),
        }
    }

    fn write_one(&self, result: StepResult<'_>, out: &mut Writer<'_>) {
        use StepResult::{Found, Mismatch, Missing, NotANumber, Number, Overflow};
        match (self, result) {
            (Self::Value, Found { versioned, .. }) => out.bulk(versioned.value),
            (Self::Value, NotANumber) => out.error("ERR value is not a valid float"),
            (Self::Value, Overflow) => out.error("ERR increment would produce a number beyond 1.7e21"),
            (Self::Value, _) | (Self::Ok | Self::Integer, Mismatch(_)) => out.null(),
            (Self::Renamed, Missing) => out.error("ERR no such key"),
            (Self::Ok | Self::Renamed, _) => out.status("OK"),
            (Self::Range(from, to), Found { versioned, .. }) => out.bulk(range(versioned.value, *from, *to)),
            (Self::Range(..), _) => out.bulk(""),
            (Self::Type, _) => out.status(if result == Missing { "none" } else { "string" }),
            (Self::Flag(number), _) => out.integer(if took_effect(result) { *number as i64 } else { 0 }),
            (Self::TimeLeft { unit }, Number { sum: left @ 0.., .. }) => {
                out.integer(left.saturating_add(unit / 2) / unit)
            }
            (Self::Deadline { offset, unit }, Found { ends: Expiry::At(time), .. }) => {
                out.integer(offset.saturating_add_unsigned(time.0).saturating_add(unit / 2) / unit)
            }
            (Self::Deadline { .. }, _) => out.integer(if result == Missing { -2 } else { -1 }),
            (Self::Positive, Number { sum, .. }) => out.integer(sum.max(0)),
            (_, Number { sum, .. }) => out.integer(sum),
            (Self::Appended, Overflow) => out.error("ERR string exceeds maximum allowed size (value-bytes-max)"),
            (_, Overflow) => out.error("ERR increment or decrement would overflow"),
            (_, NotANumber) => out.error(errors::NO_INTEGER_TEXT),
            _ => out.integer(0),
        };
    }
}

fn took_effect(result: StepResult<'_>) -> bool {
    !matches!(result, StepResult::Missing | StepResult::Mismatch(_))
}

/// Negative positions count from the end.
fn range(value: &[u8], from: i64, to: i64) -> &[u8] {
    if from < 0 && from > to {
        return &[];
    }
    let len = value.len() as i64;
    let position = |at: i64| (if at < 0 { at + len } else { at }).clamp(0, len) as usize;
    value.get(position(from)..value.len().min(position(to) + 1)).unwrap_or_default()
}
