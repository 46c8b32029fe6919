//! The index from keys to watches (C-47). A change costs one lookup per range that contains its key, however many watches share that range.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use kv::Changes;
use protocol::keys::prefix_end;

use super::{WatchId, WatchedRange};
use crate::limits;

/// Watches grouped by range. Most ranges are a single key or a prefix.
#[derive(Debug, Default)]
pub(super) struct ByRange {
    prefixes: BTreeMap<Box<[u8]>, Group>,
    keys: BTreeMap<Box<[u8]>, Group>,
    others: Vec<(WatchedRange, Group)>,
}

/// The watches of one range.
#[derive(Debug, Default)]
struct Group {
    watches: usize,
    /// The watches to notify when the range changes: all live watches, and those that fell behind after the range last changed.
    armed: BTreeSet<WatchId>,
    /// The indexes of the range's first and last change in the current block. Set only during [`ByRange::each_hit`].
    hit: Option<(usize, usize)>,
}

impl ByRange {
    /// Whether one more watch of this range may be added.
    pub(super) fn has_capacity(&self, range: &WatchedRange) -> bool {
        let others = || self.others.iter().map(|(_, group)| group.watches).sum::<usize>();
        !matches!(range.shape(), Shape::Other) || others() < limits::WATCHES_OF_ODD_RANGES_MAX
    }

    /// Counts a new watch. The watch is not notified of changes until [`ByRange::arm`] is called.
    pub(super) fn add(&mut self, range: &WatchedRange) {
        self.group(range).watches += 1;
    }

    /// Notifies this watch of changes to its range from now on.
    pub(super) fn arm(&mut self, id: WatchId, range: &WatchedRange) {
        self.group(range).armed.insert(id);
    }

    pub(super) fn remove(&mut self, id: WatchId, range: &WatchedRange) {
        let group = self.group(range);
        group.armed.remove(&id);
        group.watches -= 1;
        if group.watches > 0 {
            return;
        }
        match range.shape() {
            Shape::Key => drop(self.keys.remove(&range.from)),
            Shape::Prefix => drop(self.prefixes.remove(&range.from)),
            Shape::Other => self.others.retain(|(other, _)| other != range),
        }
    }

    /// Calls `report` for each subscribed watch ([`ByRange::arm`]) whose range has changes, with the indexes of the first and last change. The
    /// watch stays subscribed if `report` returns true.
    pub(super) fn each_hit(&mut self, changes: &Changes, mut report: impl FnMut(WatchId, usize, usize) -> bool) {
        let mut firsts = Vec::new();
        for place in 0..changes.len() {
            self.each_group(changes.at(place).key, |group| {
                if group.hit.is_none() && firsts.last() != Some(&place) {
                    firsts.push(place);
                }
                group.hit = Some((group.hit.map_or(place, |(first, _)| first), place));
            });
        }
        for place in firsts {
            self.each_group(changes.at(place).key, |group| {
                if let Some((first, last)) = group.hit.take() {
                    group.armed.retain(|id| report(*id, first, last));
                }
            });
        }
    }

    fn each_group(&mut self, key: &[u8], mut visit: impl FnMut(&mut Group)) {
        let others = self.others.iter_mut().filter(|(range, _)| range.has(key)).map(|(_, group)| group);
        self.keys.get_mut(key).into_iter().chain(others).for_each(&mut visit);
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

    /// Returns the range's group, creating an empty one if necessary.
    fn group(&mut self, range: &WatchedRange) -> &mut Group {
        match range.shape() {
            Shape::Key => self.keys.entry(range.from.clone()).or_default(),
            Shape::Prefix => self.prefixes.entry(range.from.clone()).or_default(),
            Shape::Other => {
                let place = self.others.iter().position(|(other, _)| other == range).unwrap_or(self.others.len());
                if place == self.others.len() {
                    self.others.push((range.clone(), Group::default()));
                }
                &mut self.others[place].1
            }
        }
    }
}

/// The kind of a watched range.
enum Shape {
    Key,
    Prefix,
    Other,
}

impl WatchedRange {
    fn shape(&self) -> Shape {
        match self.to.split_last() {
            Some((0, rest)) if *rest == *self.from => Shape::Key,
            None if self.from.is_empty() => Shape::Prefix,
            Some(_) if *self.to == *prefix_end(&self.from) => Shape::Prefix,
            _ => Shape::Other,
        }
    }
}
