//! Tests of history, ranges in transactions and named leases (C-80 to C-87).

mod memory;
mod resume;
mod stored_once;

use protocol::Sequence;
use protocol::command::{Command, Operation};
use protocol::configuration::RECORDED_LEVEL;
use protocol::history::{EVERYTHING, HISTORY_LEVEL, HistoryAction};
use protocol::transaction::{Action, RangeRead, Results, Step, StepResult, TransactionBuilder, Ttl};

use super::for_tests::{HELD, REMOVE_ALL, Taking, execute, of_steps, reloaded, transact};
use super::sessions::Origin;
use super::*;
use crate::limits;

fn with_history() -> Store {
    let mut store = Store::new();
    execute(&mut store, &Command::History(HistoryAction::On));
    store
}

fn fill(store: &mut Store, keys: u32, ttl: Ttl) {
    for key in (0..keys).map(u32::to_be_bytes) {
        let step = Step::change(Operation::Update { key: &key, value: &[7; 100] }).with_ttl(ttl);
        assert_eq!(transact(store, &[step]), HELD);
    }
}

fn reclaim_all(store: &mut Store) {
    while store.is_reclaiming() {
        store.reclaim();
    }
}

/// Executes a command in slices, and returns the most keys that one slice removed.
fn largest_slice(store: &mut Store, origin: Origin, command: &Command<'_>) -> u64 {
    let (revision, mut largest) = (store.applied().next(), 0);
    while store.applied() < revision {
        let before = store.keys();
        let is_done = store.execute_slice(revision, origin, command).is_some();
        store.publish(if is_done { revision } else { revision.previous() });
        largest = largest.max(before - store.keys());
    }
    largest
}

#[test]
fn a_compaction_returns_all_memory_in_bounded_steps_c83() {
    let (mut store, empty) = (with_history(), Store::new().bytes());
    (0..3).for_each(|_| fill(&mut store, 3_000, Ttl::AsBefore));
    transact(&mut store, &[REMOVE_ALL]);
    let full = store.bytes();
    assert!(store.keys() == 0 && full > 9_000 * 150 && store.history_size().bytes >= full - empty - 3_000 * 48);
    execute(&mut store, &Command::History(HistoryAction::Compact(EVERYTHING)));
    assert!(
        store.history_size().bytes == 0 && store.bytes() > full * 9 / 10,
        "it is immediate in meaning and gradual in work"
    );
    reclaim_all(&mut store);
    assert_eq!((store.bytes(), store.history_size()), (empty, HistorySize::default()));
}

#[test]
fn a_snapshot_holds_only_the_compacted_changes_that_it_has_not_written_c83() {
    let mut store = with_history();
    fill(&mut store, 2_000, Ttl::AsBefore);
    let (mut taking, digest, bytes) = (Taking::begin(&mut store).unwrap(), store.digest(), store.history_size().memory);
    execute(&mut store, &Command::History(HistoryAction::Compact(EVERYTHING)));
    assert_eq!(store.snapshot_held_bytes(), bytes);
    (0..10).for_each(|_| assert!(taking.step(&store, 100)));
    store.reclaim();
    assert_eq!(store.snapshot_held_bytes(), bytes / 2);
    assert_eq!(Store::restore(taking.finish(&mut store)).digest(), digest);
}

#[test]
fn the_digest_covers_the_history_c80() {
    let digest = |first: &[u8], compaction: u64| {
        let mut store = with_history();
        [first, b"last"].iter().for_each(|value| _ = execute(&mut store, &Command::Update { key: b"k", value }));
        execute(&mut store, &Command::History(HistoryAction::Compact(Index(compaction))));
        store.digest()
    };
    assert!(digest(b"a", 1) != digest(b"b", 1) && digest(b"a", 1) != digest(b"a", 2));
    assert_eq!(digest(b"a", 3), digest(b"b", 3));
}

