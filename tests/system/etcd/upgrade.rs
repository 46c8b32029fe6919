//! Rolling upgrades from the last release, and back, while etcd clients write and watch.

use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use serde_json::{Value, json};
use testkit::wait_for;

use super::deployed::Deployed;
use super::{Gateway, LONG, b64, int, pairs, revision, wait_until_ready};
use crate::harness::load::Load;
use crate::harness::{Cluster, Setup, raftkv, releases};

/// The key that the etcd clients overwrite. Its version counts their writes.
const COUNTED: &str = "counted";
const LEASE: i64 = 7;

/// The clients' knowledge of the store.
struct Known {
    /// The revision at which the key `past` had its first value.
    past: i64,
    /// The acknowledged writes of [`COUNTED`].
    writes: i64,
}

#[test]
#[ignore = "needs the last release: `.ci/upgrade` runs it"]
fn a_cluster_with_history_rolls_under_load_and_the_last_release_still_makes_backups() {
    let old = &releases::last_program();
    let cluster = upgrade_and_downgrade(old);
    let mut etcd = Gateway::connect(&cluster, 0);
    etcd.call("auth/user/add", json!({ "name": "app", "password": "p" }));
    etcd.log_in("app", "p");
    let backup = cluster.dir.join("later-backup");
    for verb in ["save", "verify"] {
        succeed(old, &cluster, &["snapshot", verb, backup.to_str().expect("text")]);
    }
}

/// Each version must understand the member list and the markers that the other has left in the data directory.
#[test]
#[ignore = "needs the last release: `.ci/upgrade` runs it"]
fn a_cluster_rolls_under_etcds_flags() {
    let old = &releases::last_program();
    let mut deployed = Deployed::prepare("upgrade-deployed", 3);
    deployed.install(old);
    deployed.start_plain("");
    Gateway::connect(&deployed.cluster, 0).call("auth/user/add", json!({ "name": "app", "password": "p" }));
    let mut writes = 0;
    for program in [raftkv(), old, raftkv()] {
        deployed.install(program);
        for node in 0..3 {
            deployed.cluster.signal(node, libc::SIGTERM);
            assert_eq!(deployed.cluster.wait_exit(node, LONG), Some(0));
            for other in [1, 2].map(|offset| (node + offset) % 3) {
                Gateway::connect(&deployed.cluster, other).log_in("app", "p");
            }
            Gateway::connect(&deployed.cluster, (node + 1) % 3).put(COUNTED, "v");
            writes += 1;
            deployed.start(node, &format!("{} --auth-token-ttl=7200", deployed.flags(node, ["http"; 2])));
            deployed.wait_until_ready(node);
            let counted = Gateway::connect(&deployed.cluster, node).call("kv/range", json!({ "key": b64(COUNTED) }));
            assert_eq!(int(&counted["kvs"][0]["version"]), writes);
        }
    }
}

/// Takes a cluster of the program `old` to this version, back, and to this version again.
fn upgrade_and_downgrade(old: &str) -> Cluster {
    let mut cluster = Cluster::prepare("upgrade-etcd", 3, Setup::default());
    (0..3).for_each(|node| start(&mut cluster, node, old, "auto"));
    (0..3).for_each(|node| wait_until_ready(&cluster, node));
    let mut etcd = Gateway::connect(&cluster, 0);
    let mut known = Known { past: etcd.put("past", "first"), writes: 0 };
    etcd.put("past", "second");
    etcd.call("lease/grant", json!({ "ID": LEASE, "TTL": 3600 }));
    etcd.call("kv/put", json!({ "key": b64("leased"), "value": b64("v"), "lease": LEASE }));
    let backup = cluster.dir.join("backup");
    succeed(old, &cluster, &["snapshot", "save", backup.to_str().expect("text")]);

    let load = Load::paced(&cluster, "native", 16);
    let reached = protocol::BASE_LEVEL;
    for (program, level) in [(raftkv(), "hold"), (old, "auto"), (raftkv(), "auto")] {
        for node in 0..3 {
            // Each version must load the other's snapshot, and replay the other's entries after it.
            succeed(program, &cluster, &["snapshot", "take", "--node", &node.to_string()]);
            load.wait_for_more(200, LONG);
            known.writes += replace_under_writes(&mut cluster, node, program, level);
            check(&cluster, node, &known);
        }
        let is_at_level = |node: &Value| node["counters"]["feature_level"] == reached;
        let is_reached = || cluster.status().into_iter().filter(is_at_level).count() == 3;
        wait_for(LONG, &format!("feature level {reached}"), || is_reached().then_some(()));
    }
    load.finish().check(&cluster);
    succeed(raftkv(), &cluster, &["verify"]);
    succeed(raftkv(), &cluster, &["snapshot", "verify", backup.to_str().expect("text")]);
    let mut etcd = Gateway::connect(&cluster, 1);
    etcd.call("lease/revoke", json!({ "ID": LEASE }));
    assert_eq!(pairs(&etcd.call("kv/range", json!({ "key": b64("leased") }))["kvs"]), "");

    cluster.wait_caught_up();
    cluster
}

