//! Restoring a snapshot of etcd. `tests/etcd_clients/make-snapshot` has made the file with etcd 3.4.23.

use std::os::unix::fs::FileExt as _;
use std::process::Command;

use etcd_format::bolt::Hash;
use etcd_format::read_buckets;
use flate2::read::GzDecoder;
use serde_json::{Value, json};

use super::clients::Grpc;
use super::{Gateway, b64, int, start_all};
use crate::backup::{restore, restore_with};
use crate::harness::{Cluster, Setup, assert_refused, raftkv, succeeded};

const SNAPSHOT: &[u8] = include_bytes!("etcd-3.4.db");
/// A member's own file has the same pages, but no hash.
const MEMBER_FILE: &[u8] = SNAPSHOT.split_at(SNAPSHOT.len() - 32).0;
/// A snapshot of an etcd 3.6 that was restored twice with `--bump-revision`. Its last revision is 2,000,007.
const BUMPED: &[u8] = include_bytes!("etcd-3.6-bumped.db.gz");
/// The reply of etcd to a Range over all keys, just before the snapshot.
const KEYS: &str = include_str!("etcd-3.4.json");

#[test]
fn a_snapshot_of_etcd_keeps_its_revisions_leases_and_users_c113() {
    let mut cluster = Cluster::prepare("etcd-migration", 3, Setup::default());
    let file = cluster.dir.join("etcd.db");
    std::fs::write(&file, SNAPSHOT).expect("a file");
    for node in 0..3 {
        let restored = restore(&cluster, node, &file);
        let said = String::from_utf8_lossy(&restored.stdout);
        for line in ["users: 2, roles: 2; authentication is on", "needs a larger\n--bump-revision than 1000000000"] {
            assert!(said.contains(line), "{restored:?}");
        }
    }
    start_all(&mut cluster);
    let (mut etcd, before) = (Gateway::connect(&cluster, 1), serde_json::from_str::<Value>(KEYS).expect("JSON"));
    let may = |etcd: &mut Gateway, path| {
        ["app/1", "single", "singles"].map(|key| etcd.try_call(path, json!({ "key": b64(key) })).is_ok())
    };
    assert_eq!(may(&mut etcd, "kv/range"), [false; 3]);
    etcd.log_in("app", "secret");
    assert_eq!(
        [may(&mut etcd, "kv/range"), may(&mut etcd, "kv/deleterange")],
        [[true, true, false], [true, false, false]]
    );
    etcd.log_in("root", "secret");
    assert_eq!(etcd.call("kv/range", json!({ "key": "AA==", "range_end": "AA==" }))["kvs"], before["kvs"]);
    let last = int(&before["header"]["revision"]);
    let jump = etcd.put("new", "") - last;
    assert!((1_000_000_000..1_000_001_000).contains(&jump), "some clients keep 32 bits, but the jump is {jump}");
    let past = etcd.try_call("kv/range", json!({ "key": b64("leased"), "revision": last }));
    assert_eq!(past, Err("etcdserver: mvcc: required revision has been compacted".to_owned()));
    let lease = etcd.call("lease/timetolive", json!({ "ID": 4_660, "keys": true }));
    assert_eq!(
        (int(&lease["grantedTTL"]), int(&lease["TTL"]) > 3_000, &lease["keys"]),
        (3_600, true, &json!([b64("leased")]))
    );
}

#[test]
fn a_bumped_etcd_is_moved_without_a_jump_and_its_last_revision_is_compacted_c42() {
    let mut cluster = Cluster::prepare("etcd-bumped", 1, Setup::default());
    let file = cluster.dir.join("etcd.db");
    std::io::copy(&mut GzDecoder::new(BUMPED), &mut std::fs::File::create(&file).expect("a file")).expect("gzip");
    succeeded(&restore_with(&cluster, 0, &file, &["--bump-revision", "0"]));
    start_all(&mut cluster);
    let mut etcd = Gateway::connect(&cluster, 0);
    let all = etcd.call("kv/range", json!({ "key": "AA==", "range_end": "AA==" }));
    assert_eq!(super::pairs(&all["kvs"]), "after=2 before=1 both=2");
    assert!((2_000_008..2_000_100).contains(&etcd.put("new", "")));

    // The history lacks the changes of etcd's last revision, so only a watch after it may continue.
    let first_event = |from: u64| {
        let create = json!({ "create_request": { "key": b64("new"), "start_revision": from } });
        let mut watch = Gateway::connect(&cluster, 0).stream("watch", &[create]);
        assert_eq!(watch.result()["created"], true);
        watch.result()
    };
    assert_eq!(first_event(2_000_007)["canceled"], true);
    assert_eq!(first_event(2_000_008)["events"][0]["kv"]["key"], b64("new"));
}

#[test]
fn nodes_with_different_jumps_form_no_cluster_c42() {
    let cluster = Cluster::prepare("etcd-jumps", 3, Setup::default());
    let file = cluster.dir.join("etcd.db");
    std::fs::write(&file, SNAPSHOT).expect("a file");
    let [first, same, other] = [(0, "5"), (1, "5"), (2, "6")].map(|(node, jump)| {
        let restored = restore_with(&cluster, node, &file, &["--bump-revision", jump, "-o", "json"]);
        serde_json::from_slice::<Value>(&restored.stdout).expect("JSON")["cluster"].clone()
    });
    assert!(first == same && first != other, "{first} {same} {other}");
}

