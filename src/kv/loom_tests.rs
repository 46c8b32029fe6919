//! Loom models of readers running concurrently with the writer, using the shipped code:
//!
//! ```text
//! RUSTFLAGS="--cfg loom" cargo test --release --lib kv::loom
//! ```
//!
//! Every access to a node or version, and every free, goes through a guard (`sync::Alive`). A model therefore fails if memory is read
//! during or after its free. Loom explores all executions that the memory model allows, up to the given number of preemptions. Under
//! loom a list has two levels, at most two readers and at most two views.

use loom::thread;
use protocol::Position;

use super::*;
use protocol::command::Command;

fn model(preemptions: usize, run: impl Fn() + Sync + Send + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(preemptions);
    builder.check(run);
}

fn update<'a>(key: &'a [u8], value: &'a [u8]) -> Command<'a> {
    Command::Update { key, value }
}

/// Applies and publishes one entry.
fn write(store: &mut Store, commands: &[Command<'_>]) {
    let revision = store.applied().next();
    store.apply_all(revision, commands, &mut Vec::new());
    store.publish(revision);
}

fn value<'a>(found: Option<Versioned<'a>>) -> Option<&'a [u8]> {
    found.map(|found| found.value)
}

/// Checks that a pin sees "a" and "b" from the same entry, given that entry r wrote the value [r] to both.
fn sees_whole_entries(pinned: &Pinned<'_>) {
    let (a, b) = (value(pinned.get(b"a")), value(pinned.get(b"b")));
    let applied = [pinned.applied().0 as u8];
    assert_eq!((a, b), (Some(&applied[..]), Some(&applied[..])));
}

#[test]
fn an_entry_of_two_keys_is_seen_whole_or_not_at_all() {
    model(5, || {
        let mut store = Store::new();
        let mut reader = store.reader();
        let reading = thread::spawn(move || {
            let first = {
                let pinned = reader.pin();
                let applied = pinned.applied();
                let found = (value(pinned.get(b"a")).is_some(), value(pinned.get(b"b")).is_some());
                assert_eq!(found, (applied >= Index(1), applied >= Index(1)));
                assert_eq!(pinned.range(b"", None).count(), if applied >= Index(1) { 2 } else { 0 });
                applied
            };
            assert!(reader.pin().applied() >= first);
        });
        write(&mut store, &[update(b"b", &[1]), update(b"a", &[1])]);
        reading.join().unwrap();
    });
}

#[test]
fn updates_beside_a_reader() {
    model(5, || {
        let mut store = Store::new();
        write(&mut store, &[update(b"a", &[1]), update(b"b", &[1])]);
        let mut reader = store.reader();
        let reading = thread::spawn(move || sees_whole_entries(&reader.pin()));
        // The second write frees the version that the first superseded, unless a reader still uses it.
        write(&mut store, &[update(b"a", &[2]), update(b"b", &[2])]);
        write(&mut store, &[update(b"a", &[3]), update(b"b", &[3])]);
        reading.join().unwrap();
    });
}

/// A reader pins twice. Versions read during the first pin may be freed during the second.
#[test]
fn a_reader_that_pins_twice() {
    model(4, || {
        let mut store = Store::new();
        write(&mut store, &[update(b"a", &[1])]);
        let mut reader = store.reader();
        let reading = thread::spawn(move || {
            for _ in 0..2 {
                let pinned = reader.pin();
                assert_eq!(value(pinned.get(b"a")), Some(&[pinned.applied().0 as u8][..]));
            }
        });
        for revision in 2..5 {
            write(&mut store, &[update(b"a", &[revision])]);
        }
        reading.join().unwrap();
    });
}

#[test]
fn a_node_that_is_removed_and_freed_under_a_walk() {
    model(4, || {
        let mut store = Store::new();
        write(&mut store, &[update(b"a", &[1]), update(b"b", &[1]), update(b"c", &[1])]);
        let mut reader = store.reader();
        let reading = thread::spawn(move || {
            let pinned = reader.pin();
            let keys: Vec<&[u8]> = pinned.range(b"", None).map(|item| item.key).collect();
            let expected: &[&[u8]] = if pinned.applied() < Index(2) { &[b"a", b"b", b"c"] } else { &[b"a", b"c"] };
            assert_eq!(keys, expected);
        });
        write(&mut store, &[Command::Remove { key: b"b" }]); // unlinks the value, and then the node
        write(&mut store, &[]); // frees both
        reading.join().unwrap();
    });
}

