//! The index from keys to watches (C-47). A change costs one lookup per range that contains its key, however many watches share that range.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use kv::Changes;
use protocol::keys::prefix_end;

use super::intervals::Intervals;
use super::{WatchId, WatchedRange};

/// Watches grouped by range. Most ranges are a single key or a prefix.
#[derive(Debug, Default)]
pub(super) struct ByRange {
    prefixes: BTreeMap<Box<[u8]>, Group>,
    keys: BTreeMap<Box<[u8]>, Group>,
    others: Intervals,
}

/// The watches of one range.
#[derive(Debug, Default)]
pub(super) struct Group {
    watches: usize,
    /// The watches to notify when the range changes: all live watches, and those that fell behind after the range last changed.
    armed: BTreeSet<WatchId>,
    /// The indexes of the range's first and last change in the current block. Set only during [`ByRange::each_hit`].
    hit: Option<(usize, usize)>,
}

impl ByRange {
    /// The memory that the index needs beyond the charge for each watch.
    pub(super) fn node_bytes(&self) -> usize {
        self.others.node_bytes()
    }

    /// Counts a new watch. The watch is not notified of changes until [`ByRange::arm`] is called.
    pub(super) fn add(&mut self, range: &WatchedRange) {
        if let Some(group) = self.group(range) {
            group.watches += 1;
        }
    }

    /// Notifies this watch of changes to its range from now on.
    pub(super) fn arm(&mut self, id: WatchId, range: &WatchedRange) {
        if let Some(group) = self.group(range) {
            group.armed.insert(id);
        }
    }

    pub(super) fn remove(&mut self, id: WatchId, range: &WatchedRange) {
        let Some(group) = self.group(range) else { return };
        group.armed.remove(&id);
        group.watches -= 1;
        if group.watches > 0 {
            return;
        }
        match range.shape() {
            Shape::Key => drop(self.keys.remove(&range.from)),
            Shape::Prefix => drop(self.prefixes.remove(&range.from)),
            Shape::Other => self.others.remove(range),
            Shape::Empty => {}
        }
    }

    /// Calls `report` for each subscribed watch ([`ByRange::arm`]) whose range has changes, with two indexes that enclose them. The
    /// watch stays subscribed if `report` returns true.
    pub(super) fn each_hit(&mut self, changes: &Changes, mut report: impl FnMut(WatchId, usize, usize) -> bool) {
        let mut firsts = Vec::new();
        for place in 0..changes.len() {
            self.each_group(changes.at(place).key, |group| {
                if group.note_hit(place, place) && firsts.last() != Some(&place) {
                    firsts.push(place);
                }
            });
        }
        for place in firsts {
            self.each_group(changes.at(place).key, |group| group.report(&mut report));
        }
        self.others.each_hit(changes, |group| group.report(&mut report));
    }

    /// Visits the groups of this key and of its prefixes.
    fn each_group(&mut self, key: &[u8], mut visit: impl FnMut(&mut Group)) {
        self.keys.get_mut(key).into_iter().for_each(&mut visit);
        // Each prefix of the key is at or before it. It is therefore also a prefix of the last entry that is.
        let mut end = Bound::Included(key);
        while let Some((last, group)) = self.prefixes.range_mut::<[u8], _>((Bound::Unbounded, end)).next_back() {
            let shared = last.iter().zip(key).take_while(|(own, other)| own == other).count();
            end = if shared == last.len() {
                visit(group);
                Bound::Excluded(&key[..shared])
            } else {
                Bound::Included(&key[..shared])
            };
        }
    }

    /// Returns the range's group, creating an empty one if necessary. A range without keys has none.
    fn group(&mut self, range: &WatchedRange) -> Option<&mut Group> {
        match range.shape() {
            Shape::Key => Some(self.keys.entry(range.from.clone()).or_default()),
            Shape::Prefix => Some(self.prefixes.entry(range.from.clone()).or_default()),
            Shape::Other => Some(self.others.group(range)),
            Shape::Empty => None,
        }
    }
}

impl Group {
    /// Notes that the changes from `first` to `last` may concern the range. Returns whether no earlier one of the block did.
    #[inline]
    pub(super) fn note_hit(&mut self, first: usize, last: usize) -> bool {
        let earlier = self.hit;
        self.hit = Some((earlier.map_or(first, |(first, _)| first), last));
        earlier.is_none()
    }

    fn report(&mut self, report: &mut impl FnMut(WatchId, usize, usize) -> bool) {
        if let Some((first, last)) = self.hit.take() {
            self.armed.retain(|id| report(*id, first, last));
        }
    }
}

/// The kind of a watched range.
enum Shape {
    Key,
    Prefix,
    Other,
    Empty,
}

impl WatchedRange {
    fn shape(&self) -> Shape {
        match self.to.split_last() {
            Some((0, rest)) if *rest == *self.from => Shape::Key,
            None if self.from.is_empty() => Shape::Prefix,
            Some(_) if *self.to == *prefix_end(&self.from) => Shape::Prefix,
            Some(_) if self.to <= self.from => Shape::Empty,
            _ => Shape::Other,
        }
    }
}
