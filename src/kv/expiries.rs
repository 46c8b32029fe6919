//! The index of keys that expire, either at a deadline or with their lease (C-50, C-52). The index is derived from the keys, so it is
//! the same on every node and is not stored in snapshots.

use std::collections::VecDeque;

use base::pool::{CountedHeap, CowVec};
use protocol::downtime::KeyClock;
use protocol::transaction::{Expiry, Ttl};
use protocol::{LogTime, SessionId};

use super::table::{Key, Movable, Row, Table, TableMemory};

/// Expiring keys, indexed by deadline and by lease.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    in_key_time: DeadlineIndex,
    in_log_time: DeadlineIndex,
    /// The keys of the leases in `owners` and `closing`.
    owned: Table<Expiring<SessionId>>,
    /// The open leases.
    owners: Table<Owner>,
    /// The name and the id of each named lease.
    named: Table<(u64, SessionId)>,
    /// The leases that the current entry has closed, until their keys are removed from the store.
    closing: VecDeque<SessionId>,
}

/// The keys whose deadlines are on one clock.
#[derive(Debug, Default)]
struct DeadlineIndex {
    keys: Table<Expiring<LogTime>>,
    /// The sum of the deadlines.
    sum: u128,
}

/// A key with its deadline or its lease.
#[derive(Clone, Debug)]
struct Expiring<N> {
    ends: N,
    key: CowVec<u8>,
}

#[derive(Clone, Copy, Debug)]
struct Owner {
    lease: SessionId,
    /// The lease's name, or 0.
    name: u64,
    /// The number of its keys.
    keys: usize,
}

/// Statistics about the keys that expire at a deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deadlines {
    /// The number of keys that have a deadline.
    pub keys: u64,
    /// The mean deadline in key time, or 0 if no key has one.
    pub mean: LogTime,
}

/// The most memory that the index takes for a lease, without its keys.
pub(super) const OWNER_BYTES: usize = Table::<Owner>::ROW_BYTES + Table::<(u64, SessionId)>::ROW_BYTES;

/// Returns the memory that the index takes for a key of this length.
pub const fn expiry_bytes(key_bytes: usize) -> u64 {
    const { assert!(Table::<Expiring<LogTime>>::ROW_BYTES == Table::<Expiring<SessionId>>::ROW_BYTES) };
    (Table::<Expiring<LogTime>>::ROW_BYTES + CowVec::<u8>::bytes_for(key_bytes)) as u64
}

impl Expiries {
    pub(super) fn new(heap: &CountedHeap) -> Self {
        Self {
            in_key_time: DeadlineIndex { keys: Table::new(heap), sum: 0 },
            in_log_time: DeadlineIndex { keys: Table::new(heap), sum: 0 },
            owned: Table::new(heap),
            owners: Table::new(heap),
            named: Table::new(heap),
            closing: VecDeque::new(),
        }
    }

    /// Updates the index after a key's expiry changed from `before` to `after`.
    pub(super) fn moved(&mut self, key: &[u8], before: Expiry, after: Expiry) {
        self.remove(key, before);
        self.insert(key, after);
    }

    /// Adds a key, unless it never expires.
    pub(super) fn insert(&mut self, key: &[u8], ends: Expiry) {
        if let Some((index, time)) = self.index_of(ends) {
            let key = CowVec::from_slice(index.keys.heap(), key);
            if index.keys.insert(Expiring { ends: time, key }) {
                index.sum += u128::from(time.0);
            }
        } else if let Some(lease) = ends.lease() {
            let key = CowVec::from_slice(self.owned.heap(), key);
            if self.owned.insert(Expiring { ends: lease, key }) {
                self.change_owner(lease, |owner| owner.keys += 1);
            }
        }
    }

    /// Removes a key, unless it has been popped already.
    fn remove(&mut self, key: &[u8], ends: Expiry) {
        if let Some((index, time)) = self.index_of(ends) {
            if index.keys.remove(Key(time, key)).is_some() {
                index.sum -= u128::from(time.0);
            }
        } else if let Some(lease) = ends.lease() {
            self.owners.update(lease, |owner, _| {
                owner.keys -= usize::from(self.owned.remove(Key(lease, key)).is_some());
            });
        }
    }

