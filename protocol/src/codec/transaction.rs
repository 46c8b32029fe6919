//! Encoding of transactions (after the command header) and their results. All length fields are at fixed offsets.
//!
//! | size | transaction |
//! |---|---|
//! | 2, 2, 2, 2 | conditions, steps of the first list, steps of the second one, 0 |
//! | - | conditions, then both lists |
//!
//! | offset | size | condition |
//! |---|---|---|
//! | 0 | 1 | compare target: 1 revision, 2 create revision, 3 version, 4 value, 5 lease |
//! | 1 | 1 | comparison: 1 equal, 2 unequal, 3 less, 4 greater |
//! | 2 | 2 | 0 |
//! | 4 | 4, 4 | key length; value length, 0 unless the target is the value |
//! | 12 | 8 | number; 0 if the target is the value |
//! | 20 | - | key, then value |
//!
//! | offset | size | step |
//! |---|---|---|
//! | 0 | 1 | kind: of a command that changes one key, or 64 get, 65 keep |
//! | 1 | 1 | TTL kind: 0 unchanged, 1 no expiry, 2 milliseconds, 3 lease |
//! | 2 | 1 | 1 if the step may be refused without failing the transaction |
//! | 3 | 1 | 0 |
//! | 4 | 4, 4 | key length, value length |
//! | 12 | 8 | expected revision or increment; else 0 |
//! | 20 | 8 | milliseconds or lease id; else 0 |
//! | 28 | - | key, then value |
//!
//! | offset | size | result of a step |
//! |---|---|---|
//! | 0 | 1 | 1 created, 2 updated, 3 removed, 4 number, 5 found, 6 missing, 7 exists, 8 mismatch, 9 not a number, 10 overflow |
//! | 1 | 1 | number: 1 if the key is new; found: expiry kind, 0 never, 1 at a log time, 2 with a lease |
//! | 2 | 2 | 0 |
//! | 4 | 8 | number: the sum; mismatch: the key's revision; found: log time or lease id; otherwise omitted |
//! | 12 | - | found: revision, create revision, version (8 each), value |

use bytes::BufMut;

use crate::command::Operation;
use crate::error::DecodeError;
use crate::ids::{Index, LogTime, SessionId};
use crate::transaction::{
    Action, CompareTarget, Comparison, Condition, Conditions, Counts, Expiry, Results, Step, StepResult, Steps,
    Transaction, TransactionResult, Ttl, RESULTS_BYTES_MAX, STEPS_MAX,
};
use crate::wire::{bytes_len, next_checked, put_bytes, put_count, Fields};

/// Bytes of a transaction before its conditions.
const HEAD_BYTES: usize = 8;

const GET: u8 = 64;
const KEEP: u8 = 65;

const REVISION: u8 = 1;
const CREATE_REVISION: u8 = 2;
const VERSION: u8 = 3;
const VALUE: u8 = 4;
const OWNER: u8 = 5;

impl Comparison {
    fn from_wire(number: u8) -> Result<Self, DecodeError> {
        match number {
            1 => Ok(Self::Equal),
            2 => Ok(Self::Unequal),
            3 => Ok(Self::Less),
            4 => Ok(Self::Greater),
            other => Err(DecodeError::Value { field: "comparison", value: other.into() }),
        }
    }
}

impl Expiry {
    /// Returns the expiry's kind number and its log time or lease id.
    pub fn to_wire(self) -> (u8, u64) {
        match self {
            Self::Never => (0, 0),
            Self::At(time) => (1, time.0),
            Self::With(session) => (2, session.0),
        }
    }

    /// Decodes the output of [`Expiry::to_wire`].
    pub fn from_wire(kind: u8, number: u64) -> Result<Self, DecodeError> {
        match (kind, number) {
            (0, 0) => Ok(Self::Never),
            (1, time) => Ok(Self::At(LogTime(time))),
            (2, session @ 1..) => Ok(Self::With(SessionId(session))),
            (0 | 2, _) => Err(DecodeError::Reserved("expiry")),
            (other, _) => Err(DecodeError::Value { field: "expiry", value: other.into() }),
        }
    }
}

impl Ttl {
    fn to_wire(self) -> (u8, u64) {
        match self {
            Self::AsBefore => (0, 0),
            Self::Forever => (1, 0),
            Self::For(ms) => (2, ms),
            Self::With(session) => (3, session.0),
        }
    }

    fn from_wire(kind: u8, number: u64) -> Result<Self, DecodeError> {
        match (kind, number) {
            (0, 0) => Ok(Self::AsBefore),
            (1, 0) => Ok(Self::Forever),
            (2, ms @ 1..) => Ok(Self::For(ms)),
            (3, session @ 1..) => Ok(Self::With(SessionId(session))),
            (0..=3, value) => Err(DecodeError::Value { field: "TTL", value }),
            (other, _) => Err(DecodeError::Value { field: "TTL kind", value: other.into() }),
        }
    }
}

