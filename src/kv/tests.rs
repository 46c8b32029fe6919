//! Tests of the store as a whole.

use protocol::command::Command;

use super::for_tests::{execute, update};
use super::*;

/// Publishes empty entries until there is nothing left to reclaim.
fn settle(store: &mut Store) {
    for _ in 0..1_000 {
        store.publish(store.applied().next());
    }
}

fn key(number: u64) -> [u8; 16] {
    let mut key = *b"key/0000........";
    key[8..].copy_from_slice(&number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes());
    key
}

const MANY: u64 = 5_000;

#[test]
fn unpublished_entries_are_not_seen() {
    let mut store = Store::new();
    let mut reader = store.reader();
    let mut outcomes = Vec::new();
    execute(&mut store, &update(b"a", b"1"));
    store.apply_all(Index(2), &[update(b"a", b"2"), update(b"b", b"2"), update(b"a", b"3")], &mut outcomes);
    assert_eq!(outcomes, [Outcome::Updated, Outcome::Created, Outcome::Updated]);
    {
        let pinned = reader.pin();
        assert_eq!(pinned.get(b"a").map(|found| found.value), Some(&b"1"[..]));
        assert_eq!(pinned.get(b"b"), None);
        assert_eq!(pinned.range(b"", None).count(), 1);
        store.publish(Index(2));
        assert_eq!(pinned.get(b"b"), None, "a pin stays at its revision");
    }
    let pinned = reader.pin();
    assert_eq!(pinned.get(b"a").map(|found| (found.value, found.version)), Some((&b"3"[..], 3)));
    assert_eq!(pinned.get(b"b").map(|found| found.value), Some(&b"2"[..]));
}

#[test]
#[should_panic(expected = "is published already")]
fn a_published_revision_is_not_written_again() {
    let mut store = Store::new();
    execute(&mut store, &update(b"a", b"1"));
    store.apply(Index(1), &update(b"a", b"2"));
}

#[test]
#[should_panic(expected = "applied went back")]
fn applied_never_goes_back() {
    let mut store = Store::new();
    store.publish(Index(2));
    store.publish(Index(1));
}

/// Versions that a pin can see are retained. After the pin is released, they are all freed in bounded steps.
#[test]
fn a_pin_holds_old_versions_back_and_no_longer() {
    let mut store = Store::new();
    execute(&mut store, &update(b"a", &[0; 100]));
    let bytes = store.bytes();
    let mut reader = store.reader();
    let pinned = reader.pin();
    for number in 0..MANY {
        execute(&mut store, &update(b"a", &[number as u8; 100]));
    }
    assert_eq!(pinned.get(b"a").map(|found| found.value), Some(&[0; 100][..]));
    assert_eq!(store.backlog(), MANY, "the pin's revision and all above it are kept");
    assert!(store.bytes() > bytes + 100 * MANY);
    drop(pinned);
    while store.backlog() > 0 {
        let before = store.bytes();
        store.publish(store.applied().next());
        assert!(before - store.bytes() <= 200 * crate::limits::RECLAIM_STEPS as u64, "in bounded steps");
    }
    assert_eq!(store.bytes(), bytes);
    assert_eq!(reader.pin().get(b"a").map(|found| found.version), Some(MANY + 1));
}

/// Tombstones are freed with their nodes, so an emptied store is as small as a new one.
#[test]
fn removed_keys_leave_nothing_behind() {
    let mut store = Store::new();
    let empty = store.bytes();
    for number in 0..MANY {
        execute(&mut store, &update(&key(number), b"value"));
    }
    let full = store.bytes();
    for number in 0..MANY {
        assert_eq!(execute(&mut store, &Command::Remove { key: &key(number) }), Outcome::Removed);
    }
    assert!(store.bytes() < empty + full / 4, "reclaiming keeps pace with the writes");
    settle(&mut store);
    assert_eq!((store.bytes(), store.keys(), store.backlog()), (empty, 0, 0));
    assert_eq!(store.reader().pin().range(b"", None).count(), 0);
}

