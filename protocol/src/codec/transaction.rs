//! Encoding of transactions (after the command header).
//!
//! | size | transaction |
//! |---|---|
//! | 2, 2, 2, 2 | conditions, steps of the first list, steps of the second one, 0 |
//! | - | conditions, then both lists |
//!
//! | offset | size | condition |
//! |---|---|---|
//! | 0 | 1 | compare target: 1 revision, 2 create revision, 3 version, 4 value, 5 lease, 6 lease name |
//! | 1 | 1 | comparison: 1 equal, 2 unequal, 3 less, 4 greater |
//! | 2 | 1 | 1 if the condition covers a range |
//! | 3 | 1 | 0 |
//! | 4 | 4, 4 | key length; value length, 0 unless the target is the value |
//! | 12 | 8 | number; 0 if the target is the value |
//! | 20 | - | key, then value; for a range, then its end as `bytes` |
//!
//! | offset | size | step |
//! |---|---|---|
//! | 0 | 1 | kind: of a command that changes one key, or 64 get, 65 keep, 66 read a range, 67 remove a range, 68 nested transaction |
//! | 1 | 1 | TTL kind: 0 unchanged, 1 no expiry, 2 milliseconds, 3 lease, 4 lease name, 5 milliseconds that count outages |
//! | 2 | 1 | 1 if the step may be refused without failing the transaction |
//! | 3 | 1 | range read: 1 keys only, 2 count only; else 0 |
//! | 4 | 4, 4 | key length, value length |
//! | 12 | 8 | expected revision, increment, or revision to read; else 0 |
//! | 20 | 8 | milliseconds, lease id, lease name, or limit of a range read; else 0 |
//! | 28 | - | key, then value. A range has its start and its end here. The value of a nested transaction is that transaction |

use bytes::BufMut;

use crate::command::Operation;
use crate::error::DecodeError;
use crate::ids::{Index, LogTime, SessionId};
use crate::transaction::{
    Action, CompareTarget, Comparison, Condition, Conditions, Counts, Expiry, NESTING_MAX, RangeRead, RangeTarget,
    Step, Steps, Totals, Transaction, Ttl,
};
use crate::wire::{Fields, next_checked, put_bytes, put_count};

/// Bytes of a transaction before its conditions.
const HEAD_BYTES: usize = 8;
/// Bytes of a condition and of a step before the key. They are taken at once, so their fields need no bounds checks.
const CONDITION_HEAD_BYTES: usize = 20;
const STEP_HEAD_BYTES: usize = 28;

const GET: u8 = 64;
const KEEP: u8 = 65;
const READ_RANGE: u8 = 66;
const REMOVE_RANGE: u8 = 67;
const NESTED: u8 = 68;

const KEYS_ONLY: u8 = 1;
const COUNT_ONLY: u8 = 2;

const REVISION: u8 = 1;
const CREATE_REVISION: u8 = 2;
const VERSION: u8 = 3;
const VALUE: u8 = 4;
const OWNER: u8 = 5;
const LEASE_NAME: u8 = 6;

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
            Self::At(time) | Self::AtLogTime(time) => (1, time.0),
            Self::With(lease) | Self::Named { lease, .. } => (2, lease.0),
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
            Self::Named(name) => (4, name),
            Self::CountingOutages(ms) => (5, ms),
        }
    }

    fn from_wire(kind: u8, number: u64) -> Result<Self, DecodeError> {
        match (kind, number) {
            (0, 0) => Ok(Self::AsBefore),
            (1, 0) => Ok(Self::Forever),
            (2, ms @ 1..) => Ok(Self::For(ms)),
            (3, session @ 1..) => Ok(Self::With(SessionId(session))),
            (4, name @ 1..) => Ok(Self::Named(name)),
            (5, ms @ 1..) => Ok(Self::CountingOutages(ms)),
            (0..=5, value) => Err(DecodeError::Value { field: "TTL", value }),
            (other, _) => Err(DecodeError::Value { field: "TTL kind", value: other.into() }),
        }
    }
}

