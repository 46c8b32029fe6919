//! Tests of watches against a real store, with the test acting as the replica.

use kv::{Reader, Store};
use protocol::command::Command;
use protocol::history::HistoryAction;
use protocol::transaction::{Action, Step, TransactionBuilder};
use protocol::watch::{Change, Happened, Watch};

use super::*;
use crate::service::Response;

/// A store, its change history, and the watches of one io loop.
struct Rig {
    store: Store,
    reader: Reader,
    recent: RecentChanges,
    watches: Watches,
    revision: u64,
}

/// A frame as a client sees it: part, revision, and the changed keys, with `-` before removed keys.
type Seen = (Part, u64, Vec<String>);

fn id(request: u64) -> WatchId {
    WatchId::new(ConnectionId { slot: 1, generation: 1 }, RequestId(request))
}

impl Rig {
    fn new() -> Rig {
        let mut store = Store::new();
        store.record();
        let reader = store.reader();
        Rig { store, reader, recent: RecentChanges::after(Index(0)), watches: Watches::default(), revision: 0 }
    }

    fn watch(&mut self, request: u64, from: &[u8], to: &[u8], start: Start) {
        let watch = Watch { from, to, start, ..Watch::default() };
        self.begin(request, WatchedRange::new(&watch, false), start);
    }

    /// What a new watch of this user gets first if it starts after `revision`: a reset, or so many changes.
    fn replayed(&mut self, user: UserId, revision: u64) -> Option<usize> {
        let start = delivery::permitted_start(Start::After(Index(revision)), user, &self.reader.pin());
        self.watch(9, b"", b"", start);
        let (part, _, keys) = self.delivered(9).remove(0);
        (part == Part::Changes).then_some(keys.len())
    }

    fn begin(&mut self, request: u64, range: WatchedRange, start: Start) {
        self.watches.begin(id(request), Identity::NONE, range, start, [Index(self.revision), Index(u64::MAX)]);
        let mut due = Vec::new();
        self.watches.take_recent(self.recent.clone(), &mut due);
        assert!(due.contains(&id(request)));
    }

    /// Writes each key in its own entry (`-key` removes it) and notifies the watches. Returns the watches that are due.
    fn write(&mut self, keys: &[impl AsRef<str>]) -> Vec<WatchId> {
        for key in keys.iter().map(AsRef::as_ref) {
            self.revision += 1;
            let command = match key.strip_prefix('-') {
                Some(key) => Command::Remove { key: key.as_bytes() },
                None => Command::Update { key: key.as_bytes(), value: b"v" },
            };
            self.store.apply(Index(self.revision), &command);
        }
        self.publish()
    }

    fn execute(&mut self, command: &Command<'_>) -> Vec<WatchId> {
        self.revision += 1;
        self.store.execute(Index(self.revision), Default::default(), command);
        self.publish()
    }

    /// Empties the buffer of recent changes, as a restart does.
    fn restart(&mut self) {
        self.recent = RecentChanges::after(Index(self.revision));
    }

    fn publish(&mut self) -> Vec<WatchId> {
        self.store.publish(Index(self.revision));
        let changes = Arc::new(self.store.take_changes());
        self.recent.push(Arc::clone(&changes));
        let mut due = Vec::new();
        self.watches.take_changes(changes, &mut due);
        due
    }

    /// Lets a watch send once. Returns its batches as encoded frames.
    fn send(&mut self, request: u64) -> (Next, Vec<Vec<u8>>) {
        let mut batches = Vec::new();
        let next = self.watches.send(id(request), &self.reader.pin(), &mut 0, &mut |tag, response| {
            let (Response::Events(events), mut frame) = (response, Vec::new()) else { panic!("not events") };
            assert_eq!(tag, RequestId(request));
            watch::Events::encode_changes(tag, events.revision, events.part, events.count, events.changes, &mut frame);
            batches.push(frame);
        });
        (next, batches)
    }

    /// Collects everything that can be delivered to a watch now.
    fn delivered(&mut self, request: u64) -> Vec<Seen> {
        let mut delivered = Vec::new();
        loop {
            let (next, batches) = self.send(request);
            for frame in &batches {
                let events = decode(frame);
                let key = |change: &Change<'_>| {
                    if let Happened::Previous(previous) = change.what {
                        return format!("was {}", previous.revision);
                    }
                    let gone = if matches!(change.what, Happened::Written(_)) { "" } else { "-" };
                    format!("{gone}{}", String::from_utf8_lossy(change.key))
                };
                delivered.push((events.part, events.revision.0, events.changes.iter().map(key).collect()));
            }
            if next == Next::Wait {
                return delivered;
            }
        }
    }
}

