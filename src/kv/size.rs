//! The size of a write. The length of its command says little about that: a step of a few bytes can copy, return or
//! remove the longest value. Each measure has one function here, and its users only compare it with their own limit.
//!
//! | measure | question | limit |
//! |---|---|---|
//! | [`allocated`] | How much memory does applying it take? | the memory plan (C-95) |
//! | [`passing`] | How much do the copies of a large one take meanwhile? | the smallest member's memory (C-262) |
//! | [`added`] | How much larger are the keys afterwards? | the capacity of a full node (C-41e) |
//! | [`returned`] | How large are the values in its results? | the memory for replies (C-180) |
//! | [`Growth`] | How long can it make a value that a later write returns? | a peer's share of results (C-27) |
//! | [`touched`] | How much does it copy, return and visit? | an io thread's window (C-26) |
//!
//! The functions take `stored`, which looks up the length of a key's value, so they serve the writer and the readers.

use std::collections::BTreeMap;

use protocol::accesses::{Access, AccessKind};
use protocol::command::Command;
use protocol::program::{Op, Property};
use protocol::transaction::{Action, RESULTS_BYTES_MAX, Step, Transaction};

use crate::limits::{FRACTION_BYTES_MAX, PROGRAM_COPIED_BYTES_MAX};
use crate::{REMOVAL_BYTES, SESSION_BYTES, expiry_bytes, write_bytes_max};

/// The most that a command allocates, apart from the removal of ranges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// The bytes for the keys as they are now.
    pub bytes: u64,
    /// The bytes if earlier entries have made every value that it copies as long as a value can be.
    pub bytes_max: u64,
    pub removes_ranges: bool,
    /// The number of ranges that the command compares, reads or removes.
    pub ranges: u64,
}

/// The most that some writes can enlarge a value, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Growth {
    /// The largest value that they write or copy.
    largest: usize,
    /// The sum of what they append.
    appended: usize,
}

/// The work that a command causes beyond its own bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Touched {
    /// The bytes of the values that it copies or returns, and the weights of its ranges.
    pub bytes: usize,
    /// The largest stored value that it renames or appends to.
    pub copied: usize,
}

impl Growth {
    /// The growth of writes that nobody has looked at.
    pub const UNKNOWN: Growth = Growth { largest: base::limits::LARGE_VALUE_BYTES_MAX, appended: 0 };

    pub fn of_command(command: &Command<'_>, stored: impl Fn(&[u8]) -> usize) -> Growth {
        let mut growth = Growth::default();
        for access in command.accesses() {
            if access.kind == AccessKind::Copy {
                growth.largest = growth.largest.max(stored(access.key));
                growth.appended += access.value.len();
            } else {
                growth.largest = growth.largest.max(access.value.len());
            }
        }
        growth
    }

    /// An estimate that needs no decoding, for commands of which the longest has this many bytes.
    #[inline]
    pub fn of_longest_command(bytes: usize) -> Growth {
        Growth { largest: bytes, appended: 0 }
    }

    /// The most that a value of `stored` bytes has after the writes.
    #[inline]
    pub fn of_value(self, stored: usize) -> usize {
        stored.max(self.largest) + self.appended
    }

    /// The most that the results of `command` take, if it follows the writes and no value exceeds `longest`.
    pub fn of_results(self, command: &Command<'_>, longest: usize, stored: impl Fn(&[u8]) -> usize) -> usize {
        let growth = self.and(Growth::of_command(command, &stored));
        let values = returned(command, |key| growth.of_value(stored(key)).min(longest));
        // Any step may return a number, or leave one for a later step.
        let numbers = command.accesses().count() * 2 * FRACTION_BYTES_MAX;
        (values + numbers).min(values.max(RESULTS_BYTES_MAX))
    }

    #[inline]
    pub fn and(self, other: Growth) -> Growth {
        Growth { largest: self.largest.max(other.largest), appended: self.appended + other.appended }
    }
}

