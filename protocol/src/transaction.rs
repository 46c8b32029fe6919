//! Transactions: conditions that select one of two lists of steps, executed atomically at one revision. Transactions are also
//! the way to give a key a TTL or attach it to a lease.

use crate::command::Operation;
use crate::ids::{Index, LogTime, SessionId};
use crate::reply::Versioned;

/// The maximum number of steps in a transaction, over both lists and all nested transactions. The same limit applies separately to the conditions.
pub const STEPS_MAX: usize = 4096;
/// Takes the place of [`STEPS_MAX`] in a [large](Transaction::is_large) transaction.
pub const LARGE_STEPS_MAX: usize = 48 * 1024;
/// The feature level of a [large](Transaction::is_large) transaction that writes.
pub const LARGE_LEVEL: u32 = 9;
/// The maximum number of levels of transactions within a transaction.
pub const NESTING_MAX: usize = 16;
/// The maximum size of a transaction's results in bytes. A transaction that would exceed it is refused before anything is written.
pub const RESULTS_BYTES_MAX: usize = 1024 * 1024 + 64 * 1024;

/// The expiry of a stored key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Expiry {
    /// The key does not expire.
    #[default]
    Never,
    /// The key expires when the cluster's time reaches this value.
    At(LogTime),
    /// Like [`Expiry::At`], but no outage brings the expiry forward. Replies report such a key as [`Expiry::At`].
    #[doc(hidden)]
    AtLogTime(LogTime),
    /// The key belongs to this lease and is removed when the lease expires or is closed.
    With(SessionId),
    /// The key belongs to a [named lease](crate::command::Command::OpenNamedLease). Only the result of [`Action::ReadRange`] has the name. All
    /// other replies report such a key as [`Expiry::With`].
    Named {
        /// The lease's id.
        lease: SessionId,
        /// The lease's name.
        name: u64,
    },
}

/// The time to live that a write gives its key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Ttl {
    /// An existing key keeps its expiry, and a new key does not expire.
    #[default]
    AsBefore,
    /// The key does not expire.
    Forever,
    /// The key expires this number of milliseconds after the write.
    For(u64),
    /// Like [`Ttl::For`], but by the rule of the Redis port: the time runs on while the cluster is down.
    #[doc(hidden)]
    CountingOutages(u64),
    /// The key belongs to this lease. If the key belonged to another lease or to none, it gets a new create revision.
    With(SessionId),
    /// The key belongs to the [named lease](crate::command::Command::OpenNamedLease) with this name, and keeps its create revision.
    Named(u64),
}

/// A condition of a transaction, evaluated before any step runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Condition<'a> {
    /// The key to test.
    pub key: &'a [u8],
    /// The property to compare and the value to compare it with.
    pub fact: CompareTarget<'a>,
    /// The comparison, with the key's actual property on the left-hand side.
    pub is: Comparison,
}

/// A property of a key and the operand to compare it with. For a missing key, all numeric properties are 0, and `Value` is unequal to any operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CompareTarget<'a> {
    /// The revision of the last write to the key.
    Revision(Index),
    /// The revision at which the key was created.
    CreateRevision(Index),
    /// The number of writes to the key since its creation.
    Version(u64),
    /// The key's value, compared bytewise.
    Value(&'a [u8]),
    /// The id of the lease that owns the key, or 0 for none.
    Owner(SessionId),
    /// The name of the lease that owns the key, or 0 if the key has no named lease.
    LeaseName(u64),
    /// A property of every key in a range: see [`Condition::up_to`].
    Range(RangeTarget<'a>),
}

/// The end of a condition's range, and the property to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeTarget<'a> {
    /// The end of the range, exclusive. Empty means unbounded.
    pub to: &'a [u8],
    /// The wire form of a target other than [`CompareTarget::Range`].
    pub(crate) each: (u8, u64, &'a [u8]),
}

/// A step that reads a range of keys, in bytewise order. Its result also has the number of keys in the whole range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeRead<'a> {
    /// The start of the range, inclusive.
    pub from: &'a [u8],
    /// The end of the range, exclusive. Empty means unbounded.
    pub to: &'a [u8],
    /// The revision to read, which needs history. 0 reads the current state, including the changes made by earlier steps.
    pub revision: Index,
    /// The maximum number of keys to return, or 0 for no limit.
    pub limit: u32,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// Whether to return only the number of keys.
    pub count_only: bool,
}

