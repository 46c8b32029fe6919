//! Transactions: conditions that select one of two lists of steps, executed atomically at one revision. Transactions are also
//! the way to give a key a TTL or attach it to a lease.

use crate::command::Operation;
use crate::ids::{Index, LogTime, SessionId};
use crate::reply::Versioned;

/// The maximum number of steps in a transaction, over both lists. The same limit applies separately to the conditions.
pub const STEPS_MAX: usize = 4096;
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
    /// The key belongs to this lease and is removed when the lease expires or is closed.
    With(SessionId),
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
    /// The key belongs to this lease. If the key belonged to another lease or to none, it gets a new create revision.
    With(SessionId),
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
    encoded: Vec<u8>,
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
}

impl<'a> Condition<'a> {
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
        Self { action: Action::Change(operation), lasts: Ttl::AsBefore, may_be_refused: false }
    }

    /// Creates a step that reads a key.
    pub fn get(key: &'a [u8]) -> Self {
        Self { action: Action::Get { key }, lasts: Ttl::AsBefore, may_be_refused: false }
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
        let leaves_a_key = !matches!(self.action, Action::Get { .. } | Action::Change(Operation::Remove { .. }));
        match self.lasts {
            Ttl::AsBefore => true,
            Ttl::Forever => leaves_a_key,
            Ttl::For(ms) => leaves_a_key && ms > 0,
            Ttl::With(session) => leaves_a_key && session.0 > 0,
        }
    }

    /// Returns the key that the step reads or changes.
    pub fn key(&self) -> &'a [u8] {
        match self.action {
            Action::Change(operation) => operation.key(),
            Action::Get { key } | Action::Keep { key } => key,
        }
    }
}

impl<'a> Transaction<'a> {
    /// Returns the conditions.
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

    /// Returns the keys of all conditions and steps.
    pub fn keys(&self) -> impl Iterator<Item = &'a [u8]> {
        self.conditions().map(|condition| condition.key).chain(self.steps().map(|step| step.key()))
    }

    /// Returns the steps of both lists.
    pub fn steps(&self) -> impl Iterator<Item = Step<'a>> {
        self.then().chain(self.otherwise())
    }
}

impl TransactionBuilder {
    /// Adds a condition. Returns `false` and changes nothing if there are already [`STEPS_MAX`] conditions.
    pub fn condition(&mut self, condition: Condition<'_>) -> bool {
        let has_capacity = usize::from(self.counts.conditions) < STEPS_MAX;
        if has_capacity {
            condition.encode(&mut self.conditions);
            self.counts.conditions += 1;
        }
        has_capacity
    }

    /// Adds a step that runs if all conditions are met. Returns `false` and changes nothing if there are already [`STEPS_MAX`]
    /// steps or the step is invalid ([`Step::is_sound`]).
    pub fn then(&mut self, step: Step<'_>) -> bool {
        let fits = self.has_capacity() && step.is_sound();
        if fits {
            step.encode(&mut self.then);
            self.counts.then += 1;
        }
        fits
    }

    /// Adds a step that runs if any condition is not met. Returns `false` in the same cases as [`TransactionBuilder::then`].
    pub fn otherwise(&mut self, step: Step<'_>) -> bool {
        let fits = self.has_capacity() && step.is_sound();
        if fits {
            step.encode(&mut self.otherwise);
            self.counts.otherwise += 1;
        }
        fits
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
        }
    }

    fn has_capacity(&self) -> bool {
        usize::from(self.counts.then) + usize::from(self.counts.otherwise) < STEPS_MAX
    }
}

/// The former name of [`Expiry`].
#[deprecated(since = "0.3.0", note = "renamed to `Expiry`")]
pub use Expiry as Ends;

/// The former name of [`Ttl`].
#[deprecated(since = "0.3.0", note = "renamed to `Ttl`")]
pub use Ttl as Lasts;

/// The former name of [`CompareTarget`].
#[deprecated(since = "0.3.0", note = "renamed to `CompareTarget`")]
pub use CompareTarget as Fact;

/// The former name of [`TransactionResult`].
#[deprecated(since = "0.3.0", note = "renamed to `TransactionResult`")]
pub type Decided<'a> = TransactionResult<'a>;

impl Step<'_> {
    /// The former name of [`Self::with_ttl`].
    #[deprecated(since = "0.3.0", note = "renamed to `with_ttl`")]
    pub fn lasting(self, ttl: Ttl) -> Self {
        self.with_ttl(ttl)
    }
}
