//! The keys of a sorted listing. They are first collected up to a limit, and then taken in their order.
//!
//! This is a merge sort, so that no step takes long and each works within the processor's cache. The keys are cut into
//! *runs* as they come, each run is sorted when it is full, and the runs are merged while the reply is written.

use std::cmp::Ordering;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};
use std::ops::{Deref, Range};

use etcd_wire::messages::{KeyValue, SortTarget};
use etcd_wire::protobuf::{Encode, Sink};

use super::keys::StoredKey;
use super::listing::Order;

/// The memory of a key beside its bytes: its place in a vector with an eighth to spare, and the allocator's header.
const RANKED_BYTES: usize = size_of::<Ranked<Box<[u8]>>>() / 8 * 9 + 23;
/// The memory of the keys at which a run is full. Sorting them takes about a millisecond.
const RUN_BYTES: usize = 512 * 1024;

#[derive(Default)]
pub struct Sorted {
    /// The run that is being filled, with its last key on top, and the memory of its keys.
    open: BinaryHeap<Ranked<Box<[u8]>>>,
    open_bytes: usize,
    /// The full runs. While keys are collected, the one with the last key is on top, and then the one with the first.
    runs: BinaryHeap<Run>,
    bytes: usize,
}

/// Keys in their order. A run is never empty.
#[derive(PartialEq, Eq)]
struct Run {
    keys: VecDeque<Ranked<Range<usize>>>,
    /// The bytes of all keys in their order. The allocator would stall for tens of milliseconds over a block for each.
    bytes: Vec<u8>,
    /// The collection has ended.
    is_merging: bool,
}

/// A key with its place in the order. `B` is its bytes, or their place in a run.
#[derive(PartialEq, Eq)]
pub struct Ranked<B> {
    /// The sorted number, or the first bytes of the sorted value. It is inverted in a descending order.
    number: u64,
    /// The key's place among the keys. Keys that are equal in the sorted property stay in ascending order.
    place: u64,
    /// The key. If values are sorted, the key's `KeyValue` without its value instead, followed by the value.
    bytes: B,
    encoded_len: u32,
    head_len: u16,
    is_descending: bool,
}

/// The `KeyValue` of a key whose value is sorted.
pub struct Copied<'a> {
    head: &'a [u8],
    value: &'a [u8],
}

impl Sorted {
    /// The memory of the keys. It does not fall when they are taken.
    pub fn held(&self) -> usize {
        self.bytes
    }

    /// The memory by which [`Sorted::insert`] grows for this key.
    pub fn cost(order: Order, stored: &StoredKey<'_>) -> usize {
        RANKED_BYTES + copied_len(order, stored)
    }

    /// Adds a key. If `is_full`, the last key is dropped, which may be the new one. Returns its encoded length.
    pub fn insert(&mut self, ranked: Ranked<Box<[u8]>>, is_full: bool) -> usize {
        if self.open_bytes >= RUN_BYTES {
            self.close_run();
        }
        if self.open.len() == self.open.capacity() {
            self.open.reserve_exact(self.open.len() / 8 + 2);
        }
        self.bytes += ranked.held();
        self.open_bytes += ranked.held();
        self.open.push(ranked);
        if !is_full {
            return 0;
        }
        self.drop_last()
    }

    /// Ends the collection.
    pub fn finish(&mut self) {
        self.close_run();
        let runs = std::mem::take(&mut self.runs).into_iter();
        self.runs = runs.map(|run| Run { is_merging: true, ..run }).collect();
    }

    /// Removes the first key, and passes it to `take`.
    pub fn take_first<R>(&mut self, take: impl FnOnce(Ranked<&[u8]>) -> R) -> Option<R> {
        let mut run = self.runs.peek_mut()?;
        let taken = take(run.first());
        run.keys.pop_front();
        if run.keys.is_empty() {
            PeekMut::pop(run);
        }
        Some(taken)
    }

