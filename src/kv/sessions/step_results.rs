//! The step results of a session's recent transactions, which are kept for retries (C-48).

use base::pool::{CountedHeap, CowVec};
use protocol::Sequence;

use crate::transaction::Results;
use crate::{digest, limits};

/// Transaction results, oldest first, limited to [`limits::SESSION_RESULTS_BYTES_MAX`] in total.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StepResults {
    /// The capacity is the next power of two, so it depends only on the results.
    results: CowVec<Stored>,
    /// The total length of the results.
    bytes: u32,
    /// The charges for all blocks.
    memory: u32,
    /// The sum of the hashes of `results`.
    digest: u64,
}

type Stored = (Sequence, CowVec<u8>);

impl StepResults {
    /// The most memory that one call of [`StepResults::keep`] allocates.
    pub(super) const GROWTH_BYTES_MAX: usize = CowVec::<Stored>::bytes_for(limits::SESSION_WINDOW)
        + CowVec::<u8>::bytes_for(limits::SESSION_RESULTS_BYTES_MAX);

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (Sequence, &[u8])> {
        self.results.iter().map(|(sequence, results)| (*sequence, &**results))
    }

    pub(super) fn len(&self) -> usize {
        self.results.len()
    }

    /// The total length of the results.
    pub(super) fn bytes(&self) -> usize {
        self.bytes as usize
    }

    pub(super) fn memory(&self) -> usize {
        self.memory as usize
    }

    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    /// Stores the results of a transaction, and evicts the oldest ones as the limits require.
    pub(super) fn keep(&mut self, heap: &CountedHeap, sequence: Sequence, results: &[u8]) {
        let Some(others_max) = limits::SESSION_RESULTS_BYTES_MAX.checked_sub(results.len()) else { return };
        self.memory -= self.results.bytes() as u32;
        while self.bytes() > others_max || self.len() == limits::SESSION_WINDOW {
            let (sequence, oldest) = self.results.remove(0);
            self.bytes -= oldest.len() as u32;
            self.memory -= oldest.bytes() as u32;
            self.digest = self.digest.wrapping_sub(hash(sequence, &oldest));
        }
        let copy = CowVec::from_slice(heap, results);
        self.results.set_capacity(heap, (self.results.len() + 1).next_power_of_two());
        self.bytes += results.len() as u32;
        self.memory += (self.results.bytes() + copy.bytes()) as u32;
        self.digest = self.digest.wrapping_add(hash(sequence, results));
        self.results.push((sequence, copy));
    }

    pub(super) fn of(&self, sequence: Sequence) -> Option<Results> {
        let found = self.results.iter().rev().find(|(kept, _)| *kept == sequence);
        found.map(|(_, results)| Results::from(&**results))
    }

    pub(super) fn relocate(&mut self, heap: &CountedHeap) {
        self.results.relocate(heap);
        self.results.to_mut().iter_mut().for_each(|(_, results)| results.relocate(heap));
    }
}

fn hash(sequence: Sequence, results: &[u8]) -> u64 {
    digest::hash([sequence.0, digest::of_bytes(results), 1, 0])
}
