//! Real processes on loopback: elections, kills, restarts, catch-up, and what a user sees of them.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use testkit::{amount, wait_for};

use crate::harness::again::in_own_network;
use crate::harness::load::{Load, parse_export};
use crate::harness::{Cluster, Setup, assert_refused, text, wait_until};

const LONG: Duration = Duration::from_secs(30);

/// In each round, kills the nodes at these distances from the leader, and waits for writes before it restarts them.
fn kill_under_load(name: &str, size: usize, rounds: usize, distances: &[usize]) {
    let mut cluster = Cluster::start(name, size);
    let load = Load::start(&cluster, "k", 16, u64::MAX);
    for _ in 0..rounds {
        load.wait_for_more(100, LONG);
        let leader = cluster.wait_for_leader();
        distances.iter().for_each(|distance| cluster.kill((leader + distance) % size));
        load.wait_for_more(50, LONG);
        cluster.start_all();
        cluster.wait_caught_up();
    }
    let ledger = load.finish();
    assert!(ledger.acknowledged.len() >= rounds * 100);
    ledger.check(&cluster);
}

#[test]
fn the_leader_is_killed_again_and_again_under_load() {
    kill_under_load("leader-kills", 3, amount(3, 20), &[0]);
}

#[test]
fn all_nodes_are_killed_at_once_again_and_again() {
    let mut cluster = Cluster::start("all-kills", 3);
    let load = Load::start(&cluster, "k", 16, u64::MAX);
    for _ in 0..amount(3, 10) {
        load.wait_for_more(100, LONG);
        cluster.kill_all();
        cluster.start_all();
    }
    load.wait_for_more(100, LONG);
    load.finish().check(&cluster);
}

#[test]
fn a_follower_that_missed_thousands_of_writes_catches_up() {
    let writes = amount(10_000, 50_000);
    let mut cluster = Cluster::start("catch-up", 3);
    let leader = cluster.wait_for_leader();
    let away = (leader + 1) % 3;
    cluster.kill(away);
    let load = Load::start(&cluster, "k", 256, writes);
    wait_until(Duration::from_secs(120), "the writes", || load.is_finished());
    cluster.start_node(away);
    let ledger = load.finish();
    ledger.assert_none_failed();
    assert_eq!(ledger.acknowledged.len() as u64, writes);
    ledger.check(&cluster);
}

#[test]
fn two_of_three_down_acknowledges_nothing_and_recovers() {
    let mut cluster = Cluster::start("no-quorum", 3);
    assert!(cluster.cli(&["put", "before", "1"]).status.success());
    let leader = cluster.wait_for_leader();
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    for node in followers {
        cluster.kill(node);
    }
    let refused = cluster.cli(&["put", "during", "1", "--timeout", "1s"]);
    let code = refused.status.code();
    assert!(code == Some(5) || code == Some(6), "{code:?}: {}", text(&refused.stderr));
    let read = cluster.cli(&["get", "before", "--timeout", "1s"]);
    assert!(!read.status.success(), "a linearizable read needs a quorum");
    assert_eq!(
        text(&cluster.cli_at(&cluster.ports.client(leader), &["export", "--local", "before"]).stdout).lines().count(),
        1
    );
    for node in followers {
        cluster.start_node(node);
    }
    cluster.retry(LONG, &["update", "after", "1"]);
    cluster.wait_caught_up();
    assert_eq!(text(&cluster.cli(&["get", "before"]).stdout), "1");
    if code == Some(5) {
        assert_eq!(cluster.cli(&["get", "during"]).status.code(), Some(3), "not applied means never");
    }
}

