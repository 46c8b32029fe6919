//! Encoding of commands, which form the body of an entry and the last part of a WRITE frame.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 1 | kind: see the constants |
//! | 1 | 1 | flags (0) |
//! | 2 | 2 | reserved (0) |
//! | 4 | 4 | key length; batch and transaction: number of operations; session commands: 0 |
//! | 8 | 4 | value length (0 where there is no value) |
//! | 12 | 8 | compare-and-set: expected revision; increment: the amount, in two's complement; otherwise omitted |
//! | - | - | key, then value; batch: its operations, each as such a command; query: session, sequence; lease: milliseconds; transaction:
//! see `transaction.rs` |

use byteorder::ByteOrder;
use bytes::BufMut;

use crate::command::{
    BATCH_OPERATIONS_MAX, Batch, COMPARE_AND_SET, Command, INCREMENT, LEASES_KEPT_MAX, Leases, Operation, Operations,
    PUT,
};
use crate::error::DecodeError;
use crate::history::HistoryAction;
use crate::ids::{Sequence, SessionId};
use crate::program::{Op, Program, Property};
use crate::roles::AuthChange;
use crate::transaction::Transaction;
use crate::users::UserChange;
use crate::wire::{Fields, next_checked, put_count};

/// The size of the header that starts every command.
const COMMAND_HEADER_BYTES: usize = 12;
/// The size of an expected revision or an increment.
const NUMBER_BYTES: usize = 8;
/// The size of an outcome query after the command header.
const QUERY_BYTES: usize = 16;

/// The size of a lease's TTL or id.
const LEASE_BYTES: usize = 8;

const BATCH: u8 = 6;
const OPEN_SESSION: u8 = 7;
const CLOSE_SESSION: u8 = 8;
const KEEP_ALIVE: u8 = 9;
pub(crate) const QUERY_OUTCOME: u8 = 10;
const TRANSACTION: u8 = 11;
const OPEN_LEASE: u8 = 12;
const REMOVE_ENDED: u8 = 13;
const KEEP_LEASES: u8 = 14;
const CLOSE_LEASE: u8 = 15;
pub(crate) const OFFER_SESSION: u8 = 16;
pub(crate) const CHANGE_USERS: u8 = 17;
const PROGRAM: u8 = 20;
pub(crate) const DATED_PROGRAM: u8 = 21;
/// A transaction that earlier versions cannot read: see [`Transaction::is_extended`].
const EXTENDED_TRANSACTION: u8 = 22;
const HISTORY: u8 = 23;
pub(crate) const OPEN_NAMED_LEASE: u8 = 24;
const CHANGE_AUTH: u8 = 25;
/// See [`Transaction::is_large`]. Such a transaction may also be an extended one.
pub(crate) const LARGE_TRANSACTION: u8 = 26;
pub(crate) const COUNT_DOWNTIME: u8 = 27;
/// The flag of a transaction with a TTL that counts outages. It is in the byte after the kind.
pub(crate) const COUNTS_OUTAGES: u8 = 1;

impl<'a> Command<'a> {
    /// Returns the number of bytes that [`Command::encode`] appends.
    pub fn encoded_len(&self) -> usize {
        match self {
            Self::Batch(batch) => COMMAND_HEADER_BYTES + batch.encoded.len(),
            Self::Program(program) | Self::DatedProgram(program) => COMMAND_HEADER_BYTES + program.encoded.len(),
            Self::OpenSession | Self::OfferSession | Self::CloseSession | Self::KeepAlive | Self::RemoveEnded => {
                COMMAND_HEADER_BYTES
            }
            Self::Transaction(transaction) => COMMAND_HEADER_BYTES + transaction.encoded_len(),
            Self::OpenLease { .. } | Self::CloseLease { .. } => COMMAND_HEADER_BYTES + LEASE_BYTES,
            Self::CountDowntime { .. } => COMMAND_HEADER_BYTES + NUMBER_BYTES,
            Self::OpenNamedLease { .. } => COMMAND_HEADER_BYTES + 2 * LEASE_BYTES,
            Self::History(_) => COMMAND_HEADER_BYTES + super::history::ACTION_BYTES,
            Self::KeepLeases(leases) => COMMAND_HEADER_BYTES + leases.encoded.len(),
            Self::QueryOutcome { .. } => COMMAND_HEADER_BYTES + QUERY_BYTES,
            Self::ChangeUsers(change) => COMMAND_HEADER_BYTES + change.encoded_len(),
            Self::ChangeAuth(change) => COMMAND_HEADER_BYTES + change.encoded_len(),
            _ => self.operation().map_or(0, |operation| operation.encoded_len()),
        }
    }

