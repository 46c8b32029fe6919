//! Applies single operations to keys. Batches and transactions are in the module `transaction`.

use protocol::command::{self, Command, Operation};
use protocol::downtime::{KeyClock, TTL_RULES_LEVEL};
use protocol::transaction::{Expiry, Ttl};
use protocol::{Index, LogTime};

use super::Versioned;
use super::changes::Cause;
use super::cost::Grant;
use super::expiries::Expiries;
use super::outcome::{Outcome, Refusal};
use super::skiplist::Writer;
use super::transaction::{Progress, Results};
use crate::limits;

const _: () = assert!(limits::BATCH_OPERATIONS_MAX == command::BATCH_OPERATIONS_MAX);

/// The new state that a write gives its key.
#[derive(Clone, Copy)]
pub(super) struct Write<'a> {
    pub(super) value: Written<'a>,
    pub(super) ends: Expiry,
    /// Whether the key's create revision and version are reset, even if the key exists.
    pub(super) resets_history: bool,
}

/// The effect of a write on its key's expiry.
#[derive(Clone, Copy)]
pub(super) enum Lifetime {
    Kept,
    Set(Expiry),
    /// The key gets this lease. A new lease resets the create revision, which then shows since when that lease has owned the key (C-52).
    Claimed(Expiry),
}

/// What turns a TTL into a deadline while one entry is applied (C-366).
#[derive(Clone, Copy, Default)]
pub(super) struct TtlRules {
    pub(super) clock: KeyClock,
    /// The feature level of the state.
    pub(super) level: u32,
}

/// The value of a write.
#[derive(Clone, Copy)]
pub(super) enum Written<'a> {
    Value(&'a [u8]),
    Number(Decimal),
    /// The key keeps its current value.
    Same,
    /// The key is removed.
    Tombstone,
}

/// A number as decimal text.
#[derive(Clone, Copy, Debug)]
pub(super) struct Decimal {
    /// Sized for the longest number, "-9223372036854775808".
    text: [u8; 20],
    start: u8,
}

/// The stored state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found<'a> {
    /// The value, revisions and version.
    pub versioned: Versioned<'a>,
    pub ends: Expiry,
}

/// Write access to the keys while one entry is applied.
pub(super) struct Applying<'s> {
    pub(super) list: &'s mut Writer,
    pub(super) expiries: &'s mut Expiries,
    pub(super) revision: Index,
    pub(super) rules: TtlRules,
    /// The net change in the number of keys.
    pub(super) keys: i64,
}

impl<'s> Applying<'s> {
    #[inline]
    pub(super) fn new(list: &'s mut Writer, expiries: &'s mut Expiries, revision: Index, rules: TtlRules) -> Self {
        list.set_log_time(rules.clock.log_time);
        Self { list, expiries, revision, rules, keys: 0 }
    }

    /// Executes a command on keys. Transactions and programs may also return step results.
    #[inline]
    pub(super) fn execute(&mut self, command: &Command<'_>) -> (Outcome, Option<Results>) {
        match command {
            Command::Transaction(transaction) => self
                .transaction(transaction, &mut Progress::default(), &mut { u64::MAX }, &mut Grant::default())
                .expect("there is no limit to pause at"),
            Command::Batch(batch) => (self.batch(batch), None),
            Command::Program(program) => self.program(program),
            _ => {
                let operation = command.operation().expect("commands about sessions are executed by the session table");
                self.expire_keys_of(|| std::iter::once(operation.key()));
                (self.change(&operation, Ttl::AsBefore).unwrap_or_else(Outcome::from), None)
            }
        }
    }

    /// Removes expired keys in deadline order, up to the limit for one entry. Returns the number removed.
    pub(super) fn remove_expired(&mut self) -> usize {
        let expired = std::iter::from_fn(|| self.expiries.pop_expired(self.rules.clock));
        let expired: Vec<Box<[u8]>> = expired.take(limits::KEYS_EXPIRED_PER_ENTRY).collect();
        self.remove_all(expired.iter().map(|key| &**key), Cause::Expired);
        expired.len()
    }

    /// Removes up to `keys_max` keys of the leases that this entry has closed. Returns the number removed.
    pub(super) fn remove_closed(&mut self, keys_max: u64) -> u64 {
        let closed: Vec<Box<[u8]>> = (0..keys_max).map_while(|_| self.expiries.pop_closed()).collect();
        self.remove_all(closed.iter().map(|key| &**key), Cause::OwnerEnded);
        closed.len() as u64
    }

