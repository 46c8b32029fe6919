//! The data of every release opens whole. Each `*.tar.gz` here is a stopped cluster that [`record`] has made with a
//! released program. It has these files:
//!
//! | file | contents |
//! |---|---|
//! | `node-N` | A data directory with a snapshot, and entries after it. The last node was killed, the others stopped. |
//! | `backup` | A backup of the same state. Version 0.1.0 has an `export` instead. |
//! | `archive` | From 0.5.0 on, an archive that ends with the same state. |
//! | `expected.json` | An [`Expected`], which lists what the clients have written. |

mod record;
mod replay;

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::{Deserialize, Serialize};
use serde_json::json;
use support::bucket::FakeStore;
use support::resp::Resp;
use testkit::wait_for;

use crate::etcd::deployed::Deployed;
use crate::etcd::{Gateway, b64, int, pairs, wait_until_ready};
use crate::harness::load::parse_export;
use crate::harness::{Cluster, LONG, Setup, releases, succeeded, wait_until};
use crate::pair::{self, Pair};

const PASSWORD: &str = "a-long-enough-password";
/// The time since a recording counts as an outage, which the keys must outlast.
const TTL_SECONDS: u64 = 50 * 365 * 86_400;
/// A pair stores this address, so a test cannot choose a free one. It is outside the range of `Ports`.
const WITNESS_ADDRESS: &str = "127.0.0.1:19099";

#[derive(Debug, Default, Deserialize, Serialize)]
struct Expected {
    level: u32,
    keys: BTreeMap<String, String>,
    /// The keys with a TTL. It is a day up to 0.9.0, and then [`TTL_SECONDS`].
    expiring: Vec<String>,
    /// The id of each lease, by the key that it owns.
    leases: BTreeMap<String, String>,
    users: Vec<String>,
    /// The revisions at which keys had the value `first`.
    past: BTreeMap<String, i64>,
    /// The objects in the witness's bucket.
    objects: BTreeMap<String, String>,
}

fn recording(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/system/stored/{name}.tar.gz"))
}

fn extract(name: &str, files: &[&str], cluster: &Cluster) {
    let mut tar = Command::new("tar");
    tar.arg("--no-same-owner").arg("-xzf").arg(recording(name)).args(files).current_dir(&cluster.dir);
    succeeded(&tar.output().expect("tar runs"));
}

/// Puts a recording's file `backup` into the cluster's directory.
pub fn unpack_backup(name: &str, cluster: &Cluster) {
    extract(name, &["backup"], cluster);
}

fn unpack(name: &str, cluster: &Cluster) -> Expected {
    extract(name, &[], cluster);
    std::fs::write(cluster.dir.join("password"), PASSWORD).expect("a file");
    serde_json::from_slice(&std::fs::read(cluster.dir.join("expected.json")).expect("a file")).expect("it is JSON")
}

fn start_witness() -> FakeStore {
    let listener = wait_for(LONG, "no other test has the witness's port", || TcpListener::bind(WITNESS_ADDRESS).ok());
    FakeStore::start_on(listener, pair::BUCKET)
}

/// The nodes have other addresses than they were recorded with, and the role moves until all of them are known.
fn wait_until_moved(cluster: &Cluster) {
    let has_address = |members: &str, node| members.contains(&cluster.ports.client(node));
    wait_until(LONG, "the members have their new addresses", || {
        let members = crate::harness::text(&cluster.cli(&["member", "list"]).stdout).to_string();
        (0..cluster.size).all(|node| has_address(&members, node))
    });
    cluster.wait_caught_up();
}

#[track_caller]
fn assert_keys(export: &[u8], expected: &Expected, place: &str) {
    let found = parse_export(export);
    assert!(found.keys().eq(expected.keys.keys()), "{place} has the keys {:?}", found.keys());
    for (key, value) in &expected.keys {
        assert!(found[key] == *value, "{place} has another value of {key}");
    }
}

fn start_with_ports(cluster: &mut Cluster, node: usize, expected: &Expected) {
    let redis = format!("--listen-redis=127.0.0.1:{}", cluster.ports.redis(node));
    let etcd = format!("--listen-etcd={}", cluster.ports.etcd(node));
    let ports = if expected.past.is_empty() { vec![&*redis] } else { vec![&*redis, &*etcd] };
    cluster.start_node_with(node, &ports);
}

/// Checks a cluster that has started from the recorded directories, or from the backup.
fn check_running(cluster: &Cluster, expected: &Expected) {
    for node in 0..cluster.size {
        assert_keys(&cluster.local_export(node), expected, &format!("node {node}"));
    }
    let password = cluster.dir.join("password");
    for user in &expected.users {
        let read = format!("get log/plain --user {user} --password-file {}", password.display());
        assert_eq!(cluster.succeed(&read), expected.keys["log/plain"]);
    }
    let mut redis = Resp::connect(cluster.ports.redis(0));
    for key in &expected.expiring {
        let left = redis.ask(&format!("TTL {key}"));
        assert!(left[1..].parse().is_ok_and(|seconds| (1..=TTL_SECONDS).contains(&seconds)), "{key}: {left}");
    }
    for (key, lease) in &expected.leases {
        cluster.succeed(&format!("lease close {lease}"));
        assert_eq!(cluster.cli(&["get", key]).status.code(), Some(3), "{key} ends with its lease");
    }
    cluster.succeed("put new 1");
}

