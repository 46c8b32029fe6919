//! The index of keys that expire, either at a deadline or with their lease (C-50, C-52). The index is derived from the keys, so it is
//! the same on every node and is not stored in snapshots.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use protocol::transaction::{Expiry, Ttl};
use protocol::{LogTime, SessionId};

/// Expiring keys, indexed by deadline and by lease.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    deadlines: BTreeSet<(LogTime, Box<[u8]>)>,
    /// The keys of each open lease. A lease without keys has an empty set.
    owned: BTreeMap<SessionId, Owned>,
    /// The id of each named lease, by name.
    named: BTreeMap<u64, SessionId>,
    /// The keys of the leases that the current entry has closed, until they are removed from the store.
    closing: VecDeque<BTreeSet<Box<[u8]>>>,
    /// Memory used by the keys in `deadlines`, `owned` and `closing`.
    key_bytes: usize,
    /// The number of those keys.
    keys: u64,
    deadline_sum: u128,
}

#[derive(Debug, Default)]
struct Owned {
    keys: BTreeSet<Box<[u8]>>,
    /// The lease's name, or 0.
    name: u64,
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
/// An [`ExpiriesBuilder`] collects at least this many keys before it indexes them.
const PENDING_KEYS_MIN: usize = 4096;

/// Builds the index from the keys of a snapshot. They come in no order of their leases, so each would find its lease's tree outside the
/// CPU caches. They are therefore collected, and indexed lease by lease.
#[derive(Default)]
pub(super) struct ExpiriesBuilder {
    index: Expiries,
    /// At most a quarter as many keys as the index has, so they take less memory than the reserve that the state will need (C-95).
    pending: Vec<(Expiry, Box<[u8]>)>,
    pending_bytes: usize,
}

impl ExpiriesBuilder {
    pub(super) fn push(&mut self, key: &[u8], ends: Expiry) {
        if self.pending.len() == self.pending.capacity() {
            self.index_pending();
            self.pending.reserve_exact(PENDING_KEYS_MIN.max(self.index.keys as usize / 4));
        }
        self.pending.push((ends, key.into()));
        self.pending_bytes += PLACE_BYTES + key.len();
    }

    /// The memory of the finished index.
    pub(super) fn bytes(&self) -> u64 {
        self.index.bytes() + self.pending_bytes as u64
    }

    pub(super) fn finish(mut self) -> Expiries {
        self.index_pending();
        self.index
    }

    fn index_pending(&mut self) {
        let mut pending = std::mem::take(&mut self.pending);
        pending.sort_by_key(|(ends, _)| ends.to_wire());
        pending.into_iter().for_each(|(ends, key)| self.index.insert(key, ends));
        self.pending_bytes = 0;
    }
}

fn deadline_of(ends: Expiry) -> u128 {
    match ends {
        Expiry::At(LogTime(time)) => time.into(),
        _ => 0,
    }
}

impl Expiries {
    /// Updates the index after a key's expiry changed from `before` to `after`.
    pub(super) fn moved(&mut self, key: &[u8], before: Expiry, after: Expiry) {
        let was_there = match before {
            Expiry::At(time) => self.deadlines.remove(&(time, key.into())),
            _ => {
                before.lease().and_then(|lease| self.owned.get_mut(&lease)).is_some_and(|owned| owned.keys.remove(key))
            }
        };
        if was_there {
            self.key_bytes -= PLACE_BYTES + key.len();
            self.keys -= 1;
            self.deadline_sum -= deadline_of(before);
        }
        if after != Expiry::Never {
            self.insert(key.into(), after);
        }
    }

    fn insert(&mut self, key: Box<[u8]>, ends: Expiry) {
        let bytes = PLACE_BYTES + key.len();
        let is_new = match ends {
            Expiry::At(time) => self.deadlines.insert((time, key)),
            _ => ends.lease().is_some_and(|lease| self.owned.entry(lease).or_default().keys.insert(key)),
        };
        if is_new {
            self.key_bytes += bytes;
            self.keys += 1;
            self.deadline_sum += deadline_of(ends);
        }
    }