/// For each overwritten key, a view retains only the version that was current at its revision. All other old versions are freed.
#[test]
fn a_view_holds_exactly_what_it_needs() {
    let mut store = Store::new();
    for number in 0..10 {
        execute(&mut store, &update(&key(number), &[7; 48]));
    }
    let before = store.bytes();
    let view = store.open_view(1).expect("the first");
    for round in 0..MANY {
        execute(&mut store, &update(&key(round % 5), &[8; 48]));
        execute(&mut store, &update(b"new", &[9; 48]));
    }
    execute(&mut store, &Command::Remove { key: &key(0) });
    settle(&mut store);
    let version = version_bytes(48);
    assert_eq!(store.views(), ViewCounts { open: 1, held_bytes: 5 * version, abandoned: 0 });
    assert_eq!(store.backlog(), 0);
    let tombstone = version - version_bytes(0); // one of the five is a tombstone and has no value
    let new_node = node_bytes(&mut store, b"new");
    assert_eq!(store.bytes(), before + 5 * version - tombstone + new_node + version);
    let mut reader = store.reader();
    {
        let pinned = reader.pin();
        let at_view = pinned.at_view(view).expect("open");
        assert_eq!(at_view.revision(), Index(10));
        assert_eq!(at_view.range(b"", None).count(), 10);
        assert!(at_view.range(b"", None).all(|item| item.versioned.value == [7; 48]));
        assert_eq!(at_view.get(b"new"), None);
        assert_eq!(pinned.range(b"", None).count(), 10, "nine and the new one");
    }
    assert!(store.close_view(view));
    assert!(!store.close_view(view));
    assert!(reader.pin().at_view(view).is_none());
    settle(&mut store);
    assert_eq!(store.views(), ViewCounts::default());
    execute(&mut store, &Command::Remove { key: b"new" });
    execute(&mut store, &update(&key(0), &[7; 48]));
    settle(&mut store);
    assert!(store.bytes().abs_diff(before) < 200, "only the height of one tower may differ");
}

/// The charge for a version with a value of this length.
fn version_bytes(value_bytes: usize) -> u64 {
    base::pool::charged_bytes(40 + value_bytes) as u64
}

/// The size of the node of `key`: the bytes freed by removing the key, apart from its version.
fn node_bytes(store: &mut Store, key: &[u8]) -> u64 {
    let value = store.get(key).expect("it exists").value.to_vec();
    let before = store.bytes();
    execute(store, &Command::Remove { key });
    settle(store);
    let bytes = before - store.bytes() - version_bytes(value.len());
    // Rewrite the key until its tower has its previous height.
    loop {
        execute(store, &update(key, &value));
        if store.bytes() == before {
            return bytes;
        }
        execute(store, &Command::Remove { key });
        settle(store);
    }
}

/// When a view closes, its old versions are passed to another view that still needs them.
#[test]
fn views_inherit_from_each_other() {
    let mut store = Store::new();
    execute(&mut store, &update(b"a", b"old"));
    let views = [store.open_view(1).expect("one"), store.open_view(1).expect("two")];
    assert_ne!(views[0], views[1]);
    execute(&mut store, &update(b"b", b"1"));
    let third = store.open_view(1).expect("three");
    execute(&mut store, &update(b"a", b"new"));
    settle(&mut store);
    let held = store.views().held_bytes;
    assert!(held > 0);
    let mut reader = store.reader();
    for (closed, left) in [(third, 2), (views[1], 1), (views[0], 0)] {
        let pinned = reader.pin();
        let at_view = pinned.at_view(closed).expect("open");
        assert!(store.close_view(closed));
        settle(&mut store);
        assert_eq!(at_view.get(b"a").map(|found| found.value), Some(&b"old"[..]), "whole as long as the pin");
        drop(pinned);
        settle(&mut store);
        assert_eq!(store.views(), ViewCounts { open: left, held_bytes: if left > 0 { held } else { 0 }, abandoned: 0 });
        let pinned = reader.pin();
        assert!(pinned.at_view(closed).is_none());
        for view in views.iter().take(left) {
            let at_view = pinned.at_view(*view).expect("open");
            assert_eq!(at_view.get(b"a").map(|found| found.value), Some(&b"old"[..]));
            assert_eq!(at_view.get(b"b"), None);
        }
    }
}

#[test]
fn a_view_that_holds_too_much_is_abandoned() {
    let mut store = Store::new();
    store.set_view_bytes_max(1_000);
    for number in 0..20 {
        execute(&mut store, &update(&key(number), &[1; 100]));
    }
    settle(&mut store);
    let before = store.bytes();
    let view = store.open_view(1).expect("the first");
    for number in 0..20 {
        execute(&mut store, &update(&key(number), &[2; 100]));
        settle(&mut store);
        assert!(store.views().held_bytes <= 1_200);
    }
    assert_eq!(store.views(), ViewCounts { open: 0, held_bytes: 0, abandoned: 1 });
    assert!(store.reader().pin().at_view(view).is_none());
    assert!(!store.close_view(view));
    assert_eq!(store.bytes(), before);
}

