//! Compares the history of converted directories with a model of etcd's.

use base::limits::{LARGE_VALUE_BYTES_MAX, STORED_VALUE_BYTES_MAX};
use base::random::SplitMix64;
use etcd_format::limits::MOVED_HISTORY_BYTES_MAX;
use etcd_format::{ReadArgs, Survey};
use kv::{Found, Store};
use protocol::Index;
use protocol::history::HISTORY_LEVEL;
use protocol::transaction::LARGE_LEVEL;

use super::*;

/// The lease that [`Etcd::grant`] stores.
const LEASE: u64 = 7;
const ENDED_LEASE: u64 = 9;

/// A key with its new value and lease, or with `None` for its removal.
type Step<'a> = (&'a [u8], Option<(&'a [u8], u64)>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Version {
    value: Vec<u8>,
    revision: u64,
    create_revision: u64,
    version: u64,
    lease: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Event {
    revision: u64,
    key: Vec<u8>,
    written: Option<Version>,
    previous: Option<Version>,
}

/// An etcd that remembers all its changes.
struct Model {
    etcd: Etcd,
    revision: u64,
    compacted: u64,
    events: Vec<Event>,
}

impl Model {
    fn new() -> Model {
        let mut etcd = Etcd::frozen();
        etcd.buckets.insert("key", BTreeMap::new());
        etcd.grant(60, &[]);
        Model { etcd, revision: 1, compacted: 0, events: Vec::new() }
    }

    /// Makes one revision.
    fn change(&mut self, changes: &[Step<'_>]) {
        self.revision += 1;
        let revision = self.revision;
        for (sequence, &(key, new)) in (0_u64..).zip(changes) {
            let previous = self.events.iter().rfind(|event| event.key == key).and_then(|event| event.written.clone());
            let written = new.map(|(value, lease)| Version {
                value: value.to_vec(),
                revision,
                create_revision: previous.as_ref().map_or(revision, |previous| previous.create_revision),
                version: previous.as_ref().map_or(1, |previous| previous.version + 1),
                lease,
            });
            let mut position = [&revision.to_be_bytes()[..], b"_", &sequence.to_be_bytes()].concat();
            let mut record = Vec::new();
            KeyValue::write(&mut record).key(key);
            match &written {
                Some(Version { value, create_revision, version, lease, .. }) => {
                    KeyValue::write(&mut record)
                        .create_revision(*create_revision)
                        .mod_revision(revision)
                        .version(*version)
                        .value(&value[..])
                        .lease(*lease);
                }
                None => position.push(b't'),
            }
            self.etcd.buckets.entry("key").or_default().insert(position, record);
            self.events.push(Event { revision, key: key.to_vec(), written, previous });
        }
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.change(&[(key, Some((value, 0)))]);
    }

    /// Makes random revisions, after which the keys of [`ENDED_LEASE`] are gone.
    fn random(seed: u64, revisions: u64) -> Model {
        let mut random = SplitMix64::new(seed);
        let mut model = Model::new();
        for _ in 1..revisions {
            let keys = Vec::from_iter((0..=random.below(3)).map(|part| vec![b'k', part as u8, random.below(4) as u8]));
            let value = vec![random.draw() as u8; random.below(3_000) as usize];
            let current = model.keys_at(model.revision);
            model.change(&Vec::from_iter(keys.iter().map(|key| {
                let lease = [0, LEASE, ENDED_LEASE][random.below(3) as usize];
                let is_removed = current.contains_key(key) && random.below(3) == 0;
                (&key[..], (!is_removed).then_some((&value[..], lease)))
            })));
        }
        let current = model.keys_at(model.revision);
        let ended = current.iter().filter(|(_, version)| version.lease == ENDED_LEASE).map(|(key, _)| (&key[..], None));
        model.change(&Vec::from_iter(ended.chain([(&b"last"[..], Some((&b""[..], 0)))])));
        model
    }

    /// Schedules a compaction at `revision`, which has come as far as the revision `progress`.
    fn compact(&mut self, revision: u64, progress: u64) {
        self.compacted = revision;
        let kept = self.keys_at(revision);
        self.etcd.buckets.entry("key").or_default().retain(|position, record| {
            let own = u64::from_be_bytes(*position.first_chunk().expect("a revision"));
            let key = KeyValue::decode(record).expect("a record").key;
            own > progress || kept.get(key).is_some_and(|version| version.revision == own)
        });
        let meta = self.etcd.buckets.entry("meta").or_default();
        meta.insert(b"scheduledCompactRev".to_vec(), position(revision));
        meta.extend((progress == revision).then(|| (b"finishedCompactRev".to_vec(), position(revision))));
    }

    fn keys_at(&self, revision: u64) -> BTreeMap<Vec<u8>, Version> {
        let events = self.events.iter().filter(|event| event.revision <= revision);
        let last = BTreeMap::from_iter(events.map(|event| (&event.key, &event.written)));
        last.into_iter().filter_map(|(key, written)| Some((key.clone(), written.clone()?))).collect()
    }

    fn survey(&self, at: Option<u64>) -> Survey {
        self.etcd.commit();
        let file = Disk::real().open_to_read(&self.etcd.database()).expect("a file");
        let mut read_at = |offset, buffer: &mut [u8]| file.read_at(offset, buffer);
        let args = ReadArgs { skip_hash_check: true };
        etcd_format::survey_at(&mut read_at, file.size().expect("a size"), Path::new("db"), args, at.map(Index))
            .expect("read")
    }

    /// Converts the file, and checks that the node has the model's history from `first` on. Returns the founders' mark.
    fn assert_moves_from(&self, first: u64) -> Incarnation {
        let moved = self.survey(None).moved;
        let (_, founder) = self.etcd.convert();
        let store = load(&self.etcd);
        let mut reader = store.reader();
        let pinned = reader.pin();
        let history = pinned.history().expect("history is on");
        assert_eq!((history.first().0, moved.first.0), (first, first));
        assert_eq!(history.store_revision().0, self.revision.max(first));
        let events = history.changes().map(|change| Event {
            revision: change.revision.0,
            key: change.key().to_vec(),
            written: change.written().map(version_of),
            previous: change.previous().map(version_of),
        });
        let is_kept = |event: &&Event| event.revision > self.compacted || event.written.is_some();
        let expected = self.events.iter().filter(|event| event.revision >= first).filter(is_kept).cloned();
        let expected =
            expected.map(|event| Event { previous: event.previous.filter(|_| event.revision > first), ..event });
        assert!(events.eq(expected), "the changes from {first} on");
        assert_eq!(moved.changes, store.history_size().changes);
        for revision in [first, first.midpoint(self.revision + 1), self.revision + 1] {
            let past = history.at(Index(revision)).expect("readable");
            let keys = past.range(b"", None).with_expiry();
            let keys =
                keys.map(|(item, ends)| (item.key.to_vec(), version_of(Found { versioned: item.versioned, ends })));
            assert!(keys.eq(self.keys_at(revision)), "the keys at {revision}");
        }
        assert_eq!(history.changes_after(Index(0), 0, Index(first)).is_some(), first == 1, "older watches are refused");
        founder.incarnation
    }
}

fn load(etcd: &Etcd) -> Store {
    let names = layout::list(&etcd.node()).expect("listed");
    let snapshots = Vec::from_iter(names.iter().filter(|name| name.to_string_lossy().starts_with("snapshot-")));
    assert_eq!(snapshots.len(), 1);
    Store::restore(storage::snapshot::load(&Disk::real(), &etcd.node().join(snapshots[0])).expect("it loads"))
}

fn version_of(Found { versioned, ends }: Found<'_>) -> Version {
    Version {
        value: versioned.value.to_vec(),
        revision: versioned.revision.0,
        create_revision: versioned.create_revision.0,
        version: versioned.version,
        lease: ends.lease_name(),
    }
}

#[test]
fn the_changes_after_the_compaction_move_however_far_that_has_come_c215() {
    Model::new().assert_moves_from(1);
    for seed in 0..4 {
        let mut model = Model::random(seed, 60);
        let mut marks = vec![model.assert_moves_from(1)];
        for revision in [20 + seed, model.revision] {
            let has_write = model.events.iter().any(|event| event.revision == revision && event.written.is_some());
            let of_members = [0, revision - 7, revision].map(|progress| {
                model.compact(revision, progress);
                fs::remove_dir_all(model.etcd.node()).expect("removed");
                model.assert_moves_from(revision + u64::from(!has_write))
            });
            assert_eq!(of_members, [of_members[0]; 3], "all members form one cluster");
            assert!(!marks.contains(&of_members[0]), "members with other histories form none");
            marks.push(of_members[0]);
        }
    }
}

#[test]
fn the_compacted_revision_moves_with_its_writes_but_without_its_removals_c215() {
    let write = |key: &'static [u8]| (key, Some((&b"new"[..], LEASE)));
    let cases: [(&[Step<'_>], u64); 3] =
        [(&[write(b"waiter")], 3), (&[(b"a", None), write(b"b"), write(b"c")], 3), (&[(b"a", None)], 4)];
    for ((steps, first), is_last) in cases.into_iter().flat_map(|case| [(case, true), (case, false)]) {
        let mut model = Model::new();
        model.change(&[b"a", b"b"].map(|key| (&key[..], Some((&b"old"[..], 0)))));
        model.change(steps);
        if !is_last {
            model.put(b"b", b"later");
        }
        let of_members = [0, 2, 3].map(|progress| {
            model.compact(3, progress);
            let mark = model.assert_moves_from(first);
            fs::remove_dir_all(model.etcd.node()).expect("removed");
            mark
        });
        assert_eq!(of_members, [of_members[0]; 3], "all members form one cluster");
    }
}

#[test]
fn a_write_that_its_own_compacted_revision_has_replaced_stays_behind_c215() {
    let mut model = Model::new();
    model.change(&[(b"gone", Some((b"first", 0))), (b"kept", Some((b"", 0))), (b"gone", None)]);
    model.events.retain(|event| event.key != b"gone");
    let of_members = [0, 2].map(|progress| {
        model.compact(2, progress);
        let mark = model.assert_moves_from(2);
        fs::remove_dir_all(model.etcd.node()).expect("removed");
        mark
    });
    assert_eq!(of_members[0], of_members[1], "all members form one cluster");
}

#[test]
fn founders_that_differ_only_in_an_old_value_form_no_cluster_c215() {
    // The old value is in the history, or is only replaced there.
    for compacted in [1, 2] {
        let [one, other] = [b"one", b"two"].map(|old| {
            let mut model = Model::new();
            model.put(b"key", old);
            model.put(b"other", b"");
            model.put(b"key", b"new");
            model.compact(compacted, compacted);
            model.assert_moves_from(2)
        });
        assert_ne!(one, other);
    }
}

#[test]
fn the_history_begins_after_the_last_change_that_raftkv_cannot_store_c215() {
    let long_key = vec![b'k'; base::limits::KEY_BYTES_MAX + 1];
    let long_value = vec![0; 12 << 20];
    for (key, value) in [(&long_key[..], &b""[..]), (b"key", &long_value)] {
        let mut model = Model::new();
        model.put(key, value);
        model.put(b"other", b"1");
        model.change(&[(b"before", Some((b"", 0))), (key, None), (b"after", Some((b"", 0)))]);
        model.put(b"other", b"2");
        model.put(b"other", b"3");
        model.assert_moves_from(5);
        model.compact(2, 2);
        model.assert_moves_from(5);
    }
}

#[test]
fn large_values_move_and_only_they_need_their_level_c263() {
    let assert_level = |model: &Model, first, level| {
        model.assert_moves_from(first);
        assert_eq!(load(&model.etcd).features().level, level);
        fs::remove_dir_all(model.etcd.node()).expect("removed");
    };
    let mut model = Model::new();
    model.put(b"other", &vec![1; STORED_VALUE_BYTES_MAX]);
    assert_level(&model, 1, HISTORY_LEVEL);
    model.put(b"key", &vec![2; LARGE_VALUE_BYTES_MAX]);
    model.compact(3, 3);
    assert_level(&model, 3, LARGE_LEVEL);
    // From here on the large value is only the one that a change has replaced.
    model.put(b"other", b"");
    model.put(b"key", b"");
    model.compact(4, 4);
    assert_level(&model, 4, LARGE_LEVEL);
    model.compact(5, 0);
    assert_level(&model, 5, HISTORY_LEVEL);
}

#[test]
fn only_the_newest_whole_revisions_within_the_limit_move_c215() {
    let value = vec![7; (MOVED_HISTORY_BYTES_MAX / 64) as usize];
    let mut model = Model::new();
    for _ in 0..23 {
        model.change(&[b"a", b"b", b"c"].map(|key| (&key[..], Some((&value[..], 0)))));
    }
    // 63 changes fit, because each also counts with its key.
    model.assert_moves_from(model.revision - 20);
    let keys = Vec::from_iter((0..64).map(|number| [number]));
    model.change(&Vec::from_iter(keys.iter().map(|key| (&key[..], Some((&value[..], 0))))));
    model.assert_moves_from(model.revision + 1);
}

#[test]
fn a_key_may_change_twice_in_a_revision_and_outlive_its_lease() {
    let mut model = Model::new();
    model.put(b"key", b"1");
    model.change(&[(b"key", None), (b"key", Some((b"2", ENDED_LEASE))), (b"key", Some((b"3", ENDED_LEASE)))]);
    model.etcd.commit();
    model.etcd.convert();
    let store = load(&model.etcd);
    let mut reader = store.reader();
    let found = reader.pin().found(b"key").map(version_of).expect("the key");
    assert_eq!((&found.value[..], found.lease), (&b"3"[..], 0));
}

#[test]
fn the_keys_of_two_files_can_be_compared_at_a_revision_that_both_have() {
    let mut model = Model::random(5, 40);
    let earlier = model.survey(None).keys.expect("a file has its last revision");
    let revision = earlier.revision.0;
    assert_eq!((revision, earlier.count), (model.revision, model.keys_at(revision).len() as u64));
    assert_eq!(model.survey(Some(revision + 1)).keys, None);
    model.put(b"last", b"later");
    model.compact(revision, revision - 9);
    assert_eq!(model.survey(Some(revision)).keys, Some(earlier));
    assert_ne!(model.survey(None).keys.expect("a digest").hash, earlier.hash);
    model.compact(revision + 1, 0);
    assert_eq!(model.survey(Some(revision)).keys, None);
}

/// A member's own file has no hash, so any damage reaches the conversion.
#[test]
fn a_damaged_file_is_refused_or_becomes_a_snapshot_that_loads_c216() {
    let mut model = Model::new();
    for round in 0..12 {
        model.change(&[(&[round % 3], Some((b"v", u64::from(round % 2) * LEASE))), (&[round % 3 + 3], None)]);
        model.put(&[round % 2 + 3], b"w");
    }
    model.compact(6, 3);
    let intact = model.etcd.buckets["key"].clone();
    let mut random = SplitMix64::new(11);
    let mut converted = 0;
    for _ in 0..60 {
        let mut records = Vec::from_iter(intact.clone());
        let (position, record) = &mut records[random.below(intact.len() as u64) as usize];
        let bytes = if random.below(3) == 0 { &mut position[7..8] } else { &mut record[..] };
        bytes[random.below(bytes.len() as u64) as usize] = random.below(30) as u8;
        model.etcd.buckets.insert("key", records.into_iter().collect());
        model.etcd.commit();
        if model.etcd.start().is_ok() {
            load(&model.etcd);
            converted += 1;
        }
    }
    assert!((1..60).contains(&converted), "{converted}");
}