impl<'a> Condition<'a> {
    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        let (fact, number, value): (u8, u64, &[u8]) = match self.fact {
            CompareTarget::Revision(revision) => (REVISION, revision.0, &[]),
            CompareTarget::CreateRevision(revision) => (CREATE_REVISION, revision.0, &[]),
            CompareTarget::Version(version) => (VERSION, version, &[]),
            CompareTarget::Value(value) => (VALUE, 0, value),
            CompareTarget::Owner(session) => (OWNER, session.0, &[]),
        };
        out.put_u8(fact);
        out.put_u8(self.is as u8);
        out.put_u16_le(0);
        put_count(out, self.key.len());
        put_count(out, value.len());
        out.put_u64_le(number);
        out.put_slice(self.key);
        out.put_slice(value);
    }

    fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        let fact = fields.u8("compare target")?;
        let is = Comparison::from_wire(fields.u8("comparison")?)?;
        fields.zeroes(2, "condition reserved")?;
        let key_len = fields.u32("key length")? as usize;
        let value_len = fields.u32("value length")? as usize;
        let number = fields.u64("compared number")?;
        let key = fields.take(key_len, "key")?;
        let value = fields.take(value_len, "value")?;
        if (fact == VALUE && number != 0) || (fact != VALUE && !value.is_empty()) {
            return Err(DecodeError::Reserved("condition"));
        }
        let fact = match fact {
            REVISION => CompareTarget::Revision(Index(number)),
            CREATE_REVISION => CompareTarget::CreateRevision(Index(number)),
            VERSION => CompareTarget::Version(number),
            VALUE => CompareTarget::Value(value),
            OWNER => CompareTarget::Owner(SessionId(number)),
            other => return Err(DecodeError::Value { field: "compare target", value: other.into() }),
        };
        Ok(Self { key, fact, is })
    }
}

impl<'a> Step<'a> {
    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        let (kind, number, value): (u8, u64, &[u8]) = match self.action {
            Action::Change(operation) => (operation.kind(), operation.number(), operation.value()),
            Action::Get { .. } => (GET, 0, &[]),
            Action::Keep { .. } => (KEEP, 0, &[]),
        };
        let (lasts, time) = self.lasts.to_wire();
        let key = self.key();
        out.put_slice(&[kind, lasts, u8::from(self.may_be_refused), 0]);
        put_count(out, key.len());
        put_count(out, value.len());
        out.put_u64_le(number);
        out.put_u64_le(time);
        out.put_slice(key);
        out.put_slice(value);
    }

    fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        let kind = fields.u8("step kind")?;
        let lasts = fields.u8("TTL kind")?;
        let may_be_refused = fields.boolean("may be refused")?;
        fields.zeroes(1, "step reserved")?;
        let key_len = fields.u32("key length")? as usize;
        let value_len = fields.u32("value length")? as usize;
        let number = fields.u64("expected revision or increment")?;
        let lasts = Ttl::from_wire(lasts, fields.u64("TTL")?)?;
        let key = fields.take(key_len, "key")?;
        let value = fields.take(value_len, "value")?;
        let action = match kind {
            GET if number == 0 && value.is_empty() => Action::Get { key },
            KEEP if number == 0 && value.is_empty() => Action::Keep { key },
            GET | KEEP => return Err(DecodeError::Reserved("value of a step without one")),
            kind => Action::Change(Operation::of_parts(kind, key, number, value)?),
        };
        let leaves_a_value = !matches!(action, Action::Get { .. } | Action::Change(Operation::Remove { .. }));
        if !leaves_a_value && lasts != Ttl::AsBefore {
            return Err(DecodeError::Reserved("TTL kind"));
        }
        Ok(Self { action, lasts, may_be_refused })
    }
}

impl<'a> Transaction<'a> {
    pub(crate) fn encoded_len(&self) -> usize {
        HEAD_BYTES + self.encoded.len()
    }

    /// Returns the number of steps in both lists.
    pub(crate) fn count(&self) -> usize {
        usize::from(self.counts.then) + usize::from(self.counts.otherwise)
    }

    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        out.put_u16_le(self.counts.conditions);
        out.put_u16_le(self.counts.then);
        out.put_u16_le(self.counts.otherwise);
        out.put_u16_le(0);
        out.put_slice(self.encoded);
    }

    /// Decodes and validates the bytes after the command header, so that iterating over the conditions and steps cannot fail.
    pub(crate) fn decode(steps: u32, mut fields: Fields<'a>) -> Result<Self, DecodeError> {
        let counts = Counts {
            conditions: fields.u16("conditions")?,
            then: fields.u16("steps")?,
            otherwise: fields.u16("other steps")?,
        };
        fields.zeroes(2, "transaction reserved")?;
        let encoded = fields.rest();
        let conditions = usize::from(counts.conditions);
        let whole = Self { encoded, steps_at: 0, otherwise_at: 0, counts };
        if whole.count() != steps as usize || conditions.max(whole.count()) > STEPS_MAX {
            return Err(DecodeError::Value { field: "number of steps", value: steps.into() });
        }
        let so_far = |fields: &Fields<'_>| u32::try_from(encoded.len() - fields.rest().len()).unwrap_or(u32::MAX);
        for _ in 0..conditions {
            Condition::decode(&mut fields)?;
        }
        let steps_at = so_far(&fields);
        for _ in 0..counts.then {
            Step::decode(&mut fields)?;
        }
        let otherwise_at = so_far(&fields);
        for _ in 0..counts.otherwise {
            Step::decode(&mut fields)?;
        }
        fields.end()?;
        Ok(Self { steps_at, otherwise_at, ..whole })
    }
}

