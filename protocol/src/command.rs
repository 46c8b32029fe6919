//! Log commands: the body of an entry of kind `Command`. Commands are deterministic: their result depends only on the state
//! machine and on the entry's header.

use crate::downtime::{DOWNTIME_LEVEL, TTL_RULES_LEVEL};
use crate::error::DecodeError;
use crate::history::{HISTORY_LEVEL, HistoryAction};
use crate::ids::{Index, Sequence, SessionId};
use crate::program::{PROGRAM_LEVEL, Program};
use crate::roles::{AuthChange, ROLES_LEVEL};
use crate::transaction::{LARGE_LEVEL, Transaction};
use crate::users::{TOKEN_TTL_LEVEL, USERS_LEVEL, UserAction, UserChange};

/// The maximum number of operations in a batch. The limit bounds the time to apply one entry, during which later entries wait.
pub const BATCH_OPERATIONS_MAX: usize = 128;

/// The maximum size in bytes of a batch operation before its key: the kind, both lengths and a number.
pub const OPERATION_HEAD_BYTES_MAX: usize = 4 + 4 + 4 + 8;

/// The kind numbers of the commands that change one key.
pub(crate) const PUT: u8 = 1;
pub(crate) const UPDATE: u8 = 2;
pub(crate) const REMOVE: u8 = 3;
pub(crate) const COMPARE_AND_SET: u8 = 4;
pub(crate) const INCREMENT: u8 = 5;

/// One command of the state machine, borrowed from an entry's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Command<'a> {
    /// Creates a key. Fails if the key exists.
    Put {
        /// Key.
        key: &'a [u8],
        /// Value.
        value: &'a [u8],
    },
    /// Creates or replaces a key.
    Update {
        /// Key.
        key: &'a [u8],
        /// Value.
        value: &'a [u8],
    },
    /// Removes a key. Fails if the key does not exist.
    Remove {
        /// Key.
        key: &'a [u8],
    },
    /// Creates or replaces a key. Fails unless the key has the expected revision.
    CompareAndSet {
        /// Key.
        key: &'a [u8],
        /// The revision that the key must have, or 0 if the key must not exist.
        expected: Index,
        /// Value.
        value: &'a [u8],
    },
    /// Adds to a value that is stored as decimal text. A missing key counts as 0. Fails if the value is not a number or the sum
    /// does not fit in 64 bits.
    Increment {
        /// Key.
        key: &'a [u8],
        /// The amount to add.
        by: i64,
    },
    /// Applies several operations atomically at one revision. If one fails, none is applied. Each operation sees the effects of the earlier ones.
    Batch(Batch<'a>),
    /// Opens a session, whose id is the index of this entry.
    OpenSession,
    /// Closes the session named in the entry's header.
    CloseSession,
    /// Renews the session named in the entry's header.
    KeepAlive,
    /// Queries the outcome of a write. If the write has not been executed yet, the session refuses any later attempt, so the answer stays true.
    QueryOutcome {
        /// The session of the write.
        session: SessionId,
        /// The sequence number of the write.
        sequence: Sequence,
    },
    /// Checks conditions and executes one of two lists of steps, atomically at one revision.
    Transaction(Transaction<'a>),
    /// Opens a lease, which can own keys and expires unless it is renewed. The lease's id is the index of this entry.
    OpenLease {
        /// The time to live, in milliseconds of log time.
        ttl_ms: u64,
    },
    /// Removes a limited number of expired keys and leases. Only leaders write this command. If the entry's `sequence` field is not 0, the
    /// field holds the Unix time that corresponds to the entry's log time.
    RemoveEnded,
    /// Renews the given leases.
    KeepLeases(Leases<'a>),
    /// Closes a lease and removes the keys that it owns.
    CloseLease {
        /// The id of the lease.
        lease: SessionId,
    },
    /// Requests an id for a single-write session: a session that serves one write and is opened without a log entry. If the leader
    /// cannot offer such an id, it writes [`Command::OpenSession`] instead.
    OfferSession,
    /// Changes a user or a user's permissions.
    ChangeUsers(UserChange<'a>),
    /// Executes Redis string operations atomically at one revision. Only servers write this command.
    Program(Program<'a>),
    /// A program with [Unix times](crate::program::UNIX_TIME), as forwarded to the leader. This command never appears in the log:
    /// the leader converts it with [`Program::as_of`] first.
    DatedProgram(Program<'a>),
    /// Turns history on or off, or compacts it.
    History(HistoryAction),
    /// Opens a *named lease*. Its id is the index of this entry, like that of any lease, and `name` is a second way to refer to it. Such a
    /// lease belongs to no user, may last for years, and may own any number of keys. Fails if an open lease has that name.
    OpenNamedLease {
        /// The name, which must not be 0.
        name: u64,
        /// The time to live, in milliseconds of log time.
        ttl_ms: u64,
    },
    /// Changes the roles, or whether clients must log in.
    ChangeAuth(AuthChange<'a>),
    /// Raises the cluster's [downtime](crate::downtime), which brings the deadlines of all keys nearer. Only leaders write this command.
    CountDowntime {
        /// The sum of all counted outages, in milliseconds. A lower number than before changes nothing.
        total_ms: u64,
    },
}

/// A change to one key, either alone or as part of a batch. Each variant corresponds to the [`Command`] of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation<'a> {
    /// See [`Command::Put`].
    Put {
        /// Key.
        key: &'a [u8],
        /// Value.
        value: &'a [u8],
    },
    /// See [`Command::Update`].
    Update {
        /// Key.
        key: &'a [u8],
        /// Value.
        value: &'a [u8],
    },
    /// See [`Command::Remove`].
    Remove {
        /// Key.
        key: &'a [u8],
    },
    /// See [`Command::CompareAndSet`].
    CompareAndSet {
        /// Key.
        key: &'a [u8],
        /// The revision that the key must have, or 0 if the key must not exist.
        expected: Index,
        /// Value.
        value: &'a [u8],
    },
    /// See [`Command::Increment`].
    Increment {
        /// Key.
        key: &'a [u8],
        /// The amount to add.
        by: i64,
    },
}

/// A batch of 1 to [`BATCH_OPERATIONS_MAX`] operations, encoded and validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch<'a> {
    pub(crate) encoded: &'a [u8],
    pub(crate) count: u32,
}

/// Collects operations into a [`Batch`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BatchBuilder {
    encoded: Vec<u8>,
    count: u32,
}

/// An iterator over the operations of a command.
#[derive(Clone, Copy, Debug)]
pub struct Operations<'a> {
    pub(crate) first: Option<Operation<'a>>,
    pub(crate) rest: &'a [u8],
}

/// The feature level that leases need.
pub const KEEP_LEASES_LEVEL: u32 = 3;
/// The feature level that single-write sessions ([`Command::OfferSession`]) need.
pub const SINGLE_WRITE_LEVEL: u32 = 3;
/// The maximum number of leases that one command can renew.
pub const LEASES_KEPT_MAX: usize = 1024;
/// The sequence number with which a [`Command::KeepLeases`] renews nothing, and asks the leader how long the leases are
/// sure to exist. The reply has the form of a transaction's, with the milliseconds of each lease as a result.
pub const LEASE_QUERY: Sequence = Sequence(2);

/// An encoded list of lease ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leases<'a> {
    pub(crate) encoded: &'a [u8],
}

impl Leases<'_> {
    /// Creates a list with one lease, from its id as 8 little-endian bytes.
    pub fn one(id: &[u8; 8]) -> Leases<'_> {
        Leases { encoded: id }
    }
}