/// A key is recreated while its old node is being reclaimed.
#[test]
fn a_key_that_is_removed_and_created_again() {
    model(4, || {
        let mut store = Store::new();
        write(&mut store, &[update(b"b", &[1])]);
        let mut reader = store.reader();
        let reading = thread::spawn(move || {
            let pinned = reader.pin();
            let expected: Option<&[u8]> = match pinned.applied().0 {
                1 => Some(&[1]),
                2 => None,
                _ => Some(&[3]),
            };
            assert_eq!(value(pinned.get(b"b")), expected);
        });
        write(&mut store, &[Command::Remove { key: b"b" }]);
        write(&mut store, &[update(b"b", &[3])]);
        write(&mut store, &[]);
        reading.join().unwrap();
    });
}

/// A reader that finds the view open reads the complete state at the view's revision, even though the writer concurrently closes the view
/// and unlinks and frees its versions.
#[test]
fn a_view_that_is_closed_under_its_reader() {
    model(4, || {
        let mut store = Store::new();
        write(&mut store, &[update(b"a", &[1])]);
        let mut reader = store.reader();
        let view = store.open_view(1).expect("the first");
        write(&mut store, &[update(b"a", &[2])]);
        let reading = thread::spawn(move || {
            let pinned = reader.pin();
            if let Some(at_view) = pinned.at_view(view) {
                assert_eq!(value(at_view.get(b"a")), Some(&[1][..]));
            }
        });
        assert!(store.close_view(view));
        write(&mut store, &[]);
        write(&mut store, &[]);
        reading.join().unwrap();
    });
}

/// A view's id reaches another thread without other synchronisation. Reads at the view still see all writes up to its revision.
#[test]
fn a_view_that_is_opened_beside_a_pin() {
    model(4, || {
        let mut store = Store::new();
        let mut reader = store.reader();
        let view = ViewId { boot: 1, revision: Index(1), serial: sync::VIEWS as u64 }; // the id that the first view will get
        let reading = thread::spawn(move || {
            let pinned = reader.pin();
            if let Some(at_view) = pinned.at_view(view) {
                assert_eq!(value(at_view.get(b"a")), Some(&[1][..]));
            }
        });
        write(&mut store, &[update(b"a", &[1])]);
        assert_eq!(store.open_view(1), Ok(view));
        write(&mut store, &[update(b"a", &[2])]);
        reading.join().unwrap();
    });
}

/// Moves every node and version, and frees the originals unless the reader can still reach them. No revision is published meanwhile.
fn move_all(store: &mut Store) {
    store.begin_defragmenting(u64::MAX, u64::MAX);
    (0..5).for_each(|_| store.defragment(100, true));
}

#[test]
fn keys_that_are_moved_and_freed_under_a_walk() {
    model(2, || {
        let mut store = Store::new();
        write(&mut store, &[update(b"a", &[1]), update(b"b", &[1])]);
        let mut reader = store.reader();
        let reading = thread::spawn(move || (0..2).for_each(|_| sees_whole_entries(&reader.pin())));
        move_all(&mut store);
        write(&mut store, &[update(b"a", &[2]), update(b"b", &[2])]);
        reading.join().unwrap();
    });
}

/// A store with history, in which each entry r from 2 to 5 has written the value [r] to "a".
fn with_history() -> Store {
    let mut store = Store::new();
    store.execute(Index(1), Default::default(), &Command::History(protocol::history::HistoryAction::On));
    store.publish(Index(1));
    (2..=5).for_each(|revision| write(&mut store, &[update(b"a", &[revision])]));
    store
}

/// Reads the oldest version that is held, which needs a jump, and the change after it.
fn sees_the_held_history(pinned: &Pinned<'_>) {
    let history = pinned.history().expect("it is on").held_from(Index(0));
    let first = history.first().max(Index(2));
    assert_eq!(value(history.at(first).expect("it is held").get(b"a")), Some(&[first.0 as u8][..]));
    let change =
        history.changes_after(first, 0, pinned.applied()).and_then(|mut changes| changes.next()).expect("it is held");
    assert_eq!(
        (change.key(), value(change.previous().map(|found| found.versioned))),
        (&b"a"[..], Some(&[first.0 as u8][..]))
    );
}

