//! The history of client requests and replies. These types are all that the two linearizability checkers share.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

pub type Key = Text;
pub type Value = Text;

/// Shared, cheaply cloned bytes that are printed as truncated text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Text(Arc<[u8]>);

/// A logical timestamp. Only the order matters, and no two events of a history have the same timestamp.
pub type Moment = u64;

/// A lease id, which is the index of the entry that opened the lease.
pub type Lease = u64;

#[derive(Clone, Debug, Default)]
pub struct History {
    /// The operations in the order in which they were recorded. A retry is appended later but has the start time of the original.
    pub operations: Vec<Operation>,
    events: Moment,
}

/// One operation of one client.
#[derive(Clone, Debug)]
pub struct Operation {
    pub client: u32,
    pub action: Action,
    pub begin: Moment,
    pub end: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation was executed once, between its invocation and `at`.
    Answered {
        at: Moment,
        /// The log index given in the reply. `None` in histories from other systems.
        index: Option<u64>,
        answer: Answer,
    },
    /// The operation was executed at most once, at any time after its invocation.
    Unknown,
    /// The operation was not executed and never will be.
    NotExecuted,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Creates a key. Refused if the key exists.
    Put {
        key: Key,
        value: Value,
    },
    /// Creates or replaces a key.
    Update {
        key: Key,
        value: Value,
    },
    Remove {
        key: Key,
    },
    /// Writes the key if its revision is `expected`, where 0 means that the key must not exist.
    CompareAndSet {
        key: Key,
        expected: u64,
        value: Value,
    },
    /// Adds to a number stored as decimal text. A missing key counts as 0.
    Increment {
        key: Key,
        by: i64,
    },
    /// Executes the actions in order and atomically.
    Batch(Vec<Action>),
    /// Executes `then` if all conditions hold and `otherwise` if not, in order and atomically (C-48).
    Transaction {
        conditions: Vec<Condition>,
        then: Vec<Step>,
        otherwise: Vec<Step>,
    },
    /// Opens a lease, which may expire once it has not been renewed for `ttl_ms` of log time.
    Open {
        ttl_ms: u64,
    },
    /// Renews a lease. A renewal has no entry of its own and is answered with the index of an [`Action::Renew`].
    KeepAlive(Lease),
    /// Closes a lease and removes its keys (C-52).
    Close(Lease),
    /// The leader's entry for a batch of lease renewals (C-44). Appears only in logs.
    Renew(Vec<Lease>),
    /// The leader's entry that removes expired keys and leases (C-50). Appears only in logs.
    Expire,
    Get {
        key: Key,
    },
    /// Reads up to `limit` keys in `from..to`, at revision `view` or from the latest state.
    Page {
        from: Key,
        to: Option<Key>,
        limit: usize,
        view: Option<u64>,
    },
    /// Appends to a value, treating a missing key as empty. Appears only in histories from other systems.
    Append {
        key: Key,
        value: Value,
    },
    /// Compare-and-set by value. Appears only in histories from other systems.
    Replace {
        key: Key,
        expected: Value,
        value: Value,
    },
}

/// A comparison of a key's revision. A missing key has revision 0.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Condition {
    pub key: Key,
    pub revision: u64,
    /// If false, the condition holds when the key has any other revision.
    pub equal: bool,
}

/// One step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Step {
    /// A read or a write of one key.
    pub action: Action,
    pub lasts: Ttl,
    /// If true, a refusal becomes the step's result and the transaction continues. An expired lease always aborts the transaction.
    pub may_be_refused: bool,
}

/// The lifetime that a write gives its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ttl {
    /// The key keeps its TTL or lease. A new key has neither.
    AsBefore,
    Forever,
    /// A TTL in milliseconds of log time.
    For(u64),
    /// A TTL in milliseconds of key time.
    CountingOutages(u64),
    With(Lease),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Created,
    Updated,
    Removed,
    /// A put was refused because the key exists.
    Exists,
    /// The key to read or remove does not exist.
    NotFound,
    /// A precondition failed: the revision differs, the value is not a number, or the sum overflows.
    Mismatch,
    /// The value after an increment.
    Number(i64),
    Found(Found),
    Opened(Lease),
    /// The lease is not open. A renewal also gets this answer if the lease's TTL has run out but its keys have not been removed yet.
    Ended,
    /// A transaction was executed.
    TransactionResult {
        /// Whether its conditions held.
        held: bool,
        /// One result per step of the executed branch. `None` if the reply was to a duplicate and the results were no longer available.
        results: Option<Vec<Answer>>,
    },
    /// The step at `position` was refused, so the batch or transaction had no effect. `otherwise` is numbered after the steps of `then`.
    Refused {
        position: usize,
        answer: Box<Answer>,
    },
    Page {
        items: Vec<(Key, Found)>,
        /// The first key of the next page.
        resume: Option<Key>,
    },
    /// The operation succeeded, and the reply gives no further detail.
    Done,
}