    /// Returns the encoded length of the dropped key. The open run must have a key.
    fn drop_last(&mut self) -> usize {
        let of_open = self.open.peek().expect("a key was just added");
        let of_open = of_open.with(&*of_open.bytes);
        let Some(mut run) = self.runs.peek_mut().filter(|run| run.last() > of_open) else {
            let last = self.open.pop().expect("a key was just added");
            self.open_bytes -= last.held();
            self.bytes -= last.held();
            return last.encoded_len as usize;
        };
        let (held, encoded_len) = (run.last().held(), run.last().encoded_len);
        self.bytes -= held;
        run.drop_last();
        if run.keys.is_empty() {
            PeekMut::pop(run);
        }
        encoded_len as usize
    }

    fn close_run(&mut self) {
        let mut keys = std::mem::take(&mut self.open).into_vec();
        self.open_bytes = 0;
        if keys.is_empty() {
            return;
        }
        keys.sort_unstable();
        let mut bytes = Vec::with_capacity(keys.iter().map(|key| key.bytes.len()).sum());
        let packed = keys.iter().map(|key| {
            let start = bytes.len();
            bytes.extend_from_slice(&key.bytes);
            key.with(start..bytes.len())
        });
        self.runs.push(Run { keys: packed.collect(), bytes, is_merging: false });
    }
}

impl Run {
    #[inline]
    fn first(&self) -> Ranked<&[u8]> {
        self.at(0)
    }

    #[inline]
    fn last(&self) -> Ranked<&[u8]> {
        self.at(self.keys.len() - 1)
    }

    #[inline]
    fn at(&self, index: usize) -> Ranked<&[u8]> {
        let key = &self.keys[index];
        key.with(&self.bytes[key.bytes.clone()])
    }

    /// The run stays within the memory that its keys are charged.
    fn drop_last(&mut self) {
        let last = self.keys.pop_back().expect("a run is never empty");
        self.bytes.truncate(last.bytes.start);
        let allocated = self.keys.capacity() * size_of_val(&last) + self.bytes.capacity();
        if allocated > self.keys.len() * RANKED_BYTES + self.bytes.len() {
            self.keys.shrink_to_fit();
            self.bytes.shrink_to_fit();
        }
    }
}

impl Ord for Run {
    #[inline]
    fn cmp(&self, other: &Run) -> Ordering {
        match self.is_merging {
            true => other.first().cmp(&self.first()),
            false => self.last().cmp(&other.last()),
        }
    }
}

impl PartialOrd for Run {
    fn partial_cmp(&self, other: &Run) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ranked<Box<[u8]>> {
    /// `place` must rise with the keys.
    pub fn new(order: Order, stored: &StoredKey<'_>, place: u64, encoded_len: usize) -> Self {
        let versioned = &stored.found.versioned;
        let number = match order.by {
            SortTarget::Key => place,
            SortTarget::Value => first_bytes(versioned.value),
            SortTarget::Version => versioned.version,
            SortTarget::Create => versioned.create_revision.0,
            SortTarget::Mod => versioned.revision.0,
        };
        let mut bytes = Vec::with_capacity(copied_len(order, stored));
        let value = if order.by == SortTarget::Value {
            stored.without_value(true).encode(&mut bytes);
            versioned.value
        } else {
            bytes.extend_from_slice(stored.key);
            &[]
        };
        let head_len = u16::try_from(bytes.len()).expect("a key has at most 4 KiB");
        bytes.extend_from_slice(value);
        Ranked {
            number: if order.is_descending { !number } else { number },
            place,
            bytes: bytes.into(),
            encoded_len: u32::try_from(encoded_len).expect("a value has far less than 4 GiB"),
            head_len,
            is_descending: order.is_descending,
        }
    }
}

impl<B> Ranked<B> {
    #[inline]
    fn with<C>(&self, bytes: C) -> Ranked<C> {
        let Ranked { number, place, encoded_len, head_len, is_descending, .. } = *self;
        Ranked { number, place, bytes, encoded_len, head_len, is_descending }
    }
}

impl<B: Deref<Target = [u8]>> Ranked<B> {
    /// The key, unless values are sorted.
    pub fn key(&self) -> &[u8] {
        &self.bytes
    }