fn start(cluster: &mut Cluster, node: usize, program: &str, level: &str) {
    let mut command = Command::new(program);
    command.args(cluster.command(node).get_args());
    command.args(["--listen-etcd", &cluster.ports.etcd(node), "--cluster-level", level]);
    cluster.start_as(node, command);
}

#[track_caller]
fn succeed(program: &str, cluster: &Cluster, arguments: &[&str]) {
    let mut command = Command::new(program);
    command.args(["--endpoints", &cluster.endpoints(), "--timeout=60s"]).args(arguments);
    let output = command.output().expect("it runs");
    assert!(output.status.success(), "{arguments:?}: {output:?}");
}

/// Restarts `node` as `program`, while clients of the other nodes write and watch. No write may fail, and the watcher
/// must get each once. Returns the number of writes.
fn replace_under_writes(cluster: &mut Cluster, node: usize, program: &str, level: &str) -> i64 {
    let others = [1, 2].map(|offset| (node + offset) % 3);
    let before = Gateway::connect(cluster, others[0]).call("kv/range", json!({ "key": b64(COUNTED) }));
    let mut watch = watch_from(cluster, others[0], revision(&before) + 1);
    let writers: Vec<Gateway> = others.iter().cycle().take(4).map(|other| Gateway::connect(cluster, *other)).collect();
    let writes = AtomicI64::new(0);
    let is_done = AtomicBool::new(false);
    let wait_for_more = || {
        let until = writes.load(Ordering::Relaxed) + 50;
        wait_for(LONG, "writes go on", || (writes.load(Ordering::Relaxed) >= until).then_some(()));
    };
    std::thread::scope(|scope| {
        for mut writer in writers {
            let (writes, is_done) = (&writes, &is_done);
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    writer.put(COUNTED, "v");
                    writes.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        // The scope waits for the writers, so they must also stop if this thread panics.
        let _stop = SetOnDrop(&is_done);
        wait_for_more();
        cluster.signal(node, libc::SIGTERM);
        assert_eq!(cluster.wait_exit(node, LONG), Some(0));
        wait_for_more();
        start(cluster, node, program, level);
        wait_until_ready(cluster, node);
        wait_for_more();
    });
    let writes = writes.into_inner();
    let version = int(&before["kvs"][0]["version"]);
    assert_versions(&mut watch, version + 1..=version + writes);
    writes
}

struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Checks that a node that has just changed its version has the current keys, the lease and the whole history.
fn check(cluster: &Cluster, node: usize, known: &Known) {
    let mut etcd = Gateway::connect(cluster, node);
    let counted = etcd.call("kv/range", json!({ "key": b64(COUNTED) }));
    assert_eq!(int(&counted["kvs"][0]["version"]), known.writes);
    let past = etcd.call("kv/range", json!({ "key": b64("past"), "revision": known.past }));
    assert_eq!(pairs(&past["kvs"]), "past=first");
    let lease = etcd.call("lease/timetolive", json!({ "ID": LEASE, "keys": true }));
    assert!(int(&lease["TTL"]) > 0 && lease["keys"] == json!([b64("leased")]), "{lease}");
    assert_versions(&mut watch_from(cluster, node, known.past), 1..=known.writes);
}

fn watch_from(cluster: &Cluster, node: usize, revision: i64) -> Gateway {
    let request = json!({ "create_request": { "key": b64(COUNTED), "start_revision": revision } });
    let mut watch = Gateway::connect(cluster, node).stream("watch", &[request]);
    assert_eq!(watch.result()["created"], true);
    watch
}

fn assert_versions(watch: &mut Gateway, expected: std::ops::RangeInclusive<i64>) {
    let next_events = || {
        let reply = watch.result();
        assert_eq!(reply["canceled"], Value::Null, "{reply}");
        reply["events"].as_array().cloned().unwrap_or_default()
    };
    let mut events = std::iter::repeat_with(next_events).flatten();
    for version in expected {
        let event = events.next().expect("the stream is endless");
        assert_eq!(int(&event["kv"]["version"]), version, "{event}");
    }
}
