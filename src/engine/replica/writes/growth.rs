//! Bounds how large the writes in flight can make a stored value (C-26, C-27).

use kv::limits::FRACTION_BYTES_MAX;
use kv::Store;
use protocol::accesses::AccessKind;
use protocol::command::Command;
use protocol::program::{Op, Property};
use protocol::transaction::RESULTS_BYTES_MAX;
use protocol::{Entry, Index};

use crate::limits::FORWARD_OVERHEAD_BYTES;

/// The most that some writes can enlarge a value, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Growth {
    /// The largest value that they write or copy.
    largest: usize,
    /// The sum of what they append.
    appended: usize,
}

/// The growth of the writes that are not applied. A maximum cannot be lowered write by write, so this keeps two
/// generations, and forgets the older one as a whole.
#[derive(Debug, Default)]
pub struct InFlight {
    newer: Growth,
    older: Growth,
    /// The writes of `older` are in the log up to this index.
    older_end: Index,
}

impl Growth {
    /// The growth of writes that nobody has looked at.
    pub const UNKNOWN: Growth = Growth { largest: RESULTS_BYTES_MAX, appended: 0 };

    pub fn of_command(command: &Command<'_>, store: &Store) -> Growth {
        let mut growth = Growth::default();
        for access in command.accesses() {
            if access.kind == AccessKind::Copy {
                growth.largest = growth.largest.max(stored_bytes(store, access.key));
                growth.appended += access.value.len();
            } else {
                growth.largest = growth.largest.max(access.value.len());
            }
        }
        growth
    }

    /// An estimate that needs no decoding.
    #[inline]
    pub fn of_entries(entries: &[Entry]) -> Growth {
        Growth { largest: entries.iter().map(|entry| entry.body.len()).max().unwrap_or(0), appended: 0 }
    }

    /// The most that a value of `stored` bytes has after the writes.
    #[inline]
    pub fn of_value(self, stored: usize) -> usize {
        stored.max(self.largest) + self.appended
    }

    /// The most that the results of `command` take, if it follows the writes.
    pub fn of_results(self, command: &Command<'_>, store: &Store) -> usize {
        let growth = self.and(Growth::of_command(command, store));
        let mut bytes = FORWARD_OVERHEAD_BYTES;
        for access in command.accesses() {
            // Any step may return a number, or leave one for a later step.
            bytes += 2 * FRACTION_BYTES_MAX;
            bytes += match (access.kind, access.to) {
                (AccessKind::Read, None) => growth.of_value(stored_bytes(store, access.key)),
                (AccessKind::Read, Some(_)) => RESULTS_BYTES_MAX,
                _ => 0,
            };
        }
        bytes.min(RESULTS_BYTES_MAX)
    }

    #[inline]
    fn and(self, other: Growth) -> Growth {
        Growth { largest: self.largest.max(other.largest), appended: self.appended + other.appended }
    }
}

impl InFlight {
    #[inline]
    pub fn add(&mut self, growth: Growth) {
        self.newer = self.newer.and(growth);
    }

    /// Forgets applied writes. All that were added must be in the log up to `last`, or refused.
    #[inline]
    pub fn settle(&mut self, applied: Index, last: Index) {
        if applied >= last {
            *self = InFlight::default();
        } else if applied >= self.older_end {
            self.older = std::mem::take(&mut self.newer);
            self.older_end = last;
        }
    }

    #[inline]
    pub fn growth(&self) -> Growth {
        self.older.and(self.newer)
    }
}

/// Whether the results of the command can be much longer than the command.
pub(crate) fn reads_values(command: &Command<'_>) -> bool {
    match command {
        Command::Program(program) | Command::DatedProgram(program) => {
            program.instructions().any(|instruction| instruction.op == Op::Get(Property::Value))
        }
        Command::Transaction(_) => true,
        _ => false,
    }
}

fn stored_bytes(store: &Store, key: &[u8]) -> usize {
    store.get(key).map_or(0, |found| found.value.len())
}
