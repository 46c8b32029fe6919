mod history;

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};

use base::exit::{self, StartError};
use base::limits::memory::Budgets;
use datadir::layout::Layout;
use etcd_format::Freeze;
use etcd_format::bolt::Writer;
use etcd_wire::messages::{AlarmMember, AlarmType, KeyValue, StoredLease};
use protocol::format::Member;
use protocol::{Incarnation, NodeId};
use serde_json::json;
use storage::wal::OfflineDirectory;

use super::*;

const LOG: &str = "0000000000000000-0000000000000000.wal";

/// The data directory of the member `b` of an etcd with three members.
struct Etcd {
    root: tempfile::TempDir,
    buckets: BTreeMap<&'static str, BTreeMap<Vec<u8>, Vec<u8>>>,
    limits: NodeLimits,
}

impl Etcd {
    fn frozen() -> Etcd {
        let root = tempfile::tempdir().expect("a directory");
        for dir in ["member/snap", "member/wal"] {
            fs::create_dir_all(root.path().join(dir)).expect("a directory");
        }
        fs::write(root.path().join("member/wal").join(LOG), "entries").expect("a log");
        let mut etcd = Etcd { root, buckets: BTreeMap::new(), limits: NodeLimits::new(Budgets::UNLIMITED, u64::MAX) };
        for (id, name) in [(1, "c"), (2, "b"), (3, "a")] {
            etcd.list(id, name, &format!("https://{name}:2380"), false);
        }
        etcd.put(2, b"value");
        etcd.raise(AlarmType::Corrupt, Freeze::new(None).member_id());
        etcd
    }

    fn set(&mut self, bucket: &'static str, key: &[u8], value: &[u8]) {
        self.buckets.entry(bucket).or_default().insert(key.to_vec(), value.to_vec());
        self.commit();
    }

    fn commit(&self) {
        let _ = fs::remove_file(self.database());
        let file = Disk::real().create(&self.database()).expect("a file");
        let mut writer = Writer::new(&file);
        for (name, records) in &self.buckets {
            writer
                .bucket(name, |bucket| records.iter().try_for_each(|(key, value)| bucket.put(key, value)))
                .expect(name);
        }
        writer.finish().expect("written");
    }

    fn list(&mut self, id: u8, name: &str, url: &str, is_learner: bool) {
        let record = json!({ "id": id, "name": name, "peerURLs": [url], "isLearner": is_learner });
        self.set("members", &[id], record.to_string().as_bytes());
    }

    fn put(&mut self, revision: u64, value: &[u8]) {
        self.put_key(revision, b"key", value);
    }

    fn put_key(&mut self, revision: u64, key: &[u8], value: &[u8]) {
        let mut record = Vec::new();
        KeyValue::write(&mut record).key(key).create_revision(2_u64).mod_revision(revision).version(1_u64).value(value);
        self.set("key", &position(revision), &record);
    }

    fn grant(&mut self, seconds: u64, checkpoint: &[u8]) {
        let mut record = Vec::new();
        StoredLease::write(&mut record).id(7_u64).ttl(seconds);
        self.set("lease", &[7], &[&record, checkpoint].concat());
    }

    fn raise(&mut self, kind: AlarmType, member_id: u64) {
        let mut record = Vec::new();
        AlarmMember::write(&mut record).member_id(member_id).alarm(kind);
        self.set("alarm", &record, &[]);
    }

    fn disarm(&mut self) {
        self.buckets.remove("alarm");
        self.commit();
    }

    /// Turns authentication on at revision 5, and guards the users with the freeze.
    fn guard_users(&mut self) {
        self.disarm();
        self.set("auth", b"authEnabled", &[1]);
        self.set("auth", b"authRevision", &5_u64.to_be_bytes());
        self.raise(AlarmType::Corrupt, Freeze::new(Some(5)).member_id());
    }

    fn member(&self) -> FormerMember<'_> {
        FormerMember { data: self.root.path(), wal: None, name: "b", peer_address: "outdated:2380" }
    }

    fn database(&self) -> PathBuf {
        EtcdFiles::of(self.member()).database()
    }

    fn node(&self) -> PathBuf {
        Layout::Member.node_dir(self.root.path())
    }

    fn start(&self) -> Result<Option<Takeover>, TakeoverError> {
        begin(self.member(), &self.limits, &random)
    }

    /// Starts and stops the node. Returns its disk id, and its entry among the founders, which has the state's hash.
    fn convert(&self) -> (Incarnation, Member) {
        assert!(self.start().expect("converted").is_some());
        let opened = OfflineDirectory::open(&Disk::real(), &self.node()).expect("opened").expect("a node");
        (opened.meta().incarnation, datadir::enrol::peek_restored(&self.node()).expect("restored"))
    }
}

