//! The history in the file of `move back`. `.ci/move history` compares it with that of etcd itself.

use etcd_format::bolt::{self, Hash};
use etcd_wire::messages::KeyValue;
use protocol::history::HistoryAction;
use protocol::program::{Instruction, Op, ProgramBuilder, When};

use super::*;

const ALL: Keep = Keep::FileBelow(u64::MAX);

impl Source {
    fn with_history() -> Source {
        let mut source = Source::new();
        source.execute(Command::History(HistoryAction::On));
        source
    }

    fn set(&mut self, key: &str) -> Index {
        self.put(&[key], b"v", Ttl::default());
        self.store.applied()
    }

    /// Runs all operations at one revision.
    fn run(&mut self, operations: &[(&str, Op<'_>)]) -> Index {
        let mut builder = ProgramBuilder::default();
        for (key, op) in operations {
            builder.push(Instruction { key: key.as_bytes(), op: *op, when: When::Always, reports: false });
        }
        self.execute(Command::Program(builder.program().expect("it is valid")))
    }

    /// Returns the compaction revision of the converted file, and its records as `REVISION KEY VERSION LEASE`. A
    /// removal has `-` for the last two.
    fn records(&self, keep: Keep) -> (Option<u64>, Vec<String>) {
        let (converted, state) = self.convert_keeping(keep).expect("converted");
        assert_eq!(state.keys.len() as u64, self.store.keys());
        let file = Disk::real().open_to_read(&converted.file).expect("a file");
        let mut read_at = |offset, buffer: &mut [u8]| file.read_at(offset, buffer);
        let mut file = bolt::File::open(&mut read_at, converted.bytes, Hash::Required).expect("it is intact");
        let revision = |position: &[u8]| u64::from_be_bytes(*position.first_chunk().expect("a revision"));
        let mut compacted = None;
        let mut note_compaction = |name: &[u8], value: &[u8]| {
            compacted = compacted.or((name == b"scheduledCompactRev").then(|| revision(value)));
            Ok(())
        };
        file.bucket("meta", &mut note_compaction).expect("read");
        let mut records = Vec::new();
        let mut add = |position: &[u8], encoded: &[u8]| {
            let record = KeyValue::decode(encoded)?;
            let is_removal = position.ends_with(b"t");
            let rest = if is_removal { "-".to_owned() } else { format!("{} {}", record.version, record.lease) };
            records.push(format!("{} {} {rest}", revision(position), record.key.escape_ascii()));
            Ok(())
        };
        file.bucket("key", &mut add).expect("read");
        (compacted, records)
    }
}

#[test]
fn the_file_has_every_event_from_the_compaction_on_and_the_keys_as_of_then_c340() {
    let mut source = Source::with_history();
    for key in ["old", "old", "gone", "changed"] {
        source.set(key);
    }
    let compacted = source.run(&[("gone", Op::Remove)]);
    source.put(&["z", "changed"], b"w", Ttl::default());
    let events = ["7 gone -", "8 z 1 0", "8 changed 2 0", "1008  -"];
    assert_eq!(source.records(Keep::Nothing).0, Some(1_008), "any other backup keeps no history");
    let (never, all) = source.records(ALL);
    assert_eq!(
        (never, &all[..2], &all[4..]),
        (None, &["3 old 1 0", "4 old 2 0"].map(String::from)[..], &events.map(String::from)[..])
    );

    source.execute(Command::History(HistoryAction::Compact(compacted)));
    let (first, kept) = source.records(ALL);
    assert_eq!(first, Some(7));
    assert_eq!(kept, ["4 old 2 0", "6 changed 1 0", "7 gone -", "8 z 1 0", "8 changed 2 0", "1009  -"]);
}

#[test]
fn the_history_begins_with_the_last_revision_that_creates_a_key_anew_c340() {
    let mut source = Source::with_history();
    for key in ["a", "b", "c", "d", "e"] {
        source.set(key);
    }
    let is_cut = |source: &Source| {
        let history = source.convert_keeping(Keep::Budget(1 << 20)).expect("converted").0.history.expect("it is on");
        assert!(!history.is_shortened, "the quota is not to blame");
        history.begins_with_recreation
    };
    source.run(&[("a", Op::Rename(b"b")), ("c", Op::Rename(b"b"))]);
    let (first, records) = source.records(ALL);
    assert_eq!(first, Some(8));
    assert_eq!(records[2..7], ["8 a -", "8 b 1 0", "8 c -", "8 b -", "8 b 1 0"]);
    assert!(is_cut(&source));

    let compacted = source.run(&[("b", Op::Remove), ("d", Op::Rename(b"b"))]);
    source.run(&[("e", Op::Rename(b"d"))]);
    let (first, records) = source.records(ALL);
    assert_eq!(first, Some(9), "a key that an earlier revision has removed is not created anew");
    assert_eq!(records[1..6], ["9 b -", "9 d -", "9 b 1 0", "10 e -", "10 d 1 0"]);

    source.execute(Command::History(HistoryAction::Compact(compacted)));
    assert!(!is_cut(&source), "nothing is left out");
}

#[test]
fn only_a_current_version_gets_an_invented_lease_c340() {
    let mut source = Source::with_history();
    let native = SessionId(source.execute(Command::OpenLease { ttl_ms: 60_000 }).0);
    source.execute(Command::OpenNamedLease { name: 77, ttl_ms: 60_000 });
    for ttl in [Ttl::With(native), Ttl::Named(77), Ttl::For(1_000), Ttl::For(9_000)] {
        source.put(&["k"], b"", ttl);
    }
    assert_eq!(source.records(ALL).1[..4], ["5 k 1 0", "6 k 2 77", "7 k 3 0", "8 k 4 2"]);
    assert_eq!(source.convert_keeping(Keep::Budget(1 << 20)).expect("converted").0.leases, 3);
}

#[test]
fn a_watch_resumes_right_after_the_last_discarded_change_c340() {
    let mut source = Source::with_history();
    source.put(&["large"], &[0; 5_000], Ttl::default());
    source.execute(Command::OpenSession);
    source.set("small");
    assert_eq!(
        source.records(Keep::Budget(1_000)),
        (Some(4), ["3 large 1 0", "5 small 1 0", "1005  -"].map(String::from).into())
    );
    assert_eq!(source.records(Keep::Budget(0)).0, Some(6));
    assert!(Source::new().convert_keeping(ALL).expect("converted").0.history.is_none());
}

#[test]
fn history_never_takes_the_file_to_the_mark_c341() {
    // Two of the large values fill a page, until an old version of a small key lies between them.
    let mut source = Source::with_history();
    for number in 0..200 {
        source.put(&[&format!("large{number:03}")], &[0; 1_980], Ttl::default());
        source.set(&format!("small{number:03}"));
    }
    for number in 0..200 {
        source.set(&format!("small{number:03}"));
    }
    let converted = |keep| source.convert_keeping(keep).expect("converted").0;
    let [bare, whole] = [Keep::Budget(0), ALL].map(|keep| converted(keep).bytes);
    assert!(whole > bare + (300 << 10), "{bare} and {whole} bytes");
    for mark in [bare + (50 << 10), bare + (200 << 10)] {
        let Converted { bytes, history, .. } = converted(Keep::FileBelow(mark));
        let history = history.expect("history is on");
        assert!(bytes < mark && history.budget > 0 && history.is_shortened, "{bytes} of {mark} bytes: {history:?}");
    }
    assert_eq!(converted(Keep::FileBelow(bare / 2)).bytes, bare);
}

#[test]
fn a_takeover_keeps_the_history_only_after_a_write_and_says_so_c215() {
    let mut source = Source::with_history();
    source.set("k");
    let awaits_write = |keep| {
        let (converted, _) = source.convert_keeping(keep).expect("converted");
        let survey =
            etcd_format::survey(&Disk::real(), &converted.file, ReadArgs::default()).expect("intact").expect("etcd's");
        assert_eq!(survey.moved.changes, 0);
        survey.moved.awaits_write
    };
    assert_eq!([ALL, Keep::Nothing].map(awaits_write), [true, false], "no write brings compacted changes back");
}