#[test]
fn views_are_few_and_their_ids_are_not_reused() {
    let mut store = Store::new();
    let mut reader = store.reader();
    let first: Vec<ViewId> =
        std::iter::from_fn(|| store.open_view(7).ok()).take(crate::limits::VIEWS_MAX + 1).collect();
    assert_eq!(first.len(), crate::limits::VIEWS_MAX);
    assert_eq!(store.open_view(7), Err(ViewsFull));
    let pinned = reader.pin();
    assert!(store.close_view(first[3]));
    assert_eq!(store.open_view(7), Err(ViewsFull), "somebody may still read at it");
    drop(pinned);
    let again = store.open_view(7).expect("the place is free, with no entry in between");
    let pinned = reader.pin();
    assert!(pinned.at_view(first[3]).is_none());
    assert!(pinned.at_view(again).is_some());
    assert!(pinned.at_view(ViewId { boot: 8, ..again }).is_none());
    assert!(pinned.at_view(ViewId { revision: Index(1), ..again }).is_none());
    assert!(pinned.at_view(ViewId { serial: 0, ..again }).is_none());
}

/// The store may be dropped before or after its readers, with all kinds of garbage still pending. The last owner asserts that all
/// memory is freed.
#[test]
fn store_and_readers_may_go_in_any_order() {
    for order in 0..3 {
        let mut store = Store::new();
        for number in 0..20 {
            execute(&mut store, &update(&key(number % 10), b"value"));
        }
        let (mut first, mut second) = (store.reader(), store.reader());
        store.open_view(1).expect("the first");
        let pinned = first.pin();
        execute(&mut store, &update(&key(1), b"other"));
        execute(&mut store, &Command::Remove { key: &key(2) });
        store.apply(store.applied().next(), &update(b"unpublished", b""));
        match order {
            0 => drop(store),
            1 => {
                drop(pinned);
                drop(first);
                drop(store);
                let pinned = second.pin();
                assert_eq!(pinned.get(&key(1)).map(|found| found.value), Some(&b"other"[..]));
                assert_eq!(pinned.range(b"", None).count(), 9);
                continue;
            }
            _ => {
                drop(second);
                drop(pinned);
                drop(first);
                continue;
            }
        }
        assert_eq!(pinned.get(&key(1)).map(|found| found.value), Some(&b"value"[..]));
        assert_eq!(pinned.range(b"", None).count(), 10);
    }
}

#[test]
fn reader_slots_are_given_back() {
    let mut store = Store::new();
    for round in 1..=3 {
        let readers: Vec<Reader> = (0..crate::limits::READERS_MAX).map(|_| store.reader()).collect();
        execute(&mut store, &update(b"a", b"1"));
        assert!(readers.into_iter().all(|mut reader| reader.pin().applied() == Index(round)));
    }
}

#[test]
fn prefetching_any_number_of_keys_has_no_visible_effect() {
    let mut store = Store::new();
    for number in 0..2_000 {
        execute(&mut store, &update(&key(2 * number), b"v"));
    }
    let mut reader = store.reader();
    let pinned = reader.pin();
    for count in [0, 1, 2, 15, 16, 17, 33, 64] {
        let numbers: Vec<u64> = (0..count).map(|number| number * 97 % 4_100).collect();
        let keys: Vec<[u8; 16]> = numbers.iter().map(|number| key(*number)).collect();
        store.warm(keys.iter().map(|key| &key[..]));
        pinned.warm(keys.iter().map(|key| &key[..]));
        for (number, key) in numbers.iter().zip(&keys) {
            assert_eq!(pinned.get(key).is_some(), number % 2 == 0 && *number < 4_000, "{number}");
        }
    }
    let mut empty = Store::new();
    empty.warm([&b"a"[..], b"b", b"c"].into_iter());
    assert_eq!(empty.get(b"a"), None);
}

