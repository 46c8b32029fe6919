//! The baseline's protocol: a length, a slot and the bytes to make durable. The server does not validate or index the bytes.
//!
//! | request offset | field | reply offset | field |
//! |---|---|---|---|
//! | 0 | length of the rest (u32) | 0 | slot (u32) |
//! | 4 | slot (u32) | | |
//! | 8 | the record | | |

use super::{Answer, Dialect, ProtocolError, Request, Step};
use crate::workload::Kind;

pub(crate) const HEAD_BYTES: usize = 8;
pub(crate) const ANSWER_BYTES: usize = 4;

/// The client side of the baseline's protocol, which has no state.
pub(crate) struct Baseline;

impl Dialect for Baseline {
    const VALUE_BYTES_MAX: u32 = 64 * 1024;

    fn new() -> Self {
        Self
    }

    fn ask(&mut self, slot: u32, request: &Request<'_>, out: &mut Vec<u8>) {
        let record = request.key.len() + request.value.len();
        let length = u32::try_from(HEAD_BYTES - 4 + record).expect("keys and values have bounds");
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(&slot.to_le_bytes());
        out.extend_from_slice(request.key);
        out.extend_from_slice(request.value);
    }

    fn next(&mut self, input: &[u8], _: &mut Vec<u8>) -> Result<Step, ProtocolError> {
        let Some(slot) = input.first_chunk::<ANSWER_BYTES>() else { return Ok(Step::More) };
        Ok(Step::Answered { bytes: ANSWER_BYTES, slot: u32::from_le_bytes(*slot), answer: Answer::Done })
    }

    fn supports(kind: Kind) -> bool {
        matches!(kind, Kind::Create | Kind::Update)
    }
}
