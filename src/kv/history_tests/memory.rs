//! Tests of the store's ledger, of moves, and of history that is held or shed (C-94 to C-99).

use base::pool::SPAN_BYTES;

use super::*;
use crate::for_tests::append;

fn compact_all(store: &mut Store) {
    execute(store, &Command::History(HistoryAction::Compact(EVERYTHING)));
}

fn put(store: &mut Store, key: u32, bytes: usize) {
    execute(store, &Command::Update { key: &key.to_be_bytes(), value: &vec![key as u8; bytes] });
}

#[test]
fn the_history_in_the_ledger_is_what_a_compaction_frees_c94() {
    let mut store = with_history();
    fill(&mut store, 500, Ttl::AsBefore);
    let keys = store.memory().keys;
    fill(&mut store, 500, Ttl::AsBefore);
    assert_eq!(store.memory().keys, keys, "history is not growth");
    (0..100_u32).for_each(|key| _ = execute(&mut store, &Command::Remove { key: &key.to_be_bytes() }));
    let (before, bytes) = (store.memory(), store.bytes());
    let fingers = |store: &Store| store.list.memory_of_fingers().overhead;
    let fingers_before = fingers(&store);
    assert_eq!((before.pages(), before.held), (bytes + fingers_before, 0));
    assert_eq!(Store::restore(reloaded(&mut store)).memory().history / 1_000, before.history / 1_000);
    compact_all(&mut store);
    assert_eq!(store.memory().history, 0);
    reclaim_all(&mut store);
    let overhead = before.overhead - fingers_before + fingers(&store);
    assert_eq!(store.memory(), StoreMemory { history: 0, overhead, ..before });
    assert_eq!(bytes - store.bytes(), before.history);
}

#[test]
fn the_reserve_covers_the_removal_of_the_keys_that_expire_c95() {
    let mut store = with_history();
    execute(&mut store, &Command::OpenNamedLease { name: 1, ttl_ms: 1_000 });
    let lease = SessionId(store.applied().0);
    (0..2).for_each(|_| fill(&mut store, 500, Ttl::Named(1)));
    let (blocks, reserve) = (store.list.bytes() as u64, store.memory().reserve);
    execute(&mut store, &Command::CloseLease { lease });
    assert_eq!((store.list.bytes() as u64, store.memory().reserve), (blocks + reserve, 0), "C-95: the reserve");
}

/// A busy reader is pinned whenever the writer looks, and always at the same revision.
#[test]
fn memory_is_freed_beside_a_busy_reader_while_no_entry_is_applied_c95() {
    let mut store = with_history();
    (0..2).for_each(|_| fill(&mut store, 100, Ttl::AsBefore));
    let mut reader = store.reader();
    compact_all(&mut store);
    for _ in 0..10 {
        let _pinned = reader.pin();
        store.reclaim();
    }
    assert_eq!((store.memory().held, store.can_free()), (0, false), "C-95: memory stays in use");
}

#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs many spans")]
fn sparse_spans_are_unmapped_with_and_without_history_c96() {
    for mut store in [Store::new(), with_history()] {
        (0..8_000).for_each(|key| put(&mut store, key, 3_000));
        for key in (0..8_000_u32).filter(|key| key % 10 != 0) {
            execute(&mut store, &Command::Remove { key: &key.to_be_bytes() });
        }
        compact_all(&mut store);
        // With history on, these keys pin their spans through old versions.
        (0..8_000).step_by(20).for_each(|key| put(&mut store, key, 10));
        reclaim_all(&mut store);
        let (before, digest) = (store.memory(), store.digest());
        assert!(before.unused > 16 << 20, "{before:?}");
        assert!(store.begin_defragmenting(before.unused, u64::MAX));
        let steps = std::iter::from_fn(|| store.is_defragmenting().then(|| store.defragment(100, true))).count();
        store.list.check_pointers();
        assert!(steps > 50 && store.memory().unused < SPAN_BYTES as u64, "{steps} steps to {:?}", store.memory());
        let StoreMemory { overhead, unused, .. } = store.memory();
        assert_eq!((store.memory(), store.digest()), (StoreMemory { overhead, unused, ..before }, digest));
        assert!(
            (10..8_000_u32).step_by(20).all(|key| store.get(&key.to_be_bytes()).unwrap().value == [key as u8; 3_000])
        );
    }
}

