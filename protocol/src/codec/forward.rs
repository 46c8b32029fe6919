//! Encoding of FORWARD, FORWARD_NATIVE and FORWARD_REPLY payloads, except for their first field, the number that
//! identifies the write.

use bytes::{BufMut, Bytes};

use crate::error::DecodeError;
use crate::forward::{ForwardResult, Write};
use crate::ids::{Sequence, SessionId, UserId};
use crate::kind::Kind;
use crate::reply::Reason;
use crate::transaction::{Results, StepResult};
use crate::wire::{Fields, bytes_len, put_bytes};

impl Write {
    pub(super) fn encoded_len(&self) -> usize {
        20 + bytes_len(&self.body) + if self.is_native() { 4 } else { 0 }
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.session.0);
        out.put_u64_le(self.sequence.0);
        out.put_u32_le(self.user.0);
        put_bytes(out, &self.body);
        if self.is_native() {
            out.put_u32_le(self.timeout_ms);
        }
    }

    pub(super) fn decode(
        kind: Kind,
        fields: &mut Fields<'_>,
        keep: impl FnOnce(&[u8]) -> Bytes,
    ) -> Result<Self, DecodeError> {
        Ok(Self {
            session: SessionId(fields.u64("session")?),
            sequence: Sequence(fields.u64("sequence")?),
            user: UserId(fields.u32("user")?),
            body: keep(fields.bytes("command")?),
            timeout_ms: if kind == Kind::ForwardNative { decode_timeout(fields)? } else { 0 },
        })
    }
}

impl ForwardResult {
    pub(super) fn encoded_len(&self) -> usize {
        1 + match self {
            Self::One(StepResult::Number { .. } | StepResult::Mismatch(_)) => 12,
            Self::One(_) => 4,
            Self::Many(results) | Self::Whole(results) => bytes_len(results),
            Self::Stopped | Self::ResultsGone => 0,
            Self::NotExecuted(_) | Self::Unknown(_) => 2,
        }
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        match self {
            Self::One(result) => {
                out.put_u8(1);
                result.encode(out);
            }
            Self::Many(results) => {
                out.put_u8(2);
                put_bytes(out, results);
            }
            Self::Stopped => out.put_u8(3),
            Self::ResultsGone => out.put_u8(4),
            Self::NotExecuted(reason) => {
                out.put_u8(5);
                out.put_u16_le(*reason as u16);
            }
            Self::Unknown(reason) => {
                out.put_u8(6);
                out.put_u16_le(*reason as u16);
            }
            Self::Whole(result) => {
                out.put_u8(7);
                put_bytes(out, result);
            }
        }
    }

    pub(super) fn decode(fields: &mut Fields<'_>, keep: impl FnOnce(&[u8]) -> Bytes) -> Result<Self, DecodeError> {
        Ok(match fields.u8("verdict")? {
            1 => Self::One(without_value(StepResult::decode(fields)?)?),
            2 => Self::Many(keep(Results::decode(fields.bytes("results")?)?.encoded)),
            3 => Self::Stopped,
            4 => Self::ResultsGone,
            5 => Self::NotExecuted(Reason::from_wire(fields.u16("reason")?)),
            6 => Self::Unknown(Reason::from_wire(fields.u16("reason")?)),
            7 => Self::Whole(keep(fields.bytes("result")?)),
            other => return Err(DecodeError::Value { field: "verdict", value: other.into() }),
        })
    }
}

fn decode_timeout(fields: &mut Fields<'_>) -> Result<u32, DecodeError> {
    match fields.u32("timeout")? {
        0 => Err(DecodeError::Value { field: "timeout", value: 0 }),
        timeout_ms => Ok(timeout_ms),
    }
}

fn without_value(result: StepResult<'_>) -> Result<StepResult<'static>, DecodeError> {
    Ok(match result {
        StepResult::Created => StepResult::Created,
        StepResult::Updated => StepResult::Updated,
        StepResult::Removed => StepResult::Removed,
        StepResult::Number { sum, created } => StepResult::Number { sum, created },
        StepResult::Missing => StepResult::Missing,
        StepResult::Exists => StepResult::Exists,
        StepResult::Mismatch(revision) => StepResult::Mismatch(revision),
        StepResult::NotANumber => StepResult::NotANumber,
        StepResult::Overflow => StepResult::Overflow,
        _ => return Err(DecodeError::Reserved("value of a single result")),
    })
}
