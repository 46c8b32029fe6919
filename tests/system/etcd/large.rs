//! Requests above the default limits, and their values in every other part (C-260 to C-263).

use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

use client::{Event, Index, Reason, Start, Watch, WatchOptions};
use protocol::NodeId;
use protocol::command::Operation;
use protocol::transaction::{Step, TransactionBuilder};
use serde_json::{Value, json};
use support::resp::Resp;

use super::clients::Gateway;
use super::{b64, revision, start, start_node, wait_until_ready};
use crate::backup::restore_with;
use crate::harness::{Cluster, Killed, LONG, Setup, assert_refused, raftkv, succeeded, wait_until};

const MIB: usize = 1 << 20;
/// A node lowers these limits if it has under 2 GiB of memory. The timeout of etcd's calls grows with the election
/// timeout, and a debug build on a busy machine needs that time.
const RAISED: [&str; 3] = ["--etcd-request-bytes-max=10MiB", "--etcd-operations-max=16384", "--election-timeout=10s"];
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns text in which no two lines are equal.
fn value(name: char, bytes: usize) -> String {
    let filling = name.to_string().repeat(4_080);
    let mut text: String = (0..bytes.div_ceil(4_096)).map(|line| format!("{line:016}{filling}")).collect();
    text.truncate(bytes);
    text
}

/// Starts a single node whose level a large request would raise.
fn start_at_base_level(name: &str, setup: Setup) -> Cluster {
    let mut cluster = Cluster::prepare(name, 1, setup).begin_at_base_level();
    start_node(&mut cluster, 0);
    wait_until_ready(&cluster, 0);
    cluster
}

fn level(cluster: &Cluster) -> u64 {
    cluster.status().iter().filter_map(|node| node["counters"]["feature_level"].as_u64()).max().expect("a node answers")
}

fn put(key: &str, value: &str) -> Value {
    json!({ "key": b64(key), "value": b64(value) })
}

fn has_value(cluster: &Cluster, key: &str, value: &str) -> bool {
    let found = cluster.client(TIMEOUT).get(key.as_bytes()).expect("it is read");
    found.is_some_and(|found| found.value == value.as_bytes())
}

/// Writes a file for `import`, and returns its path.
fn records(cluster: &Cluster, key: &str, value: &str) -> String {
    let file = cluster.dir.join("records.ndjson");
    fs::write(&file, format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}\n")).expect("a file");
    file.display().to_string()
}

/// The version of a snapshot file.
fn version_of_backup(cluster: &Cluster, name: &str) -> u8 {
    let file = cluster.dir.join(name);
    cluster.ok(&["snapshot", "save", &file.display().to_string(), "--timeout=60s"]);
    fs::read(file).expect("it is saved")[8]
}

#[test]
fn the_default_limits_refuse_large_requests_at_both_ports_c260() {
    let cluster = start_at_base_level("large-defaults", Setup::default());
    let mut gateway = Gateway::connect(&cluster, 0);
    let large = value('a', 3 * MIB / 2 + 1);
    assert_eq!(gateway.try_call("kv/put", put("k", &large)), Err("etcdserver: request is too large".to_owned()));
    for bytes in [3 * MIB / 2 + 1, 8 * MIB] {
        let import = cluster.cli(&["import", &records(&cluster, "k", &value('a', bytes))]);
        assert_refused(&import, 8, "needs an etcd-request-bytes-max of at least its size");
    }
    assert_eq!(level(&cluster), 8);
}

#[test]
fn a_raised_limit_changes_no_format_and_no_native_limit_c260() {
    let cluster = start_at_base_level("large-unused", Setup::with_flags(&RAISED));
    Gateway::connect(&cluster, 0).put("k", &value('a', 3 * MIB / 2 - 100));
    let refusal = |bytes: usize, is_large: bool| {
        let value = value('a', bytes);
        let mut builder = TransactionBuilder::default();
        builder.then(Step::change(Operation::Update { key: b"k", value: value.as_bytes() }));
        if is_large {
            builder.make_large();
        }
        cluster.client(TIMEOUT).transaction(builder.transaction()).map(drop).map_err(|error| error.reason)
    };
    assert_eq!(refusal(MIB + 1, false), Err(Reason::ValueTooLarge));
    assert_eq!(refusal(2 * MIB, false), Err(Reason::FrameTooLarge));
    assert_eq!(refusal(1, true), Err(Reason::Malformed));
    assert_eq!(refusal(10 * MIB + 1, true), Err(Reason::ValueTooLarge));
    assert_eq!((level(&cluster), version_of_backup(&cluster, "before")), (8, 6));
    assert_eq!(refusal(10 * MIB, true), Ok(()));
    assert_eq!((level(&cluster), version_of_backup(&cluster, "after")), (9, 7));
}