    /// The index for a deadline, and the time under which it has the key.
    #[inline]
    fn index_of(&mut self, ends: Expiry) -> Option<(&mut DeadlineIndex, LogTime)> {
        match ends {
            Expiry::At(time) => Some((&mut self.in_key_time, time)),
            Expiry::AtLogTime(time) => Some((&mut self.in_log_time, time)),
            _ => None,
        }
    }

    /// Changes the record of a lease, and creates it if need be. A snapshot has the keys before their leases.
    fn change_owner(&mut self, lease: SessionId, change: impl Fn(&mut Owner)) {
        if self.owners.update(lease, |owner, _| change(owner)).is_none() {
            let mut owner = Owner { lease, name: 0, keys: 0 };
            change(&mut owner);
            self.owners.insert(owner);
        }
    }

    /// Registers a lease, so that it can own keys. `name` is 0 unless it is a named lease.
    pub(super) fn open(&mut self, lease: SessionId, name: u64) {
        self.change_owner(lease, |owner| owner.name = name);
        if name != 0 {
            self.named.insert((name, lease));
        }
    }

    /// Unregisters a lease, if it is open. The caller gets its keys from [`Expiries::pop_closed`] and removes them from the store.
    pub(super) fn close(&mut self, lease: SessionId) {
        let Some(Owner { name, .. }) = self.owners.remove(lease) else { return };
        self.named.remove((name, lease));
        self.closing.push_back(lease);
    }

    #[inline]
    pub(super) fn is_closing(&self) -> bool {
        !self.closing.is_empty()
    }

    /// Takes the next key of a closed lease.
    pub(super) fn pop_closed(&mut self) -> Option<Box<[u8]>> {
        loop {
            let lease = *self.closing.front()?;
            let first: Option<Box<[u8]>> = self.keys_of(lease, &[]).next().map(Box::from);
            if let Some(key) = first {
                self.owned.remove(Key(lease, &key));
                return Some(key);
            }
            self.closing.pop_front();
        }
    }

    /// The expiry that a write with this TTL gives its key, if the TTL refers to an open named lease.
    #[inline]
    pub(super) fn named_expiry(&self, ttl: Ttl) -> Option<Expiry> {
        let (lease, name) = match ttl {
            Ttl::With(lease) => (lease, self.owners.get(lease)?.name),
            Ttl::Named(name) => {
                let next = self.named.starting_at((name, SessionId(0))).next();
                (next.filter(|(found, _)| *found == name)?.1, name)
            }
            _ => return None,
        };
        (name != 0).then_some(Expiry::Named { lease, name })
    }

    /// The number of keys that a lease owns. Returns `None` if `session` is not an open lease.
    pub(super) fn owned_by(&self, session: SessionId) -> Option<usize> {
        self.owners.get(session).map(|owner| owner.keys)
    }

    /// The name of a lease, or 0, and its keys in ascending order.
    pub(super) fn name_and_keys(&self, lease: SessionId) -> (u64, impl Iterator<Item = &[u8]>) {
        let owner = self.owners.get(lease);
        (owner.map_or(0, |owner| owner.name), owner.into_iter().flat_map(|owner| self.keys_of(owner.lease, &[])))
    }

