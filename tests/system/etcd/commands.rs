//! raftkv's own commands on a cluster that etcd clients use.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::{Gateway, b64, start};
use crate::admin::terminal;
use crate::harness::{Cluster, Setup, raftkv, succeeded};

const MARK: char = '\u{202e}';

fn command(cluster: &Cluster, line: &str) -> Command {
    let mut command = Command::new(raftkv());
    command.env_clear().current_dir(&cluster.dir);
    command.args(["--endpoints", &cluster.endpoints(), "--timeout=60s"]).args(line.split(' '));
    command
}

fn said(cluster: &Cluster, line: &str) -> String {
    succeeded(&command(cluster, line).output().expect("it runs"))
}

fn on_terminal(cluster: &Cluster, line: &str) -> String {
    let (mut screen, other) = terminal();
    let mut child = command(cluster, line).stdout(other).spawn().expect("it runs");
    let mut shown = Vec::new();
    // A terminal reports an error once its other end is closed.
    let _ = screen.read_to_end(&mut shown);
    assert!(child.wait().expect("it ends").success(), "{line}");
    String::from_utf8(shown).expect("UTF-8")
}

/// The second value has the longest record, because JSON needs six bytes for each of its bytes. The target has no etcd
/// port.
#[test]
fn the_largest_values_survive_export_and_import() {
    let source = start("commands-export", 1, Setup::default());
    let mut etcd = Gateway::connect(&source, 0);
    etcd.put("large", &"v".repeat((1 << 20) + 1));
    etcd.put("largest", &"\u{1}".repeat((1536 << 10) - 100));
    let exported = said(&source, "export");
    let target = Cluster::start("commands-import", 1);
    std::fs::write(target.dir.join("keys.jsonl"), &exported).expect("a file");
    said(&target, "import keys.jsonl");
    assert!(said(&target, "export") == exported);
    std::fs::write(target.dir.join("large.jsonl"), exported.lines().next().expect("a record")).expect("a file");
    assert_eq!(command(&target, "import large.jsonl --create").output().expect("it runs").status.code(), Some(4));

    std::fs::write(target.dir.join("value"), said(&source, "get large")).expect("a file");
    assert_eq!(command(&target, "update k @value").output().expect("it runs").status.code(), Some(8));
}

#[test]
fn a_pipe_gets_whole_keys_and_the_id_of_etcd_names_a_lease() {
    let cluster = start("commands-leases", 1, Setup::default());
    let mut etcd = Gateway::connect(&cluster, 0);
    let key = format!("/locks/{}", "nightly-report/".repeat(6));
    etcd.call("lease/grant", json!({ "TTL": 600, "ID": 0x694d_7a1c_3f0e_2b93_i64.to_string() }));
    said(&cluster, &format!("put {key} held --lease 694d7a1c3f0e2b93"));
    for line in ["lease list", "usage"] {
        assert!(said(&cluster, line).contains(&key), "{line}");
        assert!(on_terminal(&cluster, line).contains("..."), "{line}");
    }
    assert!(said(&cluster, "lease list").contains("(etcd 694d7a1c3f0e2b93)"));
    said(&cluster, "lease keep 694d7a1c3f0e2b93");
    said(&cluster, "lease close 694d7a1c3f0e2b93");
    assert_eq!(etcd.call("kv/range", json!({ "key": b64(&key) }))["kvs"], Value::Null);
    assert_eq!(command(&cluster, "lease close 694d7a1c3f0e2b93").output().expect("it runs").status.code(), Some(3));
}

#[test]
fn no_command_shows_a_direction_mark_and_each_form_can_be_imported() {
    let cluster = start("commands-marks", 1, Setup::default());
    let (key, value) = (format!("bill{MARK}fdp/a"), format!("pay{MARK}0001\n"));
    let lease = said(&cluster, "lease open --ttl 1h");
    Gateway::connect(&cluster, 0).put(&key, &value);
    said(&cluster, &format!("put leased{MARK} v --lease {}", lease.trim()));
    for line in ["usage", "scan", "export", "lease list", &format!("history show {key}"), &format!("get {key}")] {
        for format in ["text", "json"] {
            let shown = on_terminal(&cluster, &format!("{line} -o {format}"));
            assert!(!shown.contains(MARK) && (shown.contains(r"\xe2\x80\xae") || shown.contains(r"\u202e")), "{shown}");
        }
    }
    assert_eq!(said(&cluster, &format!("get {key}")), value);

    let of_earlier_version = format!("{key}\t$'pay{MARK}0001\\n'\n");
    let [rows, export] = ["scan bill", "export bill"].map(|line| said(&cluster, line));
    for (file, options) in [(rows, " --scan-rows"), (export, ""), (of_earlier_version, " --scan-rows")] {
        said(&cluster, &format!("remove {key}"));
        std::fs::write(cluster.dir.join("file"), file).expect("a file");
        said(&cluster, &format!("import file{options}"));
        assert_eq!(said(&cluster, &format!("get {key}")), value);
    }
}

#[test]
fn a_watch_from_revision_1_has_every_change() {
    let mut cluster = start("commands-watch", 1, Setup::default());
    let revisions = ["1", "2"].map(|value| Gateway::connect(&cluster, 0).put("k", value));
    // After a start from a snapshot, only the history has the changes.
    said(&cluster, "snapshot take");
    cluster.kill(0);
    super::start_all(&mut cluster);
    let mut watch = command(&cluster, "watch --from 1 -o json").stdout(Stdio::piped()).spawn().expect("it runs");
    let lines = BufReader::new(watch.stdout.take().expect("a pipe")).lines().map_while(Result::ok).take(2);
    let seen: Vec<Value> =
        lines.map(|line| serde_json::from_str::<Value>(&line).expect("JSON")["revision"].clone()).collect();
    watch.kill().and_then(|()| watch.wait()).expect("it ends");
    assert_eq!(seen, revisions);
}

#[test]
fn a_command_at_another_port_is_sent_to_the_client_port() {
    let mut cluster = Cluster::prepare("commands-ports", 1, Setup::default());
    let redis = format!("127.0.0.1:{}", cluster.ports.redis(0));
    cluster.set_flags(&["--listen-redis", &redis]);
    super::start_all(&mut cluster);
    for port in [redis, cluster.ports.admin(0), cluster.ports.peer(0)] {
        let refusal = String::from_utf8(cluster.cli_at(&port, &["status"]).stderr).expect("UTF-8");
        assert!(refusal.contains("need the client port"), "{port}: {refusal}");
    }
    assert!(cluster.cli_at(&cluster.ports.etcd(0), &["update", "k", "v"]).status.success(), "the etcd port answers");
}