fn open_cluster(name: &str) {
    let mut cluster = Cluster::prepare(&format!("stored-{name}"), 3, Setup::default());
    let expected = unpack(name, &cluster);
    for copy in ["backup", "archive"].map(|copy| cluster.dir.join(copy)).iter().filter(|copy| copy.exists()) {
        let copy = copy.to_str().expect("text");
        assert_keys(cluster.ok(&["export", "--backup", copy]).as_bytes(), &expected, copy);
    }

    (0..3).for_each(|node| start_with_ports(&mut cluster, node, &expected));
    wait_until_moved(&cluster);
    for (key, revision) in &expected.past {
        wait_until_ready(&cluster, 0);
        let past = Gateway::connect(&cluster, 0).call("kv/range", json!({ "key": b64(key), "revision": revision }));
        assert_eq!(pairs(&past["kvs"]), format!("{key}=first"));
    }
    check_running(&cluster, &expected);
    cluster.succeed("verify");
    // A log that records no level is taken for that of a new cluster.
    let level = if expected.level == 0 { protocol::FEATURE_LEVEL } else { expected.level.max(protocol::BASE_LEVEL) };
    assert!(cluster.status().iter().all(|node| node["counters"]["feature_level"] == level), "{:?}", cluster.status());
    cluster.succeed("upgrade finish");
    cluster.succeed("verify");

    cluster.kill_all();
    std::fs::remove_dir_all(cluster.data(0)).expect("it is there");
    cluster.size = 1;
    cluster.founders = 1;
    let [backup, export, data] =
        ["backup", "export", "node-0"].map(|name| cluster.dir.join(name).display().to_string());
    let has_backup = Path::new(&backup).exists();
    if has_backup {
        cluster.ok(&["snapshot", "restore", &backup, "--id=0", "--data", &data, "--peers", &cluster.peers()]);
    }
    // The TTLs would otherwise count the time since the recording (C-366).
    cluster.set_flags(&["--cluster-level=hold"]);
    start_with_ports(&mut cluster, 0, &expected);
    cluster.wait_caught_up();
    if !has_backup {
        cluster.ok(&["import", &export]);
    }
    check_running(&cluster, &expected);
}

/// A sole member under etcd's flags, with authentication.
fn open_deployed(name: &str) {
    let mut deployed = Deployed::prepare(&format!("stored-{name}"), 1);
    let expected = unpack(name, &deployed.cluster);
    deployed.start_plain("");
    let mut etcd = Gateway::connect(&deployed.cluster, 0);
    etcd.log_in("root", PASSWORD);
    let all = etcd.call("kv/range", json!({ "key": b64([0]), "range_end": b64([0]) }));
    assert_eq!(int(&all["count"]), expected.keys.len() as i64);
    for (key, value) in &expected.keys {
        assert_eq!(pairs(&etcd.call("kv/range", json!({ "key": b64(key) }))["kvs"]), format!("{key}={value}"));
    }
    etcd.put("new", "1");
}

/// A pair with its bucket, which must still fail over.
fn open_pair(name: &str) {
    let mut pair = Pair::prepare(&format!("stored-{name}"), 2, &[], start_witness());
    let expected = unpack(name, &pair);
    pair.store.set_objects(expected.objects.iter().map(|(name, text)| (name.clone(), text.clone().into())).collect());
    (0..2).for_each(|node| start_with_ports(&mut pair, node, &expected));
    wait_until_moved(&pair);
    check_running(&pair, &expected);
    pair.wait_until_armed();
    let leader = pair.wait_for_leader();
    pair.kill(leader);
    assert_eq!(pair.succeed("get new"), "1");
}

/// Defines a test for each recording.
macro_rules! recordings {
    ($($test:ident: $open:ident($name:literal),)*) => {
        const RECORDINGS: &[&str] = &[$($name),*];

        $(#[test]
        fn $test() {
            $open($name);
        })*
    };
}

recordings! {
    data_of_0_1_0_opens: open_cluster("0.1.0"),
    data_of_0_2_0_opens: open_cluster("0.2.0"),
    data_of_0_3_0_opens: open_cluster("0.3.0"),
    data_of_0_4_0_opens: open_cluster("0.4.0"),
    data_of_0_4_0_opens_under_etcds_flags: open_deployed("0.4.0-etcd"),
    data_of_0_5_0_opens: open_cluster("0.5.0"),
    data_of_0_5_0_opens_under_etcds_flags: open_deployed("0.5.0-etcd"),
    data_of_0_6_0_opens: open_cluster("0.6.0"),
    data_of_0_7_0_opens: open_cluster("0.7.0"),
    data_of_0_8_0_opens: open_cluster("0.8.0"),
    data_of_0_9_0_opens: open_cluster("0.9.0"),
    data_of_0_9_0_opens_at_level_0: open_cluster("0.9.0-level-0"),
    data_of_0_9_0_opens_at_level_3: open_cluster("0.9.0-level-3"),
    data_of_0_9_0_opens_at_level_7: open_cluster("0.9.0-level-7"),
    a_pair_of_0_9_0_opens_with_its_bucket_and_fails_over: open_pair("0.9.0-pair"),
    data_of_0_10_0_opens: open_cluster("0.10.0"),
    data_of_0_10_0_opens_under_etcds_flags: open_deployed("0.10.0-etcd"),
    a_pair_of_0_10_0_opens_with_its_bucket_and_fails_over: open_pair("0.10.0-pair"),
}

#[test]
fn every_release_has_a_recording() {
    for version in releases::versions() {
        assert!(RECORDINGS.contains(&version), "`.ci/record {version}` makes one");
    }
}
