//! `raftkv bench kubernetes` against real servers. Assertions are about counts; none depends on the machine's speed.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use etcd_wire::messages::{Event, KeyValue, WatchResponse};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use testkit::wait_for;

use super::{Gateway, LONG, b64, int, pairs, revision, start};
use crate::harness::{Cluster, Setup, interruptible, raftkv, wait_until};

/// A small store, and a rate at which the lease of the first events is revoked after a few writes.
const SMALL: &str = "--nodes 20 --pods 30 --events 990 --rate 244 --duration 1 --warm-up 0";

/// Returns a command whose waits, and whose servers' election timeouts, outlast a stall of the machine.
fn command(line: &str) -> Command {
    let mut command = interruptible();
    command.args(["bench", "kubernetes", "--timeout", "60s"]).args(line.split(' ')).stdin(Stdio::null());
    command.env_remove("RAFTKV_ENDPOINTS").env("RAFTKV_PROFILE", "none");
    command.env("RAFTKV_ELECTION_TIMEOUT", "4s").env("ETCD_ELECTION_TIMEOUT", "3000");
    command
}

fn output(line: &str) -> Output {
    command(line).output().expect("it runs")
}

fn report_in(output: &Output) -> Value {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("one object")
}

fn report(line: &str) -> Value {
    report_in(&output(&format!("{line} -o json")))
}

/// Runs the benchmark on clusters of its own, and checks that it removes their directory.
fn local_report(line: &str) -> Value {
    let dir = tempfile::tempdir().expect("a directory");
    let files = dir.path().join("files");
    let report = report(&format!("{line} --dir {}", files.display()));
    assert!(!files.exists(), "nothing is left behind");
    report
}

fn figure(peer: &Value, name: &str) -> f64 {
    peer["figures"][name].as_f64().unwrap_or_else(|| panic!("no {name} in {peer}"))
}

fn assert_flawless(peer: &Value) {
    assert_eq!(["failed", "events_missed", "events_wrong"].map(|name| figure(peer, name)), [0.0; 3], "{peer}");
    assert!(figure(peer, "writes") > 0.0 && figure(peer, "event_delay_p50_ms") > 0.0, "{peer}");
}

fn all_keys(etcd: &mut Gateway) -> Value {
    etcd.call("kv/range", json!({ "key": b64([0]), "range_end": b64([0]) }))
}

/// Returns the keys with their values, and the number of leases.
fn contents(cluster: &Cluster, node: usize) -> (String, usize) {
    let mut etcd = Gateway::connect(cluster, node);
    let leases = etcd.call("lease/leases", json!({}))["leases"].as_array().map_or(0, Vec::len);
    (pairs(&all_keys(&mut etcd)["kvs"]), leases)
}

fn current_revision(cluster: &Cluster, node: usize) -> i64 {
    revision(&Gateway::connect(cluster, node).call("kv/range", json!({ "key": b64("k") })))
}

#[test]
fn the_load_leaves_other_keys_and_their_history_alone() {
    let cluster = start("bench-kubernetes", 1, Setup::default());
    let mut etcd = Gateway::connect(&cluster, 0);
    let mut put =
        |value: &str| revision(&etcd.call("kv/put", json!({ "key": b64("/registry/a"), "value": b64(value) })));
    let [old, _] = [put("old"), put("new")];
    let has_history = || {
        let past = json!({ "key": b64("/registry/a"), "revision": old.to_string() });
        Gateway::connect(&cluster, 0).try_call("kv/range", past).is_ok()
    };
    let line = format!("{SMALL} --endpoints {}", cluster.ports.etcd(0));
    let beside = report(&line);
    let peer = &beside["peers"][0];
    assert_flawless(peer);
    assert_eq!((figure(peer, "writes"), figure(peer, "compactions")), (244.0, 0.0), "{peer}");
    assert!(figure(peer, "leader_thread_raft_us_per_write") > 0.0 && beside["ok"] == true, "{beside}");
    assert_eq!(contents(&cluster, 0), ("/registry/a=new".to_owned(), 0));
    assert!(has_history());

    let told = output(&format!("{line} --compact"));
    let text = String::from_utf8_lossy(&told.stdout);
    assert!(told.status.success() && text.contains("Will it carry the cluster? "), "{told:?}");
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    assert_eq!(contents(&cluster, 0), ("/registry/a=new".to_owned(), 0));
    assert!(!has_history());
}