/// Returns the most that `command` allocates if no value exceeds `longest`, whichever of its steps run.
#[inline]
pub fn allocated(command: &Command<'_>, longest: usize, stored: impl Fn(&[u8]) -> usize) -> Cost {
    let mut cost = Cost { bytes: SESSION_BYTES, ..Cost::default() };
    let mut writes = 0;
    let mut copies = 0;
    for access in command.accesses() {
        cost.ranges += u64::from(access.to.is_some());
        if !access.kind.writes() {
            continue;
        }
        cost.removes_ranges |= access.to.is_some();
        cost.bytes += match access.kind {
            AccessKind::Remove => REMOVAL_BYTES,
            _ => write_bytes(access.key.len(), access.value.len()),
        };
        writes += 1;
        copies += usize::from(matches!(access.kind, AccessKind::Copy | AccessKind::SetTtl));
    }
    let copied_max = match command {
        // A program may always copy one value, however long that is.
        Command::Program(_) => PROGRAM_COPIED_BYTES_MAX.max(longest).min(copies * longest),
        _ => copies * longest,
    };
    let copied = if copies == 0 { 0 } else { copied_bytes(command, writes > 1, stored).min(copied_max) };
    Cost { bytes: cost.bytes + with_waste(copied), bytes_max: cost.bytes + with_waste(copied_max), ..cost }
}

/// The memory that a large transaction of `command_bytes` takes at a member until it is applied, beside what
/// [`allocated`] counts (C-262): its frame, its entry, the pages of the log, and the record or the dry run of its
/// changes.
pub fn passing(command_bytes: usize) -> u64 {
    4 * command_bytes as u64
}

/// Like [`allocated`], for one step of a transaction.
#[inline]
pub(crate) fn allocated_by_step(step: &Step<'_>, stored: impl FnOnce(&[u8]) -> usize) -> u64 {
    match step.action {
        Action::Change(operation) => write_bytes(operation.key().len(), operation.value().len()),
        Action::Keep { key } => write_bytes(key.len(), stored(key)),
        _ => 0,
    }
}

/// The bytes of keys and values that `access` adds to the state, excluding overhead, or `None` if the amount is not
/// known in advance. `stored` is the length of the key's value, if the key exists.
pub fn added(access: &Access<'_>, stored: Option<usize>) -> Option<i64> {
    let signed = |bytes: usize| i64::try_from(bytes).expect("a key and a value fit memory");
    let key = signed(access.key.len());
    let value = signed(access.value.len());
    Some(match (access.kind, stored.map(signed)) {
        // Only an append has a value.
        (AccessKind::Copy, Some(_)) if value > 0 => value,
        (AccessKind::Copy, _) => return None,
        _ if access.to.is_some() => 0,
        (AccessKind::Remove, Some(before)) => -(key + before),
        (AccessKind::Replace | AccessKind::CompareAndSet, Some(before)) => value - before,
        (kind, None) if kind.may_create() => key + value.max(1),
        // Creating an existing key is refused, and a sum has only a few digits.
        _ => 0,
    })
}

/// The most bytes of keys and values in the results of `command`, whichever of its steps run.
pub fn returned(command: &Command<'_>, mut stored: impl FnMut(&[u8]) -> usize) -> usize {
    match command {
        Command::Transaction(transaction) => returned_by_steps(*transaction, &mut stored).min(RESULTS_BYTES_MAX),
        Command::Program(program) | Command::DatedProgram(program) => {
            let reads = program.instructions().filter(|one| one.op == Op::Get(Property::Value));
            let lengths = reads.map(|read| stored(read.key));
            let (sum, longest) = lengths.fold((0, 0), |(sum, longest), bytes| (sum + bytes, bytes.max(longest)));
            // A program may always return one value, however long that is.
            sum.min(RESULTS_BYTES_MAX).max(longest)
        }
        _ => 0,
    }
}

/// Whether the results of the command can be much longer than the command.
pub fn reads_values(command: &Command<'_>) -> bool {
    match command {
        Command::Program(program) | Command::DatedProgram(program) => {
            program.instructions().any(|instruction| instruction.op == Op::Get(Property::Value))
        }
        Command::Transaction(_) => true,
        _ => false,
    }
}