/// A value that was read, with whatever metadata the reply contained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    pub value: Value,
    pub revision: Option<u64>,
    pub create_revision: Option<u64>,
    pub version: Option<u64>,
}

impl History {
    /// Records an invocation and returns the operation's number, for [`History::answered`].
    pub fn begin(&mut self, client: u32, action: Action) -> usize {
        self.events += 1;
        self.operations.push(Operation { client, action, begin: self.events, end: Outcome::Unknown });
        self.operations.len() - 1
    }

    /// Records the retry of an indeterminate operation, when both the original and the retry may be executed. They may be executed in
    /// either order, so the retry gets the start time of the original.
    pub fn asked_again(&mut self, operation: usize) {
        let again = Operation { end: Outcome::Unknown, ..self.operations[operation].clone() };
        self.operations.push(again);
    }

    /// The operations with their numbers, in the order in which they began.
    pub fn by_begin(&self) -> Vec<(usize, &Operation)> {
        let mut operations: Vec<_> = self.operations.iter().enumerate().collect();
        operations.sort_by_key(|(_, operation)| operation.begin);
        operations
    }

    /// Records the answer to an operation. An operation that is never answered keeps an unknown outcome.
    pub fn answered(&mut self, operation: usize, index: Option<u64>, answer: Answer) {
        self.events += 1;
        self.operations[operation].end = Outcome::Answered { at: self.events, index, answer };
    }

    pub fn not_executed(&mut self, operation: usize) {
        self.operations[operation].end = Outcome::NotExecuted;
    }

    /// Returns the longest prefix in which no key has more than `per_key` operations. Operations that complete later get an unknown outcome.
    pub fn up_to(&self, per_key: usize) -> History {
        let mut counts: BTreeMap<&Key, usize> = BTreeMap::new();
        let mut operations: Vec<Operation> = Vec::new();
        let mut end = Moment::MAX;
        for (_, operation) in self.by_begin() {
            for key in operation.action.keys() {
                *counts.entry(key).or_default() += 1;
            }
            if operation.action.keys().iter().any(|key| counts[key] > per_key) {
                end = operation.begin;
                break;
            }
            operations.push(operation.clone());
        }
        for operation in &mut operations {
            if operation.ended().is_some_and(|at| at > end) {
                operation.end = Outcome::Unknown;
            }
        }
        History { operations, events: self.events }
    }
}

impl Operation {
    /// Returns the time of the answer, if there was one.
    pub fn ended(&self) -> Option<Moment> {
        match self.end {
            Outcome::Answered { at, .. } => Some(at),
            Outcome::Unknown | Outcome::NotExecuted => None,
        }
    }
}

impl Action {
    /// Whether the action has its own log entry.
    pub fn writes(&self) -> bool {
        !matches!(self, Action::Get { .. } | Action::Page { .. } | Action::KeepAlive(_))
    }

    /// Whether the action is a transaction or a lease command. Only these can give a key a TTL or a lease.
    pub fn concerns_lifetimes(&self) -> bool {
        matches!(self, Action::Transaction { .. } | Action::Open { .. } | Action::KeepAlive(_) | Action::Close(_))
    }

    /// Returns the keys that the action names. A page names none.
    pub fn keys(&self) -> Vec<&Key> {
        match self {
            Action::Put { key, .. }
            | Action::Update { key, .. }
            | Action::Remove { key }
            | Action::CompareAndSet { key, .. }
            | Action::Increment { key, .. }
            | Action::Get { key }
            | Action::Append { key, .. }
            | Action::Replace { key, .. } => vec![key],
            Action::Batch(actions) => actions.iter().flat_map(Action::keys).collect(),
            Action::Transaction { conditions, then, otherwise } => {
                let of_steps = then.iter().chain(otherwise).flat_map(|step| step.action.keys());
                conditions.iter().map(|condition| &condition.key).chain(of_steps).collect()
            }
            Action::Page { .. }
            | Action::Open { .. }
            | Action::KeepAlive(_)
            | Action::Close(_)
            | Action::Renew(_)
            | Action::Expire => Vec::new(),
        }
    }
}

impl Step {
    /// Returns the step that is equivalent to `action` outside a transaction.
    pub fn plain(action: &Action) -> Self {
        Self { action: action.clone(), lasts: Ttl::AsBefore, may_be_refused: false }
    }
}

impl<T: AsRef<[u8]>> From<T> for Text {
    fn from(bytes: T) -> Self {
        Self(bytes.as_ref().into())
    }
}

impl Deref for Text {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = &self.0[..self.0.len().min(32)];
        let more = if shown.len() < self.0.len() { ".." } else { "" };
        write!(f, "{}{more}", shown.escape_ascii())
    }
}

impl Found {
    /// Creates a result that has a value but no metadata.
    pub fn bare(value: Value) -> Self {
        Self { value, revision: None, create_revision: None, version: None }
    }
}