/// The documented example: seven nodes, started one after the other by hand.
#[test]
fn seven_nodes_form_serve_lose_three_refuse_at_four_and_return() {
    let mut cluster = Cluster::prepare("seven", 7, Setup::default());
    cluster.start_node(0);
    let waiting = |cluster: &Cluster, words: &str| {
        wait_for(LONG, words, || {
            let said = text(&cluster.cli(&["status", "--timeout", "1s"]).stdout);
            said.contains(words).then_some(())
        });
    };
    waiting(&cluster, "waiting for 6 of 7: nodes 1, 2, 3, 4, 5, 6");
    assert_eq!(cluster.cli(&["put", "early", "1", "--timeout", "500ms"]).status.code(), Some(5), "not formed yet");
    cluster.start_node(1);
    waiting(&cluster, "waiting for 5 of 7: nodes 2, 3, 4, 5, 6");
    cluster.start_all();
    let leader = cluster.wait_for_leader();
    cluster.wait_caught_up();
    assert_eq!(cluster.cli(&["status"]).status.code(), Some(0), "all is well");

    assert!(cluster.cli(&["put", "hello", "raftkv"]).status.success());
    assert_eq!(text(&cluster.cli(&["get", "hello"]).stdout), "raftkv");
    assert_eq!(cluster.cli(&["put", "hello", "twice"]).status.code(), Some(4), "put refuses an existing key");
    assert!(cluster.cli(&["update", "hello", "again"]).status.success());
    assert!(cluster.cli(&["remove", "hello"]).status.success());
    assert_eq!(cluster.cli(&["get", "hello"]).status.code(), Some(3));

    let follower = (leader + 1) % 7;
    let redirect = cluster.cli_at(&cluster.ports.client(follower), &["put", "x", "y", "--no-redirect"]);
    assert_refused(&redirect, 5, &cluster.ports.client(leader));

    let down: Vec<usize> = (0..4).map(|step| (leader + step) % 7).collect();
    for node in &down[..3] {
        cluster.kill(*node);
    }
    cluster.retry(LONG, &["update", "three-down", "1"]);
    cluster.kill(down[3]);
    let refused = cluster.cli(&["update", "four-down", "1", "--timeout", "2s"]);
    let code = refused.status.code();
    assert!(code == Some(5) || code == Some(6), "{code:?}: {}", text(&refused.stderr));
    let status = cluster.cli(&["status", "--timeout", "1s"]);
    let said = text(&status.stdout);
    assert!(said.contains("quorum") || said.contains("no leader"), "status says why: {said}");
    assert_eq!(status.status.code(), Some(9), "a check found problems");
    let (up, down): (Vec<usize>, Vec<usize>) = (0..7).partition(|node| cluster.is_running(*node));
    for (node, code) in [(up[0], 0), (down[0], 5)] {
        let alone = cluster.cli_at(&cluster.ports.client(node), &["status", "--local", "--timeout", "1s"]);
        assert_eq!(alone.status.code(), Some(code), "node {node}: {}", text(&alone.stderr));
    }
    cluster.start_all();
    cluster.retry(LONG, &["update", "back", "1"]);
    cluster.assert_same_state();
}

#[test]
fn five_nodes_survive_two_kills_under_load() {
    kill_under_load("five", 5, amount(2, 6), &[0, 2]);
}

#[test]
fn a_second_server_on_the_same_directory_and_a_taken_port_are_refused() {
    let mut cluster = Cluster::start("refusals", 1);
    let again = cluster.command(0).output().expect("the second server runs");
    assert_eq!(again.status.code(), Some(73), "{}", text(&again.stderr));
    cluster.stop(0, LONG);
    let _held = std::net::TcpListener::bind(cluster.ports.client(0)).expect("the port is free now");
    let taken = cluster.command(0).output().expect("the server runs");
    assert_refused(&taken, 73, &cluster.ports.client(0));
}

#[test]
fn another_nodes_data_directory_is_refused_by_name() {
    let mut cluster = Cluster::start("wrong-data", 3);
    cluster.kill_all();
    std::fs::remove_dir_all(cluster.data(0)).expect("node 0 is stopped");
    std::fs::rename(cluster.data(1), cluster.data(0)).expect("node 1 is stopped");
    let refused = cluster.command(0).output().expect("the server runs");
    assert_refused(&refused, 78, "node 1");
}

/// C-17: one node's data directory is replaced. The other nodes refuse that node, report its disk id, and keep serving.
#[test]
fn a_replaced_disk_is_refused_until_a_membership_change() {
    let mut cluster = Cluster::start("replaced-disk", 3);
    assert!(cluster.cli(&["put", "a", "1"]).status.success());
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.data(0)).expect("node 0 is stopped");
    cluster.start_node(0);
    cluster.retry(LONG, &["update", "b", "2"]);
    wait_for(LONG, "status names the stranger", || {
        let said = text(&cluster.cli(&["status", "--timeout", "1s"]).stdout);
        said.contains("refused node 0: its data directory (disk id").then_some(())
    });
    // The node with the new disk also knows that it is refused, and reports that to clients.
    let because = "refuses this node: its data directory ";
    let fresh = cluster.ports.client(0);
    for command in [&["get", "a", "--timeout", "1s"][..], &["update", "a", "2", "--timeout", "1s"]] {
        let said = cluster.cli_at(&fresh, command);
        assert_eq!(said.status.code(), Some(5));
        let said = text(&said.stderr);
        assert!(said.contains(because) && said.contains("start it with its original data directory"), "{said}");
    }
    let status = text(&cluster.cli_at(&fresh, &["status", "--timeout", "1s"]).stdout);
    assert!(status.contains("refused node 0: its data directory "), "{status}");
    let log = cluster.log(0);
    let restarted = log.rfind("listens for clients").expect("it has started again");
    let lines: Vec<&str> = log[restarted..].lines().collect();
    assert!((1..=2).contains(&lines.iter().filter(|line| line.contains(because)).count()), "once for each peer: {log}");
    assert!(lines.len() < 20, "{} lines: {log}", lines.len());
    let fresh = cluster.cli_at(&fresh, &["export", "--local"]);
    assert!(!text(&fresh.stdout).contains("\"a\""), "the new disk got nothing");
    cluster.kill(1);
    let alone = cluster.cli(&["update", "c", "3", "--timeout", "1500ms"]);
    assert!(!alone.status.success(), "a replaced disk must not count for a majority");
}