#[test]
fn a_history_that_is_moved_under_its_reader() {
    model(2, || {
        let mut store = with_history();
        let mut reader = store.reader();
        let reading = thread::spawn(move || sees_the_held_history(&reader.pin()));
        move_all(&mut store);
        reading.join().unwrap();
    });
}

#[test]
fn held_changes_that_are_released_under_their_reader() {
    model(3, || {
        let mut store = with_history();
        let mut reader = store.reader();
        reader.hold_history(Some(Hold::at(Index(0))));
        store.execute(
            Index(6),
            Default::default(),
            &Command::History(protocol::history::HistoryAction::Compact(Index(4))),
        );
        store.publish(Index(6));
        let reading = thread::spawn(move || sees_the_held_history(&reader.pin()));
        store.limit_readers(ReaderLimits {
            held_bytes: 0,
            unseen: Index(u64::MAX),
            view_bytes: 0,
            is_snapshot_urgent: false,
        });
        (0..3).for_each(|_| store.reclaim());
        reading.join().unwrap();
    });
}

/// The last owner frees everything; loom reports any leak.
#[test]
fn the_store_is_dropped_before_its_reader() {
    model(5, || {
        let mut store = Store::new();
        write(&mut store, &[update(b"a", &[1])]);
        let mut reader = store.reader();
        let reading = thread::spawn(move || {
            let pinned = reader.pin();
            assert_eq!(value(pinned.get(b"a")), Some(&[pinned.applied().0 as u8][..]));
        });
        write(&mut store, &[update(b"a", &[2])]);
        drop(store);
        reading.join().unwrap();
    });
}

/// A snapshot state at `applied`, in which "a" and "b" have that revision as their value.
fn restored(applied: u64) -> Restored {
    let value = [applied as u8];
    let versioned = Versioned { value: &value, revision: Index(applied), create_revision: Index(1), version: 1 };
    let mut builder = Builder::new();
    for key in [b"a", b"b"] {
        builder.push(&Item { key, versioned }).expect("ascending");
    }
    let id = protocol::EntryId { term: protocol::Term(1), index: Index(applied) };
    Restored {
        users: Default::default(),
        position: Position { id, ..Position::default() },
        identity: protocol::format::ClusterIdentity { cluster: protocol::ClusterId(1), members: Vec::new() },
        configuration: None,
        built: builder.finish(Index(applied)),
    }
}

/// The list is replaced, and freed by a third thread, while a reader pins twice. Each pin sees one complete list.
#[test]
fn a_list_that_is_replaced_and_freed_beside_a_reader() {
    model(3, || {
        let mut store = Store::new();
        write(&mut store, &[update(b"a", &[1]), update(b"b", &[1])]);
        let mut reader = store.reader();
        let reading = thread::spawn(move || {
            sees_whole_entries(&reader.pin());
            sees_whole_entries(&reader.pin());
        });
        let retired = store.replace(restored(5));
        let freeing = thread::spawn(move || retired.try_free().is_ok());
        write(&mut store, &[update(b"a", &[6]), update(b"b", &[6])]);
        freeing.join().unwrap();
        reading.join().unwrap();
    });
}

/// A reader either finds its view closed, or reads from the list on which the view was opened, whether that is the old or the new list.
#[test]
fn views_of_a_list_that_is_replaced() {
    model(3, || {
        let mut store = Store::new();
        write(&mut store, &[update(b"a", &[1])]);
        let mut reader = store.reader();
        let old = store.open_view(1).expect("the first");
        write(&mut store, &[update(b"a", &[2])]);
        let new = ViewId { boot: 1, revision: Index(5), serial: 2 * sync::VIEWS as u64 }; // the id that the second view will get
        let reading = thread::spawn(move || {
            let pinned = reader.pin();
            if let Some(at_view) = pinned.at_view(old) {
                assert_eq!(value(at_view.get(b"a")), Some(&[1][..]));
            }
            if let Some(at_view) = pinned.at_view(new) {
                assert_eq!(value(at_view.get(b"a")), Some(&[5][..]));
            }
        });
        let retired = store.replace(restored(5));
        assert_eq!(store.open_view(1), Ok(new));
        write(&mut store, &[update(b"a", &[6])]);
        drop(retired.try_free());
        reading.join().unwrap();
    });
}
