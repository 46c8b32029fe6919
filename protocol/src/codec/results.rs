//! Encoding of the results of a transaction's steps.
//!
//! | offset | size | result of a step |
//! |---|---|---|
//! | 0 | 1 | 1 created, 2 updated, 3 removed, 4 number, 5 found, 6 missing, 7 exists, 8 mismatch, 9 not a number, 10 overflow |
//! | 1 | 1 | number: 1 if the key is new; found: expiry kind, 0 never, 1 at a log time, 2 with a lease |
//! | 2 | 2 | 0 |
//! | 4 | 8 | number: the sum; mismatch: the key's revision; found: log time or lease id; otherwise omitted |
//! | 12 | - | found: revision, create revision, version (8 each), value |
//!
//! Results 11 to 13 are those of a range read, a range removal and a nested transaction. The flag of the last says whether its conditions held.
//! The first two have the number of keys at offset 4. A range read continues with its items as `bytes`.

use bytes::BufMut;

use crate::error::DecodeError;
use crate::ids::Index;
use crate::reply::{Item, Versioned};
use crate::transaction::{
    Expiry, RESULTS_BYTES_MAX, RangeItems, RangeItemsBuilder, Results, StepResult, TransactionResult,
};
use crate::wire::{Fields, bytes_len, next_checked, put_bytes};

impl<'a> StepResult<'a> {
    /// Appends the result in the format used in replies.
    pub fn encode(&self, out: &mut impl BufMut) {
        let (kind, flag, number) = match *self {
            Self::Created => (1, 0, None),
            Self::Updated => (2, 0, None),
            Self::Removed => (3, 0, None),
            Self::Number { sum, created } => (4, u8::from(created), Some(sum.cast_unsigned())),
            Self::Found { ends, .. } => {
                let (ends, number) = ends.to_wire();
                (5, ends, Some(number))
            }
            Self::Missing => (6, 0, None),
            Self::Exists => (7, 0, None),
            Self::Mismatch(revision) => (8, 0, Some(revision.0)),
            Self::NotANumber => (9, 0, None),
            Self::Overflow => (10, 0, None),
            Self::Range { count, .. } => (11, 0, Some(count)),
            Self::RemovedRange(count) => (12, 0, Some(count)),
            Self::Nested { held } => (13, u8::from(held), None),
        };
        out.put_slice(&[kind, flag, 0, 0]);
        if let Some(number) = number {
            out.put_u64_le(number);
        }
        match self {
            Self::Found { versioned, .. } => versioned.encode(out),
            Self::Range { items, .. } => put_bytes(out, items.encoded),
            _ => {}
        }
    }

    pub(super) fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        let (kind, flag) = (fields.u8("result")?, fields.u8("result flag")?);
        fields.zeroes(2, "result reserved")?;
        if !matches!((kind, flag), (_, 0) | (4 | 5, _) | (13, 1)) {
            return Err(DecodeError::Reserved("result flag"));
        }
        Ok(match kind {
            1 => Self::Created,
            2 => Self::Updated,
            3 => Self::Removed,
            4 => Self::Number { sum: fields.u64("sum")?.cast_signed(), created: flag != 0 },
            5 => {
                let ends = Expiry::from_wire(flag, fields.u64("expiry")?)?;
                Self::Found { versioned: crate::reply::Versioned::decode(fields)?, ends }
            }
            6 => Self::Missing,
            7 => Self::Exists,
            8 => Self::Mismatch(Index(fields.u64("revision found")?)),
            9 => Self::NotANumber,
            10 => Self::Overflow,
            11 => Self::Range { count: fields.u64("key count")?, items: RangeItems::decode(fields.bytes("items")?)? },
            12 => Self::RemovedRange(fields.u64("key count")?),
            13 => Self::Nested { held: flag != 0 },
            other => return Err(DecodeError::Value { field: "result", value: other.into() }),
        })
    }
}

impl<'a> Results<'a> {
    /// Decodes a sequence of results written by [`StepResult::encode`].
    pub fn decode(encoded: &'a [u8]) -> Result<Self, DecodeError> {
        let mut fields = Fields::new(encoded);
        while !fields.rest().is_empty() {
            StepResult::decode(&mut fields)?;
        }
        Ok(Self { encoded })
    }
}

impl<'a> Iterator for Results<'a> {
    type Item = StepResult<'a>;