/// Starts a relay to `server` that loses one event: the first renewal of a node's lease that passes through it.
fn lossy_relay(server: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    let has_lost = Arc::new(AtomicBool::new(false));
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let Ok(mut server) = TcpStream::connect(&server) else { return };
            let mut requests = client.try_clone().expect("a socket");
            let mut forwarded = server.try_clone().expect("a socket");
            [&client, &server].into_iter().for_each(|socket| socket.set_nodelay(true).expect("a socket"));
            std::thread::spawn(move || {
                let _ = std::io::copy(&mut requests, &mut forwarded);
                forwarded.shutdown(Shutdown::Both)
            });
            let has_lost = has_lost.clone();
            std::thread::spawn(move || -> std::io::Result<()> {
                loop {
                    let mut frame = vec![0; 9];
                    server.read_exact(&mut frame)?;
                    frame.resize(9 + u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize, 0);
                    server.read_exact(&mut frame[9..])?;
                    if !is_one_renewal(&frame) || has_lost.swap(true, Ordering::Relaxed) {
                        client.write_all(&frame)?;
                    }
                }
            });
        }
    });
    address
}

/// Whether an HTTP/2 frame has nothing but a WatchResponse with one event of a node's lease.
fn is_one_renewal(frame: &[u8]) -> bool {
    let Some(([_, _, _, 0, _, _, _, _, _, 0, length @ ..], message)) = frame.split_first_chunk::<14>() else {
        return false;
    };
    let is_whole = u32::from_be_bytes(*length) as usize == message.len();
    let events = WatchResponse::decode(message).map(|response| response.events);
    let only = events.ok().filter(|events| is_whole && events.count == 1).and_then(|events| events.iter().next());
    let key = only.and_then(|event| Event::decode(event).ok()?.kv).and_then(|stored| KeyValue::decode(stored).ok());
    key.is_some_and(|stored| String::from_utf8_lossy(stored.key).contains("/leases/"))
}

/// The control: the same load is flawless in the other tests.
#[test]
fn a_missed_event_is_reported() {
    let cluster = start("bench-kubernetes-lossy", 1, Setup::default());
    let report = report(&format!("{SMALL} --endpoints {}", lossy_relay(cluster.ports.etcd(0))));
    let peer = &report["peers"][0];
    assert_eq!(["events_missed", "events_wrong", "failed"].map(|name| figure(peer, name)), [1.0, 0.0, 0.0], "{peer}");
    assert_eq!((&report["ok"], &peer["conclusion"]["carries"]), (&false.into(), &"no".into()), "{report}");
    let first = json!({ "key": b64("k"), "revision": (current_revision(&cluster, 0) - 10).to_string() });
    let past = Gateway::connect(&cluster, 0).try_call("kv/range", first);
    assert!(past.is_err_and(|why| why.contains("compacted")), "a store without other keys is compacted");
}

#[test]
fn ctrl_c_removes_the_keys_and_leases() {
    let cluster = start("bench-kubernetes-stop", 1, Setup::default());
    let line = format!("--nodes 20 --pods 30 --flat-out 32 --duration 600 --endpoints {}", cluster.ports.etcd(0));
    let child = command(&line).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    wait_for(LONG, "the load runs", || {
        let keys = all_keys(&mut Gateway::connect(&cluster, 0));
        keys["kvs"].as_array()?.iter().any(|stored| int(&stored["version"]) > 2).then_some(())
    });
    kill_process(Pid::from_child(&child), Signal::INT).expect("it runs still");
    let ended = child.wait_with_output().expect("it ends");
    assert_eq!((ended.status.signal(), ended.stdout.len()), (Some(libc::SIGINT), 0), "{ended:?}");
    assert_eq!(contents(&cluster, 0), (String::new(), 0));
}