fn random() -> io::Result<u64> {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    Ok(NEXT.fetch_add(1, Ordering::Relaxed))
}

fn position(revision: u64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &[0; 8]].concat()
}

/// Returns the files in the directories `snap` and `wal` of `member`.
fn files(member: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let names =
        |dir| layout::list(&member.join(dir)).expect("listed").into_iter().map(move |name| Path::new(dir).join(name));
    names("snap").chain(names("wal")).map(|name| (name.clone(), fs::read(member.join(name)).expect("read"))).collect()
}

type Change = fn(&mut Etcd);

#[test]
fn a_refusal_has_a_remedy_and_changes_nothing_c210() {
    let cases: [(Change, &str); 11] = [
        (Etcd::disarm, "raftkv move freeze"),
        (|etcd| fs::remove_file(etcd.database()).expect("removed"), "raftkv move freeze"),
        (|etcd| etcd.raise(AlarmType::Corrupt, 2), "the alarm CORRUPT"),
        (|etcd| etcd.raise(AlarmType::NoSpace, 2), "the alarm NOSPACE"),
        (
            |etcd| {
                etcd.guard_users();
                etcd.set("auth", b"authRevision", &6_u64.to_be_bytes())
            },
            "check the users",
        ),
        (
            |etcd| {
                etcd.guard_users();
                etcd.set("auth", b"authEnabled", &[0])
            },
            "check the users",
        ),
        (|etcd| etcd.list(4, "old", "https://a:2380", false), "the address of another member"),
        (|etcd| etcd.list(2, "other", "https://b:2380", false), "no member of this etcd"),
        (|etcd| etcd.put(3, &vec![0; (10 << 20) + 1]), "the limit is 10 MiB"),
        (|etcd| etcd.limits.state_bytes_max = 10, "--quota-backend-bytes"),
        (|etcd| fs::write(etcd.database(), [0; 20_000]).expect("written"), "replace this member"),
    ];
    for (change, remedy) in cases {
        // An earlier conversion must not let a start pass.
        for was_converted in [false, true] {
            let mut etcd = Etcd::frozen();
            if was_converted {
                etcd.convert();
            }
            change(&mut etcd);
            let member = etcd.root.path().join("member");
            let before = files(&member);
            let StartError { exit_code, text } = etcd.start().expect_err(remedy).into();
            assert!(exit_code == exit::REFUSED && text.contains(remedy), "{remedy}: {text}");
            assert!(files(&member) == before && etcd.node().exists() == was_converted, "{remedy}");
            assert!(layout::node_dir(etcd.root.path(), Layout::Flat).is_err(), "no command uses the conversion");
        }
    }
}

#[test]
fn a_refusal_names_no_key_c145() {
    for (key, value_bytes) in [("session:canary".repeat(300), 1), ("session:canary".to_owned(), (10 << 20) + 1)] {
        let mut etcd = Etcd::frozen();
        etcd.put_key(3, key.as_bytes(), &vec![0; value_bytes]);
        let StartError { text, .. } = etcd.start().expect_err("it is too large").into();
        assert!(text.contains("find its key with `raftkv move check`") && !text.contains("canary"), "{text}");
    }
}

#[test]
fn the_file_stays_locked_after_the_conversion_c210() {
    let etcd = Etcd::frozen();
    let _first = etcd.start().expect("converted");
    assert!(matches!(etcd.start(), Err(TakeoverError::InUse(_))));
}

#[test]
fn a_start_converts_anew_exactly_if_the_contents_have_changed_c211() {
    let mut etcd = Etcd::frozen();
    let changes: [(Change, bool); 8] = [
        (|_| {}, false),
        (|etcd| etcd.put(3, b"newer"), true),
        (|etcd| etcd.put(3, b"other"), true),
        (|etcd| etcd.set("meta", b"scheduledCompactRev", &position(3)), true),
        (
            |etcd| {
                etcd.buckets.entry("key").or_default().remove(&position(2));
                etcd.set("meta", b"finishedCompactRev", &position(3))
            },
            false,
        ),
        (|etcd| etcd.grant(60, &[]), true),
        (|etcd| etcd.grant(60, &[3 << 3, 30]), false),
        (|etcd| etcd.list(4, "aa", "https://aa:2380", false), true),
    ];
    for (step, (change, counts)) in changes.into_iter().enumerate() {
        let (disk, founder) = etcd.convert();
        change(&mut etcd);
        assert_eq!(etcd.convert().0 != disk, counts, "step {step}");
        // Another member, which has no earlier conversion, must come to the same result.
        fs::remove_dir_all(etcd.node()).expect("removed");
        assert_eq!(etcd.convert().1 != founder, counts, "step {step}");
    }
}

