//! The baseline's protocol: a length, a slot and the bytes to make durable. The server does not validate or index the
//! bytes.
//!
//! | request offset | field | reply offset | field |
//! |---|---|---|---|
//! | 0 | length of the rest (u32) | 0 | slot (u32) |
//! | 4 | slot (u32) | | |
//! | 8 | the record | | |

use super::{Answer, Dialect, Protocol, ProtocolError, Replies, Request};
use crate::load::workload::Kind;

pub(crate) const HEAD_BYTES: usize = 8;
const ANSWER_BYTES: usize = 4;

pub static BASELINE: Protocol =
    Protocol { kinds: &[Kind::Create, Kind::Update], value_bytes_max: 64 * 1024, open: |_, _| Box::new(Baseline) };

struct Baseline;

impl Dialect for Baseline {
    fn ask(&mut self, slot: u32, request: &Request<'_>, out: &mut Vec<u8>) {
        let record = request.key.len() + request.value.len();
        let length = u32::try_from(HEAD_BYTES - 4 + record).expect("keys and values have bounds");
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(&slot.to_le_bytes());
        out.extend_from_slice(request.key);
        out.extend_from_slice(request.value);
    }

    fn take(&mut self, input: &[u8], _: &mut Vec<u8>, replies: &mut Replies) -> Result<usize, ProtocolError> {
        let Some(slot) = input.first_chunk::<ANSWER_BYTES>() else { return Ok(0) };
        replies.push((u32::from_le_bytes(*slot), Answer::Done));
        Ok(ANSWER_BYTES)
    }
}
