//! Program execution (C-66). Programs reuse the outcomes and results of operations and transactions, so sessions and snapshots need no
//! new encoding for them.

use std::collections::BTreeMap;

use base::limits::VALUE_BYTES_MAX;
use protocol::Index;
use protocol::command::Operation;
use protocol::downtime::KeyClock;
use protocol::forward::ForwardResult;
use protocol::program::{Instruction, Op, Program, Property, Test, When};
use protocol::reply::Effect;
use protocol::transaction::{Expiry, StepResult, Ttl};

use super::numbers::{Fraction, integer};
use super::operations::{Applying, Decimal, Found, Lifetime, Write, Written};
use super::outcome::{Executed, Outcome, Refusal};
use super::transaction::Results;
use crate::limits::{FRACTION_BYTES_MAX, PROGRAM_COPIED_BYTES_MAX, PROGRAM_READ_BYTES_MAX, WARM_KEYS};

/// The outcome of a skipped instruction and of a failed test.
const SKIPPED: Outcome = Outcome::Mismatch(Index(0));

/// The result of [`Op::Get`] for a key whose state is `found`. Any deadline in it is in key time.
#[inline]
pub fn property(property: Property, found: Option<Found<'_>>, clock: KeyClock) -> StepResult<'_> {
    let sum = match (property, found) {
        (Property::Value | Property::Length, None) => return StepResult::Missing,
        (Property::Value, Some(Found { versioned, ends })) => {
            return StepResult::Found { versioned, ends: clock.deadline(ends).map_or(ends, Expiry::At) };
        }
        (Property::Length, Some(found)) => found.versioned.value.len() as i64,
        (Property::TimeLeft, found) => found.map_or(-2, |found| time_left(&found, clock).unwrap_or(-1)),
        (Property::Revision, found) => found.map_or(0, |found| found.versioned.revision.0.cast_signed()),
    };
    StepResult::Number { sum, created: false }
}

impl Executed {
    /// Converts this to the result of a forwarded write. Used for committed writes that have no list of step results.
    pub fn result(self) -> ForwardResult {
        match (self.outcome, self.outcome.as_result()) {
            (_, Some(result)) => ForwardResult::One(result),
            (Outcome::SessionOpened, _) => {
                ForwardResult::One(StepResult::Number { sum: self.revision.0.cast_signed(), created: true })
            }
            (Outcome::SessionClosed, _) => ForwardResult::One(StepResult::Removed),
            (Outcome::TransactionResult { held: false }, _) => ForwardResult::Stopped,
            _ if self.answer().effect == Effect::Applied => ForwardResult::ResultsGone,
            _ => ForwardResult::NotExecuted(self.answer().reason),
        }
    }
}

impl Outcome {
    /// Converts the outcome of a single operation to a step result. Returns `None` for other outcomes.
    pub(super) fn as_result(self) -> Option<StepResult<'static>> {
        Some(match self {
            Self::Created => StepResult::Created,
            Self::Updated => StepResult::Updated,
            Self::Removed => StepResult::Removed,
            Self::Number { sum, created } => StepResult::Number { sum, created },
            Self::Exists => StepResult::Exists,
            Self::NotFound => StepResult::Missing,
            Self::Mismatch(revision) => StepResult::Mismatch(revision),
            Self::NotANumber => StepResult::NotANumber,
            Self::Overflow => StepResult::Overflow,
            _ => return None,
        })
    }
}

/// The results collected so far. Encoding starts only at the second result, so that SET, INCR and DEL do not allocate.
#[derive(Default)]
struct Reported {
    only: Option<Outcome>,
    encoded: Vec<u8>,
}

impl Reported {
    fn outcome(&mut self, outcome: Outcome) {
        if self.only.is_none() && self.encoded.is_empty() {
            self.only = Some(outcome);
        } else {
            self.result(outcome.as_result().expect("an instruction is a single operation"));
        }
    }

    fn result(&mut self, result: StepResult<'_>) {
        let first = self.only.take().and_then(Outcome::as_result);
        first.into_iter().chain([result]).for_each(|result| result.encode(&mut self.encoded));
    }
}