    /// Registers a lease, so that it can own keys. `name` is 0 unless it is a named lease.
    pub(super) fn open(&mut self, lease: SessionId, name: u64) {
        self.owned.entry(lease).or_default().name = name;
        if name != 0 {
            self.named.insert(name, lease);
        }
    }

    /// Unregisters a lease, if it is open. The caller gets its keys from [`Expiries::pop_closed`] and removes them from the store.
    pub(super) fn close(&mut self, lease: SessionId) {
        let Some(Owned { keys, name }) = self.owned.remove(&lease) else { return };
        self.named.remove(&name);
        self.closing.push_back(keys);
    }

    #[inline]
    pub(super) fn is_closing(&self) -> bool {
        !self.closing.is_empty()
    }

    /// Takes the next key of a closed lease.
    pub(super) fn pop_closed(&mut self) -> Option<Box<[u8]>> {
        loop {
            match self.closing.front_mut()?.pop_first() {
                Some(key) => {
                    self.key_bytes -= PLACE_BYTES + key.len();
                    self.keys -= 1;
                    return Some(key);
                }
                None => self.closing.pop_front(),
            };
        }
    }

    /// The expiry that a write with this TTL gives its key, if the TTL refers to an open named lease.
    #[inline]
    pub(super) fn named_expiry(&self, ttl: Ttl) -> Option<Expiry> {
        let (lease, name) = match ttl {
            Ttl::With(lease) => (lease, self.owned.get(&lease)?.name),
            Ttl::Named(name) => (*self.named.get(&name)?, name),
            _ => return None,
        };
        (name != 0).then_some(Expiry::Named { lease, name })
    }

    /// The number of keys that a lease owns. Returns `None` if `session` is not an open lease.
    pub(super) fn owned_by(&self, session: SessionId) -> Option<usize> {
        self.owned.get(&session).map(|owned| owned.keys.len())
    }

    /// The name of a lease, or 0, and its keys in ascending order.
    pub(super) fn name_and_keys(&self, lease: SessionId) -> (u64, impl Iterator<Item = &[u8]>) {
        let owned = self.owned.get(&lease);
        (owned.map_or(0, |owned| owned.name), owned.into_iter().flat_map(|owned| &owned.keys).map(|key| &**key))
    }

    /// The names of the named leases, oldest lease first.
    pub(super) fn names(&self) -> impl Iterator<Item = u64> + '_ {
        self.owned.values().map(|owned| owned.name).filter(|name| *name != 0)
    }

    /// The keys of a named lease in ascending order, starting at `from`. There are none for any other id.
    pub(super) fn keys_of_named(&self, lease: SessionId, from: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
        let owned = self.owned.get(&lease).filter(|owned| owned.name != 0);
        let keys = owned.map(|owned| owned.keys.range::<[u8], _>((Bound::Included(from), Bound::Unbounded)));
        keys.into_iter().flatten().map(|key| &**key)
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
        self.keys -= 1;
        Some(key)
    }

    /// The number of keys that have a deadline or a lease.
    pub(super) fn keys(&self) -> u64 {
        self.keys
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
        expiries.close(SessionId(7));
        assert_eq!(std::iter::from_fn(|| expiries.pop_closed()).count(), 1);
        assert!(expiries.is_empty());
        assert_eq!((expiries.bytes(), expiries.keys()), (0, 0));
    }

    #[test]
    fn an_index_that_is_built_in_batches_equals_one_that_is_built_key_by_key() {
        let (mut builder, mut expected) = (ExpiriesBuilder::default(), Expiries::default());
        for number in 0..6 * PENDING_KEYS_MIN as u64 {
            let scattered = 1 + number * 7 % 13;
            let ends =
                if number % 3 == 0 { Expiry::At(LogTime(scattered)) } else { Expiry::With(SessionId(scattered)) };
            builder.push(&number.to_be_bytes(), ends);
            expected.moved(&number.to_be_bytes(), Expiry::Never, ends);
            assert_eq!(builder.bytes(), expected.bytes());
        }
        assert!(format!("{:?}", builder.finish()) == format!("{expected:?}"));
    }
}
