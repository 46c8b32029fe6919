//! The watched ranges that are neither one key nor a prefix, in an interval tree.

use std::cell::RefCell;

use kv::Changes;
use rb_interval_map::{Interval, IntervalMap};

use super::WatchedRange;
use super::by_range::Group;
use crate::limits;

/// The memory of a node in the tree's vector, which grows by doubling.
const NODE_BYTES: usize = 2 * (size_of::<Interval<Point>>() + 48);

#[derive(Debug, Default)]
pub(super) struct Intervals {
    /// A search of the tree yields only shared references. The box keeps the nodes small.
    tree: IntervalMap<Point, Box<RefCell<Group>>>,
    /// The most ranges that the tree has had. It keeps the memory of their nodes.
    peak: usize,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Point {
    Key(Box<[u8]>),
    AfterAllKeys,
}

impl Intervals {
    /// The memory of the tree's nodes, including those of removed ranges.
    pub(super) fn node_bytes(&self) -> usize {
        self.peak * NODE_BYTES
    }

    /// Returns the group of a range that is not empty, creating one if necessary.
    pub(super) fn group(&mut self, range: &WatchedRange) -> &mut Group {
        let wanted = interval(range);
        if self.tree.get(&wanted).is_none() {
            self.tree.insert(interval(range), Box::default());
            self.peak = self.peak.max(self.tree.len());
        }
        self.tree.get_mut(&wanted).expect("inserted above").get_mut()
    }

    pub(super) fn remove(&mut self, range: &WatchedRange) {
        self.tree.remove(&interval(range));
        if self.tree.len() > self.peak / 8 {
            return;
        }
        // Only a new tree frees the nodes.
        self.peak = self.tree.len();
        for (interval, group) in std::mem::replace(&mut self.tree, IntervalMap::with_capacity(self.peak)) {
            self.tree.insert(interval, group);
        }
    }

    /// Notes the changes in the groups that they concern, and then visits each of those once.
    pub(super) fn each_hit(&mut self, changes: &Changes, mut visit: impl FnMut(&mut Group)) {
        if self.tree.is_empty() {
            return;
        }
        let (mut groups, mut hits, mut first) = (Vec::new(), 0, 0);
        while first < changes.len() {
            // Many overlapping ranges would cost their number for each change, so the rest then counts as one change.
            let last = if hits < limits::INTERVAL_HITS_MAX { first } else { changes.len() - 1 };
            for (_, group) in self.tree.find_all_overlap(&enclosing((first..=last).map(|place| changes.at(place).key)))
            {
                hits += 1;
                if group.borrow_mut().note_hit(first, last) {
                    groups.push(group);
                }
            }
            first = last + 1;
        }
        groups.into_iter().for_each(|group| visit(&mut group.borrow_mut()));
    }
}

fn interval(range: &WatchedRange) -> Interval<Point> {
    let end = if range.to.is_empty() { Point::AfterAllKeys } else { Point::Key(range.to.clone()) };
    Interval::new(Point::Key(range.from.clone()), end)
}

/// The shortest interval that has all these keys.
fn enclosing<'k>(keys: impl Iterator<Item = &'k [u8]> + Clone) -> Interval<Point> {
    let (least, greatest) = keys.clone().min().zip(keys.max()).expect("there is a key");
    Interval::new(Point::Key(least.into()), Point::Key([greatest, &[0]].concat().into()))
}