/// Returns the local port of the connection that a process has opened to `address`, according to `/proc`.
fn connection_to(pid: u32, address: &str) -> Option<u16> {
    let port: u16 = address.rsplit(':').next()?.parse().ok()?;
    let files = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    let sockets: Vec<String> = files
        .filter_map(|file| Some(std::fs::read_link(file.ok()?.path()).ok()?.to_string_lossy().into_owned()))
        .collect();
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    table.lines().skip(1).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is_open_to = fields[2].ends_with(&format!(":{port:04X}")) && fields[3] == "01";
        let is_its = sockets.contains(&format!("socket:[{}]", fields[9]));
        (is_open_to && is_its).then(|| u16::from_str_radix(fields[1].rsplit(':').next()?, 16).ok())?
    })
}

/// Both ends of each connection between nodes have TCP keep-alive enabled. `/proc/net/tcp` shows the timer.
#[test]
fn an_idle_connection_between_nodes_is_kept_alive_from_both_sides() {
    const KEEPALIVE_TIMER: &str = "02";
    const TICKS_PER_SECOND: u64 = 100;
    let cluster = Cluster::start("kept-alive", 3);
    let port = |address: &str| address.rsplit(':').next().expect("a port").to_owned();
    let ports: Vec<String> = (0..3)
        .map(|node| format!("{:04X}", port(&cluster.ports.peer(node)).parse::<u16>().expect("a number")))
        .collect();
    // A socket with data in flight shows a different timer for that moment.
    let mut kept_alive = BTreeSet::new();
    wait_for(LONG, "keep-alive on both sides of three connections", || {
        let table = std::fs::read_to_string("/proc/net/tcp").expect("the system tells");
        for line in table.lines().skip(1) {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let (from, to, is_open) = (fields[1], fields[2], fields[3] == "01");
            let (timer, ticks) = fields[5].split_once(':').expect("a timer and its time");
            let is_soon = u64::from_str_radix(ticks, 16).is_ok_and(|ticks| ticks <= 30 * TICKS_PER_SECOND);
            let is_between_nodes = [from, to].iter().any(|end| ports.contains(&port(end)));
            if is_open && is_between_nodes && timer == KEEPALIVE_TIMER && is_soon {
                kept_alive.insert([from, to].map(str::to_owned));
            }
        }
        (kept_alive.len() >= 6).then_some(())
    });
}

/// Connections between followers are idle. A firewall that forgets such a connection silently drops its packets. The nodes must
/// replace the connection before an election needs it.
#[test]
#[ignore = "it waits for the kernel's keep-alive: .ci/search runs it"]
fn an_idle_connection_that_a_firewall_forgets_is_replaced_before_it_is_needed() {
    if !in_own_network("nft list ruleset") {
        return;
    }
    let mut cluster = Cluster::start("forgotten", 3);
    cluster.wait_caught_up();
    let leader = cluster.wait_for_leader();
    let followers: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    let (pid, address) = (cluster.pid(followers[1]), cluster.ports.peer(followers[0]));
    let from = connection_to(pid, &address).expect("the higher number has connected to the lower");
    let to = address.rsplit(':').next().expect("a port");
    let dropped = |from: &str, to: &str| format!("tcp sport {from} tcp dport {to} drop");
    let (there, back) = (dropped(&from.to_string(), to), dropped(to, &from.to_string()));
    let rules = format!(
        "table inet firewall {{\nchain forgets {{\ntype filter hook input priority 0\n{there}\n{back}\n}}\n}}\n"
    );
    assert!(Command::new("nft").arg(rules).status().expect("nft runs").success());
    let renewed =
        wait_for(2 * LONG, "another connection", || connection_to(pid, &address).filter(|port| *port != from));
    cluster.kill(leader);
    cluster.retry(LONG, &["update", "k", "v"]);
    assert_eq!(connection_to(pid, &address), Some(renewed), "the election has used the connection that was there");
}