impl<'a> CompareTarget<'a> {
    /// Returns the kind, the number and the value. For a range, they are those of the property that each key is tested for.
    pub(crate) fn to_wire(self) -> (u8, u64, &'a [u8]) {
        match self {
            Self::Revision(revision) => (REVISION, revision.0, &[]),
            Self::CreateRevision(revision) => (CREATE_REVISION, revision.0, &[]),
            Self::Version(version) => (VERSION, version, &[]),
            Self::Value(value) => (VALUE, 0, value),
            Self::Owner(session) => (OWNER, session.0, &[]),
            Self::LeaseName(name) => (LEASE_NAME, name, &[]),
            Self::Range(range) => range.each,
        }
    }

    fn from_wire((kind, number, value): (u8, u64, &'a [u8])) -> Result<Self, DecodeError> {
        if (kind == VALUE && number != 0) || (kind != VALUE && !value.is_empty()) {
            return Err(DecodeError::Reserved("condition"));
        }
        Ok(match kind {
            REVISION => Self::Revision(Index(number)),
            CREATE_REVISION => Self::CreateRevision(Index(number)),
            VERSION => Self::Version(number),
            VALUE => Self::Value(value),
            OWNER => Self::Owner(SessionId(number)),
            LEASE_NAME => Self::LeaseName(number),
            other => return Err(DecodeError::Value { field: "compare target", value: other.into() }),
        })
    }
}

impl<'a> RangeTarget<'a> {
    /// Returns the property that each key of the range is tested for. It is never a range itself.
    pub fn each(&self) -> CompareTarget<'a> {
        CompareTarget::from_wire(self.each).expect("it was made from a target")
    }
}

impl<'a> Condition<'a> {
    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        let (kind, number, value) = self.fact.to_wire();
        out.put_slice(&[kind, self.is as u8, u8::from(matches!(self.fact, CompareTarget::Range(_))), 0]);
        put_count(out, self.key.len());
        put_count(out, value.len());
        out.put_u64_le(number);
        out.put_slice(self.key);
        out.put_slice(value);
        if let CompareTarget::Range(range) = self.fact {
            put_bytes(out, range.to);
        }
    }

    fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        let mut head = Fields::new(fields.take(CONDITION_HEAD_BYTES, "condition")?);
        let kind = head.u8("compare target")?;
        let is = Comparison::from_wire(head.u8("comparison")?)?;
        let is_range = head.flags(1, "condition reserved")? != 0;
        head.zeroes(1, "condition reserved")?;
        let key_len = head.u32("key length")? as usize;
        let value_len = head.u32("value length")? as usize;
        let number = head.u64("compared number")?;
        let key = fields.take(key_len, "key")?;
        let condition =
            Self { key, fact: CompareTarget::from_wire((kind, number, fields.take(value_len, "value")?))?, is };
        Ok(if is_range { condition.up_to(fields.bytes("to")?) } else { condition })
    }
}