/// Returns the feature level that all members need for an encoded command. See [`Command::level`].
pub fn level_of(encoded: &[u8]) -> u32 {
    match encoded.first() {
        Some(kind) if *kind <= crate::codec::LAST_OF_LEVEL_0 => 0,
        Some(_) if encoded.get(1) == Some(&crate::codec::COUNTS_OUTAGES) => TTL_RULES_LEVEL,
        // The level of this rare command depends on its action, and on its kind of password hash.
        Some(&crate::codec::CHANGE_USERS) => Command::decode(encoded).map_or(USERS_LEVEL, |command| command.level()),
        Some(&crate::codec::LARGE_TRANSACTION) => LARGE_LEVEL,
        Some(&crate::codec::COUNT_DOWNTIME) => DOWNTIME_LEVEL,
        Some(kind) if *kind > crate::codec::LAST_OF_LEVEL_6 => ROLES_LEVEL,
        Some(kind) if *kind > crate::codec::LAST_OF_LEVEL_4 => HISTORY_LEVEL,
        Some(kind) if *kind > crate::codec::LAST_OF_LEVEL_3 => 4,
        Some(_) => 3,
        None => 0,
    }
}

impl<'a> Command<'a> {
    /// Returns the feature level that all members need before this command may be appended to the log.
    pub fn level(&self) -> u32 {
        match self {
            Self::Transaction(transaction) if transaction.counts_outages() => TTL_RULES_LEVEL,
            Self::Transaction(transaction) if transaction.is_large() => LARGE_LEVEL,
            Self::Transaction(transaction) if transaction.is_extended() => HISTORY_LEVEL,
            Self::History(_) | Self::OpenNamedLease { .. } => HISTORY_LEVEL,
            Self::Transaction(_) | Self::OpenLease { .. } | Self::RemoveEnded => 3,
            Self::KeepLeases(_) | Self::CloseLease { .. } => KEEP_LEASES_LEVEL,
            Self::OfferSession => SINGLE_WRITE_LEVEL,
            Self::ChangeUsers(UserChange { action: UserAction::AddTokenWithTtl(..), .. }) => TOKEN_TTL_LEVEL,
            Self::ChangeUsers(change) if !change.sets_bcrypt_password() => USERS_LEVEL,
            Self::ChangeUsers(_) | Self::ChangeAuth(_) => ROLES_LEVEL,
            Self::Program(_) | Self::DatedProgram(_) => PROGRAM_LEVEL,
            Self::CountDowntime { .. } => DOWNTIME_LEVEL,
            _ => 0,
        }
    }

