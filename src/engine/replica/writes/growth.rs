//! Bounds how large the writes in flight can make a stored value (C-26, C-27).

use kv::size::Growth;
use protocol::Index;

/// The growth of the writes that are not applied. A maximum cannot be lowered write by write, so this keeps two
/// generations, and forgets the older one as a whole.
#[derive(Debug, Default)]
pub struct InFlight {
    newer: Growth,
    older: Growth,
    /// The writes of `older` are in the log up to this index.
    older_end: Index,
}

impl InFlight {
    #[inline]
    pub fn add(&mut self, growth: Growth) {
        self.newer = self.newer.and(growth);
    }

    /// Forgets applied writes. All that were added must be in the log up to `last`, or refused.
    #[inline]
    pub fn settle(&mut self, applied: Index, last: Index) {
        if applied >= last {
            *self = InFlight::default();
        } else if applied >= self.older_end {
            self.older = std::mem::take(&mut self.newer);
            self.older_end = last;
        }
    }

    #[inline]
    pub fn growth(&self) -> Growth {
        self.older.and(self.newer)
    }
}