impl<'a> Step<'a> {
    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        let ((lasts, mut second), mut flags) = (self.lasts.to_wire(), 0);
        let (kind, number, value): (u8, u64, &[u8]) = match self.action {
            Action::Change(operation) => (operation.kind(), operation.number(), operation.value()),
            Action::Get { .. } => (GET, 0, &[]),
            Action::Keep { .. } => (KEEP, 0, &[]),
            Action::ReadRange(read) => {
                flags = (u8::from(read.keys_only) * KEYS_ONLY) | (u8::from(read.count_only) * COUNT_ONLY);
                second = read.limit.into();
                (READ_RANGE, read.revision.0, read.to)
            }
            Action::RemoveRange { to, .. } => (REMOVE_RANGE, 0, to),
            Action::Nested(_) => (NESTED, 0, &[]),
        };
        let key = self.key();
        out.put_slice(&[kind, lasts, u8::from(self.may_be_refused), flags]);
        put_count(out, key.len());
        put_count(out, if let Action::Nested(nested) = self.action { nested.encoded_len() } else { value.len() });
        out.put_u64_le(number);
        out.put_u64_le(second);
        out.put_slice(key);
        match self.action {
            Action::Nested(nested) => nested.encode(out),
            _ => out.put_slice(value),
        }
    }

    /// Decodes a step of a transaction that is nested `depth` levels deep.
    fn decode(fields: &mut Fields<'a>, depth: usize) -> Result<Self, DecodeError> {
        let mut head = Fields::new(fields.take(STEP_HEAD_BYTES, "step")?);
        let kind = head.u8("step kind")?;
        let lasts = head.u8("TTL kind")?;
        let may_be_refused = head.boolean("may be refused")?;
        let flags = head.flags(if kind == READ_RANGE { KEYS_ONLY | COUNT_ONLY } else { 0 }, "step reserved")?;
        let key_len = head.u32("key length")? as usize;
        let value_len = head.u32("value length")? as usize;
        let (number, second) = (head.u64("expected revision or increment")?, head.u64("TTL")?);
        let lasts = Ttl::from_wire(lasts, if kind == READ_RANGE { 0 } else { second })?;
        let key = fields.take(key_len, "key")?;
        let value = fields.take(value_len, "value")?;
        let action = match kind {
            GET if number == 0 && value.is_empty() => Action::Get { key },
            KEEP if number == 0 && value.is_empty() => Action::Keep { key },
            READ_RANGE => Action::ReadRange(RangeRead {
                from: key,
                to: value,
                revision: Index(number),
                limit: second.try_into().map_err(|_| DecodeError::Value { field: "limit", value: second })?,
                keys_only: flags & KEYS_ONLY != 0,
                count_only: flags & COUNT_ONLY != 0,
            }),
            REMOVE_RANGE if number == 0 => Action::RemoveRange { from: key, to: value },
            NESTED if number == 0 && key.is_empty() => {
                Action::Nested(Transaction::decode(Fields::new(value), depth + 1)?)
            }
            GET..=NESTED => return Err(DecodeError::Reserved("value of a step without one")),
            kind => Action::Change(Operation::of_parts(kind, key, number, value)?),
        };
        let step = Self { action, lasts, may_be_refused };
        if !step.is_sound() {
            return Err(DecodeError::Reserved("TTL kind"));
        }
        Ok(step)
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

    /// Decodes a transaction that may not be a large one.
    #[inline]
    pub(crate) fn decode_usual(fields: Fields<'a>) -> Result<Self, DecodeError> {
        let transaction = Self::decode(fields, 0)?;
        if transaction.is_large {
            return Err(DecodeError::Value { field: "number of steps", value: transaction.count() as u64 });
        }
        Ok(transaction)
    }

    /// Decodes and validates all of `fields`, so that iterating over the conditions and steps cannot fail. `depth` is 0 unless this is a nested
    /// transaction.
    pub(crate) fn decode(mut fields: Fields<'a>, depth: usize) -> Result<Self, DecodeError> {
        if depth > NESTING_MAX {
            return Err(DecodeError::Value { field: "depth of nested transactions", value: depth as u64 });
        }
        let counts = Counts {
            conditions: fields.u16("conditions")?,
            then: fields.u16("steps")?,
            otherwise: fields.u16("other steps")?,
        };
        fields.zeroes(2, "transaction reserved")?;
        let encoded = fields.rest();
        let too_many = || DecodeError::Value {
            field: "number of steps",
            value: u64::from(counts.then) + u64::from(counts.otherwise),
        };
        let mut totals = Totals::default();
        for _ in 0..counts.conditions {
            totals = totals.with_condition(&Condition::decode(&mut fields)?).ok_or_else(too_many)?;
        }
        let mut offsets = [0; 2];
        for (offset, steps) in offsets.iter_mut().zip([counts.then, counts.otherwise]) {
            *offset = u32::try_from(encoded.len() - fields.rest().len()).unwrap_or(u32::MAX);
            for _ in 0..steps {
                totals = totals.with_step(&Step::decode(&mut fields, depth)?).ok_or_else(too_many)?;
            }
        }
        fields.end()?;
        Ok(Self {
            encoded,
            steps_at: offsets[0],
            otherwise_at: offsets[1],
            counts,
            totals,
            is_large: totals.are_large(),
        })
    }

    /// Returns an iterator over all conditions and steps, including nested ones, in the order of their encoding.
    pub(crate) fn parts(&self) -> Parts<'a> {
        let otherwise_bytes = self.encoded.len() - self.otherwise_at as usize;
        Parts { rest: self.encoded, conditions: self.counts.conditions, otherwise_bytes, after_nested: usize::MAX }
    }
}

