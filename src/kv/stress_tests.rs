//! Reader threads running concurrently with the writer on real hardware, for sanitizers. The tests are
//! bounded by counts and use no clocks or sleeps.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use super::*;
use protocol::command::Command;
use protocol::history::HistoryAction;

const READERS: usize = 3;
const KEYS: u64 = 16;
static ENTRIES: LazyLock<u64> = LazyLock::new(|| testkit::amount(15_000, 60_000));
/// The number of entries between snapshot installations. Each snapshot is slightly newer than the list.
static ENTRIES_PER_LIST: LazyLock<u64> = LazyLock::new(|| *ENTRIES / 60);
/// Number of times that every reader must have pinned the store before the writer stops.
const PINS: u64 = 2_000;

/// Entry r writes the value r to "left/k" and "right/k", or removes both, with k = r % KEYS.
fn names(number: u64) -> [Vec<u8>; 2] {
    ["left", "right"].map(|side| format!("{side}/{number:02}").into_bytes())
}

fn removes(revision: u64) -> bool {
    (revision / KEYS).is_multiple_of(3)
}

/// The revision that wrote `number`'s value as of `applied`.
fn expected(number: u64, applied: u64) -> Option<u64> {
    let revision = (0..=applied).rev().take(KEYS as usize).find(|revision| revision % KEYS == number)?;
    (revision > 0 && !removes(revision)).then_some(revision)
}

fn apply(store: &mut Store, revision: u64) {
    let [left, right] = names(revision % KEYS);
    let value = revision.to_le_bytes();
    let commands = if removes(revision) {
        [Command::Remove { key: &left }, Command::Remove { key: &right }]
    } else {
        [Command::Update { key: &left, value: &value }, Command::Update { key: &right, value: &value }]
    };
    store.apply_all(Index(revision), &commands, &mut Vec::new());
    store.publish(Index(revision));
}

fn number(found: Versioned<'_>) -> u64 {
    let value = u64::from_le_bytes(found.value.try_into().expect("eight bytes"));
    assert_eq!(found.revision, Index(value));
    value
}

/// The contents of a snapshot at `revision`.
fn restored(revision: u64) -> Restored {
    let mut builder = Builder::new();
    let all = |side: usize| (0..KEYS).filter_map(move |k| Some((names(k)[side].clone(), expected(k, revision)?)));
    for (key, written) in all(0).chain(all(1)) {
        let (value, revision) = (written.to_le_bytes(), Index(written));
        let versioned = Versioned { value: &value, revision, create_revision: revision, version: 1 };
        builder.push(&Item { key: &key, versioned }).expect("ascending");
    }
    for_tests::restored(builder.finish(Index(revision)))
}

/// Frees replaced lists as they arrive, like the bulk worker.
fn free(lists: &std::sync::mpsc::Receiver<Retired>) -> usize {
    let free = |mut list: Retired| {
        while let Err(left) = list.try_free() {
            list = left;
            thread::yield_now(); // a reader was interrupted within a pin
        }
    };
    lists.iter().map(free).count()
}

/// Checks that the state seen at `revision` is exactly the result of the entries up to that revision.
fn check<'a>(
    revision: u64,
    salt: u64,
    get: impl Fn(&[u8]) -> Option<Versioned<'a>>,
    range: impl Iterator<Item = Item<'a>>,
) {
    let [left, right] = names(salt % KEYS);
    let pair = [get(&left), get(&right)].map(|found| found.map(number));
    assert_eq!(pair, [expected(salt % KEYS, revision); 2], "at {revision}");
    let seen: Vec<(Vec<u8>, u64)> = range.map(|item| (item.key.to_vec(), number(item.versioned))).collect();
    let all = |side: usize| (0..KEYS).filter_map(move |k| Some((names(k)[side].clone(), expected(k, revision)?)));
    assert_eq!(seen, all(0).chain(all(1)).collect::<Vec<_>>(), "at {revision}");
}

/// Moves a few nodes and versions. A cycle moves all of them, and unmaps their span.
fn keep_moving(store: &mut Store) {
    if !store.is_defragmenting() && store.applied().0.is_multiple_of(16) {
        store.begin_defragmenting(u64::MAX, u64::MAX);
    }
    store.defragment(40, true);
}

/// Stops the readers when it is dropped.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A view id shared with the readers.
#[derive(Default)]
struct Posted {
    revision: AtomicU64,
    serial: AtomicU64,
}

impl Posted {
    fn post(&self, view: ViewId) {
        self.revision.store(view.revision.0, Ordering::Relaxed);
        self.serial.store(view.serial, Ordering::Relaxed);
    }

    /// Reads the id. A torn read yields an id that matches no view.
    fn look(&self) -> ViewId {
        let (revision, serial) = (self.revision.load(Ordering::Relaxed), self.serial.load(Ordering::Relaxed));
        ViewId { boot: 1, revision: Index(revision), serial }
    }
}