fn decode(frame: &[u8]) -> watch::Events<'_> {
    let (frame, _) = protocol::split(frame, 1 << 24).expect("a valid frame").expect("all of it");
    watch::Events::decode(&frame).expect("events")
}

fn changes(revision: u64, keys: &[&str]) -> Vec<Seen> {
    vec![(Part::Changes, revision, keys.iter().map(|key| (*key).to_owned()).collect())]
}

#[test]
fn a_watch_receives_only_the_changes_of_its_range_c45() {
    let mut rig = Rig::new();
    rig.write(&["a/1", "b"]);
    rig.watch(1, b"a/", b"a0", Start::Now); // a prefix
    rig.watch(2, b"b", b"b\0", Start::Now); // one key
    rig.watch(3, b"a/2", b"b", Start::Now); // neither
    rig.watch(4, b"", b"", Start::Now);
    for request in 1..=4 {
        assert_eq!(rig.delivered(request), changes(2, &[]), "it is live from here on");
    }
    assert_eq!(rig.write(&["c"]), [id(4)], "the others are not even looked at");
    assert_eq!(rig.write(&["a/1", "-b", "a/3"]), [id(1), id(2), id(3)]);
    assert_eq!(rig.delivered(1), changes(6, &["a/1", "a/3"]));
    assert_eq!(rig.delivered(2), changes(6, &["-b"]));
    assert_eq!(rig.delivered(3), changes(6, &["a/3"]));
    assert_eq!(rig.delivered(4), changes(6, &["c", "a/1", "-b", "a/3"]), "what has come in two pieces, too");
    assert_eq!(rig.delivered(4), []);
}

#[test]
fn a_watch_resumes_after_the_given_revision_c45() {
    let mut rig = Rig::new();
    rig.write(&["a", "b", "-a", "c"]);
    rig.watch(1, b"", b"", Start::After(Index(2)));
    assert_eq!(rig.delivered(1), changes(4, &["-a", "c"]));
    // A watch that starts at the newest revision receives no changes.
    rig.watch(2, b"", b"", Start::After(Index(4)));
    assert_eq!(rig.delivered(2), changes(4, &[]));
}

/// C-46: if the history lacks the needed changes, the whole range is sent instead.
#[test]
fn a_revision_that_is_too_old_means_the_whole_range_c46() {
    let mut rig = Rig::new();
    rig.write(&["a", "b", "-a"]);
    rig.recent = RecentChanges::after(Index(3));
    rig.watch(1, b"", b"", Start::After(Index(1)));
    let delivered = rig.delivered(1);
    assert_eq!(delivered.first(), Some(&(Part::First, 3, vec!["b".to_owned()])));
    assert_eq!(delivered.last(), changes(3, &[]).last());
    // The same applies to a revision that the cluster has not reached: it belongs to another cluster.
    rig.watch(2, b"", b"", Start::After(Index(99)));
    assert_eq!(rig.delivered(2)[0].0, Part::First);
}

/// C-47: for a client that does not read, only its position is stored.
#[test]
fn a_slow_client_resumes_at_its_position_c47() {
    let mut rig = Rig::new();
    rig.watch(1, b"", b"", Start::Now);
    rig.delivered(1);
    assert_eq!(rig.write(&["a"]), [id(1)]);
    rig.watches.postpone(id(1));
    assert_eq!(rig.write(&["b", "c"]), [], "it is not told again before it reads");
    assert_eq!(rig.delivered(1), changes(3, &["a", "b", "c"]));
    assert_eq!(rig.write(&["d"]), [id(1)]);
    assert_eq!(rig.delivered(1), changes(4, &["d"]));
}

#[test]
fn a_watch_that_was_overtaken_does_not_count_as_keeping_up_c97() {
    let mut rig = Rig::new();
    for (request, key) in [(1, b"a"), (2, b"b")] {
        let range = WatchedRange::new(&Watch { from: key, to: &[key[0], 0], ..Watch::default() }, false);
        rig.watches.begin(id(request), Identity::NONE, range, Start::Now, [Index(0); 2]);
    }
    rig.watches.take_recent(rig.recent.clone(), &mut Vec::new());
    (1..=2).for_each(|request| drop(rig.delivered(request)));
    assert_eq!(rig.write(&["z", "a", "z"]), [id(1)]);
    rig.watches.postpone(id(1));
    let needed = [0, 1, 2, 9].map(|floor| rig.watches.needed_after(Index(floor)).map(|revision| revision.0));
    assert_eq!(needed, [1, 1, 3, 3].map(Some));
}