/// The comparison operator of a [`Condition`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Comparison {
    /// The key's property equals the given value.
    Equal = 1,
    /// The key's property differs from the given value.
    Unequal = 2,
    /// The key's property is less than the given value.
    Less = 3,
    /// The key's property is greater than the given value.
    Greater = 4,
}

/// One step of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step<'a> {
    /// The action to perform.
    pub action: Action<'a>,
    /// The key's time to live, if the step writes a value.
    pub lasts: Ttl,
    /// Whether the transaction continues if this step is refused, as when removing a missing key or creating an existing one. If
    /// `true`, the refusal becomes the step's result. If `false`, the whole transaction fails and changes nothing.
    pub may_be_refused: bool,
}

/// The action of a transaction step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action<'a> {
    /// Changes a key, as the command of the same name does.
    Change(Operation<'a>),
    /// Reads a key, including the changes made by earlier steps.
    Get {
        /// Key.
        key: &'a [u8],
    },
    /// Rewrites a key with its current value in order to change its expiry. Fails if the key does not exist.
    Keep {
        /// Key.
        key: &'a [u8],
    },
    /// Reads and counts a range of keys.
    ReadRange(RangeRead<'a>),
    /// Removes all keys in a range, however many there are.
    RemoveRange {
        /// The start of the range, inclusive.
        from: &'a [u8],
        /// The end of the range, exclusive. Empty means unbounded.
        to: &'a [u8],
    },
    /// Runs one list of steps of another transaction. Like all conditions, those of a nested transaction see the state before any step.
    Nested(Transaction<'a>),
}

/// A transaction, encoded and validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transaction<'a> {
    /// Conditions, then both lists of steps.
    pub(crate) encoded: &'a [u8],
    /// The offset of the first list of steps in `encoded`. `otherwise_at` is the offset of the second list.
    pub(crate) steps_at: u32,
    pub(crate) otherwise_at: u32,
    pub(crate) counts: Counts,
    pub(crate) totals: Totals,
    pub(crate) is_large: bool,
}

/// The properties of a transaction that include its nested transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    conditions: u16,
    steps: u16,
    nesting: u8,
    is_extended: bool,
    counts_outages: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) conditions: u16,
    pub(crate) then: u16,
    pub(crate) otherwise: u16,
}

/// Builds a [`Transaction`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionBuilder {
    conditions: Vec<u8>,
    then: Vec<u8>,
    otherwise: Vec<u8>,
    counts: Counts,
    totals: Totals,
    encoded: Vec<u8>,
    may_have_more_steps: bool,
    is_large: bool,
}

/// An iterator over the conditions of a transaction.
#[derive(Clone, Copy, Debug)]
pub struct Conditions<'a> {
    pub(crate) rest: &'a [u8],
}

/// An iterator over the steps of a transaction.
#[derive(Clone, Copy, Debug)]
pub struct Steps<'a> {
    pub(crate) rest: &'a [u8],
}

/// The result of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionResult<'a> {
    /// Whether all conditions were met. If so, the first list of steps was executed, otherwise the second.
    pub held: bool,
    /// The result of each step, or `None` if this reply answers a retry and the session no longer stores the results.
    pub results: Option<Results<'a>>,
}

/// An iterator over the results of a transaction's steps, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Results<'a> {
    pub(crate) encoded: &'a [u8],
}

/// An iterator over the keys that a step has read from a range, each with its expiry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeItems<'a> {
    pub(crate) encoded: &'a [u8],
}

/// Collects [`RangeItems`].
#[derive(Clone, Debug, Default)]
pub struct RangeItemsBuilder {
    pub(crate) encoded: Vec<u8>,
}