    /// The names of the named leases, oldest lease first.
    pub(super) fn names(&self) -> impl Iterator<Item = u64> + '_ {
        self.owners.iter().map(|owner| owner.name).filter(|name| *name != 0)
    }

    /// The keys of a named lease in ascending order, starting at `from`. There are none for any other id.
    pub(super) fn keys_of_named(&self, lease: SessionId, from: &[u8]) -> impl Iterator<Item = &[u8]> {
        let owner = self.owners.get(lease).filter(|owner| owner.name != 0);
        owner.map(|_| self.keys_of(lease, from)).into_iter().flatten()
    }

    fn keys_of(&self, lease: SessionId, from: &[u8]) -> impl Iterator<Item = &[u8]> {
        self.owned.starting_at(Key(lease, from)).take_while(move |row| row.ends == lease).map(|row| &*row.key)
    }

    /// The log time of the earliest deadline, in a state with this downtime.
    #[inline]
    pub(super) fn next_deadline(&self, downtime_ms: u64) -> Option<LogTime> {
        let of_key_time = self.in_key_time.keys.first().map(|row| LogTime(row.ends.0.saturating_sub(downtime_ms)));
        of_key_time.into_iter().chain(self.in_log_time.keys.first().map(|row| row.ends)).min()
    }

    pub(super) fn has_deadlines_in_key_time(&self) -> bool {
        !self.in_key_time.keys.is_empty()
    }

    #[inline]
    pub(super) fn has_expired(&self, clock: KeyClock) -> bool {
        self.next_deadline(clock.downtime_ms).is_some_and(|deadline| deadline <= clock.log_time)
    }

    pub(super) fn summary(&self, downtime_ms: u64) -> Deadlines {
        let Expiries { in_key_time, in_log_time, .. } = self;
        let keys = (in_key_time.keys.len() + in_log_time.keys.len()) as u64;
        let sum = in_key_time.sum + in_log_time.sum + in_log_time.keys.len() as u128 * u128::from(downtime_ms);
        Deadlines { keys, mean: LogTime(sum.checked_div(keys.into()).unwrap_or(0) as u64) }
    }

    /// The keys whose deadline has passed.
    pub(super) fn expired(&self, clock: KeyClock) -> impl Iterator<Item = &[u8]> {
        let indexes = [(&self.in_key_time, clock.key_time()), (&self.in_log_time, clock.log_time)].into_iter();
        indexes.flat_map(|(index, now)| index.keys.iter().take_while(move |row| row.ends <= now)).map(|row| &*row.key)
    }

    /// Pops the first of [`Expiries::expired`]. The caller removes the key from the store.
    pub(super) fn pop_expired(&mut self, clock: KeyClock) -> Option<Box<[u8]>> {
        self.in_key_time.pop_until(clock.key_time()).or_else(|| self.in_log_time.pop_until(clock.log_time))
    }

    /// The number of keys that have a deadline or a lease.
    pub(super) fn keys(&self) -> u64 {
        (self.in_key_time.keys.len() + self.in_log_time.keys.len() + self.owned.len()) as u64
    }

    pub(super) fn memory(&self) -> TableMemory {
        let of_deadlines = self.in_key_time.keys.memory() + self.in_log_time.keys.memory();
        of_deadlines + self.owned.memory() + self.owners.memory() + self.named.memory()
    }

    pub(super) fn tables(&mut self) -> [&mut dyn Movable; 5] {
        [&mut self.in_key_time.keys, &mut self.in_log_time.keys, &mut self.owned, &mut self.owners, &mut self.named]
    }

    /// Whether there are no deadlines and no leases, so that releases without expiry support can read the state.
    pub(super) fn is_empty(&self) -> bool {
        self.in_key_time.keys.is_empty() && self.in_log_time.keys.is_empty() && self.owners.is_empty()
    }
}

impl DeadlineIndex {
    /// Pops the key with the earliest deadline, unless that is after `now`.
    fn pop_until(&mut self, now: LogTime) -> Option<Box<[u8]>> {
        self.keys.first().filter(|row| row.ends <= now)?;
        let Expiring { ends, key } = self.keys.pop_first()?;
        self.sum -= u128::from(ends.0);
        Some(Box::from(&*key))
    }
}

impl<N: Copy + Ord> Row for Expiring<N> {
    type Number = N;

    fn key(&self) -> Key<'_, N> {
        Key(self.ends, &self.key)
    }

    fn bytes(&self) -> usize {
        self.key.bytes()
    }

    fn relocate(&mut self, heap: &CountedHeap) {
        self.key.relocate(heap);
    }
}

impl Row for Owner {
    type Number = SessionId;

    fn key(&self) -> Key<'_, SessionId> {
        self.lease.into()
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
        assert_eq!(expiries.next_deadline(0), Some(LogTime(3)));
        assert_eq!(expiries.summary(0), Deadlines { keys: 3, mean: LogTime(4) });
        expiries.moved(b"c", at(3), with);
        assert_eq!(expiries.summary(0), Deadlines { keys: 2, mean: LogTime(5) });
        assert_eq!(Vec::from_iter(expiries.expired(KeyClock { log_time: LogTime(5), downtime_ms: 0 })), [b"a", b"b"]);
        assert_eq!((expiries.owned_by(SessionId(7)), expiries.owned_by(SessionId(8))), (Some(1), None));
        expiries.moved(b"a", at(5), never);
        expiries.moved(b"b", at(5), never);
        expiries.close(SessionId(7));
        assert_eq!(std::iter::from_fn(|| expiries.pop_closed()).count(), 1);
        assert!(expiries.is_empty());
        assert_eq!((expiries.memory(), expiries.keys()), (TableMemory::default(), 0));
    }
}
