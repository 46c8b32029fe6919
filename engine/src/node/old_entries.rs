//! Reads of old log entries, for followers that lag behind what Raft has in memory, and for replicas that apply them (C-9).

use crate::raft::{LogRead, LogReadResult, ReadLog};
use crate::wal::{LogReader, ReadResult, WalError};

/// What Raft has asked for, or why there is nothing. What a mismatch means is Raft's to say: its term may have changed
/// meanwhile.
pub fn read(reader: &LogReader, wanted: ReadLog) -> Result<LogRead, WalError> {
    let ReadLog { purpose, term, from, bytes_max, previous, previous_chain } = wanted;
    let result = match reader.read(from, bytes_max, previous, previous_chain)? {
        ReadResult::Entries(entries) => LogReadResult::Entries(entries),
        ReadResult::Compacted => LogReadResult::Compacted,
        ReadResult::Mismatch => LogReadResult::Mismatch,
    };
    Ok(LogRead { purpose, term, from, result })
}