/// The result of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StepResult<'a> {
    /// The key was created.
    Created,
    /// An existing key was updated.
    Updated,
    /// The key was removed.
    Removed,
    /// The key was incremented.
    Number {
        /// The new value.
        sum: i64,
        /// Whether the key was created.
        created: bool,
    },
    /// The key was read.
    Found {
        /// The key's value and revisions.
        versioned: Versioned<'a>,
        /// When the key expires.
        ends: Expiry,
    },
    /// The key does not exist. This is the result of a read or of a refused removal.
    Missing,
    /// Refused: the key exists.
    Exists,
    /// Refused: the key has this revision instead of the expected one.
    Mismatch(Index),
    /// Refused: the value is not a number.
    NotANumber,
    /// Refused: the sum does not fit 64 bits.
    Overflow,
    /// A range was read.
    Range {
        /// The number of keys in the whole range, regardless of the step's limit.
        count: u64,
        /// The first keys of the range.
        items: RangeItems<'a>,
    },
    /// A range was removed, which had this number of keys.
    RemovedRange(u64),
    /// A nested transaction ran. The results of its steps follow this result.
    Nested {
        /// Whether all of its conditions were met.
        held: bool,
    },
}

impl Expiry {
    /// Returns the id of the lease that owns the key, if any.
    pub fn lease(self) -> Option<SessionId> {
        match self {
            Self::With(lease) | Self::Named { lease, .. } => Some(lease),
            Self::Never | Self::At(_) | Self::AtLogTime(_) => None,
        }
    }

    /// Returns whether the key has a time to live of its own.
    #[doc(hidden)]
    pub fn has_deadline(self) -> bool {
        matches!(self, Self::At(_) | Self::AtLogTime(_))
    }

    /// Returns the name of the lease that owns the key, or 0 if the key has no named lease.
    #[doc(hidden)]
    pub fn lease_name(self) -> u64 {
        match self {
            Self::Named { name, .. } => name,
            _ => 0,
        }
    }
}

impl Totals {
    /// Whether only a large transaction may have this many conditions or steps.
    pub(crate) fn are_large(self) -> bool {
        usize::from(self.conditions.max(self.steps)) > STEPS_MAX
    }

    /// Adds a condition. Returns `None` if there would be too many even for a large transaction.
    pub(crate) fn with_condition(self, condition: &Condition<'_>) -> Option<Totals> {
        let is_extended = matches!(condition.fact, CompareTarget::LeaseName(_) | CompareTarget::Range(_));
        self.with(Totals { conditions: 1, is_extended, ..Totals::default() })
    }

    /// Adds a step. Returns `None` if that would exceed a limit of a large transaction.
    pub(crate) fn with_step(self, step: &Step<'_>) -> Option<Totals> {
        let one = Totals { steps: 1, ..Totals::default() };
        self.with(match step.action {
            Action::Nested(Transaction { totals, .. }) => {
                Totals { steps: totals.steps + 1, nesting: totals.nesting + 1, is_extended: true, ..totals }
            }
            Action::ReadRange(_) | Action::RemoveRange { .. } => Totals { is_extended: true, ..one },
            _ => Totals {
                is_extended: matches!(step.lasts, Ttl::Named(_)),
                counts_outages: matches!(step.lasts, Ttl::CountingOutages(_)),
                ..one
            },
        })
    }

    fn with(self, more: Totals) -> Option<Totals> {
        let sum = Totals {
            conditions: self.conditions.saturating_add(more.conditions),
            steps: self.steps.saturating_add(more.steps),
            nesting: self.nesting.max(more.nesting),
            is_extended: self.is_extended || more.is_extended,
            counts_outages: self.counts_outages || more.counts_outages,
        };
        (usize::from(sum.conditions.max(sum.steps)) <= LARGE_STEPS_MAX && usize::from(sum.nesting) <= NESTING_MAX)
            .then_some(sum)
    }
}

impl<'a> Condition<'a> {
    /// Makes this a condition on every key from this condition's key up to `to`, exclusive. An empty `to` means unbounded. A range without keys
    /// is compared like a missing key.
    pub fn up_to(self, to: &'a [u8]) -> Self {
        Self { fact: CompareTarget::Range(RangeTarget { to, each: self.fact.to_wire() }), ..self }
    }

    /// The key must exist.
    pub fn exists(key: &'a [u8]) -> Self {
        Self { key, fact: CompareTarget::Version(0), is: Comparison::Greater }
    }

    /// The key must not exist.
    pub fn missing(key: &'a [u8]) -> Self {
        Self { key, fact: CompareTarget::Version(0), is: Comparison::Equal }
    }

