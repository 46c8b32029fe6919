//! The digests of this node's state, as any thread may read them (C-43).

use std::sync::atomic::{AtomicU64, Ordering, fence};

use kv::Store;
use protocol::Index;
use raft::Raft;
use raft::safety::digests::{self, Digest};

/// The digests that any thread may read.
#[derive(Debug, Default)]
pub struct PublishedDigests {
    newest: AtomicDigest,
    kept: AtomicDigest,
    equal: AtomicU64,
    undecided: AtomicU64,
}

impl PublishedDigests {
    /// The digest of the current state and the last periodic digest, each with its index. A digest that is being
    /// updated is omitted.
    pub fn own(&self) -> impl Iterator<Item = (Index, u64)> {
        let newest = self.newest.get();
        let kept = self.kept.get();
        newest.into_iter().chain(kept.filter(|_| kept != newest))
    }

    /// The last index at which this node's state is known to match a majority's, or 0 if no comparison has matched
    /// since startup.
    pub fn equal(&self) -> Index {
        Index(self.equal.load(Ordering::Relaxed))
    }

    /// The number of comparisons led by this node in which the digests differed and no majority agreed.
    pub fn undecided(&self) -> u64 {
        self.undecided.load(Ordering::Relaxed)
    }

    pub(in crate::replica) fn set_kept(&self, index: Index, digest: Digest) {
        self.kept.set(index, digest);
    }

    pub(in crate::replica) fn set_newest(&self, store: &Store) {
        // A node that has shed history cannot be compared with the others (C-99).
        if !store.is_unfinished() && !store.has_shed_history() {
            self.newest.set(store.applied(), Digest::new(store.digest()));
        }
    }

    pub(in crate::replica) fn set_comparisons(&self, raft: &Raft) {
        self.equal.store(digests::equal_index(raft).0, Ordering::Relaxed);
        self.undecided.store(digests::undecided_comparisons(raft), Ordering::Relaxed);
    }
}

/// An index and its digest, read consistently. The single writer sets the index to 0 during an update.
#[derive(Debug, Default)]
struct AtomicDigest {
    index: AtomicU64,
    digest: AtomicU64,
}

impl AtomicDigest {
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
        let atomic = AtomicDigest::default();
        assert_eq!(atomic.get(), None);
        let last = 100_000;
        std::thread::scope(|scope| {
            scope.spawn(|| (1..=last).for_each(|index| atomic.set(Index(index), Digest::new(index << 16))));
            let mut seen = 0;
            while seen < last {
                let Some((index, digest)) = atomic.get() else { continue };
                assert_eq!(index.0, digest);
                seen = index.0;
            }
        });
    }
}