/// A mapped log file is truncated and then read. The process exits with code 74 instead of returning wrong data, and the other two
/// nodes continue.
#[test]
fn truncating_a_mapped_log_exits_the_process_with_74() {
    let mut cluster = Cluster::start("sigbus", 3);
    let leader = cluster.wait_for_leader();
    let away = (leader + 1) % 3;
    cluster.kill(away);
    // More than the leader keeps in memory, so that the follower's entries are read from the log.
    let value = vec![b'v'; 1 << 20];
    let mut client = cluster.library(LONG).expect("it needs no login");
    for number in 0..80 {
        client.update(format!("k{number}").as_bytes(), &value).expect("it is written");
    }
    for item in std::fs::read_dir(cluster.data(leader)).expect("the data directory") {
        let path = item.expect("a file").path();
        // Skip the segment that is being prepared: it is empty and about to be renamed.
        let is_segment = |name: &str| name.starts_with("log-") && !name.ends_with(".tmp");
        if path.file_name().is_some_and(|name| is_segment(&name.to_string_lossy())) {
            let file = std::fs::OpenOptions::new().write(true).open(path).expect("a segment");
            file.set_len(4096).expect("it can be cut");
        }
    }
    cluster.start_node(away);
    assert_eq!(cluster.wait_exit(leader, LONG), Some(74));
    cluster.retry(LONG, &["update", "after", "1"]);
}

/// Records from a slow pipe are imported immediately, without waiting for a full batch or the end of input.
#[test]
fn an_import_does_not_wait_for_more_input() {
    let cluster = Cluster::start("slow-import", 1);
    let mut command = cluster.client_command(&["import", "-"]);
    let mut import = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the client runs");
    let mut input = import.stdin.take().expect("a pipe");
    for key in ["first", "second"] {
        writeln!(input, "{{\"key\":\"{key}\",\"value\":\"v\"}}").expect("the import reads");
        cluster.retry(LONG, &["get", key]);
    }
    drop(input);
    let output = import.wait_with_output().expect("the import ends");
    assert!(text(&output.stdout).starts_with("imported 2 keys"), "{}", text(&output.stdout));
}

/// Imports generated data like that of `tools/real-input`: package names as keys, and multi-line values. The leader is killed and restarted
/// twice during the import. Afterwards each node's state equals the input, byte for byte.
#[test]
fn an_import_through_two_kills_of_the_leader_is_complete_on_each_node() {
    let mut cluster = Cluster::start("import", 3);
    let record = |number: u32| {
        let name = format!("package-{:05}", number.wrapping_mul(2_654_435_761) % 100_000);
        let lines: Vec<String> =
            (0..number % 30).map(|line| format!(" \u{fc}ber line {line} of \"{name}\"\t\\")).collect();
        let value = format!("Package: {name}\nVersion: 1.{number}\n{}", lines.join("\n"));
        (format!("{name}/1.{number}/amd64/1"), value)
    };
    let count = amount(3_000, 30_000);
    let mut records: Vec<(String, String)> = (0..count).map(record).collect();
    let line = |(key, value): &(String, String)| serde_json::json!({ "key": key, "value": value }).to_string() + "\n";
    let mut command = cluster.client_command(&["import", "-"]);
    let mut import = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("the import starts");
    let mut input = import.stdin.take().expect("a pipe");
    // A third of the input is much more than the pipe holds, so the import is still running when the leader is killed.
    for (part, third) in records.chunks(records.len() / 3).enumerate() {
        let leader = cluster.wait_for_leader();
        input.write_all(third.iter().map(line).collect::<String>().as_bytes()).expect("the import reads");
        if part < 2 {
            cluster.restart(leader);
        }
    }
    drop(input);
    let ended =
        wait_for(Duration::from_secs(90), "the import ends", || import.try_wait().expect("a child can be asked"));
    assert!(ended.success(), "{ended}");
    cluster.wait_caught_up();
    records.sort();
    for node in 0..3 {
        let exported = cluster.local_export(node);
        let parsed = Vec::from_iter(parse_export(&exported));
        assert!(parsed == records, "node {node}: {} of {} keys", parsed.len(), records.len());
        assert_eq!(text(&exported).lines().count(), records.len(), "each key once");
    }
}