impl Applying<'_> {
    /// Executes a program. Nothing is executed if the program could exceed its size limits.
    #[inline(never)]
    pub(super) fn program(&mut self, program: &Program<'_>) -> (Outcome, Option<Results>) {
        self.expire_keys_of(|| program.keys().map(|(key, _)| key));
        if !self.is_bounded(program) {
            return (Outcome::TransactionRefused { position: 0, why: Refusal::ResultsTooLarge }, None);
        }
        let (mut held, mut reported) = (true, Reported::default());
        let mut rest = program.instructions();
        for position in 0_usize.. {
            let Some(Instruction { key, op, when, reports }) = rest.next() else { break };
            // The first key was prefetched together with the keys of other entries, and most programs have only one key.
            if position % WARM_KEYS == 1 && { rest }.next().is_some_and(|next| next.key != key) {
                self.list.warm(std::iter::once(key).chain(rest.map(|later| later.key)));
            }
            let outcome = match op {
                _ if when != When::Always && held != (when == When::Held) => SKIPPED,
                Op::Stop => return (Outcome::TransactionResult { held: false }, None),
                Op::Test(test) => {
                    held = holds(test, self.list.found(key), self.rules.clock);
                    if held { Outcome::Exists } else { SKIPPED }
                }
                Op::Get(_) => Outcome::Exists,
                Op::Add(_) => {
                    let sum = self.edit(key, op);
                    held = sum.is_ok();
                    sum.unwrap_or_else(Outcome::from)
                }
                _ => self.edit(key, op).unwrap_or_else(Outcome::from),
            };
            let read = |wanted| property(wanted, self.list.found(key), self.rules.clock);
            match (op, outcome) {
                _ if !reports => {}
                (Op::Get(wanted), Outcome::Exists) => reported.result(read(wanted)),
                (Op::AddFraction(_), Outcome::Created | Outcome::Updated) => reported.result(read(Property::Value)),
                _ => reported.outcome(outcome),
            }
        }
        match reported.only {
            Some(outcome) => (outcome, None),
            None => (Outcome::TransactionResult { held: true }, Some(reported.encoded.into())),
        }
    }

    /// Whether the program stays within the limits on returned and copied bytes, whichever of its instructions run.
    fn is_bounded(&self, program: &Program<'_>) -> bool {
        let reads = |op: Op<'_>| matches!(op, Op::Get(Property::Value) | Op::AddFraction(_));
        let copies = |op: Op<'_>| matches!(op, Op::Append(..) | Op::Expire(_) | Op::Extend(_) | Op::Rename(_));
        if program.instructions().filter(|one| reads(one.op) || copies(one.op)).count() <= 1 {
            return true;
        }
        let stored = |key| self.list.found(key).map_or(0, |found| found.versioned.value.len());
        let mut longest: BTreeMap<&[u8], usize> = BTreeMap::new();
        let (mut read, mut copied) = (0, 0);
        for Instruction { key, op, .. } in program.instructions() {
            let before = *longest.entry(key).or_insert_with(|| stored(key));
            let (written, bytes) = match op {
                Op::Set(value, _) | Op::Replace(value) => (key, value.len()),
                Op::Add(_) | Op::AddFraction(_) => (key, FRACTION_BYTES_MAX),
                Op::Append(value, _) => (key, before + value.len()),
                Op::Rename(to) => (to, before),
                _ => (key, before),
            };
            let after = longest.entry(written).or_insert_with(|| stored(written));
            *after = bytes.max(*after);
            read += if reads(op) { bytes } else { 0 };
            copied += if copies(op) { bytes } else { 0 };
            if read > PROGRAM_READ_BYTES_MAX || copied > PROGRAM_COPIED_BYTES_MAX {
                return false;
            }
        }
        true
    }

    /// Applies a writing operation.
    fn edit(&mut self, key: &[u8], op: Op<'_>) -> Result<Outcome, Refusal> {
        let lasts = |ms| if ms == 0 { Ttl::Forever } else { Ttl::CountingOutages(ms) };
        match op {
            Op::Set(value, ms) => self.change(&Operation::Update { key, value }, lasts(ms)),
            Op::Replace(value) => self.change(&Operation::Update { key, value }, Ttl::AsBefore),
            Op::Remove => self.change(&Operation::Remove { key }, Ttl::AsBefore),
            Op::Add(by) => self.add(key, by),
            Op::AddFraction(by) => {
                let before = self.list.found(key).map_or(&b"0"[..], |found| found.versioned.value);
                let (before, by) = Fraction::parse(before).zip(Fraction::parse(by)).ok_or(Refusal::NotANumber)?;
                self.edit(key, Op::Replace(before.checked_add(by).ok_or(Refusal::Overflow)?.to_string().as_bytes()))
            }
            Op::Append(more, bytes_max) => {
                let before = self.list.found(key).map_or(&[][..], |found| found.versioned.value);
                if (before.len() + more.len()) as u64 > bytes_max.min(VALUE_BYTES_MAX as u64) {
                    return Err(Refusal::Overflow);
                }
                let value = [before, more].concat();
                let created = self.edit(key, Op::Replace(&value))? == Outcome::Created;
                Ok(Outcome::Number { sum: value.len() as i64, created })
            }
            Op::Expire(ms) => self.set_ttl(key, lasts(ms)),
            Op::Extend(ms) => {
                let left = self.list.found(key).and_then(|found| time_left(&found, self.rules.clock));
                self.edit(key, Op::Expire(left.ok_or(Refusal::NotFound)?.cast_unsigned().saturating_add(ms)))
            }
            Op::Rename(to) => self.rename(key, to),
            Op::Test(_) | Op::Stop | Op::Get(_) => unreachable!("{op:?} does not write"),
        }
    }

    fn add(&mut self, key: &[u8], by: i64) -> Result<Outcome, Refusal> {
        let (sum, created) = self.write(key, |found| {
            let before = found.map_or(Some(0), |found| integer(found.versioned.value)).ok_or(Refusal::NotANumber)?;
            let sum = before.checked_add(by).ok_or(Refusal::Overflow)?;
            let write = Write::with_ttl(Written::Number(Decimal::new(sum)), Lifetime::Kept, found.as_ref());
            Ok(((sum, found.is_none()), write))
        })?;
        self.keys += i64::from(created);
        Ok(Outcome::Number { sum, created })
    }

    fn rename(&mut self, key: &[u8], to: &[u8]) -> Result<Outcome, Refusal> {
        let Found { versioned, ends } = self.list.found(key).ok_or(Refusal::NotFound)?;
        if key != to {
            let value = versioned.value.to_vec();
            self.edit(key, Op::Remove)?;
            // A session owns only the keys that its own user has given it (C-59).
            let ends = if ends.lease().is_some() { Expiry::Never } else { ends };
            let write = Write { value: Written::Value(&value), ends, resets_history: true };
            let created = self.write(to, |found| Ok((found.is_none(), write)))?;
            self.keys += i64::from(created);
        }
        Ok(Outcome::Updated)
    }
}

fn holds(test: Test<'_>, found: Option<Found<'_>>, clock: KeyClock) -> bool {
    let Some(found) = found else { return test == Test::RevisionIs(0) };
    match test {
        Test::Exists => true,
        Test::ValueIs(value) => found.versioned.value == value,
        Test::RevisionIs(revision) => found.versioned.revision.0 == revision,
        Test::Expires => time_left(&found, clock).is_some(),
        Test::EndsBefore(ms) => time_left(&found, clock).is_some_and(|left| left < ms),
        Test::EndsAfter(ms) => time_left(&found, clock).is_none_or(|left| left > ms),
    }
}

/// Milliseconds until the key's deadline, if it has one.
fn time_left(found: &Found<'_>, clock: KeyClock) -> Option<i64> {
    clock.left_ms(found.ends).map(|ms| i64::try_from(ms).unwrap_or(i64::MAX))
}