#[test]
fn a_restored_cluster_begins_its_history_at_its_first_revision_c80() {
    let mut store = with_history();
    fill(&mut store, 3, Ttl::AsBefore);
    let mut restored = reloaded(&mut store);
    restored.position.id.index = Index(1_000);
    let store = Store::restore(restored);
    let (status, mut reader) = (store.history_status(), store.reader());
    assert_eq!(
        (status.compacted, status.revision, status.changes, store.keys()),
        (Index(1_000), Index(1_000), 0, 3),
        "C-80: the history must begin at the restored revision"
    );
    assert!(reader.pin().history().unwrap().changes_after(Index(900), 0, Index(1_000)).is_none());
}

#[test]
fn a_history_that_does_not_lead_to_the_keys_is_detected() {
    let versioned = Versioned { value: b"v", revision: Index(2), create_revision: Index(2), version: 1 };
    let is_consistent = |items: &[Item<'_>]| {
        let mut builder = Builder::with_features(Features { history: Some(Bounds::default()), ..Features::default() });
        let what = protocol::watch::Happened::Written(versioned);
        builder.push_change(&KeyChange { key: b"k", what, omitted: None, ends: Expiry::Never, base: None, seconds: 0 });
        items.iter().for_each(|item| builder.push(item).unwrap());
        builder.finish(Index(2)).is_consistent()
    };
    assert!(is_consistent(&[Item { key: b"k", versioned }]));
    assert!(
        !is_consistent(&[]) && !is_consistent(&[Item { key: b"k", versioned: Versioned { value: b"w", ..versioned } }])
    );
}

#[test]
fn changed_keys_that_differ_only_late_or_in_trailing_zeros_are_restored_in_order() {
    let mut store = with_history();
    for length in (1..48).map(|step| step * 29 % 48) {
        for last in [1, 0, 255] {
            execute(&mut store, &Command::Update { key: &[vec![0; length - 1], vec![last]].concat(), value: b"v" });
        }
        execute(&mut store, &Command::Remove { key: &vec![0; length / 3 + 1] });
    }
    let restored = Store::restore(reloaded(&mut store));
    assert_eq!(restored.digest(), store.digest());
}

/// Searched linearly, these reads would take billions of steps.
#[test]
fn every_version_of_a_key_with_very_many_is_found_c84() {
    let (mut store, versions) = (with_history(), 200_000);
    let compaction = versions / 2;
    for revision in 2..versions {
        let compact = Command::History(HistoryAction::Compact(Index(versions / 5)));
        execute(&mut store, &if revision == compaction { compact } else { Command::Update { key: b"k", value: b"" } });
    }
    let mut reader = store.reader();
    let pinned = reader.pin();
    let history = pinned.history().unwrap();
    for revision in (history.bounds().compacted.0..versions).filter(|revision| *revision != compaction) {
        assert_eq!(history.at(Index(revision)).unwrap().get(b"k").unwrap().revision, Index(revision));
    }
}

#[test]
fn the_counts_of_a_listing_cost_no_more_than_two_passes_c84() {
    let (mut store, keys) = (with_history(), 10_000);
    fill(&mut store, keys, Ttl::AsBefore);
    let (mut reader, mut counts, revision) = (store.reader(), RangeCounts::default(), store.applied());
    let (mut from, mut allowance) = (Vec::new(), u64::MAX);
    for page in 0..u64::from(keys) / 100 {
        execute(&mut store, &Command::Remove { key: &(keys - 1 - page as u32).to_be_bytes() });
        let range = RangeRead { from: &from, revision, limit: 100, ..RangeRead::default() };
        let mut builder = of_steps(&[Step::new(Action::ReadRange(range))]);
        let pinned = reader.pin();
        let (_, results) = read(
            &builder.transaction(),
            (&pinned, pinned.current()),
            (&mut PausedRun::default(), &mut counts),
            &mut allowance,
        )
        .unwrap();
        let Some(StepResult::Range { count, items }) = Results::decode(&results).unwrap().next() else {
            panic!("no range")
        };
        assert_eq!((count, items.count()), (u64::from(keys) - 100 * page, 100));
        from = [items.last().unwrap().0.key, &[0]].concat();
    }
    assert!(u64::MAX - allowance < u64::from(keys) * 22 / 10, "{} keys were visited", u64::MAX - allowance);
}