    /// Returns the command's operations in order: one for a single-key command, several for a batch, and none for any other command.
    pub fn operations(&self) -> Operations<'a> {
        match *self {
            Self::Batch(batch) => batch.operations(),
            _ => Operations { first: self.operation(), rest: &[] },
        }
    }

    /// Returns the operation of a single-key command, or `None` for any other command.
    pub fn operation(&self) -> Option<Operation<'a>> {
        Some(match *self {
            Self::Put { key, value } => Operation::Put { key, value },
            Self::Update { key, value } => Operation::Update { key, value },
            Self::Remove { key } => Operation::Remove { key },
            Self::CompareAndSet { key, expected, value } => Operation::CompareAndSet { key, expected, value },
            Self::Increment { key, by } => Operation::Increment { key, by },
            _ => return None,
        })
    }
}

impl<'a> From<Operation<'a>> for Command<'a> {
    fn from(operation: Operation<'a>) -> Self {
        match operation {
            Operation::Put { key, value } => Self::Put { key, value },
            Operation::Update { key, value } => Self::Update { key, value },
            Operation::Remove { key } => Self::Remove { key },
            Operation::CompareAndSet { key, expected, value } => Self::CompareAndSet { key, expected, value },
            Operation::Increment { key, by } => Self::Increment { key, by },
        }
    }
}

impl<'a> Operation<'a> {
    /// Builds an operation from its wire fields.
    pub(crate) fn of_parts(kind: u8, key: &'a [u8], number: u64, value: &'a [u8]) -> Result<Self, DecodeError> {
        let expected = Index(number);
        match kind {
            PUT | UPDATE | REMOVE if number != 0 => Err(DecodeError::Reserved("expected revision or increment")),
            PUT => Ok(Self::Put { key, value }),
            UPDATE => Ok(Self::Update { key, value }),
            COMPARE_AND_SET => Ok(Self::CompareAndSet { key, expected, value }),
            REMOVE if value.is_empty() => Ok(Self::Remove { key }),
            INCREMENT if value.is_empty() => Ok(Self::Increment { key, by: number.cast_signed() }),
            REMOVE => Err(DecodeError::Value { field: "value length of a removal", value: value.len() as u64 }),
            INCREMENT => Err(DecodeError::Value { field: "value length of an increment", value: value.len() as u64 }),
            other => Err(DecodeError::Value { field: "operation kind", value: other.into() }),
        }
    }

    /// Returns the operation's kind number on the wire.
    pub(crate) fn kind(&self) -> u8 {
        match self {
            Self::Put { .. } => PUT,
            Self::Update { .. } => UPDATE,
            Self::Remove { .. } => REMOVE,
            Self::CompareAndSet { .. } => COMPARE_AND_SET,
            Self::Increment { .. } => INCREMENT,
        }
    }

    /// Returns the expected revision or the increment, or 0 if the operation has neither.
    pub(crate) fn number(&self) -> u64 {
        match self {
            Self::CompareAndSet { expected, .. } => expected.0,
            Self::Increment { by, .. } => by.cast_unsigned(),
            Self::Put { .. } | Self::Update { .. } | Self::Remove { .. } => 0,
        }
    }

    /// Returns the key that the operation changes.
    pub fn key(&self) -> &'a [u8] {
        match *self {
            Self::Put { key, .. }
            | Self::Update { key, .. }
            | Self::Remove { key }
            | Self::CompareAndSet { key, .. }
            | Self::Increment { key, .. } => key,
        }
    }

    /// Returns the value to write. The slice is empty for a removal or an increment.
    pub fn value(&self) -> &'a [u8] {
        match *self {
            Self::Put { value, .. } | Self::Update { value, .. } | Self::CompareAndSet { value, .. } => value,
            Self::Remove { .. } | Self::Increment { .. } => &[],
        }
    }
}

impl<'a> Batch<'a> {
    /// Returns the operations in order.
    pub fn operations(&self) -> Operations<'a> {
        Operations { first: None, rest: self.encoded }
    }

    /// Returns the number of operations.
    pub fn count(&self) -> u32 {
        self.count
    }
}

impl BatchBuilder {
    /// Appends an operation. Returns `false` and changes nothing if the batch already has [`BATCH_OPERATIONS_MAX`] operations.
    pub fn push(&mut self, operation: Operation<'_>) -> bool {
        let has_capacity = (self.count as usize) < BATCH_OPERATIONS_MAX;
        if has_capacity {
            operation.encode(&mut self.encoded);
            self.count += 1;
        }
        has_capacity
    }

    /// Returns the batch, or `None` if it is empty.
    pub fn batch(&self) -> Option<Batch<'_>> {
        (self.count > 0).then_some(Batch { encoded: &self.encoded, count: self.count })
    }
}