    /// The key must still have the revision at which it was read.
    pub fn unchanged(key: &'a [u8], revision: Index) -> Self {
        Self { key, fact: CompareTarget::Revision(revision), is: Comparison::Equal }
    }
}

impl Comparison {
    /// Applies the comparison, with `own` on the left and `other` on the right.
    pub fn holds<T: Ord + ?Sized>(self, own: &T, other: &T) -> bool {
        match self {
            Self::Equal => own == other,
            Self::Unequal => own != other,
            Self::Less => own < other,
            Self::Greater => own > other,
        }
    }
}

impl<'a> Step<'a> {
    /// Creates a step that changes a key and keeps its expiry. If the step is refused, the transaction fails.
    pub fn change(operation: Operation<'a>) -> Self {
        Self::new(Action::Change(operation))
    }

    /// Creates a step that leaves expiries unchanged. If the step is refused, the transaction fails.
    pub fn new(action: Action<'a>) -> Self {
        Self { action, lasts: Ttl::AsBefore, may_be_refused: false }
    }

    /// Creates a step that reads a key.
    pub fn get(key: &'a [u8]) -> Self {
        Self::new(Action::Get { key })
    }

    /// Sets the time to live of the key that this step writes.
    pub fn with_ttl(self, lasts: Ttl) -> Self {
        Self { lasts, ..self }
    }

    /// Makes the step optional: a refusal becomes the step's result and does not fail the transaction.
    pub fn or_not(self) -> Self {
        Self { may_be_refused: true, ..self }
    }

    /// Returns whether the step is valid. A TTL of 0, a lease id of 0, and a TTL on a read or a removal are invalid.
    pub fn is_sound(&self) -> bool {
        let leaves_a_key = match self.action {
            Action::Change(Operation::Remove { .. }) => false,
            Action::Change(_) | Action::Keep { .. } => true,
            Action::Get { .. } | Action::ReadRange(_) | Action::RemoveRange { .. } | Action::Nested(_) => false,
        };
        match self.lasts {
            Ttl::AsBefore => true,
            Ttl::Forever => leaves_a_key,
            Ttl::For(number) | Ttl::CountingOutages(number) | Ttl::Named(number) => leaves_a_key && number > 0,
            Ttl::With(session) => leaves_a_key && session.0 > 0,
        }
    }

    /// Returns the key that the step reads or changes, or the start of its range. The key of a nested transaction is empty.
    pub fn key(&self) -> &'a [u8] {
        match self.action {
            Action::Change(operation) => operation.key(),
            Action::Get { key } | Action::Keep { key } => key,
            Action::ReadRange(RangeRead { from, .. }) | Action::RemoveRange { from, .. } => from,
            Action::Nested(_) => &[],
        }
    }
}

impl<'a> Transaction<'a> {
    /// Returns the conditions.
    #[inline]
    pub fn conditions(&self) -> Conditions<'a> {
        Conditions { rest: &self.encoded[..self.steps_at as usize] }
    }

    /// Returns the steps that run if all conditions are met.
    pub fn then(&self) -> Steps<'a> {
        Steps { rest: &self.encoded[self.steps_at as usize..self.otherwise_at as usize] }
    }

    /// Returns the steps that run if any condition is not met.
    pub fn otherwise(&self) -> Steps<'a> {
        Steps { rest: &self.encoded[self.otherwise_at as usize..] }
    }

    /// Returns the number of steps in [`Transaction::then`].
    pub fn then_count(&self) -> u16 {
        self.counts.then
    }

    /// Returns whether the transaction uses ranges, nesting or the names of leases, and therefore needs
    /// [`HISTORY_LEVEL`](crate::history::HISTORY_LEVEL).
    pub fn is_extended(&self) -> bool {
        self.totals.is_extended
    }

    /// Returns whether the transaction may exceed the usual limits of its steps and its values, and therefore needs
    /// [`LARGE_LEVEL`]. See [`TransactionBuilder::make_large`] and [`TransactionBuilder::allow_more_steps`].
    pub fn is_large(&self) -> bool {
        self.is_large
    }

    /// Returns whether a step has [`Ttl::CountingOutages`].
    pub(crate) fn counts_outages(&self) -> bool {
        self.totals.counts_outages
    }

    /// Returns whether any step can change a key.
    pub fn writes(&self) -> bool {
        crate::command::Command::Transaction(*self).accesses().any(|access| access.kind.writes())
    }

    /// Returns the keys of all conditions and steps, except those of nested transactions.
    pub fn keys(&self) -> impl Iterator<Item = &'a [u8]> {
        self.conditions().map(|condition| condition.key).chain(self.steps().map(|step| step.key()))
    }

    /// Returns the steps of both lists.
    pub fn steps(&self) -> impl Iterator<Item = Step<'a>> {
        self.then().chain(self.otherwise())
    }
}

