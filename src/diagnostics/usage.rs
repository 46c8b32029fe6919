//! Counts keys and bytes by prefix, in memory that does not grow with the number of keys or prefixes.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::Text;

/// The bytes that end a part of a key's name.
const SEPARATORS: [u8; 2] = *b"/:";
const GROUPS_MAX: usize = 50;
const LARGEST_MAX: usize = 10;

/// The keys that were counted so far. All sizes are those of keys plus values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub prefix: Text,
    pub keys: u64,
    pub bytes: u64,
    /// The largest groups, largest first.
    pub groups: Vec<Group>,
    /// The number of smaller groups, which are not listed.
    pub other_groups: u64,
    /// The largest keys, largest first.
    pub largest: Vec<LargeKey>,
    /// The number of all keys in the store, for showing progress.
    pub store_keys: u64,
    /// Set while the count is incomplete: see [`Query::MoreUsage`](crate::Query::MoreUsage).
    pub cursor: Option<u64>,
}

/// The keys whose names agree up to a separator. A key with fewer parts than the depth counts for the prefix up to its last separator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub prefix: Text,
    pub keys: u64,
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeKey {
    pub key: Text,
    pub bytes: u64,
}

/// A count in progress.
#[derive(Clone, Debug)]
pub struct UsageCounter {
    depth: usize,
    /// The groups that may get further keys. Each one's prefix begins with that of the one before.
    open: Vec<Group>,
    /// The totals, and the groups that are complete.
    usage: Usage,
}

impl UsageCounter {
    /// Begins a count that groups keys by the first `depth` parts that follow `prefix`.
    pub fn new(prefix: &[u8], depth: usize) -> UsageCounter {
        UsageCounter { depth, open: Vec::new(), usage: Usage { prefix: prefix.into(), ..Usage::default() } }
    }

    pub fn prefix(&self) -> &[u8] {
        &self.usage.prefix.0
    }

    /// Counts a key. Keys must have the prefix, and come in ascending order.
    pub fn add(&mut self, key: &[u8], value_bytes: usize) {
        let (prefix, bytes) = (&key[..self.group_length(key)], (key.len() + value_bytes) as u64);
        // The keys with a common prefix are consecutive, so a group is complete at the first key without its prefix.
        while let Some(group) = self.open.pop_if(|group| !key.starts_with(&group.prefix.0)) {
            self.usage.close(group);
        }
        match self.open.last_mut().filter(|group| group.prefix.0.len() == prefix.len()) {
            Some(group) => (group.keys, group.bytes) = (group.keys + 1, group.bytes + bytes),
            None => self.open.push(Group { prefix: prefix.into(), keys: 1, bytes }),
        }
        self.usage.keys += 1;
        self.usage.bytes += bytes;
        let largest = &mut self.usage.largest;
        if largest.get(LARGEST_MAX - 1).is_none_or(|last| last.bytes < bytes) {
            largest.truncate(LARGEST_MAX - 1);
            largest.insert(largest.partition_point(|other| other.bytes >= bytes), LargeKey { key: key.into(), bytes });
        }
    }

    /// Returns the keys that were counted so far.
    pub fn usage(&self) -> Usage {
        let mut usage = self.usage.clone();
        self.open.iter().for_each(|group| usage.close(group.clone()));
        usage
    }

    fn group_length(&self, key: &[u8]) -> usize {
        // A separator at the start of a key, as in `/registry/pods`, ends no part.
        let start = self.prefix().len();
        let separators = (start.max(1)..key.len()).filter(|position| SEPARATORS.contains(&key[*position]));
        separators.take(self.depth).last().map_or(start, |position| position + 1)
    }
}

impl Usage {
    fn close(&mut self, group: Group) {
        let rank = |group: &Group| Reverse(group.bytes);
        let position =
            self.groups.partition_point(|other| (rank(other), &other.prefix) < (rank(&group), &group.prefix));
        self.groups.insert(position, group);
        if self.groups.len() > GROUPS_MAX {
            self.groups.pop();
            self.other_groups += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    fn groups(prefix: &str, depth: usize, keys: &[&str]) -> Vec<(String, u64)> {
        let mut counter = UsageCounter::new(prefix.as_bytes(), depth);
        keys.iter().filter(|key| key.starts_with(prefix)).for_each(|key| counter.add(key.as_bytes(), 100));
        let shown = |group: Group| (String::from_utf8(group.prefix.0).expect("text"), group.keys);
        counter.usage().groups.into_iter().map(shown).collect()
    }

    #[test]
    fn keys_are_grouped_by_the_parts_after_the_prefix() {
        let keys = ["/registry/pods/a", "/registry/pods/b", "/registry/secrets/c", "flag", "user:1", "user:2", "zone"];
        let expected = |groups: &[(&str, u64)]| {
            groups.iter().map(|(prefix, keys)| (prefix.to_string(), *keys)).collect::<Vec<_>>()
        };
        assert_eq!(groups("", 1, &keys), expected(&[("/registry/", 3), ("user:", 2), ("", 2)]));
        assert_eq!(groups("/registry/", 1, &keys), expected(&[("/registry/pods/", 2), ("/registry/secrets/", 1)]));
        assert_eq!(
            groups("", 2, &keys),
            expected(&[("/registry/pods/", 2), ("user:", 2), ("", 2), ("/registry/secrets/", 1)])
        );
    }

    #[test]
    fn the_largest_groups_and_keys_are_those_of_a_count_that_keeps_everything() {
        let letters = |number: u32| (0..7).map(move |place| b"a/b:0"[(number / 5_u32.pow(place) % 5) as usize]);
        let keys: BTreeSet<Vec<u8>> =
            (0..40_000).map(|number| letters(number * 7).take(1 + number as usize % 7).collect()).collect();
        let value_bytes = |key: &[u8]| key.iter().fold(7, |hash, byte| (hash * 31 + usize::from(*byte)) % 100_003);
        for depth in 0..5 {
            let (mut counter, mut all) = (UsageCounter::new(b"", depth), BTreeMap::<&[u8], u64>::new());
            for key in &keys {
                counter.add(key, value_bytes(key));
                *all.entry(&key[..counter.group_length(key)]).or_default() += (key.len() + value_bytes(key)) as u64;
            }
            let (usage, mut all) = (counter.usage(), Vec::from_iter(all));
            all.sort_by_key(|(prefix, bytes)| (Reverse(*bytes), *prefix));
            let listed: Vec<(&[u8], u64)> =
                usage.groups.iter().map(|group| (&group.prefix.0[..], group.bytes)).collect();
            assert_eq!(listed, all[..all.len().min(GROUPS_MAX)], "depth {depth}");
            assert_eq!((usage.keys, listed.len() as u64 + usage.other_groups), (keys.len() as u64, all.len() as u64));
            let mut sizes: Vec<u64> = keys.iter().map(|key| (key.len() + value_bytes(key)) as u64).collect();
            sizes.sort_by_key(|bytes| Reverse(*bytes));
            assert!(usage.largest.iter().map(|key| key.bytes).eq(sizes.into_iter().take(LARGEST_MAX)));
        }
    }
}