/// Keys change while a range of many pages is being sent.
#[test]
fn changes_during_a_range_read_are_sent_between_pages_c46() {
    let mut rig = Rig::new();
    let keys: Vec<String> = (0..40_000).map(|number| format!("{number:08}")).collect();
    rig.write(&keys);
    rig.watch(1, b"", b"", Start::State);
    let (mut known, mut frames) = (std::collections::BTreeSet::new(), 0);
    loop {
        let (next, batches) = rig.send(1);
        for frame in &batches {
            for change in decode(frame).changes {
                match change.what {
                    Happened::Written(_) => known.insert(change.key.to_vec()),
                    _ => known.remove(change.key),
                };
            }
            frames += 1;
        }
        if next == Next::Wait {
            break;
        }
        // Remove a key at the start, add a key at the end, and recreate a key that was already sent.
        let number = frames % 1_000;
        rig.write(&[format!("-{number:08}"), format!("9{number:07}"), format!("{number:08}x")]);
    }
    assert!(frames > 3, "{frames}");
    let state: std::collections::BTreeSet<Vec<u8>> =
        rig.reader.pin().range(b"", None).map(|item| item.key.to_vec()).collect();
    assert_eq!(known.len(), state.len());
    assert!(known == state);
}

/// The range is sent again if the history drops changes to keys that were already sent.
#[test]
fn a_range_is_sent_anew_if_its_changes_are_forgotten_meanwhile_c46() {
    let mut rig = Rig::new();
    let keys: Vec<String> = (0..40_000).map(|number| format!("{number:08}")).collect();
    rig.write(&keys);
    rig.watch(1, b"", b"", Start::State);
    assert_eq!(rig.send(1).0, Next::Continue);
    rig.write(&["-00000000"]);
    rig.recent = RecentChanges::after(Index(rig.revision));
    rig.watches.take_recent(rig.recent.clone(), &mut Vec::new());
    let delivered = rig.delivered(1);
    assert_eq!((delivered[0].0, &delivered[0].2[0][..]), (Part::First, "00000001"));
    assert_eq!(delivered.iter().map(|(_, _, keys)| keys.len()).sum::<usize>(), 39_999);
}

/// If a client reuses a request id, the newer watch fully replaces the older one.
#[test]
fn a_reused_request_id_replaces_the_watch() {
    let mut rig = Rig::new();
    rig.watch(1, b"a", b"b", Start::Now);
    rig.watch(1, b"c", b"d", Start::Now);
    rig.delivered(1);
    assert_eq!(rig.write(&["a"]), []);
    assert_eq!(rig.write(&["c"]), [id(1)]);
    assert!(rig.watches.end(id(1)));
    rig.watch(2, b"", b"", Start::Now);
    assert_eq!(rig.write(&["a", "c"]), []);
    assert_eq!(rig.delivered(2), changes(4, &["a", "c"]));
}

#[test]
fn a_closed_watch_receives_nothing() {
    let mut rig = Rig::new();
    rig.watch(1, b"a", b"b", Start::Now);
    rig.watch(2, b"a", b"b", Start::Now);
    rig.delivered(2);
    assert!(rig.watches.end(id(1)) && !rig.watches.end(id(1)));
    assert_eq!(rig.write(&["a"]), [id(2)]);
    assert!(rig.watches.end(id(2)) && rig.watches.is_empty());
    assert_eq!(rig.write(&["a"]), []);
}

#[test]
fn a_frame_is_shared_only_by_watches_of_one_range_at_one_revision_c47() {
    let mut rig = Rig::new();
    (1..=3).for_each(|request| rig.watch(request, b"", b"", Start::Now));
    rig.watch(4, b"b", b"c", Start::Now);
    (1..=4).for_each(|request| assert_eq!(rig.delivered(request), changes(0, &[])));
    rig.write(&["a", "b"]);
    assert_eq!(rig.delivered(4), changes(2, &["b"]));
    assert_eq!(rig.delivered(1), changes(2, &["a", "b"]), "another range");
    rig.write(&["c"]);
    assert_eq!(rig.delivered(2), changes(3, &["a", "b", "c"]), "more has happened");
    assert_eq!(rig.delivered(3), changes(3, &["a", "b", "c"]));
    assert_eq!(rig.delivered(1), changes(3, &["c"]), "another revision");
    assert_eq!(rig.write(&["d"]), [id(1), id(2), id(3)], "all are live again");
}