#[test]
fn a_file_without_a_hash_is_taken_on_request_and_with_a_warning() {
    let cluster = Cluster::prepare("etcd-member-file", 1, Setup::default());
    let file = cluster.dir.join("db");
    std::fs::write(&file, MEMBER_FILE).expect("a file");
    let run = |words: &[&str]| Command::new(raftkv()).arg("snapshot").args(words).arg(&file).output().expect("it runs");
    assert_eq!([run(&["verify"]), run(&["inspect"])].map(|output| output.status.code()), [Some(9); 2]);
    for output in [run(&["verify", "--skip-hash-check"]), restore_with(&cluster, 0, &file, &["--skip-hash-check"])] {
        assert!(String::from_utf8_lossy(&output.stdout).contains("warning: no SHA-256 was checked"), "{output:?}");
    }
}

#[test]
fn a_backup_of_raftkv_takes_no_jump_and_a_node_s_own_snapshot_gets_a_warning() {
    let old = super::start("etcd-own-snapshot", 1, Setup::default());
    assert!(old.cli(&["snapshot", "take", "--timeout=60s"]).status.success());
    let files = std::fs::read_dir(old.data(0)).expect("a directory").map(|file| file.expect("a file").path());
    let file = files.filter(|file| file.to_string_lossy().contains("/snapshot-0")).max().expect("a snapshot");
    let new = Cluster::prepare("etcd-own-snapshot-new", 1, Setup::default());
    assert_eq!(restore_with(&new, 0, &file, &["--bump-revision", "7"]).status.code(), Some(2));
    let restored = restore(&new, 0, &file);
    assert!(String::from_utf8_lossy(&restored.stdout).contains("lacks the writes in that node's"), "{restored:?}");
}

#[test]
fn a_piped_snapshot_of_etcd_is_refused_with_its_cause() {
    let cluster = Cluster::prepare("etcd-piped", 1, Setup::default());
    let (file, data) = (cluster.dir.join("etcd.db"), cluster.data(0).display().to_string());
    std::fs::write(&file, SNAPSHOT).expect("a file");
    for verb in [&["verify"][..], &["restore", "--id", "0", "--peers", &cluster.peers(), "--data", &data]] {
        let input = std::fs::File::open(&file).expect("a file");
        let refused =
            Command::new(raftkv()).arg("snapshot").args(verb).arg("-").stdin(input).output().expect("it runs");
        assert_refused(&refused, 2, "from a pipe");
    }
}

#[test]
fn a_damaged_snapshot_of_etcd_is_refused() {
    let cluster = Cluster::prepare("etcd-damaged", 1, Setup::default());
    let (file, mut flipped) = (cluster.dir.join("etcd.db"), SNAPSHOT.to_vec());
    flipped[SNAPSHOT.len() / 2] ^= 1;
    let longer = [&flipped[..], b"\n"].concat();
    for (bytes, why) in [
        (&flipped[..], "SHA-256 at the end does not match"),
        (&SNAPSHOT[..3 * 4096], "ends early"),
        (&longer, "does not end with a SHA-256"),
        (&flipped[..flipped.len() - 1], "does not end with a SHA-256"),
        (MEMBER_FILE, "--skip-hash-check"),
    ] {
        std::fs::write(&file, bytes).expect("a file");
        let refused = restore(&cluster, 0, &file);
        assert_refused(&refused, 9, why);
        assert!(!cluster.data(0).exists());
    }
}

/// A copy of a member's file has no hash, so any damage reaches the parser.
#[test]
fn no_damage_to_a_file_of_etcd_causes_a_panic() {
    let (mut random, mut bytes) = (base::random::SplitMix64::new(testkit::seed()), MEMBER_FILE.to_vec());
    let mut refused = 0;
    for _ in 0..testkit::amount(500, 100_000) {
        // Most of a file's structure is at the starts of its pages.
        let at = (random.below(bytes.len() as u64 / 4096) * 4096 + random.below(96)) as usize;
        let before = std::mem::replace(&mut bytes[at], random.draw() as u8);
        let mut read_at = |offset: u64, buffer: &mut [u8]| {
            buffer.copy_from_slice(&bytes[offset as usize..][..buffer.len()]);
            Ok(())
        };
        refused += u32::from(read_buckets(&mut read_at, bytes.len() as u64, Hash::Ignored).is_err());
        bytes[at] = before;
    }
    assert!(refused > 0);
}

#[test]
fn a_damaged_snapshot_is_not_saved_and_the_next_attempt_takes_a_new_one() {
    let cluster = super::start("etcd-save-damaged", 1, Setup::default());
    Gateway::connect(&cluster, 0).put("k", &"v".repeat(1_000));
    let save = || {
        let mut client = Grpc::connect(&cluster, 0);
        client.call(1, "/etcdserverpb.Maintenance/Snapshot", &[]);
        client.finish(1, &mut [Vec::new(), Vec::new()])
    };
    assert!(save().is_ok());
    let files = std::fs::read_dir(cluster.data(0)).expect("a directory").map(|file| file.expect("a file").path());
    let newest = files
        .filter(|file| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("snapshot-0")))
        .max();
    let file = std::fs::File::options().write(true).open(newest.expect("a snapshot")).expect("it opens");
    file.write_all_at(b"w", file.metadata().expect("its size").len() - 500).expect("written");
    assert!(save().says("is damaged"));
    testkit::wait_for(super::LONG, "a new snapshot is saved", || save().is_ok().then_some(()));
}

#[test]
fn a_changed_snapshot_of_etcd_is_refused_or_becomes_a_valid_backup() {
    let target = |data: &[u8]| {
        support::fuzz::etcd_snapshot(data, |file, bytes| read_buckets(file, bytes, Hash::Ignored).ok());
    };
    support::fuzz::replay("etcd_snapshot", target, testkit::amount(500, 20_000));
}
