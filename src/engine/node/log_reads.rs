//! Reads old entries from disk after Raft has evicted them from memory, to send them to lagging followers or to apply them (C-9).
//! An archiver reads committed entries too (C-190).

use base::time::Time;
use protocol::log_fetch::{LogFetch, LogPage};
use raft::{LogReadRequest, LogReadResponse, LogReadResult};
use storage::wal::{LogReader, ReadResult, WalError};

use crate::limits;
use crate::replica::Published;

/// Reads the entries that Raft has requested. If the preceding entry is not the expected one, Raft decides whether that is an error,
/// because the term may have changed since the request.
pub fn read(reader: &LogReader, wanted: LogReadRequest) -> Result<LogReadResponse, WalError> {
    let LogReadRequest { purpose, term, from, bytes_max, previous, previous_chain } = wanted;
    let result = match reader.read(from, bytes_max, previous, previous_chain)? {
        ReadResult::Entries(entries) => LogReadResult::Entries(entries),
        ReadResult::Compacted => LogReadResult::Compacted,
        ReadResult::Mismatch => LogReadResult::Mismatch,
    };
    Ok(LogReadResponse { purpose, term, from, result })
}

/// Reads the entries that an archiver has asked for. The reader expects only values from this node's own log, so no
/// request can make it find a mismatch.
pub fn page(
    reader: &LogReader,
    published: &Published,
    fetch: &LogFetch<'_>,
    now: Time,
    wall_clock_ms: u64,
) -> Result<LogPage, WalError> {
    published.archive.report(now, fetch);
    let last = published.archive.readable();
    let after = if fetch.after == LogFetch::END { last } else { fetch.after };
    let previous = if after <= last { reader.position(after)? } else { None };
    let mut encoded = Vec::new();
    if let Some(previous) = previous.filter(|_| after < last && fetch.bytes_max > 0) {
        let bytes_max = (fetch.bytes_max as usize).min(limits::SNAPSHOT_CHUNK_BYTES_MAX);
        // After a compaction in between, the page is empty, and the next one tells why.
        if let ReadResult::Entries(entries) = reader.read(after.next(), bytes_max, previous.id, Some(previous.chain))? {
            encoded.reserve_exact(entries.iter().map(protocol::Entry::encoded_len).sum());
            for entry in entries.iter().take_while(|entry| entry.header.id.index <= last) {
                encoded.extend_from_slice(&entry.header.encode());
                encoded.extend_from_slice(&entry.body);
            }
        }
    }
    Ok(LogPage {
        cluster: published.cluster(),
        last,
        previous: previous.map(|position| position.chain),
        wall_clock_ms,
        log_time: published.log_time(now),
        offset_ms: published.clock_offset(),
        entries: encoded.into(),
    })
}
