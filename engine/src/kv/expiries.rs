//! The index of keys that expire, either at a deadline or with their lease (C-50, C-52). The index is derived from the keys, so it is
//! the same on every node and is not stored in snapshots.

use std::collections::{BTreeMap, BTreeSet};

use protocol::transaction::Expiry;
use protocol::{LogTime, SessionId};

/// Expiring keys, indexed by deadline and by lease.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    deadlines: BTreeSet<(LogTime, Box<[u8]>)>,
    /// The keys of each open lease. A lease without keys has an empty set.
    owned: BTreeMap<SessionId, BTreeSet<Box<[u8]>>>,
    /// Memory used by the keys in `deadlines` and `owned`.
    key_bytes: usize,
    deadline_sum: u128,
}

/// Statistics about the keys that expire at a deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deadlines {
    /// The number of keys that have a deadline.
    pub keys: u64,
    /// The mean deadline, or 0 if no key has one.
    pub mean: LogTime,
}

/// Overhead per key: its slot in a B-tree whose nodes are about three quarters full.
const PLACE_BYTES: usize = 40;

impl Expiries {
    /// Updates the index after a key's expiry changed from `before` to `after`.
    pub(super) fn moved(&mut self, key: &[u8], before: Expiry, after: Expiry) {
        let was_there = match before {
            Expiry::At(time) => self.deadlines.remove(&(time, key.into())),
            Expiry::With(session) => self.owned.get_mut(&session).is_some_and(|keys| keys.remove(key)),
            _ => false,
        };
        let is_there = match after {
            Expiry::At(time) => self.deadlines.insert((time, key.into())),
            Expiry::With(session) => self.owned.entry(session).or_default().insert(key.into()),
            _ => false,
        };
        self.key_bytes += usize::from(is_there) * (PLACE_BYTES + key.len());
        self.key_bytes -= usize::from(was_there) * (PLACE_BYTES + key.len());
        let deadline = |ends, counts| match ends {
            Expiry::At(LogTime(time)) if counts => u128::from(time),
            _ => 0,
        };
        self.deadline_sum = self.deadline_sum + deadline(after, is_there) - deadline(before, was_there);
    }

    /// Registers a lease, so that it can own keys.
    pub(super) fn open(&mut self, lease: SessionId) {
        self.owned.entry(lease).or_default();
    }

    /// Unregisters a lease and returns its keys. The caller removes them from the store.
    pub(super) fn close(&mut self, lease: SessionId) -> BTreeSet<Box<[u8]>> {
        let keys = self.owned.remove(&lease).unwrap_or_default();
        self.key_bytes -= keys.iter().map(|key| PLACE_BYTES + key.len()).sum::<usize>();
        keys
    }

    /// The number of keys that a lease owns. Returns `None` if `session` is not an open lease.
    pub(super) fn owned_by(&self, session: SessionId) -> Option<usize> {
        self.owned.get(&session).map(BTreeSet::len)
    }

    /// The key with the earliest deadline.
    pub(super) fn first(&self) -> Option<(LogTime, &[u8])> {
        self.deadlines.first().map(|(time, key)| (*time, &**key))
    }

    pub(super) fn summary(&self) -> Deadlines {
        let keys = self.deadlines.len() as u64;
        Deadlines { keys, mean: LogTime(self.deadline_sum.checked_div(keys.into()).unwrap_or(0) as u64) }
    }

    /// All deadlines, the earliest first.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = LogTime> + '_ {
        self.deadlines.iter().map(|(time, _)| *time)
    }

    /// Pops the key with the earliest deadline, if that deadline has passed. The caller removes the key from the store.
    pub(super) fn pop_expired(&mut self, log_time: LogTime) -> Option<Box<[u8]>> {
        self.first().filter(|(time, _)| *time <= log_time)?;
        let (time, key) = self.deadlines.pop_first()?;
        self.deadline_sum -= u128::from(time.0);
        self.key_bytes -= PLACE_BYTES + key.len();
        Some(key)
    }

    /// Approximate memory use in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.key_bytes as u64
    }

    /// Whether there are no deadlines and no leases, so that releases without expiry support can read the state.
    pub(super) fn is_empty(&self) -> bool {
        self.deadlines.is_empty() && self.owned.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_come_in_the_order_of_their_deadlines_and_leave_nothing() {
        let mut expiries = Expiries::default();
        let (never, at, with) = (Expiry::Never, |time| Expiry::At(LogTime(time)), Expiry::With(SessionId(7)));
        expiries.moved(b"b", never, at(5));
        expiries.moved(b"c", never, at(3));
        expiries.moved(b"a", never, at(5));
        assert_eq!(expiries.first(), Some((LogTime(3), &b"c"[..])));
        assert_eq!(expiries.summary(), Deadlines { keys: 3, mean: LogTime(4) });
        expiries.moved(b"c", at(3), with);
        assert_eq!(expiries.summary(), Deadlines { keys: 2, mean: LogTime(5) });
        assert_eq!(expiries.first(), Some((LogTime(5), &b"a"[..])));
        assert_eq!((expiries.owned_by(SessionId(7)), expiries.owned_by(SessionId(8))), (Some(1), None));
        expiries.moved(b"a", at(5), never);
        expiries.moved(b"b", at(5), never);
        assert_eq!(expiries.close(SessionId(7)).len(), 1);
        assert!(expiries.is_empty());
        assert_eq!(expiries.bytes(), 0);
    }
}