    /// Appends the command.
    pub fn encode(&self, out: &mut impl BufMut) {
        match self {
            Self::Batch(batch) => {
                put_head(out, BATCH, batch.count as usize, 0);
                out.put_slice(batch.encoded);
            }
            Self::Program(program) => {
                put_head(out, PROGRAM, program.count as usize, 0);
                out.put_slice(program.encoded);
            }
            Self::DatedProgram(program) => {
                put_head(out, DATED_PROGRAM, program.count as usize, 0);
                out.put_slice(program.encoded);
            }
            Self::OpenSession => put_head(out, OPEN_SESSION, 0, 0),
            Self::OfferSession => put_head(out, OFFER_SESSION, 0, 0),
            Self::CloseSession => put_head(out, CLOSE_SESSION, 0, 0),
            Self::KeepAlive => put_head(out, KEEP_ALIVE, 0, 0),
            Self::RemoveEnded => put_head(out, REMOVE_ENDED, 0, 0),
            Self::ChangeUsers(change) => {
                put_head(out, CHANGE_USERS, 0, 0);
                change.encode(out);
            }
            Self::ChangeAuth(change) => {
                put_head(out, CHANGE_AUTH, 0, 0);
                change.encode(out);
            }
            Self::OpenLease { ttl_ms } => {
                put_head(out, OPEN_LEASE, 0, 0);
                out.put_u64_le(*ttl_ms);
            }
            Self::CountDowntime { total_ms } => {
                put_head(out, COUNT_DOWNTIME, 0, 0);
                out.put_u64_le(*total_ms);
            }
            Self::CloseLease { lease } => {
                put_head(out, CLOSE_LEASE, 0, 0);
                out.put_u64_le(lease.0);
            }
            Self::KeepLeases(leases) => {
                put_head(out, KEEP_LEASES, leases.encoded.len() / LEASE_BYTES, 0);
                out.put_slice(leases.encoded);
            }
            Self::Transaction(transaction) => {
                out.put_slice(&[kind_of(transaction), flags_of(transaction), 0, 0]);
                put_count(out, transaction.count());
                put_count(out, 0);
                transaction.encode(out);
            }
            Self::History(action) => {
                put_head(out, HISTORY, 0, 0);
                action.encode(out);
            }
            Self::OpenNamedLease { name, ttl_ms } => {
                put_head(out, OPEN_NAMED_LEASE, 0, 0);
                out.put_u64_le(*name);
                out.put_u64_le(*ttl_ms);
            }
            Self::QueryOutcome { session, sequence } => {
                put_head(out, QUERY_OUTCOME, 0, 0);
                out.put_u64_le(session.0);
                out.put_u64_le(sequence.0);
            }
            _ => {
                if let Some(operation) = self.operation() {
                    operation.encode(out);
                }
            }
        }
    }

    /// Whether this encoded command is [`Command::KeepLeases`].
    pub fn keeps_leases(encoded: &[u8]) -> bool {
        encoded.first() == Some(&KEEP_LEASES)
    }

    /// Whether this encoded command is a program whose results include stored values.
    pub fn returns_values(encoded: &[u8]) -> bool {
        let Ok(Command::Program(program) | Command::DatedProgram(program)) = Command::decode(encoded) else {
            return false;
        };
        program.instructions().any(|one| one.op == Op::Get(Property::Value))
    }

    /// Whether this encoded command is [`Command::DatedProgram`].
    pub fn is_dated(encoded: &[u8]) -> bool {
        encoded.first() == Some(&DATED_PROGRAM)
    }