    /// The key with all its properties, if values are sorted. That spares the reply a search for each key.
    pub fn copied(&self, keys_only: bool) -> Copied<'_> {
        Copied { head: &self.bytes[..usize::from(self.head_len)], value: if keys_only { &[] } else { self.value() } }
    }

    fn value(&self) -> &[u8] {
        &self.bytes[usize::from(self.head_len)..]
    }

    fn held(&self) -> usize {
        RANKED_BYTES + self.bytes.len()
    }
}

impl<B: Deref<Target = [u8]> + Eq> Ord for Ranked<B> {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let by_value =
            || if self.is_descending { other.value().cmp(self.value()) } else { self.value().cmp(other.value()) };
        self.number.cmp(&other.number).then_with(by_value).then(self.place.cmp(&other.place))
    }
}

impl<B: Deref<Target = [u8]> + Eq> PartialOrd for Ranked<B> {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Encode for Copied<'_> {
    type Message = KeyValue;

    fn encode(&self, out: &mut impl Sink) {
        out.raw(self.head);
        KeyValue::write(out).value(self.value);
    }
}

fn copied_len(order: Order, stored: &StoredKey<'_>) -> usize {
    if order.by != SortTarget::Value {
        return stored.key.len();
    }
    let mut length = stored.found.versioned.value.len();
    stored.without_value(true).encode(&mut length);
    length
}

/// The first 8 bytes of a value, as a number that never contradicts the order of values.
fn first_bytes(value: &[u8]) -> u64 {
    let (mut first, length) = ([0; 8], value.len().min(8));
    first[..length].copy_from_slice(&value[..length]);
    u64::from_be_bytes(first)
}

#[cfg(test)]
mod tests {
    use base::random::SplitMix64;
    use kv::{Found, Versioned};
    use protocol::Index;
    use protocol::transaction::Expiry;

    use super::*;

    /// The values are of zeros and ones, so many are equal, begin alike, or differ only in zeros at their end.
    #[test]
    fn many_runs_give_the_order_of_a_stable_sort_within_any_limit() {
        const KEYS: usize = 30_000;
        let mut random = SplitMix64::new(1);
        let value = |_| Vec::from_iter((0..random.below(12)).map(|_| random.below(2) as u8));
        let values: Vec<Vec<u8>> = (0..KEYS).map(value).collect();
        for (is_descending, limit) in [1, 100, 9_000, 20_000, KEYS].into_iter().flat_map(|n| [(false, n), (true, n)]) {
            let (order, mut sorted, mut listed_bytes) =
                (Order { by: SortTarget::Value, is_descending }, Sorted::default(), 0);
            for (place, value) in values.iter().enumerate() {
                let versioned = Versioned { value, revision: Index(1), create_revision: Index(1), version: 1 };
                let stored = StoredKey { key: b"k", found: Found { versioned, ends: Expiry::Never } };
                let ranked = Ranked::new(order, &stored, place as u64, value.len());
                listed_bytes = listed_bytes + value.len() - sorted.insert(ranked, place >= limit);
            }
            sorted.finish();
            assert!(
                sorted.runs.iter().all(|run| run.keys.len() <= RUN_BYTES / RANKED_BYTES),
                "a run is sorted at once"
            );

            let mut expected = Vec::from_iter(values.iter().zip(0..));
            expected.sort_by(|(one, _), (other, _)| if is_descending { other.cmp(one) } else { one.cmp(other) });
            expected.truncate(limit);
            assert_eq!(listed_bytes, expected.iter().map(|(value, _)| value.len()).sum::<usize>());
            let places = std::iter::from_fn(|| sorted.take_first(|ranked| ranked.place));
            assert!(places.eq(expected.into_iter().map(|(_, place)| place)), "{is_descending} {limit}");
        }
    }
}