#[test]
fn lookups_after_warming_see_the_pinned_state_in_any_order_and_despite_later_writes() {
    let keys: Vec<[u8; 16]> = (0..200).map(key).collect();
    let orders: [fn(usize) -> usize; 4] = [|step| step, |step| 199 - step, |step| step / 2, |step| step * 3 % 200];
    for order in orders {
        let mut store = Store::new();
        keys.iter().step_by(2).for_each(|key| _ = execute(&mut store, &Command::Update { key, value: key }));
        let mut reader = store.reader();
        let pinned = reader.pin();
        // Some keys are created before the searches, and all change after them.
        keys.iter().step_by(3).for_each(|key| _ = execute(&mut store, &Command::Update { key, value: b"later" }));
        pinned.warm(keys.iter().map(|key| &key[..]));
        keys.iter().for_each(|key| _ = execute(&mut store, &Command::Remove { key }));
        keys.iter().step_by(5).for_each(|key| _ = execute(&mut store, &Command::Update { key, value: b"again" }));
        for number in (0..200).map(order) {
            let key = &keys[number][..];
            assert_eq!(pinned.get(key).map(|found| found.value), (number % 2 == 0).then_some(key), "{number}");
        }
    }
}

/// The target is at most 80 bytes of overhead per key.
#[test]
fn bytes_per_key() {
    let mut store = Store::new();
    let keys = 100_000;
    for number in 0..keys {
        execute(&mut store, &Command::Put { key: &key(number), value: &[1; 64] });
    }
    let overhead = store.bytes() as f64 / keys as f64 - 80.0;
    println!("{overhead:.1} bytes besides key and value");
    assert_eq!(store.keys(), keys);
    assert!((68.0..80.0).contains(&overhead), "{overhead:.1} bytes per key");
}

/// Reading one page of a view must not walk an unbounded number of keys that were written after the view was opened.
#[test]
fn a_range_visits_a_bounded_number_of_keys_visible_or_not_c21() {
    let mut store = Store::new();
    let mut reader = store.reader();
    for key in 0..5u64 {
        execute(&mut store, &update(&(key * 100).to_be_bytes(), b"v"));
    }
    let view = store.open_view(1).expect("the first");
    for key in 0..60u64 {
        execute(&mut store, &update(&(201 + key % 50).to_be_bytes(), b"v"));
    }
    let pinned = reader.pin();
    let at = pinned.at_view(view).expect("it is open");
    let (mut from, mut pages, mut found) = (Vec::new(), 0, Vec::new());
    loop {
        let mut range = at.range(&from, None).at_most(10);
        found.extend(range.by_ref().map(|item| item.key.to_vec()));
        pages += 1;
        assert!(range.looked() <= 10);
        let Some(rest) = range.rest() else { break };
        assert_eq!(range.looked(), 10, "it goes on as long as it may");
        from = rest.to_vec();
    }
    let keys: Vec<Vec<u8>> = (0..5u64).map(|key| (key * 100).to_be_bytes().to_vec()).collect();
    assert_eq!((found, pages), (keys, 6), "5 keys and 50 that the view does not show");
    let end = 250u64.to_be_bytes();
    let mut range = at.range(&200u64.to_be_bytes(), Some(&end)).at_most(50);
    assert_eq!((range.by_ref().count(), range.rest()), (1, None), "what is behind the end is no rest");
}

#[test]
fn a_pin_has_the_number_of_keys_of_its_own_revision_or_none_c19() {
    use protocol::transaction::{Action, Step, TransactionBuilder};

    let mut store = Store::new();
    let mut reader = store.reader();
    store.set_slice_keys(1);
    store.apply(Index(1), &Command::Put { key: b"a", value: b"v" });
    store.publish(Index(1));
    let pinned = reader.pin();
    store.apply(Index(2), &Command::Update { key: b"a", value: b"w" });
    store.publish(Index(2));
    assert_eq!(pinned.keys(), Some(1));

    // Revision 3 is first published in the middle of the removal.
    store.apply(Index(3), &Command::Put { key: b"b", value: b"v" });
    let mut removal = TransactionBuilder::default();
    removal.then(Step::new(Action::RemoveRange { from: b"", to: b"" }));
    let removal = Command::Transaction(removal.transaction());
    let mut has_removed_some = false;
    while store.execute_slice(Index(4), crate::sessions::Origin::default(), &removal).is_none() {
        store.publish(Index(3));
        has_removed_some |= store.keys() == 1;
        assert_eq!((pinned.keys(), store.reader().pin().keys()), (None, Some(2)));
    }
    store.publish(Index(4));
    assert_eq!((has_removed_some, store.reader().pin().keys()), (true, Some(0)));
}
