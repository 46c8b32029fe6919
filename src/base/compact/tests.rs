use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::random::SplitMix64;

#[test]
fn the_map_behaves_like_a_btree_map() {
    let mut random = SplitMix64::new(1);
    let mut map = SmallMap::new();
    let mut model = BTreeMap::new();
    for value in 0..2_000_u64 {
        let key = random.below(16);
        let before = (map.clone(), model.clone());
        match random.below(8) {
            0 | 1 => assert_eq!(map.insert(key, value), model.insert(key, value)),
            2 => assert_eq!(map.remove(&key), model.remove(&key)),
            3 => assert_eq!(map.pop_first(), model.pop_first()),
            4 => assert_eq!(map.entry(key).or_default(), model.entry(key).or_default()),
            5 => assert_eq!(
                map.entry(key).and_modify(|old| *old += 1).or_insert(value),
                model.entry(key).and_modify(|old| *old += 1).or_insert(value)
            ),
            6 => {
                map.retain(|other, _| other % 7 != key);
                model.retain(|other, _| other % 7 != key);
            }
            _ => {
                let entries = [(key, value), (key / 2, 0), (key, 1)];
                map.extend(entries);
                model.extend(entries);
            }
        }
        let key = random.below(16);
        assert_eq!(map.get(&key), model.get(&key));
        assert_eq!(map.get_mut(&key), model.get_mut(&key));
        assert_eq!(map.cmp(&before.0), model.cmp(&before.1));
        assert_eq!(format!("{map:?}"), format!("{model:?}"));
    }
}

#[test]
fn the_set_behaves_like_a_btree_set() {
    let mut random = SplitMix64::new(2);
    let mut set = SmallSet::new();
    let mut model = BTreeSet::new();
    for _ in 0..500 {
        let item = random.below(16);
        match random.below(3) {
            0 => assert_eq!(set.insert(item), model.insert(item)),
            1 => assert_eq!(set.remove(&item), model.remove(&item)),
            _ => assert_eq!(set.contains(&item), model.contains(&item)),
        }
        assert_eq!(format!("{set:?}"), format!("{model:?}"));
        assert_eq!(set, model.iter().rev().chain(&model).copied().collect());
    }
}

#[test]
fn the_sort_orders_by_key_and_keeps_the_order_of_equal_keys() {
    let mut random = SplitMix64::new(3);
    for count in 0..100 {
        let items: Vec<(u64, usize)> = (0..count).map(|position| (random.below(8), position)).collect();
        let mut sorted = items.clone();
        sort_by_key(&mut sorted, |(key, _)| *key);
        assert_eq!(sorted.len(), items.len());
        assert!(sorted.windows(2).all(|pair| pair[0] < pair[1]), "{sorted:?}");
        assert!(sorted.iter().all(|item| items[item.1] == *item), "{sorted:?}");
    }
}