#[test]
fn a_transaction_has_16384_operations_in_each_list_c260() {
    const COUNT: usize = 16_384;
    let cluster = start("large-operations", 1, Setup::with_flags(&RAISED));
    let mut gateway = Gateway::connect(&cluster, 0);
    let list = |count: usize, one: &dyn Fn(usize, String) -> Value| {
        Vec::from_iter((0..count).map(|number| one(number, b64(format!("key/{number:05}")))))
    };
    let puts =
        |count| list(count, &|_, key| json!({ "request_put": { "key": key, "value": "dg==", "prev_kv": true } }));
    let compares = list(COUNT, &|_, key| json!({ "key": key, "target": "VERSION", "version": 0 }));
    let halves = list(COUNT, &|number, key| match number % 2 {
        0 => json!({ "request_delete_range": { "key": key } }),
        _ => json!({ "request_put": { "key": key, "prev_kv": true } }),
    });
    let request = json!({ "compare": compares, "success": puts(COUNT), "failure": halves });
    assert_eq!(gateway.call("kv/txn", request.clone())["succeeded"], true);
    let replies = gateway.call("kv/txn", request)["responses"].take();
    assert_eq!(replies[COUNT - 2]["response_delete_range"]["deleted"], "1");
    assert_eq!(replies[COUNT - 1]["response_put"]["prev_kv"]["value"], "dg==");
    let count = json!({ "key": b64("key/"), "range_end": b64("key0"), "count_only": true });
    assert_eq!(gateway.call("kv/range", count)["count"], "8192");
    let too_many = gateway.try_call("kv/txn", json!({ "success": puts(COUNT + 1) }));
    assert_eq!(too_many, Err("etcdserver: too many operations in txn request".to_owned()));
}

/// Only node 0 has the raised limits. The others have segments that are smaller than the entries.
#[test]
fn members_take_large_entries_and_snapshots_whatever_their_settings_c261() {
    let mut cluster = Cluster::prepare("large-members", 3, Setup::with_flags(&[RAISED[2]]));
    let etcd = format!("--listen-etcd={}", cluster.ports.etcd(0));
    cluster.start_node_with(0, &[&etcd, RAISED[0]]);
    cluster.set_flags(&[RAISED[2], "--segment-bytes=2MiB"]);
    (1..3).for_each(|node| start_node(&mut cluster, node));
    wait_until_ready(&cluster, 0);
    cluster.wait_caught_up();
    cluster.client(TIMEOUT).admin().lead(Some(NodeId(1))).expect("node 1 can lead");
    let mut gateway = Gateway::connect(&cluster, 0);

    let first = gateway.put("k", &value('a', 10 * MIB - 100));
    cluster.wait_caught_up();

    // The history then begins with a change that has two large values.
    cluster.kill(2);
    gateway.put("small", "1");
    gateway.call("kv/compaction", json!({ "revision": first + 1 }));
    let second = gateway.put("k", &value('b', 9 * MIB));
    gateway.put("k", &value('c', 2 * MIB));
    // A restart replays the large entries, and an empty log is continued from a snapshot.
    cluster.restart(1);
    start_node(&mut cluster, 2);
    cluster.wait_caught_up();
    for node in 0..3 {
        cluster.client(TIMEOUT).admin().take_snapshot(Some(&cluster.ports.client(node))).expect("a snapshot");
    }
    cluster.restart(2);
    cluster.assert_same_state();
    for (revision, expected) in [(first + 1, value('a', 10 * MIB - 100)), (second, value('b', 9 * MIB))] {
        let found = cluster.client_at(2, TIMEOUT).get_at(b"k", Index(revision.cast_unsigned()));
        assert!(found.expect("it is in the history").is_some_and(|found| found.value == expected.as_bytes()));
    }
}

