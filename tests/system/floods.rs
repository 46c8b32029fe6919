//! Finding and stopping a client that floods, between real processes. `tests/sim/tests/floods` has the details.

use serde_json::{Value, json};
use support::resp::Resp;
use testkit::wait_for;

use crate::diagnostics::{get, list, report, run, until};
use crate::harness::load::Load;
use crate::harness::{Cluster, LONG, Setup, assert_refused, wait_until};

/// Starts three nodes with Redis ports and one file of settings.
fn start(name: &str, settings: &str) -> Cluster {
    let mut cluster = Cluster::prepare(name, 3, Setup::default());
    std::fs::write(cluster.dir.join("raftkv.toml"), settings).expect("a file");
    for node in 0..3 {
        let mut command = cluster.command(node);
        command.arg("--config").arg(cluster.dir.join("raftkv.toml"));
        command.args(["--listen-redis", &format!("127.0.0.1:{}", cluster.ports.redis(node))]);
        cluster.start_as(node, command);
    }
    cluster.wait_caught_up();
    cluster
}

fn wait_for_line(cluster: &Cluster, parts: &[&str]) -> String {
    let log = |node| cluster.log(node);
    let is_wanted = |line: &&str| parts.iter().all(|part| line.contains(part));
    wait_for(LONG, &parts.join(" "), || (0..3).map(log).collect::<String>().lines().find(is_wanted).map(str::to_owned))
}

#[test]
fn connections_are_closed_on_all_nodes_but_never_through_a_browser_c142() {
    let mut cluster = start("close", "dashboard-data = true\n");
    let mut connections = [0, 1, 2].map(|node| Resp::connect(cluster.ports.redis(node)));
    let mut are_open =
        || connections.each_mut().map(|redis| redis.send(&["PING"]).and_then(|()| redis.reply()).is_ok());
    assert_eq!(are_open(), [true; 3]);
    assert_eq!(get(&cluster, 0, "/api/order?do=close&user=default", "Host: localhost").0, 400);
    assert_eq!(get(&cluster, 0, "/api/node/order?do=close&user=default", "Host: localhost").0, 400);
    assert_eq!(get(&cluster, 0, "/api/slow", "Host: example.org").0, 401);
    wait_for_line(&cluster, &["raftkv::audit", "address=127.0.0.1:", r#"action="report slow" result=denied"#]);
    for (selection, code) in [("user=other", 3), ("address=192.0.2.1", 3), ("default", 2)] {
        assert_eq!(run(&cluster, &["clients", "close", selection]).0, code, "{selection}");
    }
    let each = run(&cluster, &["clients", "--each"]).1;
    let of_second = list(&each["clients"]).iter().find(|one| one["protocol"] == "redis" && one["node"] == 1);
    let id = format!("id={}", of_second.expect("it is listed")["ids"][0].as_str().expect("an id"));
    assert!(cluster.ok(&["clients", "close", &id]).starts_with("closed 1 connection;"));
    assert_eq!(are_open(), [true, false, true]);
    cluster.ok(&["clients", "close", "user=default", "address=127.0.0.1"]);
    assert_eq!(are_open(), [false; 3]);
    wait_for_line(&cluster, &["raftkv::audit", r#"action="clients close user=default address=127.0.0.1" result=done"#]);
    cluster.kill(2);
    let (code, partly) = run(&cluster, &["clients", "close", "user=other"]);
    assert_eq!((code, &partly["missing"][0]["node"]), (9, &json!(2)));
}

#[test]
fn a_flood_is_found_and_limited_by_command_and_by_reload_c142() {
    let cluster = start("limit", "client-limits = [\"user=other,bytes=1MiB\"]\n");
    let limits = || list(&run(&cluster, &["clients", "limit"]).1["nodes"]["2"]["limits"]).len();
    let is_limited = |top: &Value| top["costliest"][0]["is_limited"] == true;
    let mistyped = cluster.cli(&["clients", "limit", "user=defualt", "requests=20"]);
    assert_refused(&mistyped, 2, "there is no user `defualt`");
    assert_eq!(limits(), 1);
    let load = Load::start(&cluster, "flood", 16, u64::MAX);
    until(&cluster, &["top"], |top| top["costliest"][0]["writes_per_second"].as_f64() > Some(0.0) && !is_limited(top));
    let table = cluster.ok(&["clients", "limit", "user=default", "requests=20"]);
    assert!(table.contains("user=default") && table.contains("0, 1, 2") && limits() == 2, "{table}");
    until(&cluster, &["top"], is_limited);
    assert!(cluster.ok(&["top"]).lines().all(|line| line.len() <= 80));

    std::fs::write(cluster.dir.join("raftkv.toml"), "client-limits = \"address=127.0.0.1,requests=30\"\n")
        .expect("a file");
    (0..3).for_each(|node| cluster.signal(node, libc::SIGHUP));
    let reloaded = json!([{ "address": "127.0.0.1", "requests_per_second": 30, "bytes_per_second": null }]);
    until(&cluster, &["clients", "limit"], |all| {
        ["0", "1", "2"].iter().all(|node| all["nodes"][node]["limits"] == reloaded)
    });
    cluster.ok(&["clients", "limit", "address=127.0.0.1", "unlimited"]);
    until(&cluster, &["top"], |top| top["costliest"][0]["writes_per_second"].as_f64() > Some(0.0) && !is_limited(top));
    assert_eq!(run(&cluster, &["clients", "limit", "--reset"]).1["nodes"]["0"]["limits"], reloaded);
    load.finish();
}

#[test]
fn a_write_without_a_majority_is_logged_and_listed_and_the_hung_nodes_are_events_c140_c144() {
    let cluster = start("stalled", "cluster-name = \"staging\"\n");
    let leader = cluster.wait_for_leader();
    let mut redis = Resp::connect(cluster.ports.redis(leader));
    redis.check("SET warm v", "+OK");
    let followers = [1, 2].map(|offset| (leader + offset) % 3);
    followers.into_iter().for_each(|node| cluster.signal(node, libc::SIGSTOP));
    assert!(redis.ask("SET s:secret canary").starts_with('-'));
    let line =
        wait_for_line(&cluster, &["raftkv::slow", "address=127.0.0.1:", "protocol=redis operation=set key=\"s:...\""]);
    assert!(!line.contains("canary") && !line.contains("result=done"), "{line}");
    let overview = || report(&cluster, leader, "overview");
    let has_event = |text: String| {
        list(&overview()["outages"])
            .iter()
            .any(|event| event["text"].as_str().is_some_and(|own| own.starts_with(&text)))
    };
    wait_until(LONG, "the event", || has_event(format!("node {} hangs", followers[0])));
    assert!(overview()["nodes"][followers[0]]["down_since_ms"].is_u64() && overview()["cluster_name"] == "staging");
    followers.into_iter().for_each(|node| cluster.signal(node, libc::SIGCONT));
    wait_until(LONG, "its end", || has_event(format!("node {} is back after", followers[0])));
    until(&cluster, &["top", "--slow"], |slow| {
        list(&slow["requests"]).iter().any(|request| request["key"] == "s:secret")
    });
    let table = cluster.ok(&["top", "--slow"]);
    assert!(table.lines().all(|line| line.len() <= 80), "{table}");
}
