//! Log commands: the body of an entry of kind `Command`. Deterministic: applying one reads nothing but the state machine
//! and the entry's own header.

use crate::error::DecodeError;
use crate::ids::{Index, Sequence, SessionId};
use crate::program::{Program, PROGRAM_LEVEL};
use crate::transaction::Transaction;
use crate::users::{UserChange, USERS_LEVEL};

/// Most operations of one batch: what one entry may do to the state machine before the next has its turn.
pub const BATCH_OPERATIONS_MAX: usize = 128;

/// Most bytes of a batch's operation before its key: kind, both lengths, and a number.
pub const OPERATION_HEAD_BYTES_MAX: usize = 4 + 4 + 4 + 8;

/// Numbers of the commands that change one key.
pub(crate) const PUT: u8 = 1;
pub(crate) const UPDATE: u8 = 2;
pub(crate) const REMOVE: u8 = 3;
pub(crate) const COMPARE_AND_SET: u8 = 4;
pub(crate) const INCREMENT: u8 = 5;

/// One command of the state machine, borrowed from an entry's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Command<'a> {
    /// Creates a key; refuses an existing one.
    Put {
        /// Key.
        key: &'a [u8],
        /// Value.
        value: &'a [u8],
    },
    /// Creates or replaces.
    Update {
        /// Key.
        key: &'a [u8],
        /// Value.
        value: &'a [u8],
    },
    /// Removes a key; refuses a missing one.
    Remove {
        /// Key.
        key: &'a [u8],
    },
    /// Creates or replaces a key whose revision is the expected one; refuses any other.
    CompareAndSet {
        /// Key.
        key: &'a [u8],
        /// The revision that the key has to have; 0 = it must not exist.
        expected: Index,
        /// Value.
        value: &'a [u8],
    },
    /// Adds to a key whose value is a decimal number as text; a missing one counts as 0. Refuses what is no number, and a
    /// sum outside 64 bits.
    Increment {
        /// Key.
        key: &'a [u8],
        /// What to add.
        by: i64,
    },
    /// Several operations at one revision: all of them, or none if one of them is refused. Later ones see earlier ones.
    Batch(Batch<'a>),
    /// Opens a session, whose id is the index of this entry.
    OpenSession,
    /// Ends the session in the entry's header.
    CloseSession,
    /// Uses the session in the entry's header, and does nothing else.
    KeepAlive,
    /// Asks what became of a request, and makes sure that the answer stays true (C-24).
    QueryOutcome {
        /// Its session.
        session: SessionId,
        /// Its sequence.
        sequence: Sequence,
    },
    /// Steps under conditions, at one revision.
    Transaction(Transaction<'a>),
    /// Opens a session that lasts for so long without being used, and can own keys (C-52). Its id is the index of this entry.
    OpenLease {
        /// Milliseconds of log time.
        ttl_ms: u64,
    },
    /// Removes what has come to its end, as much as one entry may (C-50). Only leaders write it. The entry's sequence, unless it is 0,
    /// is the Unix time that its log time stands for (C-72).
    RemoveEnded,
    /// Uses these leases, and does nothing else.
    KeepLeases(Leases<'a>),
    /// Ends a lease, and removes the keys that it owns.
    CloseLease {
        /// Its id.
        lease: SessionId,
    },
    /// Asks for the id of a single-write session, which costs no entry (C-53). A leader that has none to offer writes
    /// [`Command::OpenSession`] in its place.
    OfferSession,
    /// Changes a user or its permissions (C-59).
    ChangeUsers(UserChange<'a>),
    /// String operations at one revision (C-66). Only servers write it.
    Program(Program<'a>),
    /// A program with [Unix times](crate::program::UNIX_TIME), on its way to the leader. The log only holds what [`Program::as_of`] makes of it
    /// (C-72).
    DatedProgram(Program<'a>),
}

/// What changes one key: a command, or a part of a batch. Each is the [`Command`] of the same name.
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
        /// The revision that the key has to have; 0 = it must not exist.
        expected: Index,
        /// Value.
        value: &'a [u8],
    },
    /// See [`Command::Increment`].
    Increment {
        /// Key.
        key: &'a [u8],
        /// What to add.
        by: i64,
    },
}

/// The operations of a batch: 1 to [`BATCH_OPERATIONS_MAX`], encoded and checked.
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

/// Goes over the operations of a command.
#[derive(Clone, Copy, Debug)]
pub struct Operations<'a> {
    pub(crate) first: Option<Operation<'a>>,
    pub(crate) rest: &'a [u8],
}

/// The feature level that leases need.
pub const KEEP_LEASES_LEVEL: u32 = 3;
/// The feature level that single-write sessions need.
pub const SINGLE_WRITE_LEVEL: u32 = 3;
/// Most leases that one command keeps.
pub const LEASES_KEPT_MAX: usize = 1024;

/// Ids of leases, encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leases<'a> {
    pub(crate) encoded: &'a [u8],
}

impl Leases<'_> {
    /// Of one lease: its id as 8 bytes, little endian.
    pub fn one(id: &[u8; 8]) -> Leases<'_> {
        Leases { encoded: id }
    }
}