    /// Whether this encoded command is a [large](Transaction::is_large) transaction. Its first byte is enough.
    #[inline]
    pub fn is_large(encoded: &[u8]) -> bool {
        encoded.first() == Some(&LARGE_TRANSACTION)
    }

    /// Whether this encoded command is [`Command::OpenLease`].
    pub fn opens_lease(encoded: &[u8]) -> bool {
        encoded.first() == Some(&OPEN_LEASE)
    }

    /// Whether this encoded command is [`Command::OfferSession`].
    pub fn asks_for_offer(encoded: &[u8]) -> bool {
        encoded.first() == Some(&OFFER_SESSION)
    }

    /// Whether this encoded command is [`Command::ChangeUsers`] or [`Command::ChangeAuth`].
    pub fn changes_users(encoded: &[u8]) -> bool {
        matches!(encoded.first(), Some(&(CHANGE_USERS | CHANGE_AUTH)))
    }

    /// Appends a [`Command::KeepLeases`] that renews `leases`.
    pub fn encode_keep_leases(leases: &[SessionId], out: &mut impl BufMut) {
        put_head(out, KEEP_LEASES, leases.len(), 0);
        leases.iter().for_each(|lease| out.put_u64_le(lease.0));
    }

    /// Decodes a command. Trailing bytes are an error.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut fields = Fields::new(bytes);
        let kind = fields.u8("command kind")?;
        if !(PUT..=CHANGE_USERS).contains(&kind) && !(PROGRAM..=COUNT_DOWNTIME).contains(&kind) {
            return Err(DecodeError::UnknownCommand(kind));
        }
        if (PUT..=INCREMENT).contains(&kind) {
            let operation = Operation::decode_after(kind, &mut fields)?;
            fields.end()?;
            return Ok(operation.into());
        }
        let is_transaction = matches!(kind, TRANSACTION | EXTENDED_TRANSACTION | LARGE_TRANSACTION);
        let flags = fields.flags(if is_transaction { COUNTS_OUTAGES } else { 0 }, "command flags")?;
        fields.zeroes(2, "command flags")?;
        let count = fields.u32("operation count")?;
        fields.zeroes(4, "command reserved")?;
        if kind == BATCH {
            return Batch::decode(count, fields).map(Self::Batch);
        }
        if kind == PROGRAM {
            return Program::decode(count, fields).map(Self::Program);
        }
        if kind == DATED_PROGRAM {
            return Program::decode(count, fields).map(Self::DatedProgram);
        }
        if is_transaction {
            let transaction = match kind {
                LARGE_TRANSACTION => Transaction { is_large: true, ..Transaction::decode(fields, 0)? },
                _ => Transaction::decode_usual(fields)?,
            };
            if transaction.count() != count as usize {
                return Err(DecodeError::Value { field: "number of steps", value: count.into() });
            }
            // The header alone must tell which feature level the entry needs.
            if (kind, flags) != (kind_of(&transaction), flags_of(&transaction)) {
                return Err(DecodeError::Value { field: "kind of transaction", value: kind.into() });
            }
            return Ok(Self::Transaction(transaction));
        }
        if kind == KEEP_LEASES {
            let encoded = fields.rest();
            if count == 0 || count as usize > LEASES_KEPT_MAX || encoded.len() != count as usize * LEASE_BYTES {
                return Err(DecodeError::Value { field: "number of leases", value: count.into() });
            }
            return Ok(Self::KeepLeases(Leases { encoded }));
        }
        if count != 0 {
            return Err(DecodeError::Reserved("operation count of a session command"));
        }
        let command = match kind {
            OPEN_SESSION => Self::OpenSession,
            OFFER_SESSION => Self::OfferSession,
            CLOSE_SESSION => Self::CloseSession,
            KEEP_ALIVE => Self::KeepAlive,
            REMOVE_ENDED => Self::RemoveEnded,
            CHANGE_USERS => Self::ChangeUsers(UserChange::decode(&mut fields)?),
            CHANGE_AUTH => Self::ChangeAuth(AuthChange::decode(&mut fields)?),
            HISTORY => Self::History(HistoryAction::decode(&mut fields)?),
            OPEN_NAMED_LEASE => match fields.u64("lease name")? {
                0 => return Err(DecodeError::Value { field: "lease name", value: 0 }),
                name => Self::OpenNamedLease { name, ttl_ms: fields.u64("lease TTL")? },
            },
            COUNT_DOWNTIME => Self::CountDowntime { total_ms: fields.u64("downtime")? },
            CLOSE_LEASE => Self::CloseLease { lease: SessionId(fields.u64("lease")?) },
            OPEN_LEASE => Self::OpenLease { ttl_ms: fields.u64("lease TTL")? },
            _ => Self::QueryOutcome {
                session: SessionId(fields.u64("queried session")?),
                sequence: Sequence(fields.u64("queried sequence")?),
            },
        };
        fields.end()?;
        Ok(command)
    }
}

