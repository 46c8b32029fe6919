//! A dry run's walks over ranges. Each walk visits a bounded number of keys per turn, and continues from a key, so that it does not matter which
//! tombstones are freed in between (C-84).

use std::collections::VecDeque;

use protocol::Index;
use protocol::reply::{Item, Versioned};
use protocol::transaction::{RESULTS_BYTES_MAX, RangeItemsBuilder, RangeRead};

use super::Paused;
use super::overlay::{Held, Overlay};
use crate::operations::Found;
use crate::{Range, limits};

/// The search for the start of a range counts as this many visited keys.
const SEARCH_COST: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct Walk {
    /// The key at which the walk continues, if it has paused.
    resume: Option<Vec<u8>>,
    /// The visitor has ended the walk.
    pub(super) is_stopped: bool,
    pub(super) count: u64,
    pub(super) items: RangeItemsBuilder,
    /// The smallest key after the items, once they have reached their limit.
    after_items: Option<Vec<u8>>,
}

/// The number of keys that remain in listings that are being read page by page. A fixed revision never changes, so these never become stale.
#[derive(Debug, Default)]
pub struct RangeCounts(VecDeque<Remaining>);

#[derive(Debug)]
struct Remaining {
    from: Box<[u8]>,
    to: Box<[u8]>,
    revision: Index,
    count: u64,
}

/// Converts a request's range end to the store's notation. In a request, an empty end means that the range is unbounded.
#[inline]
pub fn upper_bound(to: &[u8]) -> Option<&[u8]> {
    (!to.is_empty()).then_some(to)
}

impl Walk {
    /// Begins or continues the walk. Returns it once it is finished, and leaves a new one in its place. `visit` gets the keys of `from..to` as
    /// `overlay` has changed them, until it returns false. `stored` returns the stored keys from a given key up to `to`.
    pub(super) fn finish<'r>(
        &mut self,
        (from, to): (&[u8], Option<&[u8]>),
        stored: impl FnOnce(&[u8]) -> Range<'r>,
        overlay: &Overlay<impl Held>,
        allowance: &mut u64,
        mut visit: impl FnMut(&mut Walk, &[u8], Found<'_>) -> bool,
    ) -> Result<Walk, Paused> {
        if *allowance == 0 {
            return Err(Paused);
        }
        let resume = self.resume.take();
        let from = resume.as_deref().unwrap_or(from);
        let (mut stored, mut visited) = (stored(from).at_most(*allowance), 0);
        self.is_stopped = !overlay.merge(from, to, &mut stored, |key, found| {
            visited += 1;
            visit(self, key, found)
        });
        self.resume = stored.rest().filter(|_| !self.is_stopped).map(<[u8]>::to_vec);
        *allowance = allowance.saturating_sub(SEARCH_COST + stored.looked().max(visited));
        match self.resume {
            Some(_) => Err(Paused),
            None => Ok(std::mem::take(self)),
        }
    }

    /// Counts a key of a range that is being read, and adds it to the items if there is room. Returns whether the walk must go on.
    pub(super) fn add(
        &mut self,
        read: &RangeRead<'_>,
        key: &[u8],
        found: Found<'_>,
        known_count: impl FnOnce() -> Option<u64>,
    ) -> bool {
        self.count += 1;
        if read.count_only || self.after_items.is_some() {
            return true;
        }
        let value = if read.keys_only { &[] } else { found.versioned.value };
        self.items.push(&Item { key, versioned: Versioned { value, ..found.versioned } }, found.ends);
        if self.count == u64::from(read.limit) {
            self.after_items = Some([key, &[0]].concat());
            if let Some(count) = known_count() {
                self.count = count;
                return false;
            }
        }
        self.items.bytes() <= RESULTS_BYTES_MAX
    }
}

impl RangeCounts {
    pub(super) fn get(&self, from: &[u8], to: &[u8], revision: Index) -> Option<u64> {
        self.nearest(from, to, revision).filter(|(start, _)| *start == from).map(|(_, count)| count)
    }

    /// Returns the shortest known range that ends at `to` and includes `from..to`, as its start and its number of keys. A listing whose pages go
    /// to several nodes then has to count only the keys in between.
    pub fn nearest(&self, from: &[u8], to: &[u8], revision: Index) -> Option<(&[u8], u64)> {
        let is_same = |rest: &&Remaining| rest.revision == revision && *rest.to == *to;
        self.0.iter().filter(is_same).map(|rest| (&*rest.from, rest.count)).filter(|(start, _)| *start <= from).max()
    }

    /// Remembers the number of keys in `from..to`.
    pub fn remember(&mut self, from: &[u8], to: &[u8], revision: Index, count: u64) {
        if self.0.len() == limits::RANGE_COUNTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Remaining { from: from.into(), to: to.into(), revision, count });
    }

    /// Remembers how many keys follow the items of a finished walk.
    pub(super) fn remember_rest(&mut self, walk: &Walk, read: &RangeRead<'_>, revision: Index) {
        let Some(from) = walk.after_items.as_deref().filter(|_| walk.items.bytes() <= RESULTS_BYTES_MAX) else {
            return;
        };
        self.remember(from, read.to, revision, walk.count.saturating_sub(read.limit.into()));
    }
}
