//! A dry run's walks over ranges. Each walk visits a bounded number of keys per turn, and continues from a key, so that it does not matter which
//! tombstones are freed in between (C-84).

use std::collections::{BTreeMap, VecDeque};

use protocol::reply::{Item, Versioned};
use protocol::transaction::{RangeItemsBuilder, RangeRead, RESULTS_BYTES_MAX};
use protocol::Index;

use super::Paused;
use crate::operations::{Draft, Found};
use crate::{limits, Range};

/// The search for the start of a range counts as this many visited keys.
const SEARCH_COST: u64 = 16;

/// The walks of one transaction, finished or not. A dry run that starts again asks for them in the same order.
#[derive(Debug, Default)]
pub struct Walks {
    walks: Vec<Walk>,
    next: usize,
}

#[derive(Debug, Default)]
pub(super) struct Walk {
    /// The key at which the walk continues, or `None` if it is finished.
    resume: Option<Vec<u8>>,
    /// The visitor has ended the walk.
    pub(super) is_stopped: bool,
    pub(super) count: u64,
    pub(super) items: RangeItemsBuilder,
    /// The smallest key after the items, once they have reached their limit.
    after_items: Option<Vec<u8>>,
}

/// The effects of a dry run's steps so far.
#[derive(Default)]
pub(super) struct Overlay<'s> {
    /// The keys that were written or removed singly, after any removal of a range that contains them.
    drafts: BTreeMap<&'s [u8], Option<Draft<'s>>>,
    /// The start and end of each removed range. The ranges do not overlap.
    removed: BTreeMap<&'s [u8], Option<&'s [u8]>>,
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

fn is_before(key: &[u8], end: Option<&[u8]>) -> bool {
    end.is_none_or(|end| key < end)
}

impl Walks {
    pub(super) fn rewind(&mut self) {
        self.next = 0;
    }

    /// Returns the next walk, after continuing it if necessary. `visit` gets the keys of `from..to` as `overlay` has changed them, until it returns
    /// false. `stored` returns the stored keys from a given key up to `to`.
    pub(super) fn next<'r>(
        &mut self,
        from: &[u8],
        to: Option<&[u8]>,
        stored: impl FnOnce(&[u8]) -> Range<'r>,
        overlay: &Overlay<'_>,
        allowance: &mut u64,
        mut visit: impl FnMut(&mut Walk, &[u8], Found<'_>) -> bool,
    ) -> Result<&Walk, Paused> {
        if self.next == self.walks.len() {
            self.walks.push(Walk { resume: Some(from.to_vec()), ..Walk::default() });
        }
        let walk = &mut self.walks[self.next];
        self.next += 1;
        if let Some(from) = walk.resume.take_if(|_| *allowance > 0) {
            let (mut stored, mut visited) = (stored(&from).at_most(*allowance), 0);
            walk.is_stopped = !overlay.merge(&from, to, &mut stored, |key, found| {
                visited += 1;
                visit(walk, key, found)
            });
            walk.resume = stored.rest().filter(|_| !walk.is_stopped).map(<[u8]>::to_vec);
            *allowance = allowance.saturating_sub(SEARCH_COST + stored.looked().max(visited));
        }
        walk.resume.as_ref().map_or(Ok(walk), |_| Err(Paused))
    }
}

impl Walk {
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

impl<'s> Overlay<'s> {
    /// Returns the state of `key`, or `None` if no step has changed it.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Draft<'s>>> {
        self.drafts.get(key).copied().or_else(|| self.is_removed(key).then_some(None))
    }

    pub(super) fn insert(&mut self, key: &'s [u8], draft: Option<Draft<'s>>) {
        self.drafts.insert(key, draft);
    }

    pub(super) fn remove_range(&mut self, mut from: &'s [u8], mut to: Option<&'s [u8]>) {
        if !is_before(from, to) {
            return;
        }
        while let Some((&key, _)) = self.drafts.range(from..).next().filter(|(key, _)| is_before(key, to)) {
            self.drafts.remove(key);
        }
        if let Some((&start, _)) = self.removed.range(..=from).next_back().filter(|(_, end)| is_before(from, **end)) {
            from = start;
        }
        while let Some((&start, &end)) = self.removed.range(from..).next().filter(|(start, _)| is_before(start, to)) {
            self.removed.remove(start);
            to = to.zip(end).map(|(to, end)| to.max(end));
        }
        self.removed.insert(from, to);
    }

    fn is_removed(&self, key: &[u8]) -> bool {
        let before = (std::ops::Bound::Unbounded, std::ops::Bound::Included(key));
        self.removed.range::<[u8], _>(before).next_back().is_some_and(|(_, end)| is_before(key, *end))
    }

    /// Visits the `stored` keys and the drafts in order, from `from` up to where `stored` stops. Returns false if `visit` did.
    fn merge(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        stored: &mut Range<'_>,
        mut visit: impl FnMut(&[u8], Found<'_>) -> bool,
    ) -> bool {
        let after = (std::ops::Bound::Included(from), std::ops::Bound::Unbounded);
        let mut drafts = self.drafts.range::<[u8], _>(after).peekable();
        loop {
            let next = stored.next_with_expiry();
            let until = next.map(|(item, _)| item.key).or_else(|| stored.rest()).or(to);
            while let Some((key, draft)) = drafts.next_if(|(key, _)| is_before(key, until)) {
                if draft.as_ref().is_some_and(|draft| !visit(key, draft.found())) {
                    return false;
                }
            }
            let Some((Item { key, versioned }, ends)) = next else { return true };
            let is_changed = drafts.peek().is_some_and(|(drafted, _)| **drafted == key) || self.is_removed(key);
            if !is_changed && !visit(key, Found { versioned, ends }) {
                return false;
            }
        }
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