#[test]
fn a_list_that_is_replaced_during_a_cycle_is_freed_whole_c96() {
    let mut store = with_history();
    fill(&mut store, 100, Ttl::AsBefore);
    let mut newer = with_history();
    fill(&mut newer, 200, Ttl::AsBefore);
    assert!(store.begin_defragmenting(u64::MAX, u64::MAX));
    [1_000, 100].into_iter().for_each(|steps| store.defragment(steps, true));
    let retired = store.replace(reloaded(&mut newer));
    assert!(retired.try_free().is_ok() && !store.is_defragmenting());
}

#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs the sizes that the pool reports")]
fn held_changes_are_released_oldest_first_when_their_memory_is_needed_c97() {
    let mut store = with_history();
    let mut reader = store.reader();
    reader.hold_history(Some(Hold::at(Index(0))));
    (0..100).for_each(|_| put(&mut store, 0, 1_000));
    compact_all(&mut store);
    let mut first_held = |store: &mut Store, held_bytes| {
        store.limit_readers(ReaderLimits {
            held_bytes,
            unseen: Index(u64::MAX),
            view_bytes: 0,
            is_snapshot_urgent: false,
        });
        (0..4).for_each(|_| store.reclaim());
        assert!(store.memory().held <= held_bytes && !store.can_free());
        let pinned = reader.pin();
        let history = pinned.history().unwrap();
        assert!(history.at(Index(50)).is_err(), "a compaction is immediate for new requests");
        history.held_from(Index(0)).compacted().0
    };
    assert_eq!([200_000, 50_000, 200_000, 0].map(|bytes| first_held(&mut store, bytes)), [0, 61, 61, 102]);
}

#[test]
fn only_a_reader_that_keeps_up_holds_unseen_changes_beyond_the_limit_c97() {
    let mut store = with_history();
    let reader = store.reader();
    reader.hold_history(Some(Hold::at(Index(0))));
    (0..100).for_each(|_| put(&mut store, 0, 1_000));
    compact_all(&mut store);
    store.limit_readers(ReaderLimits { held_bytes: 5_000, unseen: Index(0), view_bytes: 0, is_snapshot_urgent: false });
    let holds = [Hold::at(Index(0)), Hold { revision: Index(0), keeping_up: store.applied() }];
    let [for_live, for_stalled] = holds.map(|hold| {
        reader.hold_history(Some(hold));
        (0..4).for_each(|_| store.reclaim());
        store.memory().held
    });
    assert!(for_live > 90_000 && (1..=5_000).contains(&for_stalled), "C-97: {for_live} and {for_stalled} bytes");
}

#[test]
fn a_node_that_has_shed_history_gives_the_same_results_and_recovers_c99() {
    let mut stores = [with_history(), with_history()];
    let both = |stores: &mut [Store; 2], command: &Command<'_>| {
        let origin = Origin { log_time: LogTime(1_000 * stores[0].applied().0), ..Origin::default() };
        let [first, second] = stores.each_mut().map(|store| {
            let reply = append(store, origin, command);
            (reply, store.take_results(), store.history_status().revision)
        });
        assert_eq!(first, second, "C-99: {command:?}");
    };
    (0..20).for_each(|value| both(&mut stores, &Command::Update { key: b"k", value: &[value; 100] }));
    both(&mut stores, &Command::RemoveEnded);
    assert!(stores[1].shed_history(0) && !stores[1].shed_history(0));
    reclaim_all(&mut stores[1]);
    assert_eq!(stores[1].history_size().changes, 1);

    let read = |to| {
        of_steps(&[Step::new(Action::ReadRange(RangeRead {
            from: b"k",
            to,
            revision: Index(9),
            ..RangeRead::default()
        }))])
    };
    assert!(stores[1].needs_shed_history(&Command::Transaction(read(b"l").transaction())));
    assert!(!stores[1].needs_shed_history(&Command::Transaction(read(b"k").transaction())));
    both(&mut stores, &Command::Transaction(read(b"k").transaction()));
    for revision in [10, 10, 21] {
        assert!(stores[1].has_shed_history());
        both(&mut stores, &Command::History(HistoryAction::Trim(Index(revision))));
        both(&mut stores, &Command::Transaction(read(b"k").transaction()));
    }
    assert!(!stores[1].has_shed_history() && stores[0].digest() == stores[1].digest());
}
