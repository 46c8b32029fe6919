//! Maps the numeric SCAN cursors that clients expect to the keys at which scans resume. All connections of a node share one table (C-73).

use std::collections::BTreeMap;

use base::account::{Account, Share};

use crate::redis::limits::CURSOR_BYTES_MAX;

/// The memory used by a cursor in addition to its key, in bytes.
const OVERHEAD_BYTES: usize = 96;
/// The cursors take at most one of this many parts of the clients' account.
const ACCOUNT_PARTS: u64 = 128;

#[derive(Debug)]
pub(super) struct Cursors {
    open: BTreeMap<u64, Cursor>,
    last: u64,
    bytes: usize,
    charged: usize,
}

#[derive(Debug)]
struct Cursor {
    key: Box<[u8]>,
    /// The scan's previous cursor, or 0 if there is none. The previous cursor stays valid until the client uses this cursor, so that the
    /// client can repeat a SCAN whose reply was lost.
    previous: u64,
}

impl Cursors {
    /// Creates an empty table. Cursor numbers stay below 2^53, so that JavaScript represents them exactly.
    pub(super) fn new(random: u64) -> Cursors {
        Cursors { open: BTreeMap::new(), last: random >> 12, bytes: 0, charged: 0 }
    }

    /// Returns the key at which `cursor` resumes, and drops the cursor's predecessor.
    pub(super) fn resume(&mut self, cursor: u64) -> Option<Vec<u8>> {
        let (key, previous) = self.open.get(&cursor).map(|cursor| (cursor.key.to_vec(), cursor.previous))?;
        self.forget(previous);
        Some(key)
    }

    /// Adds a cursor. The oldest ones make way for it if the table would take more than its part of the account.
    pub(super) fn add(&mut self, key: &[u8], previous: u64, account: &Account) -> u64 {
        let bytes_max = CURSOR_BYTES_MAX.min((account.limit() / ACCOUNT_PARTS) as usize);
        self.bytes += key.len() + OVERHEAD_BYTES;
        while let Some(oldest) = self.open.keys().next().filter(|_| self.bytes > bytes_max) {
            self.forget(*oldest);
        }
        account.count(Share::Connections, &mut self.charged, self.bytes);
        self.last += 1;
        self.open.insert(self.last, Cursor { key: key.into(), previous });
        self.last
    }

    fn forget(&mut self, cursor: u64) {
        self.bytes -= self.open.remove(&cursor).map_or(0, |cursor| cursor.key.len() + OVERHEAD_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_scan_evicts_no_cursors_and_abandoned_cursors_are_bounded_c73() {
        let (mut cursors, key) = (Cursors::new(u64::MAX), [7; 4096]);
        let account = &Account::default();
        let slow = cursors.add(b"slow", 0, account);
        let mut fast = 0;
        for _ in 0..CURSOR_BYTES_MAX / key.len() {
            fast = cursors.add(&key, fast, account);
            assert!(cursors.resume(fast).is_some() && fast < 1 << 53);
        }
        assert_eq!(cursors.resume(slow), Some(b"slow".to_vec()));
        for _ in 0..CURSOR_BYTES_MAX / key.len() {
            cursors.add(&key, 0, account);
        }
        assert!(cursors.resume(slow).is_none() && cursors.bytes <= CURSOR_BYTES_MAX);
        assert_eq!(account.used(), cursors.bytes as u64);
    }
}
