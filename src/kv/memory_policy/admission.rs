//! Decides which writes a leader logs (C-95).
//!
//! An entry holds its old and its new versions until it is published, and no member can refuse a committed entry. So
//! each write is charged before it is logged, and stays charged until it is applied.

use std::collections::VecDeque;

use protocol::Index;

/// The memory that applying a write takes, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Need {
    /// The need on the keys as they are now.
    pub bytes: u64,
    /// The bytes that earlier entries can add to that, by enlarging what the write copies or removes. `None` if all are
    /// applied.
    pub unseen: Option<u64>,
}

/// The decision about a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fit {
    Fits,
    /// The write is judged again when the entries in flight are applied.
    AwaitsEntries,
    /// The write fits once the history has been trimmed for it.
    AwaitsTrim,
    /// The write would not fit at the smallest member, even without history.
    Refused,
}

/// The charges of a leader's entries in flight.
#[derive(Debug, Default)]
pub struct Admission {
    /// The smallest member's memory beside the keys, and the part of it that the history and snapshots hold.
    pub free: u64,
    pub history: u64,
    /// A write of this size fits into the margin, so that keys can be changed and removed however full the store is.
    pub small: u64,
    /// The leader has applied the entries of earlier terms, whose charges it does not know.
    has_caught_up: bool,
    /// The sum of all charges, and the part of it whose entries are applied.
    charged: u64,
    settled: u64,
    /// The values of `charged` at the end of batches, each with the last index of the log.
    batches: VecDeque<(Index, u64)>,
}

impl Admission {
    /// Begins a batch. The charges since the last call belong to the entries up to `last`.
    pub fn settle(&mut self, applied: Index, last: Index, has_caught_up: bool) {
        self.has_caught_up = has_caught_up;
        if self.batches.back().map_or(self.settled, |(_, charged)| *charged) < self.charged {
            self.batches.push_back((last, self.charged));
        }
        while let Some(&(_, charged)) = self.batches.front().filter(|(index, _)| *index <= applied) {
            self.batches.pop_front();
            self.settled = charged;
        }
    }

    /// Notes that a write was logged.
    #[inline]
    pub fn charge(&mut self, bytes: u64) {
        self.charged += bytes;
    }

    /// The most that the entries in flight can add to the keys, or `None` if there are none.
    pub fn in_flight(&self) -> Option<u64> {
        let charged = self.charged - self.settled;
        match self.has_caught_up {
            true => (charged > 0).then_some(charged),
            false => Some(charged + self.free + self.small),
        }
    }

    /// Whether `bytes` fit beside the history and the entries in flight.
    #[inline]
    pub fn has_space_for(&self, bytes: u64) -> bool {
        self.has_caught_up && self.history + (self.charged - self.settled) + bytes <= self.free
    }

    /// Judges a write. One that `only_frees` memory does not wait for the entries in flight, if it is small.
    pub fn fit(&self, need: Need, only_frees: impl FnOnce() -> bool) -> Fit {
        let worst = need.bytes + need.unseen.unwrap_or(0);
        let is_small = worst <= self.small;
        let charged = self.charged - self.settled;
        // The margin takes small writes. The keys must not grow far into it, but a full store must still batch them.
        let is_within_margin = charged == 0 || charged + need.bytes <= self.free.clamp(self.small / 4, self.small);
        if self.has_space_for(worst) || is_small && (is_within_margin || only_frees()) {
            Fit::Fits
        } else if is_small || need.unseen.is_some() {
            Fit::AwaitsEntries
        } else if need.bytes <= self.free {
            Fit::AwaitsTrim
        } else {
            Fit::Refused
        }
    }
}