#[test]
fn a_range_is_removed_in_slices_and_only_once_c85() {
    let (mut store, keys) = (Store::new(), 3 * limits::SLICE_KEYS as u32);
    execute(&mut store, &Command::OpenSession);
    fill(&mut store, keys, Ttl::AsBefore);
    let mut builder = of_steps(&[REMOVE_ALL]);
    let (command, origin) = (
        Command::Transaction(builder.transaction()),
        Origin { session: SessionId(1), sequence: Sequence(1), ..Origin::default() },
    );
    assert_eq!((largest_slice(&mut store, origin, &command), store.keys()), (limits::SLICE_KEYS, 0));
    let results = store.take_results().unwrap();
    assert!(Results::decode(&results).unwrap().eq([StepResult::RemovedRange(keys.into())]));
    fill(&mut store, 1, Ttl::AsBefore);
    assert_eq!(
        (largest_slice(&mut store, origin, &command), store.take_results()),
        (0, Some(results)),
        "a retry gets the first result"
    );
}

#[test]
fn a_snapshot_replaces_a_partly_applied_entry_c85() {
    let (mut store, mut ahead) = (with_history(), with_history());
    let mut builder = of_steps(&[REMOVE_ALL]);
    let command = Command::Transaction(builder.transaction());
    [&mut store, &mut ahead].into_iter().for_each(|store| fill(store, 10, Ttl::AsBefore));
    execute(&mut ahead, &command);
    store.set_slice_keys(3);
    while store.keys() == 10 {
        assert_eq!(store.execute_slice(Index(12), Origin::default(), &command), None);
        store.publish(Index(11));
    }
    drop(store.replace(reloaded(&mut ahead)));
    [&mut store, &mut ahead].into_iter().for_each(|store| fill(store, 2, Ttl::AsBefore));
    assert_eq!((store.digest(), store.is_unfinished()), (ahead.digest(), false));
}

#[test]
fn a_named_lease_lasts_for_years_and_takes_any_number_of_keys_with_it_c87() {
    let (mut store, ttl_ms) = (Store::new(), 3 * 365 * 86_400_000);
    assert_eq!(execute(&mut store, &Command::OpenNamedLease { name: 7, ttl_ms }), Outcome::LeaseOpened { ttl_ms });
    fill(&mut store, 2 * limits::SLICE_KEYS as u32 + 1, Ttl::Named(7));
    let mut store = Store::restore(reloaded(&mut store));
    assert_eq!(execute(&mut store, &Command::OpenNamedLease { name: 7, ttl_ms }), Outcome::Exists);
    let at = |ms| Origin { log_time: LogTime(ms), ..Origin::default() };
    assert_eq!(largest_slice(&mut store, at(ttl_ms), &Command::RemoveEnded), 0, "it does not end early");
    assert_eq!(
        (largest_slice(&mut store, at(ttl_ms + 1), &Command::RemoveEnded), store.keys()),
        (limits::SLICE_KEYS, 0)
    );
    assert_eq!(execute(&mut store, &Command::OpenNamedLease { name: 7, ttl_ms }), Outcome::LeaseOpened { ttl_ms });
}

#[test]
fn named_leases_take_no_places_from_sessions_c87() {
    let mut store = Store::new();
    let open = |store: &mut Store, name| execute(store, &Command::OpenNamedLease { name, ttl_ms: 60_000 });
    (1..=limits::named_leases_max(HISTORY_LEVEL) as u64)
        .for_each(|name| assert_ne!(open(&mut store, name), Outcome::SessionsFull));
    assert_eq!(
        (open(&mut store, u64::MAX), execute(&mut store, &Command::OpenSession)),
        (Outcome::SessionsFull, Outcome::SessionOpened)
    );
    store.reach_level(store.applied().next(), RECORDED_LEVEL);
    assert_ne!(open(&mut store, u64::MAX), Outcome::SessionsFull, "the next level has a higher limit");
    assert_eq!(Store::restore(reloaded(&mut store)).digest(), store.digest());
}
