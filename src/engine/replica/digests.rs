//! Digests of this node's state, which are compared with those of the other nodes (C-43) and reported on request.

use std::sync::atomic::{fence, AtomicU64, Ordering};

use protocol::Index;
use raft::{Digest, Raft};

use super::{Phase, Replica};
use crate::limits;

const _: () = assert!(limits::DIGEST_INTERVAL.is_power_of_two());

impl Replica {
    /// Sets the number of entries between two digest comparisons, which must be a power of two. With a small value, even a short log has some.
    pub fn set_digest_interval(&mut self, interval: u64) {
        assert!(interval.is_power_of_two(), "an interval of {interval}");
        self.digest_interval = interval;
    }

    /// Takes a digest if one is due at `index`, which must be the last applied entry. Every node takes its digests at the same indexes.
    #[inline]
    pub(super) fn take_digest_if_due(&mut self, index: Index) {
        if index.0 & (self.digest_interval - 1) != 0 || index == Index(0) || !self.is_comparable() {
            return;
        }
        let digest = Digest::new(self.store.digest());
        if let Phase::Member(raft) = &mut self.phase {
            raft.keep_digest(index, digest);
        }
        self.published.digests.kept.set(index, digest);
    }

    /// Whether this node has the same history as the others (C-99).
    fn is_comparable(&self) -> bool {
        !self.store.has_shed_history()
    }

    pub(super) fn publish_digest(&self, raft: &Raft) {
        let published = &self.published.digests;
        if !self.store.is_unfinished() && self.is_comparable() {
            published.newest.set(self.store.applied(), Digest::new(self.store.digest()));
        }
        published.equal.store(raft.equal_index().0, Ordering::Relaxed);
        published.undecided.store(raft.undecided_comparisons(), Ordering::Relaxed);
    }
}

/// The digests that any thread may read.
#[derive(Debug, Default)]
pub struct PublishedDigests {
    newest: Pair,
    kept: Pair,
    equal: AtomicU64,
    undecided: AtomicU64,
}

impl PublishedDigests {
    /// The digest of the current state and the last periodic digest, each with its index. A digest that is being updated is omitted.
    pub fn own(&self) -> impl Iterator<Item = (Index, u64)> {
        let (newest, kept) = (self.newest.get(), self.kept.get());
        newest.into_iter().chain(kept.filter(|_| kept != newest))
    }

    /// The last index at which this node's state is known to match a majority's, or 0 if no comparison has matched since startup.
    pub fn equal(&self) -> Index {
        Index(self.equal.load(Ordering::Relaxed))
    }

    /// The number of comparisons led by this node in which the digests differed and no majority agreed.
    pub fn undecided(&self) -> u64 {
        self.undecided.load(Ordering::Relaxed)
    }
}

/// An index and its digest, read consistently. The single writer sets the index to 0 during an update.
#[derive(Debug, Default)]
struct Pair {
    index: AtomicU64,
    digest: AtomicU64,
}

impl Pair {
    fn set(&self, index: Index, digest: Digest) {
        // Relaxed loads suffice, because no other thread writes.
        if (self.index.load(Ordering::Relaxed), self.digest.load(Ordering::Relaxed)) == (index.0, digest.number()) {
            return;
        }
        self.index.store(0, Ordering::Relaxed);
        fence(Ordering::Release); // partner: the fence in `get`
        self.digest.store(digest.number(), Ordering::Relaxed);
        self.index.store(index.0, Ordering::Release); // partner: the first load in `get`
    }

    fn get(&self) -> Option<(Index, u64)> {
        let index = self.index.load(Ordering::Acquire);
        let digest = self.digest.load(Ordering::Relaxed);
        fence(Ordering::Acquire);
        (index != 0 && self.index.load(Ordering::Relaxed) == index).then_some((Index(index), digest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_is_never_seen_with_another_index() {
        let pair = Pair::default();
        assert_eq!(pair.get(), None);
        let last = 100_000;
        std::thread::scope(|scope| {
            scope.spawn(|| (1..=last).for_each(|index| pair.set(Index(index), Digest::new(index << 16))));
            let mut seen = 0;
            while seen < last {
                let Some((index, digest)) = pair.get() else { continue };
                assert_eq!(index.0, digest);
                seen = index.0;
            }
        });
    }
}
