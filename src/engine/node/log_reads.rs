//! Reads old entries from disk after Raft has evicted them from memory, to send them to lagging followers or to apply them (C-9).

use crate::raft::{LogRead, LogReadResult, ReadLog};
use crate::wal::{LogReader, ReadResult, WalError};

/// Reads the entries that Raft has requested. If the preceding entry is not the expected one, Raft decides whether that is an error,
/// because the term may have changed since the request.
pub fn read(reader: &LogReader, wanted: ReadLog) -> Result<LogRead, WalError> {
    let ReadLog { purpose, term, from, bytes_max, previous, previous_chain } = wanted;
    let result = match reader.read(from, bytes_max, previous, previous_chain)? {
        ReadResult::Entries(entries) => LogReadResult::Entries(entries),
        ReadResult::Compacted => LogReadResult::Compacted,
        ReadResult::Mismatch => LogReadResult::Mismatch,
    };
    Ok(LogRead { purpose, term, from, result })
}