    /// Removes keys, all of which must exist.
    pub(super) fn remove_all<'k>(&mut self, mut keys: impl Iterator<Item = &'k [u8]> + Clone, cause: Cause) {
        self.list.set_cause(cause);
        while keys.clone().next().is_some() {
            self.list.warm(keys.clone());
            for key in keys.by_ref().take(limits::WARM_KEYS) {
                self.change(&Operation::Remove { key }, Ttl::AsBefore).expect("the key exists");
            }
        }
        self.list.set_cause(Cause::Asked);
    }

    /// Removes those of `keys` whose deadline has passed, so that a command never sees an expired key (C-50).
    #[inline]
    pub(super) fn expire_keys_of<'k, I: Iterator<Item = &'k [u8]>>(&mut self, keys: impl FnOnce() -> I) {
        if !self.expiries.has_expired(self.rules.clock) {
            return;
        }
        for key in keys() {
            if self.list.found(key).is_some_and(|found| self.rules.clock.has_passed(found.ends)) {
                self.remove_all(std::iter::once(key), Cause::Expired);
            }
        }
    }

    /// Applies one operation.
    #[inline]
    pub(super) fn change(&mut self, operation: &Operation<'_>, lasts: Ttl) -> Result<Outcome, Refusal> {
        let lifetime = self.lifetime(lasts);
        let outcome = self.write(operation.key(), |found| decide(operation, lifetime, found))?;
        self.keys += match outcome {
            Outcome::Created | Outcome::Number { created: true, .. } => 1,
            Outcome::Removed => -1,
            _ => 0,
        };
        Ok(outcome)
    }

    /// Changes the time to live of an existing key, and keeps its value.
    pub(super) fn set_ttl(&mut self, key: &[u8], lasts: Ttl) -> Result<Outcome, Refusal> {
        let lifetime = self.lifetime(lasts);
        self.write(key, |found| {
            let found = found.ok_or(Refusal::NotFound)?;
            Ok((Outcome::Updated, Write::with_ttl(Written::Same, lifetime, Some(&found))))
        })
    }

    /// Resolves a TTL. A lease that it refers to must be open.
    #[inline]
    fn lifetime(&self, ttl: Ttl) -> Lifetime {
        Lifetime::of(ttl, self.rules, self.expiries).expect("the dry run has found the lease")
    }

    /// Passes the key's current state to `decide` and applies the write that it returns.
    #[inline(always)]
    pub(super) fn write<'w, R>(
        &mut self,
        key: &[u8],
        decide: impl FnOnce(Option<Found<'_>>) -> Result<(R, Write<'w>), Refusal>,
    ) -> Result<R, Refusal> {
        let mut moved = None;
        let result = self.list.change(self.revision.0, key, |found| {
            let before = found.map_or(Expiry::Never, |found| found.ends);
            match decide(found) {
                Ok((result, write)) => {
                    moved = (before != write.ends).then_some((before, write.ends));
                    (Ok(result), Some(write))
                }
                Err(refusal) => (Err(refusal), None),
            }
        });
        if let Some((before, after)) = moved {
            self.expiries.moved(key, before, after);
        }
        result
    }
}

/// Computes an operation's outcome and write from the key's current state.
#[inline(always)]
pub(super) fn decide<'a>(
    operation: &Operation<'a>,
    lifetime: Lifetime,
    found: Option<Found<'_>>,
) -> Result<(Outcome, Write<'a>), Refusal> {
    let outcome = if found.is_some() { Outcome::Updated } else { Outcome::Created };
    let (outcome, value) = match (*operation, found) {
        (Operation::Put { .. }, Some(_)) => return Err(Refusal::Exists),
        (Operation::Put { value, .. } | Operation::Update { value, .. }, _) => (outcome, Written::Value(value)),
        (Operation::Remove { .. }, Some(_)) => return Ok((Outcome::Removed, Write::TOMBSTONE)),
        (Operation::Remove { .. }, None) => return Err(Refusal::NotFound),
        (Operation::CompareAndSet { expected, value, .. }, _) => {
            match found.map_or(Index(0), |found| found.versioned.revision) {
                revision if revision == expected => (outcome, Written::Value(value)),
                revision => return Err(Refusal::Mismatch(revision)),
            }
        }
        (Operation::Increment { by, .. }, _) => {
            let number = found.map_or(Ok(0), |found| number(found.versioned.value))?;
            let sum = number.checked_add(by).ok_or(Refusal::Overflow)?;
            (Outcome::Number { sum, created: found.is_none() }, Written::Number(Decimal::new(sum)))
        }
    };
    Ok((outcome, Write::with_ttl(value, lifetime, found.as_ref())))
}

