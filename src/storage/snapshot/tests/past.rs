//! The history in a snapshot file: its times and authors, and its keys at earlier revisions.

use protocol::UserId;
use protocol::command::Operation;
use protocol::history::HistoryAction;
use protocol::timeline::{CLOCK_CORRECTION_LEVEL, STAMPS_LEVEL};
use protocol::transaction::{Step, TransactionBuilder, Ttl};

use super::*;

/// The wall clock minus log time, in milliseconds.
const OFFSET_MS: u64 = 123_456;

/// Executes a command at the log time that [`position`] gives its revision.
fn execute(store: &mut Store, user: UserId, command: Command<'_>) -> Index {
    let revision = store.applied().next();
    let log_time = position(revision).log_time;
    let sequence = Sequence(if command == Command::RemoveEnded { log_time.0 + OFFSET_MS } else { 0 });
    append(store, Origin { user, sequence, log_time, ..Origin::default() }, &command);
    revision
}

/// Writes and removes keys, as two users in irregular turns. A millisecond passes with each revision.
fn churn(store: &mut Store, revisions: u64) {
    for _ in 0..revisions {
        let number = store.applied().0;
        let key = ((number * 7 % 23) as u32).to_be_bytes();
        let value = vec![number as u8; (number % 40) as usize];
        let command = if number.is_multiple_of(5) {
            Command::Remove { key: &key }
        } else {
            Command::Update { key: &key, value: &value }
        };
        execute(store, if number.is_multiple_of(3) { UserId::LOCAL } else { UserId::ANONYMOUS }, command);
    }
}

/// Creates a store with keys that are older than its history.
fn dated() -> Rig {
    let store = Store::new();
    let mut rig = Rig { disk: VirtualDisk::new(), reader: store.reader(), store };
    rig.store.reach_level(Index(1), STAMPS_LEVEL);
    churn(&mut rig.store, 30);
    execute(&mut rig.store, UserId::ANONYMOUS, Command::RemoveEnded);
    execute(&mut rig.store, UserId::LOCAL, Command::History(HistoryAction::On));
    rig
}

fn backup(rig: &mut Rig) -> Backup {
    let mut snapshots = rig.open().expect("the disk works");
    let summary = rig.take(&mut snapshots).expect("the disk works");
    Backup::open(&Disk::virtual_(rig.disk.clone()), &snapshots.path_of(summary.position.id.index)).expect("intact")
}

fn keys_at(backup: &Backup, revision: Index, range: (&[u8], &[u8])) -> Vec<(Vec<u8>, Value)> {
    let mut keys = Vec::new();
    let read = backup.keys_at(revision, range, &mut |items| {
        keys.extend(items.iter().map(|(item, _)| owned(*item)));
        Ok(true)
    });
    read.expect("intact");
    keys
}

#[test]
fn a_node_that_loads_a_snapshot_and_replays_the_log_has_the_same_times_and_authors_c151() {
    let mut rig = dated();
    churn(&mut rig.store, 2_500);
    execute(&mut rig.store, UserId::LOCAL, Command::History(HistoryAction::Compact(Index(100))));
    let path = backup(&mut rig).path().to_owned();
    let load = || load(&Disk::virtual_(rig.disk.clone()), &path).expect("intact");
    let mut replaced = Store::new();
    drop(replaced.replace(load()));
    let mut stores = [Store::restore(load()), replaced];
    let records = |store: &Store| store.capture_stamps().into_records().collect::<Vec<_>>();
    for more in [0, 1, 1_200] {
        churn(&mut rig.store, more);
        for store in &mut stores {
            churn(store, more);
            assert_eq!(store.digest(), rig.store.digest(), "C-151");
            assert!(records(store) == records(&rig.store) && records(store).len() > 1_024, "C-151");
        }
    }
}