impl<'a> Operation<'a> {
    /// Returns the encoded size of the operation, which is the same on its own and in a batch.
    pub fn encoded_len(&self) -> usize {
        let number = match self {
            Self::CompareAndSet { .. } | Self::Increment { .. } => NUMBER_BYTES,
            Self::Put { .. } | Self::Update { .. } | Self::Remove { .. } => 0,
        };
        COMMAND_HEADER_BYTES + number + self.key().len() + self.value().len()
    }

    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        put_head(out, self.kind(), self.key().len(), self.value().len());
        if self.kind() >= COMPARE_AND_SET {
            out.put_u64_le(self.number());
        }
        out.put_slice(self.key());
        out.put_slice(self.value());
    }

    /// Decodes the fields after the kind byte.
    fn decode_after(kind: u8, fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        fields.zeroes(3, "command flags")?;
        let key_len = fields.u32("key length")? as usize;
        let value_len = fields.u32("value length")? as usize;
        let number = if kind >= COMPARE_AND_SET { fields.u64("expected revision or increment")? } else { 0 };
        let key = fields.take(key_len, "key")?;
        let value = fields.take(value_len, "value")?;
        Self::of_parts(kind, key, number, value)
    }

    /// Reads one operation of a batch.
    fn decode_next(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        match fields.u8("operation kind")? {
            kind @ PUT..=INCREMENT => Self::decode_after(kind, fields),
            other => Err(DecodeError::Value { field: "operation kind", value: other.into() }),
        }
    }
}

impl<'a> Batch<'a> {
    /// Checks the operations, so that [`Batch::operations`] cannot fail.
    fn decode(count: u32, mut fields: Fields<'a>) -> Result<Self, DecodeError> {
        if count == 0 || count as usize > BATCH_OPERATIONS_MAX {
            return Err(DecodeError::Value { field: "operation count", value: count.into() });
        }
        let encoded = fields.rest();
        for _ in 0..count {
            Operation::decode_next(&mut fields)?;
        }
        fields.end()?;
        Ok(Self { encoded, count })
    }
}

impl Iterator for Leases<'_> {
    type Item = SessionId;

    fn next(&mut self) -> Option<SessionId> {
        let (id, rest) = self.encoded.split_at_checked(LEASE_BYTES)?;
        self.encoded = rest;
        Some(SessionId(byteorder::LittleEndian::read_u64(id)))
    }
}

impl<'a> Iterator for Operations<'a> {
    type Item = Operation<'a>;

    fn next(&mut self) -> Option<Operation<'a>> {
        if self.first.is_some() {
            return self.first.take();
        }
        next_checked(&mut self.rest, Operation::decode_next, "a batch is checked when it is made")
    }
}

#[inline]
fn kind_of(transaction: &Transaction<'_>) -> u8 {
    match (transaction.is_large(), transaction.is_extended()) {
        (true, _) => LARGE_TRANSACTION,
        (false, true) => EXTENDED_TRANSACTION,
        (false, false) => TRANSACTION,
    }
}

#[inline]
fn flags_of(transaction: &Transaction<'_>) -> u8 {
    if transaction.counts_outages() { COUNTS_OUTAGES } else { 0 }
}

fn put_head(out: &mut impl BufMut, kind: u8, key_len: usize, value_len: usize) {
    out.put_u8(kind);
    out.put_slice(&[0, 0, 0]);
    put_count(out, key_len);
    put_count(out, value_len);
}