/// Parses an optional sign and decimal digits. The length is limited, because every node parses the value while applying the entry.
fn number(value: &[u8]) -> Result<i64, Refusal> {
    if value.len() > limits::NUMBER_BYTES_MAX {
        return Err(Refusal::NotANumber);
    }
    std::str::from_utf8(value).ok().and_then(|text| text.parse().ok()).ok_or(Refusal::NotANumber)
}

impl<'a> Write<'a> {
    pub(super) const TOMBSTONE: Write<'static> =
        Write { value: Written::Tombstone, ends: Expiry::Never, resets_history: false };

    /// Creates a write of `value` with the given TTL, for a key whose current state is `found`.
    #[inline]
    pub(super) fn with_ttl(value: Written<'a>, lifetime: Lifetime, found: Option<&Found<'_>>) -> Self {
        let before = found.map_or(Expiry::Never, |found| found.ends);
        let (ends, resets_history) = match lifetime {
            Lifetime::Kept => (before, false),
            Lifetime::Set(ends) => (ends, false),
            Lifetime::Claimed(ends) => (ends, before != ends),
        };
        Self { value, ends, resets_history }
    }
}

impl Lifetime {
    /// Resolves a TTL. Returns `None` if no open lease has the name that the TTL gives.
    #[inline]
    pub(super) fn of(ttl: Ttl, TtlRules { clock, level }: TtlRules, expiries: &Expiries) -> Option<Lifetime> {
        let after = |time: LogTime, ms| LogTime(time.0.saturating_add(ms));
        Some(match ttl {
            Ttl::For(ms) if level >= TTL_RULES_LEVEL => Self::Set(Expiry::AtLogTime(after(clock.log_time, ms))),
            Ttl::For(ms) | Ttl::CountingOutages(ms) => Self::Set(Expiry::At(after(clock.key_time(), ms))),
            Ttl::With(lease) => Self::Claimed(expiries.named_expiry(ttl).unwrap_or(Expiry::With(lease))),
            Ttl::Named(_) => Self::Set(expiries.named_expiry(ttl)?),
            Ttl::Forever => Self::Set(Expiry::Never),
            _ => Self::Kept,
        })
    }
}

impl<'a> Written<'a> {
    /// The value to store, given the key's current value `old`.
    pub(super) fn value<'v>(&'v self, old: Option<&'v [u8]>) -> Option<&'v [u8]>
    where
        'a: 'v,
    {
        match self {
            Self::Value(value) => Some(value),
            Self::Number(decimal) => Some(decimal.text()),
            Self::Same => old,
            Self::Tombstone => None,
        }
    }
}

impl Decimal {
    pub(super) fn new(number: i64) -> Self {
        let mut text = [0; 20];
        let mut start = text.len();
        let mut rest = number.unsigned_abs();
        loop {
            start -= 1;
            text[start] = b'0' + (rest % 10) as u8;
            rest /= 10;
            if rest == 0 {
                break;
            }
        }
        if number < 0 {
            start -= 1;
            text[start] = b'-';
        }
        Self { text, start: start as u8 }
    }

    pub(super) fn text(&self) -> &[u8] {
        &self.text[usize::from(self.start)..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_they_are_read() {
        for number in [0, 1, -1, 9, 10, -10, 1_234_567_890, i64::MAX, i64::MIN] {
            assert_eq!(Decimal::new(number).text(), number.to_string().as_bytes());
            assert_eq!(super::number(Decimal::new(number).text()), Ok(number));
        }
    }

    #[test]
    fn non_numeric_values_are_refused() {
        for value in [&b""[..], b" 1", b"1 ", b"-", b"1.0", b"0x10", b"9223372036854775808", b"\xff"] {
            assert_eq!(number(value), Err(Refusal::NotANumber), "{value:?}");
        }
        assert_eq!((number(b"+7"), number(b"007")), (Ok(7), Ok(7)));
        let zeroes = [b'0'; limits::NUMBER_BYTES_MAX + 1];
        assert_eq!(
            (number(&zeroes[1..]), number(&zeroes)),
            (Ok(0), Err(Refusal::NotANumber)),
            "so long, and no longer"
        );
    }
}