/// The iterator of [`Transaction::parts`]. It needs no stack, because a nested transaction's parts are followed directly by the next step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Parts<'a> {
    rest: &'a [u8],
    /// The number of conditions at the start of `rest`.
    conditions: u16,
    otherwise_bytes: usize,
    /// The bytes that follow the outermost nested transaction that was entered last.
    after_nested: usize,
}

pub(crate) enum Part<'a> {
    Condition(Condition<'a>),
    /// A step other than a nested transaction, with the number of its group. The two outer lists are the groups 0 and 1. Each nested step is a
    /// group of its own.
    Step(Step<'a>, u32),
}

impl<'a> Iterator for Parts<'a> {
    type Item = Part<'a>;

    fn next(&mut self) -> Option<Part<'a>> {
        loop {
            if self.conditions > 0 {
                self.conditions -= 1;
                return next_checked(&mut self.rest, Condition::decode, CHECKED).map(Part::Condition);
            }
            let before = self.rest;
            let step = next_checked(&mut self.rest, |fields| Step::decode(fields, 0), CHECKED)?;
            let Action::Nested(nested) = step.action else {
                let is_nested = before.len() > self.after_nested;
                let group =
                    if is_nested { before.len() as u32 } else { u32::from(before.len() <= self.otherwise_bytes) };
                return Some(Part::Step(step, group));
            };
            self.after_nested = self.after_nested.min(self.rest.len());
            self.conditions = nested.counts.conditions;
            self.rest = &before[before.len() - self.rest.len() - nested.encoded.len()..];
        }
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
        next_checked(&mut self.rest, |fields| Step::decode(fields, 0), CHECKED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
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
    fn nesting_and_steps_are_limited_over_all_levels() {
        let nest = |inner: &mut TransactionBuilder| {
            let mut outer = TransactionBuilder::default();
            outer.otherwise(Step::new(Action::Nested(inner.transaction()))).then_some(outer)
        };
        let mut deepest = (0..NESTING_MAX).fold(example(), |mut inner, _| nest(&mut inner).expect("within the limit"));
        assert!(nest(&mut deepest).is_none());
        let (command, mut bytes) = (Command::Transaction(deepest.transaction()), Vec::new());
        command.encode(&mut bytes);
        assert_eq!((Command::decode(&bytes), command.accesses().count()), (Ok(command), 9));
        assert_eq!((crate::command::level_of(&bytes), command.level()), (6, 6));
        assert!(Transaction::decode(Fields::new(&bytes[12..]), 1).is_err(), "one level deeper is refused");
        bytes[0] = 11;
        assert!(Command::decode(&bytes).is_err(), "the kind must show the feature level");

        let mut full = TransactionBuilder::default();
        while full.then(Step::get(b"k")) {}
        assert!(nest(&mut full).is_none());
    }

    #[test]
    fn only_the_kind_of_a_large_transaction_may_have_more_steps_c260() {
        let encoded = |builder: &mut TransactionBuilder| {
            let mut bytes = Vec::new();
            Command::Transaction(builder.transaction()).encode(&mut bytes);
            assert_eq!(Command::decode(&bytes), Ok(Command::Transaction(builder.transaction())));
            (crate::command::level_of(&bytes), bytes)
        };
        let mut builder = TransactionBuilder::default();
        while builder.then(Step::get(b"k")) {}
        builder.allow_more_steps();
        assert_eq!(encoded(&mut builder).0, 3, "permission alone needs no level");
        while builder.otherwise(Step::get(b"k")) {}
        assert_eq!(builder.transaction().steps().count(), crate::transaction::LARGE_STEPS_MAX);
        let (level, mut bytes) = encoded(&mut builder);
        assert_eq!((level, Command::Transaction(builder.transaction()).level()), (9, 9));
        for usual_kind in [11, 22] {
            bytes[0] = usual_kind;
            assert!(Command::decode(&bytes).is_err());
        }

        let mut outer = builder.clone();
        assert!(!outer.then(Step::new(Action::Nested(builder.transaction()))), "the sum does not wrap");
        builder.clear();
        assert!(builder.then(Step::get(b"k")));
        assert_eq!(encoded(&mut builder).0, 3);
        builder.make_large();
        assert_eq!(encoded(&mut builder).0, 9);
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
}