const CHECKED: &str = "a transaction is checked when it is made";

impl<'a> Iterator for Conditions<'a> {
    type Item = Condition<'a>;

    fn next(&mut self) -> Option<Condition<'a>> {
        next_checked(&mut self.rest, Condition::decode, CHECKED)
    }
}

impl<'a> Iterator for Steps<'a> {
    type Item = Step<'a>;

    fn next(&mut self) -> Option<Step<'a>> {
        next_checked(&mut self.rest, Step::decode, CHECKED)
    }
}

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
        };
        out.put_slice(&[kind, flag, 0, 0]);
        if let Some(number) = number {
            out.put_u64_le(number);
        }
        if let Self::Found { versioned, .. } = self {
            versioned.encode(out);
        }
    }

    pub(super) fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        let (kind, flag) = (fields.u8("result")?, fields.u8("result flag")?);
        fields.zeroes(2, "result reserved")?;
        if flag != 0 && ![4, 5].contains(&kind) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::reply::Versioned;
    use crate::transaction::TransactionBuilder;

    fn example() -> TransactionBuilder {
        let mut builder = TransactionBuilder::default();
        let facts = [
            CompareTarget::Revision(Index(7)),
            CompareTarget::CreateRevision(Index(6)),
            CompareTarget::Version(5),
            CompareTarget::Value(b"value"),
            CompareTarget::Owner(SessionId(4)),
        ];
        let comparisons = [Comparison::Equal, Comparison::Unequal, Comparison::Less, Comparison::Greater];
        for (fact, is) in facts.into_iter().zip(comparisons.into_iter().cycle()) {
            assert!(builder.condition(Condition { key: b"key", fact, is }));
        }
        assert!(builder.then(Step::change(Operation::Put { key: b"a", value: b"1" }).with_ttl(Ttl::For(9))));
        assert!(builder.then(Step::change(Operation::Remove { key: b"b" }).or_not()));
        assert!(builder.otherwise(Step::get(b"c")));
        let keep = Step { action: Action::Keep { key: b"d" }, lasts: Ttl::With(SessionId(3)), may_be_refused: false };
        assert!(builder.otherwise(keep));
        builder
    }

    #[test]
    fn is_read_as_it_was_written() {
        let mut builder = example();
        let transaction = builder.transaction();
        let command = Command::Transaction(transaction);
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        assert_eq!(bytes.len(), command.encoded_len());
        assert_eq!(Command::decode(&bytes), Ok(command));
        assert_eq!(transaction.conditions().count(), 5);
        assert_eq!(transaction.then().map(|step| step.key()).collect::<Vec<_>>(), [b"a", b"b"]);
        assert_eq!(transaction.otherwise().map(|step| step.key()).collect::<Vec<_>>(), [b"c", b"d"]);
        assert!((0..bytes.len()).all(|end| Command::decode(&bytes[..end]).is_err()), "a part is none");
        bytes.push(0);
        assert!(Command::decode(&bytes).is_err(), "nothing is left over");
    }

    #[test]
    fn what_is_not_used_is_zero() {
        let mut builder = TransactionBuilder::default();
        let put = Step::change(Operation::Put { key: b"k", value: b"" });
        let unsound =
            [Step::get(b"k").with_ttl(Ttl::Forever), put.with_ttl(Ttl::For(0)), put.with_ttl(Ttl::With(SessionId(0)))];
        assert!(unsound.into_iter().all(|step| !builder.then(step) && !builder.otherwise(step)));
        assert!(builder.then(Step::get(b"k")));
        let mut bytes = Vec::new();
        Command::Transaction(builder.transaction()).encode(&mut bytes);
        let lasts = bytes.len() - 28;
        assert!(Command::decode(&bytes).is_ok());
        bytes[lasts] = 1;
        assert!(Command::decode(&bytes).is_err(), "a read leaves no value that could last");
    }

    #[test]
    fn results_are_read_as_they_were_written() {
        let versioned = Versioned { value: b"v", revision: Index(3), create_revision: Index(2), version: 2 };
        let results = [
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