#[test]
fn a_snapshot_keeps_times_that_have_gone_back_c151() {
    let mut rig = dated();
    rig.store.reach_level(rig.store.applied(), CLOCK_CORRECTION_LEVEL);
    let log_time = position(rig.store.applied().next()).log_time;
    let next_year = Origin { sequence: Sequence(400 * 86_400_000), log_time, ..Origin::default() };
    append(&mut rig.store, next_year, &Command::RemoveEnded);
    churn(&mut rig.store, 5);
    execute(&mut rig.store, UserId::ANONYMOUS, Command::RemoveEnded);
    churn(&mut rig.store, 5);
    let path = backup(&mut rig).path().to_owned();
    let mut loaded = Store::restore(load(&Disk::virtual_(rig.disk.clone()), &path).expect("intact"));
    for store in [&mut rig.store, &mut loaded] {
        churn(store, 1_200);
    }
    assert!(loaded.last_clock_jump().is_some());
    let facts = |store: &Store| (store.digest(), store.last_clock_jump(), store.revision_at(OFFSET_MS / 1_000));
    assert_eq!(facts(&loaded), facts(&rig.store), "C-151");
}

#[test]
fn a_backup_has_the_keys_of_every_revision_in_its_history_c156() {
    let mut rig = dated();
    let mut states = BTreeMap::new();
    for _ in 0..60 {
        churn(&mut rig.store, 1);
        states.insert(rig.store.applied(), rig.state());
    }
    for compacted in [None, Some(Index(50))] {
        if let Some(revision) = compacted {
            execute(&mut rig.store, UserId::LOCAL, Command::History(HistoryAction::Compact(revision)));
        }
        let backup = backup(&mut rig);
        assert_eq!(backup.past().first, compacted.unwrap_or(Index(32)));
        for (revision, state) in states.range(backup.past().first..) {
            assert_eq!(keys_at(&backup, *revision, (b"", b"")), Vec::from_iter(state.clone()), "at {revision}");
            let [from, to] = [5_u32, 12].map(|key| key.to_be_bytes().to_vec());
            let part = state.range(from.clone()..to.clone()).map(|(key, value)| (key.clone(), value.clone()));
            assert_eq!(keys_at(&backup, *revision, (&from, &to)), Vec::from_iter(part), "at {revision}");
        }
    }
}

#[test]
fn a_rewound_backup_drops_the_keys_whose_lease_or_time_has_ended_and_keeps_its_last_revision_c156() {
    let mut rig = dated();
    let [lives, ends] = [1, 2].map(|name| {
        SessionId(execute(&mut rig.store, UserId::LOCAL, Command::OpenNamedLease { name, ttl_ms: 60_000 }).0)
    });
    let mut builder = TransactionBuilder::default();
    for (key, ttl) in
        [("lives", Ttl::With(lives)), ("ends", Ttl::With(ends)), ("long", Ttl::For(60_000)), ("short", Ttl::For(2))]
    {
        assert!(builder.then(Step::change(Operation::Update { key: key.as_bytes(), value: b"v" }).with_ttl(ttl)));
    }
    let good = execute(&mut rig.store, UserId::LOCAL, Command::Transaction(builder.transaction()));
    let mut expected = rig.state();
    execute(&mut rig.store, UserId::LOCAL, Command::CloseLease { lease: ends });
    churn(&mut rig.store, 30);

    let path = dir().join("rewound");
    let rewound = backup(&mut rig).rewind(good, &path).expect("the disk works");
    assert_eq!(rewound, Rewound { revision: good, ended_keys: 2 }, "C-156");
    let restored = load(&Disk::virtual_(rig.disk.clone()), &path).expect("intact");
    assert_eq!((restored.position.id.index, restored.built.sessions().counts().open), (rig.store.applied(), 1));
    expected.retain(|key, _| key != b"ends" && key != b"short");
    assert_eq!(state_of(restored), expected);
}

/// Counterexample: a restore to a time within the outage counts it once by the downtime, and again by the offset.
#[test]
fn a_state_between_a_counted_outage_and_the_next_time_is_dated_after_the_outage_c366() {
    let mut rig = dated();
    rig.store.reach_level(rig.store.applied(), protocol::downtime::DOWNTIME_LEVEL);
    let before = backup(&mut rig);
    let revision = execute(&mut rig.store, UserId::ANONYMOUS, Command::CountDowntime { total_ms: 60_000 });
    let header = Header { position: position(revision), features: rig.store.features(), ..before.header.clone() };
    let (disk, path) = (Disk::virtual_(rig.disk.clone()), before.path().with_file_name("within"));
    crate::snapshot::write(&disk, &path, &header, &rig.store).expect("the disk works");
    assert_eq!(Backup::open(&disk, &path).expect("intact").key_time_offset(), before.key_time_offset());
}