fn read(mut reader: Reader, posted: &Posted, pins: &AtomicU64, at_views: &AtomicU64, stop: &AtomicBool) {
    let (mut last, mut salt) = (0, 0);
    while !stop.load(Ordering::Relaxed) {
        salt += 7;
        let pinned = reader.pin();
        let applied = pinned.applied().0;
        assert!(applied >= last, "applied went back from {last} to {applied}");
        last = applied;
        let view = posted.look();
        let at_view = pinned.at_view(view);
        check(applied, salt, |key| pinned.get(key), pinned.range(b"", None));
        if let Some(at_view) = at_view {
            check(view.revision.0, salt, |key| at_view.get(key), at_view.range(b"", None));
            at_views.fetch_add(1, Ordering::Relaxed);
        }
        pins.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn readers_beside_the_writer() {
    let mut store = Store::new();
    let empty = store.bytes();
    let posted = Posted::default();
    let stop = AtomicBool::new(false);
    let pins: [AtomicU64; READERS] = Default::default();
    let at_views: [AtomicU64; READERS] = Default::default();
    let (retire, retired) = std::sync::mpsc::channel();
    let freed = thread::scope(|scope| {
        let freeing = scope.spawn(move || free(&retired));
        let _stop_readers = Stop(&stop); // also when the writer fails
        for (pins, at_views) in pins.iter().zip(&at_views) {
            let (reader, posted, stop) = (store.reader(), &posted, &stop);
            scope.spawn(move || {
                // A reader that fails must not leave the writer waiting for its pins.
                let result = std::panic::catch_unwind(|| read(reader, posted, pins, at_views, stop));
                pins.fetch_add(PINS, Ordering::Relaxed);
                at_views.fetch_add(1, Ordering::Relaxed);
                result.unwrap();
            });
        }
        let busy = |counts: &[AtomicU64], least| counts.iter().any(|count| count.load(Ordering::Relaxed) < least);
        let mut view: Option<ViewId> = None;
        let mut revision = 0;
        while revision < *ENTRIES || busy(&pins, PINS) || busy(&at_views, 1) {
            revision += 1;
            if revision.is_multiple_of(*ENTRIES_PER_LIST) {
                revision += revision % 90;
                retire.send(store.replace(restored(revision))).expect("it is waiting for them");
                view = None; // the view was closed when its list was replaced
                continue;
            }
            apply(&mut store, revision);
            keep_moving(&mut store);
            if revision.is_multiple_of(50) {
                match view.take() {
                    Some(view) => assert!(store.close_view(view)),
                    // No slot is free: a reader was preempted while pinned, and all views closed since then wait for it.
                    None => view = store.open_view(1).ok(),
                }
                view.into_iter().for_each(|view| posted.post(view));
            }
            if store.backlog() > 100_000 {
                thread::yield_now(); // a reader was interrupted within a pin
            }
        }
        if let Some(view) = view {
            assert!(store.close_view(view));
        }
        drop(retire);
        freeing.join().expect("every list is left in the end")
    });
    assert!(freed >= 30, "{freed} lists were replaced");
    // No readers remain, so everything is freed.
    while store.is_defragmenting() {
        store.defragment(100, false);
    }
    for key in (0..KEYS).flat_map(names) {
        for_tests::execute(&mut store, &Command::Remove { key: &key });
    }
    while store.backlog() > 0 || store.views().held_bytes > 0 {
        let before = (store.backlog(), store.views(), store.bytes());
        // Unlinked items stay in the backlog until the next call frees them, so the first call may not shrink the backlog.
        store.publish(store.applied());
        store.publish(store.applied());
        assert_ne!((store.backlog(), store.views(), store.bytes()), before, "each two calls go on");
    }
    assert_eq!((store.bytes(), store.keys(), store.views()), (empty, 0, ViewCounts::default()));
}

/// Reads the oldest revision that is held and all changes since, and holds a little of the history.
fn read_history(mut reader: Reader, pins: &AtomicU64, stop: &AtomicBool) {
    let mut salt = 0;
    while !stop.load(Ordering::Relaxed) {
        salt += 7;
        let pinned = reader.pin();
        let history = pinned.history().expect("it is on").held_from(Index(0));
        let first = history.first().max(Index(2 * KEYS)).min(pinned.applied());
        let past = history.at(first).expect("it is held");
        if first.0 >= 2 * KEYS {
            check(first.0, salt, |key| past.get(key), past.range(b"", None));
        }
        for change in history.changes_after(first, 0, pinned.applied()).expect("they are held") {
            assert!(names(change.revision.0 % KEYS).iter().any(|name| name == change.key()));
            assert_eq!(
                change.written().map(|found| number(found.versioned)),
                expected(change.revision.0 % KEYS, change.revision.0)
            );
            assert!(change.previous().is_none_or(|previous| number(previous.versioned) == change.revision.0 - KEYS));
        }
        let compacted = history.bounds().compacted;
        drop(pinned);
        reader.hold_history((salt % 3 == 0).then_some(Hold::at(compacted)));
        pins.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn readers_of_the_history_beside_moves_and_compactions_c96() {
    let mut store = Store::new();
    for_tests::execute(&mut store, &Command::History(HistoryAction::On));
    let (stop, pins) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        let _stop_readers = Stop(&stop);
        let read = |reader| scope.spawn(|| read_history(reader, &pins, &stop));
        let readers: Vec<_> = (0..READERS).map(|_| read(store.reader())).collect();
        let mut revision = 1;
        while (revision < *ENTRIES / 2 || pins.load(Ordering::Relaxed) < PINS)
            && !readers.iter().any(|reader| reader.is_finished())
        {
            revision += 1;
            if revision.is_multiple_of(40) {
                let compact = Command::History(HistoryAction::Compact(Index(revision.saturating_sub(150))));
                store.execute(Index(revision), Default::default(), &compact);
                store.limit_readers(ReaderLimits {
                    held_bytes: 20_000,
                    unseen: Index(u64::MAX),
                    view_bytes: 0,
                    is_snapshot_urgent: false,
                });
            }
            apply(&mut store, revision);
            keep_moving(&mut store);
            if store.backlog() > 100_000 {
                thread::yield_now(); // a reader was interrupted within a pin
            }
        }
    });
    store.list.check_pointers();
}