#[test]
fn watches_deliver_large_values_unless_two_exceed_a_native_frame_c263() {
    let mut cluster = Cluster::prepare("large-watches", 1, Setup::with_flags(&RAISED));
    let redis = format!("--listen-redis=127.0.0.1:{}", cluster.ports.redis(0));
    cluster.start_node_with(0, &[&redis, &format!("--listen-etcd={}", cluster.ports.etcd(0))]);
    wait_until_ready(&cluster, 0);
    let mut gateway = Gateway::connect(&cluster, 0);
    let values = [value('a', 2 * MIB), value('b', 9 * MIB), value('c', 9 * MIB)];
    let [first, _, last] = values.each_ref().map(|value| gateway.put("k", value));

    let create = json!({ "create_request": { "key": b64("k"), "start_revision": last, "prev_kv": true } });
    let mut stream = Gateway::connect(&cluster, 0).stream("watch", &[create]);
    assert_eq!(stream.result()["created"], true);
    let reply = stream.result();
    let event = &reply["events"][0];
    assert!(event["kv"]["value"] == b64(&values[2]) && event["prev_kv"]["value"] == b64(&values[1]));
    assert_eq!(revision(&reply), last);

    let watch = |with_previous| {
        let mut options = WatchOptions::default();
        options.start = Start::After(Index(first.cast_unsigned()));
        options.with_previous = with_previous;
        let mut watch = Watch::new(vec![cluster.endpoints()], options);
        let mut written = Vec::new();
        while written.len() < 2 {
            match watch.next(TIMEOUT) {
                Ok(Some(Event::Written { entry, .. })) => written.push(Ok(entry.value.len())),
                Ok(event) => assert!(event.is_some(), "the watch goes on"),
                Err(error) => written.push(Err(error.reason)),
            }
        }
        written
    };
    assert_eq!(watch(false), [Ok(9 * MIB); 2]);
    assert_eq!(watch(true), [Ok(9 * MIB), Err(Reason::ResultsTooLarge)]);

    let mut redis = Resp::connect(cluster.ports.redis(0));
    assert!(redis.ask("GET k") == values[2]);
    redis.check("GETEX k EX 600; EXPIRE k 600", "-ERR the transaction could return more than 1 MiB...; :1");
    assert!(has_value(&cluster, "k", &values[2]));
    assert!(redis.ask("GETDEL k") == values[2]);
}

#[test]
fn large_values_pass_through_import_undo_export_backups_and_the_archive_c263() {
    let cluster = start("large-tools", 1, Setup::with_flags(&RAISED));
    let archive = cluster.dir.join("archive").display().to_string();
    let mut archiver = cluster.client_command(&["archive", "run", &archive, "--every=200ms"]);
    let _archiver =
        Killed(archiver.stderr(File::create(cluster.dir.join("log")).expect("a file")).spawn().expect("runs"));
    let wait_for_archive = |revision: u64| {
        wait_until(LONG, "the archive has the revision", || {
            let status = cluster.cli(&["archive", "status", &archive, "-ojson"]).stdout;
            let status: Value = serde_json::from_slice(&status).unwrap_or_default();
            status["lines"][0]["spans"][0]["last_revision"].as_u64().is_some_and(|last| last >= revision)
        });
    };
    wait_for_archive(1);

    let right = value('a', 9 * MIB);
    cluster.ok(&["import", &records(&cluster, "k", &right), "--timeout=60s"]);
    let mistake = Gateway::connect(&cluster, 0).put("k", &value('b', 9 * MIB));
    let mut undo = cluster.client_command(&["undo", &mistake.to_string(), "--yes", "--timeout=60s"]);
    succeeded(&undo.env("XDG_STATE_HOME", &cluster.dir).output().expect("it runs"));
    assert!(has_value(&cluster, "k", &right));
    assert!(cluster.ok(&["export", "--timeout=60s"]).contains(&right));

    wait_for_archive(cluster.applied());
    assert_eq!(version_of_backup(&cluster, "backup"), 7);
    let [backup, converted] = ["backup", "etcd.db"].map(|name| cluster.dir.join(name).display().to_string());
    succeeded(
        &Command::new(raftkv())
            .args(["snapshot", "convert", &backup, &converted, "--to=etcd"])
            .output()
            .expect("it runs"),
    );
    for source in ["backup", "archive", "etcd.db"] {
        let mut restored = Cluster::prepare("large-restored", 1, Setup::default());
        succeeded(&restore_with(&restored, 0, &cluster.dir.join(source), &[]));
        restored.start_all();
        assert!(has_value(&restored, "k", &right), "{source}");
        wait_until(LONG, "the restored cluster has the level", || level(&restored) == 12);
    }
}