    fn next(&mut self) -> Option<StepResult<'a>> {
        next_checked(&mut self.encoded, StepResult::decode, "results are checked when they are read")
    }
}

impl<'a> TransactionResult<'a> {
    pub(super) fn encoded_len(&self) -> usize {
        4 + self.results.map_or(0, |results| bytes_len(results.encoded))
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_slice(&[u8::from(self.held), u8::from(self.results.is_some()), 0, 0]);
        if let Some(results) = self.results {
            put_bytes(out, results.encoded);
        }
    }

    pub(super) fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        let (held, has_results) = (fields.boolean("conditions held")?, fields.boolean("results kept")?);
        fields.zeroes(2, "transaction reply reserved")?;
        let results = has_results.then(|| Results::decode(fields.bytes("results")?)).transpose()?;
        if results.is_some_and(|results| results.encoded.len() > RESULTS_BYTES_MAX) {
            return Err(DecodeError::Value { field: "bytes of results", value: RESULTS_BYTES_MAX as u64 + 1 });
        }
        Ok(Self { held, results })
    }
}

impl RangeItemsBuilder {
    /// Appends a key.
    pub fn push(&mut self, item: &Item<'_>, ends: Expiry) {
        let (kind, number) = ends.to_wire();
        self.encoded.put_u32_le(kind.into());
        self.encoded.put_u64_le(number);
        self.encoded.put_u64_le(ends.lease_name());
        put_bytes(&mut self.encoded, item.key);
        item.versioned.encode(&mut self.encoded);
    }

    /// Returns the encoded size of the keys so far.
    pub fn bytes(&self) -> usize {
        self.encoded.len()
    }

    /// Returns the keys so far.
    pub fn items(&self) -> RangeItems<'_> {
        RangeItems { encoded: &self.encoded }
    }
}

impl<'a> RangeItems<'a> {
    fn decode(encoded: &'a [u8]) -> Result<Self, DecodeError> {
        let mut fields = Fields::new(encoded);
        while !fields.rest().is_empty() {
            Self::decode_item(&mut fields)?;
        }
        Ok(Self { encoded })
    }

    fn decode_item(fields: &mut Fields<'a>) -> Result<(Item<'a>, Expiry), DecodeError> {
        let kind = fields.u8("expiry kind")?;
        fields.zeroes(3, "item reserved")?;
        let ends = match (Expiry::from_wire(kind, fields.u64("expiry")?)?, fields.u64("lease name")?) {
            (ends, 0) => ends,
            (Expiry::With(lease), name) => Expiry::Named { lease, name },
            _ => return Err(DecodeError::Reserved("lease name")),
        };
        Ok((Item { key: fields.bytes("key")?, versioned: Versioned::decode(fields)? }, ends))
    }
}

impl<'a> Iterator for RangeItems<'a> {
    type Item = (Item<'a>, Expiry);

    fn next(&mut self) -> Option<Self::Item> {
        next_checked(&mut self.encoded, Self::decode_item, "results are checked when they are read")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{LogTime, SessionId};

    #[test]
    fn results_are_read_as_they_were_written() {
        let versioned = Versioned { value: b"v", revision: Index(3), create_revision: Index(2), version: 2 };
        let (mut range, named) = (RangeItemsBuilder::default(), Expiry::Named { lease: SessionId(2), name: 7 });
        range.push(&Item { key: b"k", versioned }, named);
        assert!(range.items().eq([(Item { key: b"k", versioned }, named)]));
        let results = [
            StepResult::Range { count: 9, items: range.items() },
            StepResult::RemovedRange(3),
            StepResult::Nested { held: true },
            StepResult::Created,
            StepResult::Updated,
            StepResult::Removed,
            StepResult::Number { sum: -4, created: true },
            StepResult::Found { versioned, ends: Expiry::Never },
            StepResult::Found { versioned, ends: Expiry::At(LogTime(0)) },
            StepResult::Found { versioned, ends: Expiry::With(SessionId(2)) },
            StepResult::Missing,
            StepResult::Exists,
            StepResult::Mismatch(Index(9)),
            StepResult::NotANumber,
            StepResult::Overflow,
        ];
        let mut bytes = Vec::new();
        results.iter().for_each(|result| result.encode(&mut bytes));
        let read = Results::decode(&bytes).expect("just written");
        assert_eq!(read.collect::<Vec<_>>(), results);
        assert!(Results::decode(&bytes[..bytes.len() - 1]).is_err());
    }
}
