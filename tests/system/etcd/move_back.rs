//! `raftkv move back`, and `move cancel` after it (C-314).

use std::fs;
use std::io::{Read as _, Write as _};
use std::process::{ChildStderr, Command, Stdio};

use protocol::users::Rights;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use support::resp::Resp;

use super::clients::Gateway;
use super::real_etcd::RealEtcd;
use crate::harness::load::Load;
use crate::harness::raw::http_get;
use crate::harness::{
    Cluster, Killed, LONG, Setup, assert_refused, interruptible, raftkv, said, succeeded, text, wait_until,
};
use crate::stalls::{have_strace, pause_log};

const FROZEN: &str = "frozen for a move back to etcd";
const QUESTION: &str = "[y/N] ";

fn file_in(cluster: &Cluster) -> String {
    cluster.dir.join("restore.db").display().to_string()
}

fn read_up_to(stderr: &mut ChildStderr, end: &str) -> String {
    let mut words = Vec::new();
    while !words.ends_with(end.as_bytes()) {
        let mut byte = [0];
        stderr.read_exact(&mut byte).unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&words)));
        words.extend(byte);
    }
    text(&words)
}

#[test]
fn etcd_has_every_acknowledged_write_whatever_fails_during_the_freeze_c314() {
    let Some(mut etcd) = RealEtcd::prepare("move-back-etcd", 1).filter(|_| have_strace()) else { return };
    let mut cluster = Cluster::start("move-back", 3);
    let (leader, file) = (cluster.wait_for_leader(), file_in(&cluster));
    let load = Load::paced(&cluster, "load", 8);
    load.wait_for_more(100, LONG);
    let mut command = cluster.client_command(&["move", "back", &file]);
    let mut moving =
        Killed(command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it starts"));
    let mut stderr = moving.0.stderr.take().expect("a pipe");
    let mut words = read_up_to(&mut stderr, QUESTION).into_bytes();
    load.wait_for_more(100, LONG);

    // The writes in the leader's log cannot commit before the freeze, and the leader then fails.
    let pauses = [1, 2].map(|offset| pause_log(&cluster, (leader + offset) % 3));
    moving.0.stdin.take().expect("a pipe").write_all(b"y\n").expect("it reads");
    (0..3).for_each(|node| cluster.wait_for_log(node, LONG, FROZEN));
    cluster.kill(leader);
    drop(pauses);
    cluster.start_node(leader);
    stderr.read_to_end(&mut words).expect("it ends");
    assert!(moving.0.wait().expect("it ends").success(), "{}", String::from_utf8_lossy(&words));

    cluster.wait_caught_up();
    let lost = (cluster.wait_for_leader() + 1) % 3;
    cluster.kill(lost);
    fs::remove_dir_all(cluster.data(lost)).expect("removed");
    cluster.start_node(lost);
    wait_until(LONG, "the new disk is refused", || {
        said(cluster.cli(&["member", "replace", &lost.to_string()])).1.contains("a frozen cluster admits no")
    });
    cluster.kill_all();
    cluster.start_all();
    wait_until(LONG, "the next leader is frozen", || said(cluster.cli(&["update", "late", "1"])).1.contains(FROZEN));
    let ledger = load.finish();

    let (data, url) = (etcd.data(0).display().to_string(), etcd.peer_url(0));
    let member = ["--name=m0", &format!("--initial-cluster=m0={url}"), &format!("--initial-advertise-peer-urls={url}")];
    succeeded(&etcd.etcdctl(0, &[&["snapshot", "restore", &file, "--data-dir", &data], &member[..]].concat()));
    etcd.start(0);
    etcd.wait_until_serving(0);
    let listing = succeeded(&etcd.etcdctl(0, &["get", "--prefix", "--keys-only", "load/"]));
    let keys = std::collections::BTreeSet::from_iter(listing.lines());
    assert!(ledger.acknowledged.keys().all(|key| keys.contains(key.as_str())), "an acknowledged write is lost");
    assert!(!ledger.refused.is_empty() && !ledger.refused.keys().any(|key| keys.contains(key.as_str())));
}

#[test]
fn every_port_names_the_freeze_and_a_cancel_names_the_members_that_it_misses_c314() {
    let mut cluster = Cluster::prepare("move-cancel", 3, Setup::default());
    let start = |cluster: &mut Cluster, node| {
        let ports = &cluster.ports;
        let (etcd, redis, admin) = (ports.etcd(node), format!("127.0.0.1:{}", ports.redis(node)), ports.admin(node));
        cluster.start_node_with(node, &["--listen-etcd", &etcd, "--listen-redis", &redis, "--listen-admin", &admin]);
    };
    (0..3).for_each(|node| start(&mut cluster, node));
    (0..3).for_each(|node| super::wait_until_ready(&cluster, node));
    let (follower, file) = ((cluster.wait_for_leader() + 1) % 3, file_in(&cluster));
    let (code, words) = said(cluster.cli(&["move", "back", &file]));
    assert!(code == 1 && words.contains("The cluster is not frozen"), "{words}");
    assert!(words.contains(&cluster.ports.peer(2)) && words.contains("keys: 0"), "{words}");
    assert!(http_get(&cluster.ports.admin(0), "/api/freeze?do=begin", "").contains("the admin port changes nothing"));
    cluster.succeed("put key 1");
    cluster.kill(follower);
    assert_refused(&cluster.cli(&["move", "back", &file, "--yes"]), 5, &format!("node {follower}:"));
    start(&mut cluster, follower);
    cluster.wait_caught_up();

    assert_eq!(cluster.json(&["move", "back", &file, "--yes"])["keys"], 1);
    assert_refused(&cluster.cli(&["move", "back", &file, "--yes"]), 4, "EXISTS");
    let status = cluster.cli(&["status"]);
    assert!(status.status.code() == Some(9) && text(&status.stdout).contains(&format!("nodes 0, 1, 2: {FROZEN}")));
    for change in
        [&["update", "key", "2"][..], &["lease", "open", "--ttl=1m"], &["user", "add", "late", "--no-password"]]
    {
        assert_refused(&cluster.cli(change), 5, FROZEN);
    }
    Resp::connect(cluster.ports.redis(follower))
        .check("SET key 2; GET key", &format!("-ERR the cluster is {FROZEN}...; 1"));
    let (status, body) = Gateway::connect(&cluster, follower).raw("POST /v3/kv/put", "", r#"{"key":"YQ=="}"#);
    assert!(status == 400 && body.contains(r#""code":9"#) && body.contains(FROZEN), "{body}");

    // The variable names another cluster, which is not there.
    let mut elsewhere = Command::new(raftkv());
    elsewhere.args(["move", "cancel"]).env("RAFTKV_ENDPOINTS", cluster.endpoints());
    let elsewhere = elsewhere.env("ETCDCTL_ENDPOINTS", cluster.ports.etcd(3)).output().expect("it runs");
    assert_refused(&elsewhere, 5, "UNREACHABLE");

    let missed = (cluster.wait_for_leader() + 1) % 3;
    cluster.kill(missed);
    assert_refused(&cluster.cli(&["move", "cancel"]), 6, &format!("node {missed}:"));
    cluster.succeed("update key 3");
    start(&mut cluster, missed);
    cluster.wait_caught_up();
    let advice = &serde_json::from_slice::<Value>(&cluster.cli(&["status", "-o", "json"]).stdout).expect("JSON");
    assert!(advice.to_string().contains("first run `raftkv move cancel`"), "{advice}");
    let url = format!("http://{}", cluster.ports.etcd(follower));
    assert!(succeeded(&cluster.cli_at(&url, &["move", "cancel"])).contains("is now outdated"));
    for endpoints in [format!("unix:{}", cluster.data(0).display()), cluster.endpoints()] {
        assert!(succeeded(&cluster.cli_at(&endpoints, &["move", "cancel"])).contains("not frozen on nodes 0, 1, 2"));
    }
    assert_refused(&cluster.cli_at(&url, &["move", "cancel"]), 4, "is complete, and raftkv is not frozen");
    assert_eq!(cluster.log(missed).matches("action=\"freeze ").count(), 2, "each member audits both orders");
    wait_until(LONG, "all is well", || cluster.cli(&["status"]).status.success());
}

#[test]
fn only_an_administrator_freezes_or_cancels_c314() {
    let cluster = Cluster::start("move-back-users", 3);
    let leader = cluster.wait_for_leader();
    let [socket, of_follower] = [leader, (leader + 1) % 3].map(|node| format!("unix:{}", cluster.data(node).display()));
    let file = file_in(&cluster);
    let mut client = cluster.client(LONG);
    client.admin().add_user("admin", Some(b"a long password")).expect("added");
    client.admin().grant("admin", Rights::ALL, b"").expect("granted");
    client.admin().revoke("default", Rights::ALL, b"").expect("revoked");
    succeeded(&cluster.cli_at(&socket, &["user", "grant", "default", "read,write", "k"]));
    // This read has the follower apply the changes of users.
    succeeded(&cluster.cli_at(&of_follower, &["ls"]));
    assert_refused(&cluster.cli_at(&of_follower, &["move", "back", &file, "--yes"]), 7, "on the leader's machine");
    assert_refused(&cluster.cli(&["move", "back", &file, "--yes"]), 7, "DENIED");
    let address = cluster.ports.client(leader);
    for step in ["begin", "seal", "end"] {
        let refusal = client.diagnostics(&address, &format!("freeze?do={step}")).expect_err(step);
        assert!(refusal.denial().is_some(), "{refusal}");
    }
    client.diagnostics(&address, "node/freeze?do=begin&user=4294967295").expect_err("only nodes ask that");
    cluster.succeed("put key 1");

    // A cluster whose `default` is restricted needs this user for its conversion.
    assert_refused(&cluster.cli_at(&socket, &["move", "back", &file, "--yes"]), 4, "NO_ROOT");
    cluster.succeed("put key-before 1");
    for line in ["user add root --no-password", "user grant root admin "] {
        succeeded(&cluster.cli_at(&socket, &Vec::from_iter(line.split(' '))));
    }
    succeeded(&cluster.cli(&["move", "back", &file, "--yes", "--user", "admin:a long password"]));
    assert_refused(&cluster.cli(&["move", "cancel"]), 7, "DENIED");
    assert_refused(&cluster.cli(&["move", "cancel", "--user", "admin:wrong"]), 7, "LOGIN_FAILED");
    assert_refused(&cluster.cli_at(&of_follower, &["move", "cancel"]), 7, "on the leader's machine");
    // A follower that a cancel has missed could otherwise freeze the others again.
    let mut at_follower = client::Client::new(client::Settings::new(vec![of_follower.clone()])).expect("a client");
    assert!(at_follower.diagnostics(&of_follower, "freeze?do=begin").expect_err("begin").denial().is_some());
    assert_refused(&cluster.cli(&["put", "key-after", "1"]), 5, FROZEN);
    succeeded(&cluster.cli_at(&socket, &["move", "cancel"]));
    cluster.succeed("put key-after 1");
}

#[test]
fn endpoints_of_two_clusters_freeze_neither_c314() {
    let clusters = ["move-back-one", "move-back-other"].map(|name| Cluster::start(name, 1));
    clusters.iter().for_each(|cluster| drop(cluster.succeed("put key 1")));
    let both = clusters.each_ref().map(Cluster::endpoints).join(",");
    let moved = clusters[0].cli_at(&both, &["move", "back", &file_in(&clusters[0]), "--yes"]);
    assert_refused(&moved, 2, "belong to different clusters");
    assert_refused(&clusters[0].cli_at(&both, &["move", "cancel"]), 2, "belong to different clusters");
}

#[test]
fn the_rehearsal_names_what_etcd_will_refuse_or_forget_c341() {
    let Some(mut etcd) = RealEtcd::prepare("move-back-quota", 1) else { return };
    // The flag counts as it is written, although raftkv's own limit cannot be so small.
    etcd.more_flags.push("--quota-backend-bytes=40000".to_owned());
    etcd.start_raftkv(0);
    etcd.wait_until_serving(0);
    succeeded(&etcd.etcdctl(0, &["put", "k", &"v".repeat(30_000)]));
    let moved = etcd.run_move(&["back", "restore.db", "--yes"]);
    let notes = text(&moved.stderr);
    let (before_freeze, _) = notes.split_once("the cluster is frozen").unwrap_or_else(|| panic!("{notes}"));
    for words in ["--quota-backend-bytes=262144", "patronictl pause", "keys: 1"] {
        assert!(before_freeze.contains(words), "{words}: {notes}");
    }
    assert!(succeeded(&moved).contains("4. Give every member --quota-backend-bytes=262144."), "{moved:?}");

    let cluster = Cluster::start("move-back-no-history", 1);
    cluster.succeed("put key 1");
    assert_refused(&cluster.cli(&["move", "back", &file_in(&cluster)]), 1, "the cluster keeps no history");
}

#[test]
fn a_stopped_command_says_who_is_frozen_and_leaves_no_file_c314() {
    let cluster = Cluster::start("move-back-stopped", 3);
    let leader = cluster.wait_for_leader();
    let hung = (leader + 1) % 3;
    let folder = cluster.dir.join("files");
    fs::create_dir(&folder).expect("a folder");
    let mut command = interruptible();
    command.args(["move", "back", "restore.db", "--endpoints", &cluster.ports.client(leader)]).current_dir(&folder);
    let mut moving = Killed(command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts"));
    let mut stderr = moving.0.stderr.take().expect("a pipe");
    read_up_to(&mut stderr, QUESTION);
    cluster.signal(hung, libc::SIGSTOP);
    moving.0.stdin.take().expect("a pipe").write_all(b"y\n").expect("it reads");

    let frozen = Vec::from_iter((0..3).filter(|node| *node != hung));
    let state = format!("raftkv is frozen on nodes {}, {}, and perhaps on node {hung}", frozen[0], frozen[1]);
    let waiting = read_up_to(&mut stderr, "`raftkv move cancel`");
    assert!(waiting.contains(&state), "{waiting}");
    // These stand for the files of a later phase, which passes too quickly for a signal.
    for name in ["restore.db.unconverted", "restore.db.unconfirmed.partial"] {
        fs::write(folder.join(name), "").expect("a file");
    }
    kill_process(Pid::from_child(&moving.0), Signal::INT).expect("a signal");
    let stopped = read_up_to(&mut stderr, "`raftkv move cancel`");
    assert!(stopped.contains("No file was written") && stopped.contains(&state), "{stopped}");
    assert!(!moving.0.wait().expect("it ends").success());
    assert_eq!(fs::read_dir(&folder).expect("a folder").count(), 0);
}
