//! Keeps published values in atomics. All accesses are relaxed, so they cost no more than plain loads and stores, and
//! the fields of a struct may be from different moments.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kv::sessions::SessionCounts;
use kv::{ChangeCounts, Deadlines, StoreMemory};
use protocol::message::Capacity;
use protocol::reply::Role;
use protocol::{Index, LogTime, NodeId, Term};

use super::StateSize;
use crate::replica::MemoryCounts;

/// A value that one thread sets and any thread gets.
#[derive(Debug)]
pub(in crate::replica) struct Atomic<T: Packed>(T::Cells);

/// The cells of a value that consists of `N` numbers.
#[derive(Debug)]
pub(in crate::replica) struct Words<const N: usize>([AtomicU64; N]);

/// A type whose values can be kept in atomics.
pub(in crate::replica) trait Packed: Copy {
    type Cells: Debug + Default;

    fn load(cells: &Self::Cells) -> Self;
    fn store(self, cells: &Self::Cells);
}

impl<T: Packed> Atomic<T> {
    #[inline]
    pub(in crate::replica) fn get(&self) -> T {
        T::load(&self.0)
    }

    #[inline]
    pub(in crate::replica) fn set(&self, value: T) {
        value.store(&self.0);
    }
}

impl<T: Packed + Default> Default for Atomic<T> {
    fn default() -> Self {
        let atomic = Atomic(T::Cells::default());
        atomic.set(T::default());
        atomic
    }
}

impl<const N: usize> Words<N> {
    #[inline]
    fn get(&self) -> [u64; N] {
        std::array::from_fn(|index| self.0[index].load(Ordering::Relaxed))
    }

    #[inline]
    fn set(&self, words: [u64; N]) {
        self.0.iter().zip(words).for_each(|(cell, word)| cell.store(word, Ordering::Relaxed));
    }
}

impl<const N: usize> Default for Words<N> {
    fn default() -> Self {
        Words([const { AtomicU64::new(0) }; N])
    }
}

impl Packed for bool {
    type Cells = AtomicBool;

    #[inline]
    fn load(cell: &AtomicBool) -> bool {
        cell.load(Ordering::Relaxed)
    }

    #[inline]
    fn store(self, cell: &AtomicBool) {
        cell.store(self, Ordering::Relaxed);
    }
}

/// Implements [`Packed`] from the number of words, a conversion to them, and its inverse.
macro_rules! packed {
    ($type:ty, $count:literal, |$value:ident| $pack:expr, |$words:pat_param| $unpack:expr) => {
        impl Packed for $type {
            type Cells = Words<$count>;

            #[inline]
            fn load(cells: &Self::Cells) -> Self {
                let $words = cells.get();
                $unpack
            }

            #[inline]
            fn store(self, cells: &Self::Cells) {
                let $value = self;
                cells.set($pack);
            }
        }
    };
}

/// The variants in the order of their discriminants.
const ROLES: [Role; 4] = [Role::Follower, Role::Candidate, Role::Leader, Role::Learner];
const CAPACITIES: [Capacity; 4] = [Capacity::Enough, Capacity::NoGrowth, Capacity::Removals, Capacity::None];

packed!(u64, 1, |number| [number], |[word]| word);
packed!(Term, 1, |term| [term.0], |[word]| Term(word));
packed!(Index, 1, |index| [index.0], |[word]| Index(word));
packed!(Role, 1, |role| [role as u64], |[word]| ROLES[word as usize % ROLES.len()]);
packed!(Capacity, 1, |capacity| [capacity as u64], |[word]| CAPACITIES[word as usize % CAPACITIES.len()]);
// `None` takes a word that no value needs: node ids have 32 bits, and no entry has the index 0.
packed!(Option<NodeId>, 1, |node| [node.map_or(u64::MAX, |id| id.0.into())], |[word]| word.try_into().ok().map(NodeId));
packed!(Option<Index>, 1, |index| [index.unwrap_or_default().0], |[word]| (word > 0).then_some(Index(word)));
packed!(Deadlines, 2, |deadlines| [deadlines.keys, deadlines.mean.0], |[keys, mean]| {
    Deadlines { keys, mean: LogTime(mean) }
});
packed!(ChangeCounts, 3, |counts| [counts.written, counts.removed, counts.expired], |[written, removed, expired]| {
    ChangeCounts { written, removed, expired }
});
packed!(SessionCounts, 5, |counts| [counts.open, counts.leases, counts.named, counts.expired, counts.repeated], |[
    open,
    leases,
    named,
    expired,
    repeated,
]| {
    SessionCounts { open, leases, named, expired, repeated }
});
packed!(
    StoreMemory,
    6,
    |memory| [memory.keys, memory.overhead, memory.history, memory.held, memory.reserve, memory.unused],
    |[keys, overhead, history, held, reserve, unused]| StoreMemory { keys, overhead, history, held, reserve, unused }
);
packed!(MemoryCounts, 3, |counts| [counts.delayed_writes, counts.defragmentations, counts.sheds], |[
    delayed_writes,
    defragmentations,
    sheds,
]| MemoryCounts {
    delayed_writes,
    defragmentations,
    sheds
});
packed!(
    StateSize,
    7,
    |size| [
        size.bytes,
        size.snapshot_bytes,
        size.history_bytes,
        size.taking_bytes,
        size.snapshot.0,
        size.log_bytes,
        size.is_replaying.into()
    ],
    |[bytes, snapshot_bytes, history_bytes, taking_bytes, snapshot, log_bytes, is_replaying]| {
        StateSize {
            bytes,
            snapshot_bytes,
            history_bytes,
            taking_bytes,
            snapshot: Index(snapshot),
            log_bytes,
            is_replaying: is_replaying == 1,
        }
    }
);

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_kept<T: Packed + Debug + PartialEq>(values: &[T]) {
        let cells = T::Cells::default();
        for value in values {
            value.store(&cells);
            assert_eq!(T::load(&cells), *value);
        }
    }

    #[test]
    fn every_variant_and_field_is_read_as_it_was_set() {
        assert_kept(&ROLES);
        assert_kept(&CAPACITIES);
        assert_kept(&[None, Some(NodeId(0)), Some(NodeId(u32::MAX))]);
        assert_kept(&[None, Some(Index(1))]);
        assert_kept(&[SessionCounts { open: 1, leases: 2, named: 5, expired: 3, repeated: 4 }]);
        assert_kept(&[ChangeCounts { written: 1, removed: 2, expired: 3 }]);
        assert_kept(&[StoreMemory { keys: 1, overhead: 2, history: 3, held: 4, reserve: 5, unused: 6 }]);
        assert_kept(&[MemoryCounts { delayed_writes: 1, defragmentations: 2, sheds: 3 }]);
        assert_kept(&[StateSize {
            bytes: 1,
            snapshot_bytes: 2,
            history_bytes: 5,
            taking_bytes: 6,
            snapshot: Index(3),
            log_bytes: 4,
            is_replaying: true,
        }]);
    }
}