/// The feature level that the members need for this encoded command ([`Command::level`]).
pub fn level_of(encoded: &[u8]) -> u32 {
    match encoded.first() {
        Some(kind) if *kind > crate::codec::LAST_OF_LEVEL_3 => 4,
        Some(kind) if *kind > crate::codec::LAST_OF_LEVEL_0 => 3,
        _ => 0,
    }
}

impl<'a> Command<'a> {
    /// The feature level that all members need before it may stand in the log (C-49).
    pub fn level(&self) -> u32 {
        match self {
            Self::Transaction(_) | Self::OpenLease { .. } | Self::RemoveEnded => 3,
            Self::KeepLeases(_) | Self::CloseLease { .. } => KEEP_LEASES_LEVEL,
            Self::OfferSession => SINGLE_WRITE_LEVEL,
            Self::ChangeUsers(_) => USERS_LEVEL,
            Self::Program(_) | Self::DatedProgram(_) => PROGRAM_LEVEL,
            _ => 0,
        }
    }

    /// What it does to keys, in order: nothing if it is about sessions or a transaction, several operations if it is a batch.
    pub fn operations(&self) -> Operations<'a> {
        match *self {
            Self::Batch(batch) => batch.operations(),
            _ => Operations { first: self.operation(), rest: &[] },
        }
    }

    /// The one operation that it consists of; none if it is a batch or about sessions.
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
    /// Its parts as the wire has them.
    pub(crate) fn of_parts(kind: u8, key: &'a [u8], number: u64, value: &'a [u8]) -> Result<Self, DecodeError> {
        let expected = Index(number);
        match kind {
            PUT | UPDATE | REMOVE if number != 0 => Err(DecodeError::Reserved("expected revision or summand")),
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

    /// Its kind on the wire.
    pub(crate) fn kind(&self) -> u8 {
        match self {
            Self::Put { .. } => PUT,
            Self::Update { .. } => UPDATE,
            Self::Remove { .. } => REMOVE,
            Self::CompareAndSet { .. } => COMPARE_AND_SET,
            Self::Increment { .. } => INCREMENT,
        }
    }

    /// Expected revision or summand; 0 where there is none.
    pub(crate) fn number(&self) -> u64 {
        match self {
            Self::CompareAndSet { expected, .. } => expected.0,
            Self::Increment { by, .. } => by.cast_unsigned(),
            Self::Put { .. } | Self::Update { .. } | Self::Remove { .. } => 0,
        }
    }

    /// The key that it is about.
    pub fn key(&self) -> &'a [u8] {
        match *self {
            Self::Put { key, .. }
            | Self::Update { key, .. }
            | Self::Remove { key }
            | Self::CompareAndSet { key, .. }
            | Self::Increment { key, .. } => key,
        }
    }

    /// The value that it brings; empty if it brings none.
    pub fn value(&self) -> &'a [u8] {
        match *self {
            Self::Put { value, .. } | Self::Update { value, .. } | Self::CompareAndSet { value, .. } => value,
            Self::Remove { .. } | Self::Increment { .. } => &[],
        }
    }
}

impl<'a> Batch<'a> {
    /// Its operations, in order.
    pub fn operations(&self) -> Operations<'a> {
        Operations { first: None, rest: self.encoded }
    }

    /// How many they are.
    pub fn count(&self) -> u32 {
        self.count
    }
}

impl BatchBuilder {
    /// Appends an operation. False, and nothing is done: there are [`BATCH_OPERATIONS_MAX`] already.
    pub fn push(&mut self, operation: Operation<'_>) -> bool {
        let has_room = (self.count as usize) < BATCH_OPERATIONS_MAX;
        if has_room {
            operation.encode(&mut self.encoded);
            self.count += 1;
        }
        has_room
    }

    /// The batch; none if it has no operation.
    pub fn batch(&self) -> Option<Batch<'_>> {
        (self.count > 0).then_some(Batch { encoded: &self.encoded, count: self.count })
    }
}