/// With `-o json`, each command for a local cluster prints one JSON object.
#[test]
fn a_local_cluster_speaks_json() {
    let cluster = Cluster::prepare("dev-json", 3, Setup::default());
    let dir = cluster.dir.join("local");
    let dev = |verb: &[&str]| {
        let mut words = vec!["dev"];
        words.extend(verb);
        let (dir, port) = (dir.display().to_string(), cluster.ports.base.to_string());
        words.extend(["--dir", &dir]);
        if verb[0] == "start" {
            words.extend(["--base-port", &port]);
        }
        cluster.json(&words)
    };
    let started = dev(&["start"]);
    assert_eq!((started["ok"].as_bool(), started["started"].as_u64()), (Some(true), Some(3)));
    assert_eq!(dev(&["status"])["nodes"].as_array().map(Vec::len), Some(3));
    assert_eq!(dev(&["kill", "1"])["killed"], true);
    assert_eq!(dev(&["kill", "1"])["killed"], false);
    assert_eq!(dev(&["restart", "1"])["node"], 1);
    assert_eq!(dev(&["stop"])["stopped"], 3);
    assert_eq!(dev(&["wipe"])["ok"], true);
    assert!(!dir.exists());
}

#[test]
fn dev_serve_and_bench_say_once_that_a_quick_build_is_not_for_production() {
    let cluster = Cluster::prepare("quick-build", 1, Setup::default());
    let run = |line: &str| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_raftkv"));
        command.args(line.split(' ')).current_dir(&cluster.dir).env("RAFTKV_ENDPOINTS", cluster.endpoints());
        text(&command.output().expect("it runs").stderr)
    };
    let dev = run(&format!("dev start --nodes 1 --base-port {}", cluster.ports.base));
    let bench = run("bench get --keys 10 --duration 0.5 --warm-up 0.1");
    let others = run("update key value") + &run("dev stop");
    let serve = std::fs::read_to_string(cluster.dir.join("raftkv-dev/node-0.log")).expect("the server log");

    let warnings = |printed: &str| printed.matches("not for measuring or production").count();
    for printed in [dev, bench, serve] {
        assert_eq!(warnings(&printed), usize::from(cfg!(debug_assertions)), "{printed}");
    }
    assert_eq!(warnings(&others), 0, "{others}");
}

/// C-39. A stopping leader waits until another node leads, so its log names the new leader.
#[test]
fn a_leader_that_is_stopped_lets_another_node_lead_first() {
    let mut cluster = Cluster::start("handover", 3);
    let load = Load::start(&cluster, "k", 8, u64::MAX);
    for stop in 0..amount(3, 6) {
        load.wait_for_more(100, LONG);
        cluster.wait_caught_up();
        let leader = cluster.wait_for_leader();
        let before = cluster.log(leader).len();
        cluster.stop(leader, LONG);
        let last = cluster.log(leader).split_off(before);
        let others: Vec<_> = (0..3).filter(|node| *node != leader).map(|node| format!("node {node} leads")).collect();
        assert!(others.iter().any(|said| last.contains(said)), "stop {stop}: {last}");
        cluster.start_node(leader);
    }
    load.finish().check(&cluster);
}

#[test]
fn an_operator_chooses_the_leader_under_load() {
    let cluster = Cluster::start("member-lead", 3);
    let load = Load::start(&cluster, "k", 8, u64::MAX);
    for turn in 0..amount(4, 12) {
        load.wait_for_more(50, LONG);
        let next = (cluster.wait_for_leader() + 1 + turn % 2) % 3;
        let output = cluster.cli(&["member", "lead", &next.to_string()]);
        assert_eq!(text(&output.stdout), format!("node {next} leads\n"), "{}", text(&output.stderr));
    }
    let output = cluster.cli(&["member", "lead", "7"]);
    assert_refused(&output, 5, "the cluster has no such other member");
    let list = text(&cluster.cli(&["member", "list"]).stdout);
    assert!(list.lines().count() == 5 && list.ends_with("1 further failure is tolerated\n"), "{list}");
    assert_eq!(list.matches(" leader ").count(), 1, "{list}");
    load.finish().check(&cluster);
}

/// Without configured endpoints, the client tries nine local ports. Another cluster may listen at some of them.
#[test]
fn a_client_that_guesses_endpoints_stays_with_the_cluster_that_answered_first() {
    let (mut own, other) = (Cluster::start("guessed", 1), Cluster::start("neighbour", 1));
    let endpoints = vec![own.ports.client(0), other.ports.client(0)];
    let mut client = client::Client::new(client::Settings::new(endpoints)).expect("a client");
    client.pipeline().stay_in_one_cluster();
    client.status_of(&own.ports.client(0)).expect("it answers");
    own.kill(0);
    client.put(b"stray", b"1").expect_err("its cluster is down");
    assert_eq!(other.cli(&["get", "stray"]).status.code(), Some(3));
}