#[test]
fn a_user_needs_only_the_benchmarks_prefix_and_a_refusal_names_its_cause() {
    let cluster = start("bench-kubernetes-user", 1, Setup::default());
    let password = cluster.dir.join("password");
    std::fs::write(&password, "a-long-enough-password").expect("a file");
    let socket = format!("unix:{}", cluster.data(0).display());
    let [app, root] = ["app", "root"].map(|user| format!("user add {user} --new-password-file {}", password.display()));
    let grants = ["user grant app read,write /bench", "user grant root admin ", "user revoke default read,write "];
    for line in [app.as_str(), &root].into_iter().chain(grants) {
        let output = cluster.cli_at(&socket, &line.split(' ').chain(["--timeout=60s"]).collect::<Vec<_>>());
        assert!(output.status.success(), "{line}: {output:?}");
    }
    let anonymous = format!("{SMALL} --endpoints {}", cluster.ports.etcd(0));
    let login = format!("--password-file {} --user", password.display());
    assert_flawless(&report(&format!("{anonymous} {login} app"))["peers"][0]);
    let refusals = [
        (format!("{anonymous} {login} other"), 1, "authentication failed"),
        (anonymous.clone(), 1, "user name is empty"),
        (format!("{SMALL} --endpoints {}", cluster.ports.client(0)), 1, "the etcd port"),
        (format!("{anonymous} --case restart"), 2, "only to --case load"),
        ("--nodes 1000000 --pods 100000000".to_owned(), 2, "lower --pods"),
    ];
    for (line, code, cause) in refusals {
        let refused = output(&line);
        let words = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.status.code() == Some(code) && words.contains(cause), "{line}: {words}");
    }
}

#[test]
#[ignore = "it measures for many seconds: .ci/search runs it"]
fn local_clusters_take_turns_with_and_without_tls() {
    let report = local_report(&format!("{SMALL} --counts 2 --members 1 --peers raftkv,{}:plain", raftkv()));
    for (peer, encryption) in [(&report["peers"][0], ", TLS"), (&report["peers"][1], ", no TLS")] {
        assert_flawless(peer);
        assert!(peer["version"].as_str().is_some_and(|version| version.ends_with(encryption)), "{peer}");
        assert!(figure(peer, "counts") >= 2.0 && figure(peer, "server_resident_mb") > 1.0, "{peer}");
    }
    assert_eq!(report["ratios"][0]["figures"]["writes"]["median"], 1.0, "{report}");
}

#[test]
fn watches_and_restarts_are_measured() {
    let cases = [
        ("resume --watches 30 --changes 200", "resume_ms"),
        ("idle --watches 2000 --duration 0.2", "server_cpu_ms_per_s"),
        ("restart --pods 30", "snapshot_over_state"),
    ];
    for (case, name) in cases {
        let report = local_report(&format!("--nodes 20 --members 1 --no-tls --case {case}"));
        assert!(report["ok"] == true && figure(&report["peers"][0], name) > 0.0, "{report}");
    }
}

#[test]
#[ignore = "it measures for a minute: .ci/release runs it"]
fn at_scale_neither_raftkv_nor_etcd_misses_an_event() {
    let has_etcd = Command::new("etcd").arg("--version").output().is_ok();
    let peers = if has_etcd { "raftkv,etcd" } else { "raftkv" };
    for pace in ["--duration 10", "--duration 5 --flat-out 256"] {
        let report = local_report(&format!("--nodes 5000 --pods 12000 --peers {peers} {pace}"));
        for peer in report["peers"].as_array().expect("peers") {
            assert_eq!(["events_missed", "events_wrong"].map(|name| figure(peer, name)), [0.0; 2], "{peer}");
            assert!(figure(peer, "writes") > 0.0 && figure(peer, "follower_cpu_us_per_write") > 0.0, "{peer}");
        }
    }
}

#[test]
#[ignore = "it measures for many seconds: .ci/release runs it"]
fn at_scale_the_watches_resume_without_a_gap_when_the_leader_is_killed() {
    let mut cluster = start("bench-kubernetes-kill", 3, Setup::default());
    let endpoints = (0..3).map(|node| cluster.ports.etcd(node)).collect::<Vec<_>>().join(",");
    let line = format!("--nodes 2000 --pods 600 --duration 20 --endpoints {endpoints} -o json");
    let child = command(&line).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    let before = current_revision(&cluster, 0);
    wait_until(LONG, "the load runs", || current_revision(&cluster, 0) > before + 500);
    let leader = cluster.wait_for_leader();
    cluster.kill(leader);
    let report = report_in(&child.wait_with_output().expect("it ends"));
    let peer = &report["peers"][0];
    assert_eq!(["events_missed", "events_wrong"].map(|name| figure(peer, name)), [0.0; 2], "{peer}");
    assert!(figure(peer, "failed") >= 60.0 && peer["conclusion"]["carries"] != "yes", "its watches ended: {peer}");
    assert_eq!(contents(&cluster, (leader + 1) % 3), (String::new(), 0));
}