#[test]
fn a_member_finds_itself_by_its_url_or_by_a_unique_name_c211() {
    let mut etcd = Etcd::frozen();
    let (_, founder) = etcd.convert();
    assert_eq!((founder.id, founder.peer_address.as_str()), (NodeId(1), "b:2380"));
    etcd.list(1, "b", "https://c:2380", false);
    assert_eq!(peek_address(FormerMember { peer_address: "c:2380", ..etcd.member() }).as_deref(), Some("c:2380"));
    etcd.buckets.remove("members");
    etcd.list(1, "default", "http://localhost:2380", false);
    assert_eq!(etcd.convert().1.peer_address, etcd.member().peer_address, "a sole member goes by its flags");
}

/// These are the records that etcd 3.5.1 to 3.5.19 leave of members that were added, promoted and renamed.
#[test]
fn the_names_and_learners_in_the_file_do_not_count_c217() {
    let mut etcd = Etcd::frozen();
    etcd.list(1, "b", "https://c:2380", false);
    etcd.list(2, "", "https://b:2380", true);
    etcd.list(3, "", "https://a:2380", false);
    let member = FormerMember { peer_address: "b:2380", ..etcd.member() };
    assert!(begin(member, &etcd.limits, &random).expect("converted").is_some());
    let founder = datadir::enrol::peek_restored(&etcd.node()).expect("restored");
    assert_eq!((founder.id, founder.peer_address.as_str()), (NodeId(1), "b:2380"));
}

#[test]
fn a_conversion_by_an_older_rule_is_redone_c215() {
    let etcd = Etcd::frozen();
    let (disk, _) = etcd.convert();
    let older = "node 1 from revision 2, keys 1, leases 0, checksum 0123456789abcdef, members a:2380 b:2380 c:2380\n";
    fs::write(etcd.node().join(layout::FROM_ETCD), older).expect("written");
    assert_ne!(etcd.convert().0, disk);
}

#[test]
fn a_start_finishes_what_a_crash_has_interrupted_c212() {
    type Step = fn(&EtcdFiles) -> Result<(), Failed>;
    let steps: [Step; 3] = [|files| files.keep_copy().map(drop), EtcdFiles::replace_database, EtcdFiles::remove_rest];
    for done in 0..=steps.len() {
        let etcd = Etcd::frozen();
        let member = etcd.root.path().join("member");
        let before = files(&member);
        let takeover = etcd.start().expect("converted").expect("etcd's");
        steps[..done].iter().for_each(|step| step(&takeover.files).expect("done"));
        assert!(files(&member) == before || takeover.files.is_replaced(), "etcd finds all its data, or refuses");
        drop(takeover);
        if let Some(takeover) = etcd.start().expect("started") {
            takeover.finish().expect("finished");
        }
        assert!(files(&copy_in(etcd.root.path())) == before, "after {done} steps");
        assert!(files(&member).len() == 1 && EtcdFiles::of(etcd.member()).is_replaced());
        assert_eq!(layout::node_dir(etcd.root.path(), Layout::Flat), Ok(etcd.node()));
        assert!(etcd.start().expect("an ordinary start").is_none());
    }
}

#[test]
fn a_log_in_its_own_directory_is_retired_without_the_files_of_others_c212() {
    let etcd = Etcd::frozen();
    let wal = etcd.root.path().join("log");
    fs::rename(etcd.root.path().join("member/wal"), &wal).expect("moved");
    fs::write(wal.join("nightly.snap"), "a backup").expect("written");
    let takeover = begin(FormerMember { wal: Some(&wal), ..etcd.member() }, &etcd.limits, &random);
    let copy = takeover.expect("converted").expect("etcd's").finish().expect("finished");
    assert_eq!(layout::list(&wal).expect("listed"), [Path::new("nightly.snap")]);
    assert!(copy.join("wal").join(LOG).exists() && etcd.root.path().join("member/wal").is_dir());
}

#[test]
fn files_of_etcd_that_are_copied_back_never_replace_the_nodes_c212() {
    let etcd = Etcd::frozen();
    let copy = etcd.start().expect("converted").expect("etcd's").finish().expect("finished");
    for (name, bytes) in files(&copy) {
        fs::write(etcd.root.path().join("member").join(name), bytes).expect("copied");
    }
    assert!(layout::node_dir_as_etcd(etcd.root.path()).is_err_and(|why| why.starts_with("both")));
    assert!(etcd.start().expect("nothing to take over").is_none());
}
