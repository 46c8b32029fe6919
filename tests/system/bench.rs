//! The load generator against real clusters: loads of every kind, and a leader that dies meanwhile.
//!
//! Assertions are about counts and about figures that must agree with each other. None depends on the machine's speed, or fails because
//! of a stall of a second or two.

use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::harness::{Cluster, Killed, Setup, interruptible, raftkv, wait_until};

/// A timeout long enough that a stalled machine causes no election, which would make the requests in flight fail.
const ELECTION_TIMEOUT: &str = "4s";

/// Returns a command for the binary under test. The servers that it starts have election timeouts that outlast a stall.
fn with_long_election_timeout() -> Command {
    let mut command = Command::new(raftkv());
    command.env("RAFTKV_ELECTION_TIMEOUT", ELECTION_TIMEOUT).env("ETCD_ELECTION_TIMEOUT", "3000");
    command
}

/// Runs a load and returns its report.
fn report(cluster: &Cluster, arguments: &str) -> Value {
    let line = format!("bench {arguments} --warm-up 0.1 --keys 500");
    cluster.json(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn every_load_is_answered_and_measured() {
    let cluster = Cluster::start_with("bench", 3, Setup::with_flags(&["--election-timeout", ELECTION_TIMEOUT]));
    let loads = [
        "put -c 4 -d 4",
        "update --spread zipfian --value-bytes 1..4000",
        "get -c 8 --threads 2",
        "mix --read 0.9 -d 8",
        "mix --ycsb d -d 4",
        "mix --ycsb e",
        "mix --ycsb f -c 2",
    ];
    for load in loads {
        // These are closed loops. At a fixed rate, a stall would pile up more scans than a node allows.
        let report = report(&cluster, &format!("{load} --duration 1"));
        assert!(report["completed"].as_u64() > Some(0), "{load}: {report}");
        assert_eq!((&report["ok"], &report["failed"]), (&true.into(), &0.into()), "{load}: {report}");
        let latency = |name: &str| report["latency_us"][name].as_f64().expect("a latency");
        assert!(latency("p50") > 10.0 && latency("p50") <= latency("p99.99"), "{load}: {report}");
        let cpu = report["runs"][0]["server_cpu_seconds"].as_array().expect("the servers are on this machine");
        assert_eq!(cpu.len(), 3, "{load}: every server is found");
    }
}

#[test]
fn an_open_loop_sends_what_was_due_and_repeats_are_all_reported() {
    let cluster = Cluster::start("bench-open", 1);
    let report = report(&cluster, "update --rate 400 -c 4 --duration 0.5 --repeats 3");
    let runs = report["runs"].as_array().expect("runs");
    assert_eq!(runs.len(), 3);
    for run in runs {
        let answered = run["completed"].as_u64().unwrap_or(0) + run["failed"].as_u64().unwrap_or(0);
        assert!((198..=201).contains(&answered), "{run}");
    }
}

#[test]
fn loads_leave_other_keys_alone_and_remove_their_own_also_on_ctrl_c() {
    // The removal must need no new feature level, and must fit the cluster's limits.
    let flags = ["--cluster-level", "hold", "--key-bytes-max", "64", "--value-bytes-max", "256"];
    let cluster = Cluster::start_with("bench-keys", 1, Setup::with_flags(&flags));
    for key in ["0000000000000001", "~b", "~b--/00000000001"] {
        assert!(cluster.cli(&["put", key, "order 1"]).status.success());
    }
    let before = cluster.local_export(0);
    for load in ["put -d 8", "get", "mix --ycsb d", "sweep update -c 1 --parts 10"] {
        report(&cluster, &format!("{load} --duration 0.2"));
        assert_eq!(cluster.local_export(0), before, "{load}");
    }
    let refused = cluster.cli(&["bench", "update", "--keep-keys"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("keys that no benchmark wrote"), "{refused:?}");

    let load = ["--endpoints", &cluster.endpoints(), "bench", "put", "-d", "8", "--duration", "600"];
    let child = interruptible().args(load).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let child = child.expect("it starts");
    wait_until(Duration::from_secs(60), "new keys", || cluster.status()[0]["keys"].as_u64() > Some(50));
    kill_process(Pid::from_child(&child), Signal::INT).expect("it runs still");
    let ended = child.wait_with_output().expect("it ends");
    let has_no_error = String::from_utf8_lossy(&ended.stderr).lines().all(|line| line.starts_with("note: this build"));
    assert!(ended.status.signal() == Some(libc::SIGINT) && has_no_error, "{ended:?}");
    assert_eq!(cluster.local_export(0), before);

    assert!(cluster.cli(&["remove", "~b--/00000000001"]).status.success());
    for _ in 0..2 {
        report(&cluster, "get --keep-keys --duration 0.2");
        assert_eq!(cluster.status()[0]["keys"], 2 + 1 + 500, "the user's keys, the marker and the set");
    }
}

#[test]
fn a_load_continues_at_the_next_leader() {
    let mut cluster = Cluster::start("bench-leader", 3);
    let mut load = cluster.client_command(&["bench", "update", "-c", "4", "--keys", "100", "--duration", "600"]);
    let _load = Killed(load.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts"));
    let long = Duration::from_secs(30);
    let before = cluster.applied();
    wait_until(long, "updates are applied", || cluster.applied() > before + 200);
    let leader = cluster.wait_for_leader();
    cluster.kill(leader);
    let at_kill = cluster.applied();
    wait_until(long, "updates go on elsewhere", || cluster.applied() > at_kill + 500);
}

#[test]
#[ignore = "it measures for many seconds: .ci/search runs it"]
fn the_baseline_is_measured_without_a_server() {
    let dir = tempfile::tempdir().expect("a directory");
    let line = "bench limits --duration 1 --repeats 1 --loads 1x1,4x4 -o json --dir";
    let output =
        Command::new(raftkv()).args(line.split(' ')).arg(dir.path()).stdin(Stdio::null()).output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report: Value = serde_json::from_slice(&output.stdout).expect("one object");
    let limits = report["limits"].as_array().expect("limits");
    assert!(
        limits.len() >= 8 && limits.iter().all(|limit| limit["latency_us"]["p50"].as_f64() > Some(0.0)),
        "{report}"
    );
    for load in report["skeleton"].as_array().expect("loads") {
        assert!(load["completed"].as_u64() > Some(0) && load["failed"] == 0, "{load}");
        let run = &load["runs"][0];
        let seconds: Vec<f64> =
            run["server_cpu_seconds"].as_array().expect("a list").iter().filter_map(Value::as_f64).collect();
        assert_eq!(seconds.len(), 3, "every process is found: {load}");
        assert_eq!(load["server_cpu_us_per_op"].as_f64() > Some(0.0), seconds.iter().sum::<f64>() > 0.0, "{load}");
    }
    let mut loads = report["skeleton"].as_array().into_iter().flatten();
    assert!(loads.any(|load| load["server_cpu_us_per_op"].as_f64() > Some(0.0)), "{report}");
    assert_eq!(std::fs::read_dir(dir.path()).expect("it is there").count(), 0, "nothing is left behind");
}

#[test]
#[ignore = "it measures for many seconds: .ci/search runs it"]
fn a_comparison_takes_turns_and_writes_a_page() {
    let dir = tempfile::tempdir().expect("a directory");
    let page = dir.path().join("page.html");
    let line = "compare --against baseline --loads put:4x4,get:2 --duration 1 --warm-up 0.1 --keys 100 --repeats 2";
    let report = own_report(&format!("{line} --report {}", page.display()));
    let (put, get) = (&report["loads"][0], &report["loads"][1]);
    assert_eq!(put["peers"].as_array().map(Vec::len), Some(2), "{put}");
    assert_eq!(get["peers"].as_array().map(Vec::len), Some(1), "the skeleton has no store: {get}");
    assert_eq!(get["left_out"], serde_json::json!(["skeleton"]), "and that is said: {get}");
    assert!(put["ratios"][0]["per_second"]["median"].as_f64() > Some(0.0), "{put}");
    assert!(report.get("goals").is_none(), "only developers ask for the project's own goals");
    for peer in put["peers"].as_array().into_iter().flatten().chain(get["peers"].as_array().into_iter().flatten()) {
        assert_eq!(peer["runs"].as_array().map(Vec::len), Some(2), "{peer}");
        assert!(peer["completed"].as_u64() > Some(0) && peer["failed"] == 0, "{peer}");
    }
    let page = std::fs::read_to_string(page).expect("a page");
    assert!(page.contains("<svg") && page.contains("baseline") && !page.contains("NaN"), "{page}");
    // On a phone the text keeps its size, and a wide table scrolls separately.
    assert!(page.contains("content=\"width=device-width") && page.contains("@media (max-width: 600px)"), "{page}");
    let tables = page.matches("<table").count();
    assert!(tables > 0 && page.matches("<div class=\"scroll\"><table").count() == tables, "{page}");
}

/// Returns the names of the databases in `peers` that are installed.
fn installed(peers: &[(&'static str, &str)]) -> Vec<&'static str> {
    let is_there = |(peer, program): &&(&str, &str)| testkit::is_installed_for(&format!("bench of {peer}"), program);
    peers.iter().filter(is_there).map(|(peer, _)| *peer).collect()
}

#[test]
#[ignore = "it measures for many seconds: .ci/search runs it"]
fn stores_hold_the_stated_keys_and_no_others_when_they_are_read() {
    let peers = [&["baseline"][..], &installed(&[("etcd", "etcd"), ("redis", "redis-server")])].concat().join(",");
    let loads = "put:8x16,get:4,update:4";
    let line = format!("compare --against {peers} --loads {loads} --duration 0.5 --warm-up 0.1 --keys 300 --repeats 2");
    let report = own_report(&format!("{line} --goals"));
    let loads = report["loads"].as_array().expect("loads");
    assert_eq!(loads.len(), 3);
    for peer in loads.iter().flat_map(|load| load["peers"].as_array().expect("peers")) {
        let stored = if peer["peer"] == "skeleton" { Value::Null } else { 300.into() };
        assert_eq!(peer["stored_keys"], stored, "new keys of an earlier load are gone: {peer}");
        assert_eq!((&peer["missing"], &peer["failed"]), (&0.into(), &0.into()), "{peer}");
    }
    assert_eq!(report["goals"], serde_json::json!([]), "asked for, but no goal speaks of these loads");
}

#[test]
#[ignore = "it measures for many seconds: .ci/search runs it"]
fn the_generator_is_calibrated_against_redis_benchmark() {
    if installed(&[("redis", "redis-server"), ("redis", "redis-benchmark")]).len() < 2 {
        return;
    }
    let report = own_report("calibrate --with redis --loads update:4x4,get:4 --duration 0.5 --repeats 2");
    let tools = report["tools"].as_array().expect("tools");
    assert_eq!(tools.len(), 2, "{report}");
    for tool in tools {
        assert_eq!(tool["tool"], "redis-benchmark");
        for figure in ["per_second", "tool_per_second", "ratio"] {
            assert!(tool[figure]["min"].as_f64() > Some(0.0), "{figure}: {tool}");
        }
        assert!(tool["tool_cpu_us_per_op"].as_f64() > Some(0.0), "{tool}");
    }
}

/// Runs a benchmark that starts its own servers, checks that it removes its directory, and returns its report.
fn own_report(arguments: &str) -> Value {
    own_report_of(with_long_election_timeout(), arguments)
}

/// Like [`own_report`], for a command that eventually executes the binary under test.
fn own_report_of(mut command: Command, arguments: &str) -> Value {
    let dir = tempfile::tempdir().expect("a directory");
    let files = dir.path().join("files");
    let line = format!("bench {arguments} -o json --dir");
    let output = command
        .args(line.split(' '))
        .arg(&files)
        .current_dir(dir.path())
        .stdin(Stdio::null())
        .output()
        .expect("it runs");
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    assert!(!files.exists(), "{line}: nothing is left behind");
    serde_json::from_slice(&output.stdout).expect("one object")
}

/// Checks that every load of every edge case succeeded. Returns each edge case with its number of loads, and the merged `facts` objects.
fn edges(report: &Value) -> (Vec<(String, usize)>, Value) {
    let mut facts = serde_json::Map::new();
    let mut edges = Vec::new();
    for edge in report["edges"].as_array().expect("edges") {
        let loads = edge["loads"].as_array().expect("loads");
        for load in loads {
            assert!(load["completed"].as_u64() > Some(0) && load["failed"] == 0, "{edge}");
            let at = |name: &str| load["latency_us"][name].as_f64().expect("a latency");
            assert!(at("p50") <= at("p99") && at("p99") <= at("p99.9") && at("p99.9") <= at("p100"), "{edge}");
            assert!(load["server_resident_bytes"].as_f64() > Some(1e6), "{edge}");
        }
        assert_eq!(edge["left_out"], serde_json::json!([]), "{edge}");
        edges.push((edge["edge"].as_str().expect("a name").to_owned(), loads.len()));
        facts.extend(edge["facts"].as_object().expect("facts").clone());
    }
    (edges, facts.into())
}

#[test]
#[ignore = "it measures for many seconds: .ci/search runs it"]
fn edges_that_are_loads_are_all_answered() {
    let short = "--duration 0.3 --warm-up 0.2";
    let line = format!("edges --only one-client,connections,pipelines,hot-keys {short}");
    let report = own_report(&format!("{line} --connections 300 --pipelines 2x64"));
    let (loads, _) = edges(&report);
    let wanted = [("one-client", 2), ("connections", 2), ("pipelines", 2), ("hot-keys", 4)];
    assert_eq!(loads, wanted.map(|(edge, count)| (edge.to_owned(), count)));
    let connections = &report["edges"][1]["loads"][0];
    assert_eq!((&connections["connections"], &connections["depth"]), (&300.into(), &1.into()));
    let (values, _) = edges(&own_report(&format!("edges --only values {short}")));
    assert_eq!(values, [("values".to_owned(), 10)]);
}

#[test]
fn connection_counts_above_the_file_limit_are_skipped_and_reported() {
    let mut limited = Command::new("sh");
    limited.env("RAFTKV_ELECTION_TIMEOUT", ELECTION_TIMEOUT);
    limited.args(["-c", "ulimit -n 400 && exec \"$0\" \"$@\"", raftkv()]);
    let line = "edges --only connections --connections 100,300 --duration 0.3 --warm-up 0.2";
    let edge = &own_report_of(limited, line)["edges"][0];
    let connections: Vec<_> =
        edge["loads"].as_array().expect("loads").iter().map(|load| &load["connections"]).collect();
    assert_eq!(connections, [100, 100], "{edge}");
    let left_out = edge["left_out"].as_array().expect("words");
    assert!(left_out.len() == 2 && left_out[0].as_str().is_some_and(|words| words.contains("400 files")), "{edge}");
}

#[test]
#[ignore = "it measures for many seconds: .ci/search runs it"]
fn a_slow_follower_a_snapshot_and_many_keys_hold_nothing_up() {
    let report = own_report("edges --only slow-follower,snapshot,many-keys --keys 3000 --duration 0.5 --warm-up 0.2");
    let (loads, facts) = edges(&report);
    let wanted = [("slow-follower", 4), ("snapshot", 2), ("many-keys", 6)];
    assert_eq!(loads, wanted.map(|(edge, count)| (edge.to_owned(), count)));
    let positive = ["missed_entries", "caught_up_seconds", "leader_resident_bytes_before", "snapshots"];
    let more = ["fill_seconds", "resident_bytes_per_key", "follower_restart_seconds", "restart_seconds"];
    for name in positive.into_iter().chain(more) {
        assert!(facts[name].as_f64() > Some(0.0), "{name}: {facts}");
    }
    let peak = facts["leader_resident_peak_ratio"].as_f64().expect("a ratio");
    assert!((1.0..8.0).contains(&peak), "the leader keeps little for a follower that stands still: {facts}");
    let overhead = facts["resident_bytes_per_key"].as_f64().zip(facts["overhead_bytes_per_key"].as_f64());
    assert!(overhead.is_some_and(|(whole, overhead)| (whole - overhead - 80.0).abs() < 1e-6), "{facts}");
}

#[test]
#[ignore = "it measures for many seconds: .ci/search runs it"]
fn fail_over_and_starts_are_timed_at_every_peer() {
    let has_etcd = Command::new("etcd").arg("--version").output().is_ok();
    let peers = if has_etcd { "raftkv,etcd" } else { "raftkv" };
    let report =
        own_report_of(Command::new(raftkv()), &format!("failover --peers {peers} --repeats 1 --keys 300 --load 4x1"));
    let events = report["events"].as_array().expect("events");
    let names: Vec<&str> = events.iter().filter_map(|event| event["event"].as_str()).collect();
    assert_eq!(names, ["kill", "stop", "transfer", "start-empty", "start-full"]);
    for event in events {
        let measured = event["peers"].as_array().expect("peers");
        assert_eq!(measured.len(), 1 + usize::from(has_etcd), "{event}");
        for peer in measured {
            let ms = peer["ms"][0].as_f64().expect("a time");
            assert!((0.1..60_000.0).contains(&ms), "{event}");
        }
        assert_eq!(event["ratios"].as_array().map(Vec::len), Some(usize::from(has_etcd)), "{event}");
    }
    // A paused leader is detected after an election timeout; a killed leader is detected immediately.
    let stopped = events[1]["peers"][0]["ms"][0].as_f64().expect("a time");
    assert!(stopped > 500.0, "{report}");
}

/// Runs a benchmark once on raftkv, and on etcd if it is installed. Returns the report and the number of systems that were run.
fn beside_etcd(arguments: &str) -> (Value, usize) {
    let peers = [&["raftkv"][..], &installed(&[("etcd", "etcd")])].concat();
    (own_report(&format!("{arguments} --peers {} --repeats 1 --timeout 60s", peers.join(","))), peers.len())
}

fn median(of: &Value, name: &str) -> f64 {
    of[name]["median"].as_f64().unwrap_or_else(|| panic!("no {name} in {of}"))
}

fn assert_puts_were_measured(phase: &Value) {
    assert!(median(phase, "puts") > 0.0 && median(phase, "puts_failed") == 0.0, "{phase}");
    assert!(0.0 < median(phase, "put_p50_ms") && median(phase, "put_p50_ms") <= median(phase, "put_p99_ms"), "{phase}");
}

#[test]
#[ignore = "it measures etcd too: .ci/search runs it"]
fn watchers_receive_every_write_at_every_peer() {
    let (report, peers) = beside_etcd("watch --watchers 0,40 --duration 0.5 --load 4x1");
    let measured = report["measured"].as_array().expect("a list");
    assert_eq!(measured.len(), 2, "{report}");
    for peer in (0..peers).map(|place| &measured[1]["peers"][place]) {
        let count = |name: &str| peer[name].as_u64().expect("a count");
        assert!(count("written") > 0 && count("failed") == 0, "{peer}");
        assert_eq!(count("told"), 40 * count("written"), "each watcher is told each write once: {peer}");
    }
    assert_eq!(measured[1]["ratios"].as_array().map(Vec::len), Some(peers - 1), "{report}");
}

#[test]
#[ignore = "it measures etcd too: .ci/search runs it"]
fn all_keys_expire_at_every_peer() {
    let (report, peers) = beside_etcd("expiry --keys 2345 --ttl 3 --rate 100 --duration 0.2");
    for peer in (0..peers).map(|place| &report["peers"][place]) {
        assert_eq!(median(&peer["expiring"], "removed"), 2345.0, "{peer}");
        // A slow machine only makes the expiry later.
        assert!(median(&peer["expiring"], "last_gone_ms") > -1000.0, "the keys live until their deadline: {peer}");
        [&peer["alone"], &peer["expiring"]].into_iter().for_each(assert_puts_were_measured);
    }
}

#[test]
#[ignore = "it measures etcd too: .ci/search runs it"]
fn sessions_are_kept_alive_at_every_peer() {
    let (report, peers) = beside_etcd("sessions --sessions 320 --every 1 --rate 100 --duration 0.2");
    for phase in (0..peers).flat_map(|place| ["paced", "peak"].map(|phase| &report["peers"][place][phase])) {
        assert!(median(phase, "per_second") > 0.0 && median(phase, "failed") == 0.0, "{phase}");
        assert_puts_were_measured(phase);
    }
    // C-44. A connection's first 20 keep-alives are sent in one piece, so they share an entry at any speed.
    let peak = &report["peers"][0]["peak"];
    let entries = median(peak, "entries_per_second");
    assert!(0.0 < entries && entries < median(peak, "per_second"), "{peak}");
}

#[test]
#[ignore = "it measures for many seconds: .ci/search runs it"]
fn a_sweep_ends_when_the_servers_no_longer_keep_up() {
    let cluster = Cluster::start("bench-sweep", 1);
    // No machine sustains the third rate. The first two may or may not be sustained.
    let report = report(&cluster, "sweep update -c 4 -d 4 --parts 10,20,1e9,2e9 --duration 0.5");
    let figure = |of: &Value, name: &str| of[name].as_f64().expect("a figure");
    let steps = report["steps"].as_array().expect("steps");
    assert!(steps.len() <= 3, "{report}");
    for (step, part) in steps.iter().zip([0.1, 0.2, 1e7]) {
        let due = part * figure(&report["peak"], "per_second");
        assert!((figure(step, "rate") / due - 1.0).abs() < 1e-9, "{report}");
    }
    let keeps_up = |step: &Value| step["failed"] == 0 && figure(step, "per_second") >= 0.95 * figure(step, "rate");
    let (last, sustained) = steps.split_last().expect("a step");
    assert!(sustained.iter().all(keeps_up) && !keeps_up(last), "{report}");
    assert_eq!(report["sustained_per_second"].as_f64(), sustained.last().map(|step| figure(step, "rate")), "{report}");
}

#[test]
fn a_sweep_measures_the_baseline_at_the_same_rates_and_draws_both() {
    let cluster = Cluster::start("bench-plot", 1);
    let dir = tempfile::tempdir().expect("a directory");
    let files = dir.path().join("files");
    let plot = dir.path().join("latency.svg");
    let flags = format!("--against baseline --dir {} --plot {}", files.display(), plot.display());
    let report = report(&cluster, &format!("sweep update -c 2 --parts 10 --duration 0.5 {flags}"));
    let steps = [&report["steps"][0], &report["against"][0]["steps"][0]];
    assert_eq!(steps[0]["rate"], steps[1]["rate"], "{report}");
    for step in steps {
        assert!(step["completed"].as_u64() > Some(0) && step["generator_late_p99_us"].is_number(), "{report}");
    }
    let plot = std::fs::read_to_string(plot).expect("the plot is written");
    assert!(plot.contains("raftkv: update") && plot.contains("baseline: update") && !files.exists(), "{plot}");
    let refused = cluster.cli(&["bench", "sweep", "get", "--against", "baseline"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("try --against redis"), "{refused:?}");
}

#[test]
fn a_peer_that_is_not_installed_is_named_with_its_package() {
    let dir = tempfile::tempdir().expect("a directory");
    let output = Command::new(raftkv())
        .args(["bench", "compare", "--against", "etcd", "--loads", "put:1", "--dir"])
        .arg(dir.path().join("files"))
        .env("PATH", dir.path())
        .stdin(Stdio::null())
        .output()
        .expect("it runs");
    let words = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && words.contains("etcd is not installed") && words.contains("etcd-server"),
        "{words}"
    );
}

#[test]
fn a_node_that_exits_at_its_start_ends_the_benchmark() {
    for line in ["restart", "failover --peers raftkv --only start-empty"] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut command = Command::new(raftkv());
        command.arg("bench").args(line.split(' ')).arg("--dir").arg(dir.path());
        let output = command.env("RAFTKV_ELECTION_TIMEOUT", "wrong").stdin(Stdio::null()).output().expect("it runs");
        let words = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && words.contains("has exited"), "{line}: {words}");
        assert!(dir.path().read_dir().is_ok_and(|files| files.count() > 1), "{line}: the logs are kept");
    }
}

#[test]
fn a_snapshot_run_without_duration_or_load_is_refused() {
    for flag in ["--duration=-1", "--duration=0", "--load=0", "--load=nan"] {
        let output = Command::new(raftkv()).args(["bench", "snapshot", flag]).output().expect("it runs");
        assert_eq!(output.status.code(), Some(2), "{flag}");
    }
}

#[test]
fn a_flamegraph_without_a_server_reports_unreachable() {
    let output = Command::new(raftkv())
        .args(["--endpoints", "127.0.0.1:1", "--timeout", "1s", "flamegraph", "--seconds", "1"])
        .stdin(Stdio::null())
        .output()
        .expect("it runs");
    let words = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(5), "{words}");
    assert!(words.contains("UNREACHABLE") && words.contains("effect: not applied"), "{words}");
}
