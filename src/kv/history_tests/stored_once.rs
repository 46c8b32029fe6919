//! Tests of snapshots that store a current value only with its key.

use protocol::watch::Happened;

use super::*;

#[test]
fn from_level_7_a_snapshot_stores_each_value_once_c83() {
    let copies = |level| {
        let mut store = with_history();
        store.reach_level(Index(1), level);
        let write = |store: &mut Store, key, byte| execute(store, &Command::Update { key, value: &[byte; 1_000] });
        for (key, byte) in [(b"a", 1), (b"a", 2), (b"b", 3), (b"c", 4)] {
            write(&mut store, key, byte);
        }
        execute(&mut store, &Command::Remove { key: b"c" });
        let (mut taking, digest) = (Taking::begin(&mut store).unwrap(), store.digest());
        write(&mut store, b"b", 5);
        while taking.step(&store, 1) {}
        let of_changes = [1, 2, 3, 4].map(|byte| taking.file.windows(1_000).any(|value| value == [byte; 1_000]));
        let restored = Store::restore(taking.finish(&mut store));
        assert_eq!(restored.digest(), digest);
        assert_eq!(restored.reader().pin().get(b"b").unwrap().value, [3; 1_000]);
        of_changes
    };
    assert_eq!([HISTORY_LEVEL, RECORDED_LEVEL].map(copies), [[true; 4], [true, false, false, true]]);
}

#[test]
fn an_omitted_value_that_the_keys_do_not_supply_is_detected() {
    let written =
        |revision, value| Versioned { value, revision: Index(revision), create_revision: Index(2), version: 1 };
    let is_consistent = |revisions: &[u64], item: Option<Versioned<'_>>| {
        let mut builder = Builder::with_features(Features { history: Some(Bounds::default()), ..Features::default() });
        for revision in revisions {
            let (what, omitted) = (Happened::Written(written(*revision, b"")), Some(OmittedValue::of(b"the value")));
            builder.push_change(&KeyChange { key: b"k", what, omitted, ends: Expiry::Never, base: None, seconds: 0 });
        }
        item.into_iter().for_each(|versioned| builder.push(&Item { key: b"k", versioned }).unwrap());
        builder.finish(Index(3)).is_consistent()
    };
    assert!(is_consistent(&[2], Some(written(2, b"the value"))));
    for value in [&b"the valve"[..], b"a longer value", &[0; 9]] {
        assert!(!is_consistent(&[2], Some(written(2, value))), "{value:?}");
    }
    assert!(!is_consistent(&[2], None));
    assert!(!is_consistent(&[2, 3], Some(written(3, b"the value"))), "the older version would stay blank");
}
