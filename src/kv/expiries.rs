//! The index of keys that expire, either at a deadline or with their lease (C-50, C-52). The index is derived from the keys, so it is
//! the same on every node and is not stored in snapshots.

use std::collections::VecDeque;

use base::pool::{CountedHeap, CowVec};
use protocol::transaction::{Expiry, Ttl};
use protocol::{LogTime, SessionId};

use super::table::{Key, Movable, Row, Table, TableMemory};

/// Expiring keys, indexed by deadline and by lease.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    deadlines: Table<Expiring<LogTime>>,
    /// The keys of the leases in `owners` and `closing`.
    owned: Table<Expiring<SessionId>>,
    /// The open leases.
    owners: Table<Owner>,
    /// The name and the id of each named lease.
    named: Table<(u64, SessionId)>,
    /// The leases that the current entry has closed, until their keys are removed from the store.
    closing: VecDeque<SessionId>,
    deadline_sum: u128,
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
    /// The mean deadline, or 0 if no key has one.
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
            deadlines: Table::new(heap),
            owned: Table::new(heap),
            owners: Table::new(heap),
            named: Table::new(heap),
            closing: VecDeque::new(),
            deadline_sum: 0,
        }
    }

    /// Updates the index after a key's expiry changed from `before` to `after`.
    pub(super) fn moved(&mut self, key: &[u8], before: Expiry, after: Expiry) {
        self.remove(key, before);
        self.insert(key, after);
    }

    /// Adds a key, unless it never expires.
    pub(super) fn insert(&mut self, key: &[u8], ends: Expiry) {
        if let Expiry::At(time) = ends {
            let key = CowVec::from_slice(self.deadlines.heap(), key);
            if self.deadlines.insert(Expiring { ends: time, key }) {
                self.deadline_sum += u128::from(time.0);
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
        if let Expiry::At(time) = ends {
            if self.deadlines.remove(Key(time, key)).is_some() {
                self.deadline_sum -= u128::from(time.0);
            }
        } else if let Some(lease) = ends.lease() {
            self.owners.update(lease, |owner, _| {
                owner.keys -= usize::from(self.owned.remove(Key(lease, key)).is_some());
            });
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

    /// The key with the earliest deadline.
    #[inline]
    pub(super) fn first(&self) -> Option<(LogTime, &[u8])> {
        self.deadlines.first().map(|row| (row.ends, &*row.key))
    }

    pub(super) fn summary(&self) -> Deadlines {
        let keys = self.deadlines.len() as u64;
        Deadlines { keys, mean: LogTime(self.deadline_sum.checked_div(keys.into()).unwrap_or(0) as u64) }
    }

    /// All deadlines, the earliest first.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = LogTime> + '_ {
        self.deadlines.iter().map(|row| row.ends)
    }

    /// Pops the key with the earliest deadline, if that deadline has passed. The caller removes the key from the store.
    pub(super) fn pop_expired(&mut self, key_time: LogTime) -> Option<Box<[u8]>> {
        self.first().filter(|(time, _)| *time <= key_time)?;
        let Expiring { ends, key } = self.deadlines.pop_first()?;
        self.deadline_sum -= u128::from(ends.0);
        Some(Box::from(&*key))
    }

    /// The number of keys that have a deadline or a lease.
    pub(super) fn keys(&self) -> u64 {
        (self.deadlines.len() + self.owned.len()) as u64
    }

    pub(super) fn memory(&self) -> TableMemory {
        self.deadlines.memory() + self.owned.memory() + self.owners.memory() + self.named.memory()
    }

    pub(super) fn tables(&mut self) -> [&mut dyn Movable; 4] {
        [&mut self.deadlines, &mut self.owned, &mut self.owners, &mut self.named]
    }

    /// Whether there are no deadlines and no leases, so that releases without expiry support can read the state.
    pub(super) fn is_empty(&self) -> bool {
        self.deadlines.is_empty() && self.owners.is_empty()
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
        assert_eq!((expiries.memory(), expiries.keys()), (TableMemory::default(), 0));
    }
}