#[test]
fn a_large_block_comes_in_several_frames_without_gap_or_repeat_c45() {
    let mut rig = Rig::new();
    rig.watch(1, b"", b"", Start::Now);
    rig.delivered(1);
    let keys: Vec<String> = (0..5_000).map(|number| format!("{number:08}")).collect();
    rig.write(&keys);
    let (frames, mut delivered) = (rig.delivered(1), Vec::new());
    assert!(frames.len() > 3, "{} frames", frames.len());
    for (part, revision, keys) in frames {
        delivered.extend(keys);
        assert_eq!((part, revision), (Part::Changes, delivered.len() as u64));
    }
    assert!(delivered == keys);
    assert_eq!(rig.write(&["a"]), [id(1)]);
}

#[test]
fn a_watch_catches_up_from_the_history_until_that_is_compacted_c88() {
    let mut rig = Rig::new();
    rig.execute(&Command::History(HistoryAction::On));
    rig.write(&["a", "b", "-a", "c"]);
    rig.execute(&Command::History(HistoryAction::Compact(Index(4))));
    rig.restart();
    rig.watch(1, b"", b"", Start::After(Index(3)));
    assert_eq!(rig.delivered(1), changes(6, &["-a", "c"]), "C-88: the removal at the compaction revision is reported");
    rig.watch(2, b"", b"", Start::After(Index(2)));
    assert_eq!(rig.delivered(2)[0].0, Part::First);
}

#[test]
fn only_a_watch_from_the_start_skips_the_time_before_a_history_of_an_empty_store_c88() {
    let mut rig = Rig::new();
    rig.write(&["-nothing", "a", "-a"]);
    rig.execute(&Command::History(HistoryAction::On));
    rig.write(&["b"]);
    rig.restart();
    rig.watch(1, b"", b"", Start::After(Index(1)));
    assert_eq!(rig.delivered(1), changes(5, &["b"]));
    rig.watch(2, b"", b"", Start::After(Index(2)));
    assert_eq!(rig.delivered(2)[0].0, Part::First, "this client knows a key that is gone");
}

#[test]
fn values_that_were_not_recorded_come_from_the_history_c88() {
    let mut rig = Rig::new();
    rig.execute(&Command::History(HistoryAction::On));
    rig.write(&["a"]);
    rig.store.record_values();
    rig.write(&["b"]);
    assert_eq!([1, 2].map(|after| rig.recent.has_values_after(Index(after))), [false, true], "C-88");
    rig.watch(1, b"", b"", Start::After(Index(1)));
    let frames = rig.send(1).1;
    let has_value = |change: &Change<'_>| matches!(change.what, Happened::Written(written) if written.value == b"v");
    assert_eq!(decode(&frames[0]).changes.iter().filter(|change| has_value(change)).count(), 2, "C-88");
}

#[test]
fn a_refusal_names_the_limit_that_a_watch_has_met() {
    let mut rig = Rig::new();
    let range = WatchedRange::of_revisions(b"a", b"b");
    assert_eq!(rig.watches.check_capacity(id(1), &range, &ledger_with(WATCH_BYTES + 4)), Ok(()));
    rig.watch(1, b"a", b"b", Start::Now);
    assert_eq!(rig.watches.check_capacity(id(1), &range, &ledger_with(0)), Ok(()), "it replaces the open watch");
    let refusal = rig.watches.check_capacity(id(2), &range, &ledger_with(WATCH_BYTES + 3)).unwrap_err();
    assert!(refusal.reason() == Reason::Overload && refusal.text().contains("more memory"), "{refusal:?}");
}

#[test]
fn previous_values_come_from_the_history_however_old_they_are_c88() {
    let mut rig = Rig::new();
    rig.write(&["a"]);
    rig.execute(&Command::History(HistoryAction::On));
    rig.begin(1, WatchedRange::new(&Watch::default(), true), Start::Now);
    assert_eq!(rig.delivered(1), changes(2, &[]));
    rig.write(&["a", "b", "-a"]);
    assert_eq!(rig.delivered(1), changes(5, &["was 1", "a", "b", "was 3", "-a"]));
    rig.execute(&Command::History(HistoryAction::Off));
    rig.write(&["b"]);
    assert_eq!(rig.send(1).0, Next::NeedsHistory);
}