/// Adds up what `command` copies, returns and visits, until that reaches `enough`. Each value counts as at least
/// `largest` bytes, which the writes in flight may give it. `of_range` weighs an access to a range with that end.
#[inline]
pub fn touched(
    command: &Command<'_>,
    mut largest: usize,
    enough: usize,
    stored: impl Fn(&[u8]) -> usize,
    of_range: impl Fn(&Access<'_>, &[u8]) -> usize,
) -> Touched {
    let mut touched = Touched::default();
    // A program often uses one key several times in a row, which needs only one search.
    let mut last_found: Option<(&[u8], usize)> = None;
    let mut returns_values = None;
    for access in command.accesses() {
        let uses_value = match access.kind {
            AccessKind::Copy | AccessKind::SetTtl => true,
            AccessKind::Read => *returns_values.get_or_insert_with(|| reads_values(command)),
            _ => false,
        };
        if let Some(to) = access.to {
            touched.bytes += of_range(&access, to).max(largest);
        } else if uses_value {
            let bytes = match last_found {
                Some((key, bytes)) if key == access.key => bytes,
                _ => stored(access.key),
            };
            last_found = Some((access.key, bytes));
            touched.bytes += bytes.max(largest);
            if access.kind == AccessKind::Copy {
                touched.copied = touched.copied.max(bytes);
            }
        }
        // The command's later steps see what its earlier ones have written.
        largest = largest.max(touched.copied + access.value.len());
        if touched.bytes >= enough {
            break;
        }
    }
    touched
}

/// The bytes of the values that `command` copies. With `has_several` writes, one may copy what another has written.
fn copied_bytes(command: &Command<'_>, has_several: bool, stored: impl Fn(&[u8]) -> usize) -> usize {
    let mut longest: BTreeMap<&[u8], usize> = BTreeMap::new();
    let mut copied = 0;
    // The length of the value that the last access has renamed. The next access is to its new key.
    let mut renamed = 0;
    for access in command.accesses().filter(|access| access.kind.writes()) {
        let before = longest.get(access.key).copied().unwrap_or_else(|| stored(access.key));
        let after = match access.kind {
            AccessKind::Copy | AccessKind::SetTtl => {
                copied += before;
                before + access.value.len()
            }
            _ => before.max(access.value.len()).max(renamed),
        };
        renamed = if access.kind == AccessKind::Copy && access.value.is_empty() { before } else { 0 };
        if has_several {
            longest.insert(access.key, after);
        }
    }
    copied
}

/// The bytes of the keys and values that both branches of a transaction read.
fn returned_by_steps(transaction: Transaction<'_>, stored: &mut dyn FnMut(&[u8]) -> usize) -> usize {
    let of_step = |step: Step<'_>| match step.action {
        Action::Get { key } => stored(key),
        Action::ReadRange(range) if range.count_only => 0,
        Action::ReadRange(range) if range.keys_only && range.limit > 0 => {
            range.limit as usize * base::limits::KEY_BYTES_MAX
        }
        Action::ReadRange(_) => RESULTS_BYTES_MAX,
        Action::Nested(nested) => returned_by_steps(nested, &mut *stored),
        _ => 0,
    };
    transaction.steps().map(of_step).sum()
}

/// Returns the bytes that a write allocates: a node, a version that may hold a number, a record of the change, and an
/// expiry with its reserve.
#[inline]
fn write_bytes(key_bytes: usize, value_bytes: usize) -> u64 {
    write_bytes_max(key_bytes, value_bytes.max(FRACTION_BYTES_MAX)) + expiry_bytes(key_bytes) + REMOVAL_BYTES
}

/// Adds the most that a block wastes in its size class and its span.
#[inline]
fn with_waste(bytes: usize) -> u64 {
    (bytes + bytes / 5) as u64
}

#[cfg(test)]
mod tests {
    use protocol::program::{Instruction, ProgramBuilder, When};

    use super::*;

    /// Such a program is GETEX. The limits of programs apply only from their second value on.
    #[test]
    fn a_program_counts_the_whole_of_one_large_value_c262() {
        const LARGE: usize = base::limits::LARGE_VALUE_BYTES_MAX;
        let mut builder = ProgramBuilder::default();
        for op in [Op::Get(Property::Value), Op::Expire(5)] {
            builder.push(Instruction { key: b"k", op, when: When::Always, reports: true });
        }
        let command = Command::Program(builder.program().expect("a program"));
        assert_eq!(returned(&command, |_| LARGE), LARGE);
        assert!(allocated(&command, LARGE, |_| LARGE).bytes > LARGE as u64);
        assert!(allocated(&command, LARGE, |_| 1).bytes_max > LARGE as u64);
        for longest in [base::limits::STORED_VALUE_BYTES_MAX, LARGE] {
            assert_eq!(Growth::UNKNOWN.of_results(&command, longest, |_| 1), longest);
        }
    }
}
