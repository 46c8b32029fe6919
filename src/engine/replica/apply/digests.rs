//! Takes the digests of this node's state that are compared with those of the other nodes (C-43).

use kv::Store;
use protocol::Index;
use raft::Raft;
use raft::safety::digests::{self, Digest};

use crate::limits;
use crate::replica::Published;

const _: () = assert!(limits::DIGEST_INTERVAL.is_power_of_two());

#[derive(Debug)]
pub struct Digests {
    /// The number of entries between two comparisons.
    interval: u64,
}

impl Digests {
    pub fn every(interval: u64) -> Digests {
        assert!(interval.is_power_of_two(), "an interval of {interval}");
        Digests { interval }
    }

    /// Whether a digest is taken at an index after `before`, up to `last`.
    pub fn is_any_due(&self, before: Index, last: Index) -> bool {
        before.0 | (self.interval - 1) < last.0
    }

    /// Takes a digest if one is due at `index`, which must be the last applied entry. Every node takes its digests at
    /// the same indexes.
    #[inline]
    pub fn take_if_due(&self, index: Index, raft: &mut Raft, store: &Store, published: &Published) {
        // A node that has shed history cannot be compared with the others (C-99).
        if index.0 & (self.interval - 1) != 0 || index == Index(0) || store.has_shed_history() {
            return;
        }
        let digest = Digest::new(store.digest());
        digests::keep(raft, index, digest);
        published.digests.set_kept(index, digest);
    }
}