/// Removes `count` keys of `key_bytes` bytes at one revision, and returns what a live watch of all keys receives.
fn removal_of_range(history: HistoryAction, count: usize, key_bytes: usize) -> Vec<Seen> {
    let mut rig = Rig::new();
    rig.execute(&Command::History(history));
    let keys: Vec<String> = (0..count).map(|key| format!("{key:0key_bytes$}")).collect();
    keys.chunks(500).for_each(|keys| drop(rig.write(keys)));
    rig.watch(1, b"", b"", Start::Now);
    rig.delivered(1);
    let mut builder = TransactionBuilder::default();
    builder.then(Step::new(Action::RemoveRange { from: b"", to: b"" }));
    assert_eq!(rig.execute(&Command::Transaction(builder.transaction())), [id(1)]);
    let frames = rig.delivered(1);
    if frames[0].0 != Part::First {
        assert!(
            frames.iter().flat_map(|frame| &frame.2).map(|key| &key[1..]).eq(&keys),
            "each removal arrives once, in order"
        );
    }
    frames
}

#[test]
fn a_very_large_revision_is_split_and_completed_by_its_last_frame_c88() {
    let parts = |frames: Vec<Seen>| frames.into_iter().map(|frame| frame.0).collect::<Vec<_>>();
    let (many, split) = (2 * kv::limits::PAGE_VISITED_KEYS_MAX as usize + 1, [Part::More, Part::More, Part::Changes]);
    assert_eq!(parts(removal_of_range(HistoryAction::Off, many, 5)), split);
    // These keys exceed what the buffer records of one revision.
    assert_eq!(parts(removal_of_range(HistoryAction::On, 2_500, 4_000)), split);
    assert_eq!(parts(removal_of_range(HistoryAction::Off, 2_500, 4_000)), [Part::First, Part::Changes]);
}

/// The removal is neither recorded nor held, and the history is compacted before the watches get their turn.
#[test]
fn a_removal_that_is_too_large_to_hold_ends_only_the_watches_of_its_keys_c97() {
    let mut rig = Rig::new();
    rig.execute(&Command::History(HistoryAction::On));
    let keys: Vec<String> = (0..100).map(|number| format!("m{number:02}")).collect();
    rig.write(&["a", "z"]);
    rig.write(&keys);
    let ranges: [[&[u8]; 2]; 4] = [[b"a", b"m00"], [b"m99\0", b""], [b"a", b"m00\0"], [b"m99", b"n"]];
    for (request, [from, to]) in (1..).zip(ranges) {
        let range = WatchedRange::new(&Watch { from, to, ..Watch::default() }, true);
        rig.watches.begin(id(request), Identity::NONE, range, Start::Now, [Index(103), Index(0)]);
    }
    rig.watches.take_recent(rig.recent.clone(), &mut Vec::new());
    (1..=4).for_each(|request| assert_eq!(rig.delivered(request), changes(103, &[])));

    rig.store.limit_recording(500);
    let mut builder = TransactionBuilder::default();
    builder.then(Step::new(Action::RemoveRange { from: b"m", to: b"n" }));
    assert_eq!(rig.execute(&Command::Transaction(builder.transaction())), [id(3), id(4)]);
    rig.write(&["a", "z"]);
    rig.execute(&Command::History(HistoryAction::Compact(Index(105))));
    (0..4).for_each(|_| rig.store.reclaim());
    assert_eq!(rig.reader.pin().history().expect("it is on").held_from(Index(0)).compacted(), Index(105));
    assert_eq!(rig.delivered(1), changes(107, &["was 2", "a"]), "C-97");
    assert_eq!(rig.delivered(2), changes(107, &["was 3", "z"]), "C-97");
    assert_eq!([3, 4].map(|request| rig.delivered(request)[0].0), [Part::First; 2]);
}

fn ledger_with(free_bytes: usize) -> Ledger {
    let mut ledger = Ledger::new(Default::default());
    ledger.count(Share::Connections, &mut 0, ledger.free(Share::Connections) - free_bytes);
    ledger
}

