//! Tests of the leaps by which a watch of few keys passes the changes of other keys.

use super::*;

/// A history of 6,000 changes of other keys, with three revisions that concern the keys from `w`. Each of those has
/// changes of other keys first, so many that a walk comes to its leap inside the revision.
fn with_rare_changes() -> Store {
    let mut store = with_history();
    for rare in [Some(b"w1"), Some(b"w2"), None] {
        (0..2_000u32).for_each(|key| {
            execute(&mut store, &Command::Update { key: &key.to_be_bytes(), value: b"v" });
        });
        let mut builder = TransactionBuilder::default();
        for key in (0..100u32).map(u32::to_be_bytes) {
            builder.then(Step::change(Operation::Update { key: &key, value: b"v" }));
        }
        builder.then(Step::change(
            rare.map_or(Operation::Remove { key: b"w1" }, |key| Operation::Update { key, value: b"v" }),
        ));
        execute(&mut store, &Command::Transaction(builder.transaction()));
    }
    store
}

#[test]
fn a_walk_leaps_over_the_changes_of_other_keys_and_misses_none_of_its_own_c88() {
    let store = with_rare_changes();
    let mut reader = store.reader();
    let pinned = reader.pin();
    let history = pinned.history().unwrap();
    // A walk looks at 64 changes before it leaps, and never leaps out of a transaction.
    let ranges: [([&[u8]; 2], usize); 4] =
        [([b"w", b""], 1_000), ([b"w1", b"w1\0"], 1_000), ([b"x", b"y"], 64 + 101), ([b"\0\0\x01", b""], usize::MAX)];
    for (range @ [from, to], visits_max) in ranges {
        for (after, up_to) in [(1, 6_004), (1, 4_002), (1_990, 6_003), (2_002, 6_004)] {
            let (after, up_to) = (Index(after), Index(up_to));
            let own = |change: LoggedChange<'_>| {
                let is_own = change.key() >= from && (to.is_empty() || change.key() < to);
                is_own.then(|| (change.revision, change.key().to_vec()))
            };
            let leaping = || history.changes_of(range, Cursor::after(after), up_to).unwrap();
            let expected = history.changes_after(after, 0, up_to).unwrap().filter_map(own);
            assert!(leaping().filter_map(own).eq(expected), "C-88: {range:?} from {after} to {up_to}");
            assert!(leaping().count() <= visits_max, "{range:?}: {} visits", leaping().count());
        }
    }
}
