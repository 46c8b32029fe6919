//! The keys of a sorted listing. They are first collected up to a limit, and then taken in their order.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use super::keys::StoredKey;
use super::listing::Order;
use crate::etcd::messages::SortTarget;

/// The memory of a key beside its bytes: its place in a vector that grows by an eighth, and the allocator's header.
const RANKED_BYTES: usize = size_of::<Ranked>() / 8 * 9 + 23;

/// Heaps need no sorting in one step, and less than half the memory of a tree.
#[derive(Default)]
pub struct Sorted {
    /// The keys while they are collected, with the last one on top.
    collected: BinaryHeap<Ranked>,
    /// The keys once all are collected, with the first one on top.
    remaining: BinaryHeap<Reverse<Ranked>>,
    bytes: usize,
}

/// A key with its place in the order. Keys that are equal in the sorted property stay in ascending order.
#[derive(PartialEq, Eq)]
pub struct Ranked {
    number: u64,
    /// The key, followed by the value if that is sorted.
    bytes: Box<[u8]>,
    encoded_len: u32,
    key_len: u16,
    is_by_key: bool,
    is_descending: bool,
}

impl Sorted {
    /// The memory of the keys. It does not fall when they are taken.
    pub fn held(&self) -> usize {
        self.bytes
    }

    /// The memory by which [`Sorted::insert`] grows for this key.
    pub fn cost(order: Order, stored: &StoredKey<'_>) -> usize {
        RANKED_BYTES + stored.key.len() + sorted_value(order, stored).len()
    }

    /// Adds a key. If `is_full`, the last key is dropped, which may be the new one. Returns its encoded length.
    pub fn insert(&mut self, ranked: Ranked, is_full: bool) -> usize {
        if self.collected.len() == self.collected.capacity() {
            self.collected.reserve_exact(self.collected.len() / 8 + 2);
        }
        self.bytes += RANKED_BYTES + ranked.bytes.len();
        self.collected.push(ranked);
        let Some(last) = is_full.then(|| self.collected.pop()).flatten() else { return 0 };
        self.bytes -= RANKED_BYTES + last.bytes.len();
        last.encoded_len as usize
    }

    /// Ends the collection.
    pub fn finish(&mut self) {
        // This reuses the allocation, and takes linear time.
        self.remaining = std::mem::take(&mut self.collected).into_vec().into_iter().map(Reverse).collect();
    }

    pub fn take_first(&mut self) -> Option<Ranked> {
        self.remaining.pop().map(|Reverse(first)| first)
    }
}

impl Ranked {
    pub fn new(order: Order, stored: &StoredKey<'_>, encoded_len: usize) -> Ranked {
        let versioned = &stored.found.versioned;
        Ranked {
            number: match order.by {
                SortTarget::Key | SortTarget::Value => 0,
                SortTarget::Version => versioned.version,
                SortTarget::Create => versioned.create_revision.0,
                SortTarget::Mod => versioned.revision.0,
            },
            bytes: [stored.key, sorted_value(order, stored)].concat().into(),
            encoded_len: u32::try_from(encoded_len).expect("a value has far less than 4 GiB"),
            key_len: u16::try_from(stored.key.len()).expect("a key has at most 4 KiB"),
            is_by_key: order.by == SortTarget::Key,
            is_descending: order.is_descending,
        }
    }

    pub fn key(&self) -> &[u8] {
        &self.bytes[..usize::from(self.key_len)]
    }

    fn rank(&self) -> (u64, &[u8]) {
        (self.number, if self.is_by_key { self.key() } else { &self.bytes[usize::from(self.key_len)..] })
    }
}

impl Ord for Ranked {
    fn cmp(&self, other: &Ranked) -> Ordering {
        let ascending = self.rank().cmp(&other.rank());
        let by_rank = if self.is_descending { ascending.reverse() } else { ascending };
        by_rank.then_with(|| self.key().cmp(other.key()))
    }
}

impl PartialOrd for Ranked {
    fn partial_cmp(&self, other: &Ranked) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

fn sorted_value<'a>(order: Order, stored: &StoredKey<'a>) -> &'a [u8] {
    if order.by == SortTarget::Value {
        stored.found.versioned.value
    } else {
        &[]
    }
}