/// Ranges of every shape come and go, also empty ones and several of the same bounds.
#[test]
fn a_change_concerns_exactly_the_watches_whose_ranges_have_its_key_c47() {
    let (mut rig, mut random) = (Rig::new(), base::random::SplitMix64::new(1));
    let mut below = |bound: u64| random.below(bound);
    let mut open = BTreeMap::new();
    for round in 0..6_000 {
        let request = below(300);
        let is_shrinking = round / 1_500 % 2 == 1;
        if is_shrinking || below(4) == 0 {
            assert_eq!(rig.watches.end(id(request)), open.remove(&request).is_some());
        } else {
            let from = below(40).to_string();
            let to = if below(8) == 0 { String::new() } else { below(40).to_string() };
            rig.watch(request, from.as_bytes(), to.as_bytes(), Start::Now);
            open.insert(request, WatchedRange::of_revisions(from.as_bytes(), to.as_bytes()));
        }
        if round % 10 > 0 {
            continue;
        }
        open.keys().for_each(|request| _ = rig.delivered(*request));
        let key = below(45).to_string();
        let mut due = rig.write(&[&key]);
        due.sort_unstable();
        let concerned = open.iter().filter(|(_, range)| range.has(key.as_bytes()));
        assert_eq!(due, Vec::from_iter(concerned.map(|(request, _)| id(*request))), "round {round}");
    }
    open.into_keys().for_each(|request| assert!(rig.watches.end(id(request))));
    assert_eq!(rig.watches.bytes(), 0);
}

#[test]
fn watches_of_many_overlapping_ranges_get_exactly_their_changes_c47() {
    const WATCHES: usize = 400;
    let mut rig = Rig::new();
    let keys = Vec::from_iter((0..WATCHES).map(|number| format!("{:03}", number * 7 % WATCHES)));
    let ranges = Vec::from_iter((0..WATCHES).map(|end| format!("{end:03}x")));
    for (request, to) in (0..).zip(&ranges) {
        rig.watch(request, b"0", to.as_bytes(), Start::Now);
    }
    (0..WATCHES as u64).for_each(|request| _ = rig.delivered(request));
    const { assert!(WATCHES * WATCHES / 2 > 2 * limits::INTERVAL_HITS_MAX) };
    assert_eq!(rig.write(&keys).len(), WATCHES);
    for (request, to) in (0..).zip(&ranges) {
        let delivered = rig.delivered(request).into_iter().flat_map(|(_, _, keys)| keys);
        assert!(delivered.eq(keys.iter().filter(|key| *key < to).cloned()), "up to {to}");
    }
}

#[test]
fn a_new_watch_gets_no_change_from_the_buffer_that_a_client_has_had_discarded_c46() {
    let cases = [
        (vec![HistoryAction::Trim(Index(4))], Some(3)),
        (vec![HistoryAction::Compact(Index(4))], None),
        (vec![HistoryAction::Trim(Index(4)), HistoryAction::Compact(Index(3))], None),
        (vec![HistoryAction::Off], None),
        (vec![HistoryAction::Off, HistoryAction::On], None),
    ];
    for (actions, expected) in cases {
        let mut rig = Rig::new();
        rig.store.record_values();
        rig.execute(&Command::History(HistoryAction::On));
        rig.write(&["secret", "-secret", "other"]);
        actions.iter().for_each(|action| drop(rig.execute(&Command::History(*action))));
        let after = rig.revision;
        assert_eq!(rig.replayed(UserId::ANONYMOUS, 1), expected, "{actions:?}");
        rig.write(&["later"]);
        assert_eq!(rig.replayed(UserId::ANONYMOUS, after), Some(1), "{actions:?}");
    }
}

#[test]
fn turning_history_off_discards_the_recent_changes_also_if_it_was_off_c46() {
    let mut rig = Rig::new();
    rig.write(&["secret", "-secret"]);
    assert_eq!(rig.replayed(UserId::ANONYMOUS, 0), Some(2));
    rig.execute(&Command::History(HistoryAction::Off));
    assert_eq!(rig.replayed(UserId::ANONYMOUS, 0), None);
}

#[test]
fn without_history_a_watch_gets_no_change_from_before_its_permissions_c46() {
    use protocol::users::{Rights, UserAction, UserChange};

    let mut rig = Rig::new();
    let change = |rig: &mut Rig, name, action| {
        rig.execute(&Command::ChangeUsers(UserChange { name, action }));
        rig.store.users().named(name).expect("it exists").user.id
    };
    let early = change(&mut rig, "early", UserAction::Add(None));
    let widened = change(&mut rig, "widened", UserAction::Add(None));
    rig.write(&["secret", "secret"]);
    let late = change(&mut rig, "late", UserAction::Add(None));
    change(&mut rig, "widened", UserAction::Grant(Rights::READ, b"secret"));
    assert_eq!([early, widened, late].map(|user| rig.replayed(user, 2)), [Some(2), None, None]);
    rig.write(&["secret"]);
    assert_eq!([widened, late].map(|user| rig.replayed(user, 6)), [Some(1); 2]);
}