impl TransactionBuilder {
    /// Returns the number of bytes that the builder has allocated.
    #[inline]
    pub fn capacity(&self) -> usize {
        self.conditions.capacity() + self.then.capacity() + self.otherwise.capacity() + self.encoded.capacity()
    }

    /// Makes the transaction a [large](Transaction::is_large) one, until [`TransactionBuilder::clear`]. A server takes
    /// that only for a value above 1.5 MiB, and only within its setting `etcd-request-bytes-max`.
    pub fn make_large(&mut self) {
        self.is_large = true;
    }

    /// Raises [`STEPS_MAX`] to [`LARGE_STEPS_MAX`], until [`TransactionBuilder::clear`]. The transaction becomes a
    /// [large](Transaction::is_large) one if it makes use of that. A server's native port refuses so many steps.
    #[inline]
    pub fn allow_more_steps(&mut self) {
        self.may_have_more_steps = true;
    }

    /// Adds a condition. Returns `false` and changes nothing if there are already [`STEPS_MAX`] conditions.
    pub fn condition(&mut self, condition: Condition<'_>) -> bool {
        let totals = self.totals.with_condition(&condition).filter(|totals| self.allows(*totals));
        let Some(totals) = totals else { return false };
        condition.encode(&mut self.conditions);
        (self.totals, self.counts.conditions) = (totals, self.counts.conditions + 1);
        true
    }

    /// Adds a step that runs if all conditions are met. Returns `false` and changes nothing if the step would exceed
    /// [`STEPS_MAX`] or [`NESTING_MAX`], or is invalid ([`Step::is_sound`]).
    pub fn then(&mut self, step: Step<'_>) -> bool {
        let fits = self.admit(&step);
        if fits {
            step.encode(&mut self.then);
            self.counts.then += 1;
        }
        fits
    }

    /// Adds a step that runs if any condition is not met. Returns `false` in the same cases as [`TransactionBuilder::then`].
    pub fn otherwise(&mut self, step: Step<'_>) -> bool {
        let fits = self.admit(&step);
        if fits {
            step.encode(&mut self.otherwise);
            self.counts.otherwise += 1;
        }
        fits
    }

    /// Removes all conditions and steps, but keeps the memory for the next transaction.
    #[inline]
    pub fn clear(&mut self) {
        [&mut self.conditions, &mut self.then, &mut self.otherwise].into_iter().for_each(Vec::clear);
        (self.counts, self.totals, self.may_have_more_steps, self.is_large) = Default::default();
    }

    /// Returns the transaction built so far.
    pub fn transaction(&mut self) -> Transaction<'_> {
        self.encoded.clear();
        let parts = [&self.conditions, &self.then, &self.otherwise];
        parts.into_iter().for_each(|part| self.encoded.extend_from_slice(part));
        let end = |bytes: usize| u32::try_from(bytes).expect("frames are shorter than 4 GiB");
        Transaction {
            encoded: &self.encoded,
            steps_at: end(self.conditions.len()),
            otherwise_at: end(self.conditions.len() + self.then.len()),
            counts: self.counts,
            totals: self.totals,
            is_large: self.is_large || self.totals.are_large(),
        }
    }

    fn allows(&self, totals: Totals) -> bool {
        !totals.are_large() || self.may_have_more_steps
    }

    fn admit(&mut self, step: &Step<'_>) -> bool {
        let totals = self.totals.with_step(step).filter(|totals| self.allows(*totals) && step.is_sound());
        self.totals = totals.unwrap_or(self.totals);
        totals.is_some()
    }
}
