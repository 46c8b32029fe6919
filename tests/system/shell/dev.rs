//! `raftkv dev` as the fixture of a test.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::process::{Command, Output, Stdio};

use serde_json::Value;
use testkit::wait_for;

use crate::harness::raw::http_get;
use crate::harness::{Killed, LONG, assert_refused, listens, raftkv, succeeded};

/// The directory of a local cluster, whose nodes are stopped on drop.
struct Dev(tempfile::TempDir);

impl Dev {
    fn new() -> Dev {
        Dev(tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"))
    }

    fn run(&self, line: &str) -> Output {
        Command::new(raftkv()).args(line.split(' ')).current_dir(&self.0).output().expect("it runs")
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&succeeded(&self.run(&format!("dev {line} -o json")))).expect("one object")
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        self.run("dev stop");
    }
}

/// The addresses of all ports that `dev start` has printed.
fn addresses(started: &Value) -> Vec<String> {
    let nodes = started["ports"].as_array().expect("a list");
    let ports = nodes.iter().flat_map(|node| node.as_object().expect("an object")).filter(|(name, _)| *name != "node");
    ports.filter_map(|(_, port)| Some(format!("127.0.0.1:{}", port.as_u64()?))).collect()
}

#[test]
fn free_ports_are_printed_and_kept_through_restarts() {
    let dev = Dev::new();
    let started = dev.json("start --etcd --base-port 0");
    // No retry: the cluster is ready for a test's first request.
    for url in started["etcd_endpoints"].as_array().expect("a list") {
        let url = format!("{}/v3/kv/put", url.as_str().expect("text"));
        let mut put = Command::new("curl");
        put.args(["--silent", "--fail-with-body", "--noproxy", "*", "--data", r#"{"key":"aw=="}"#, &url]);
        succeeded(&put.output().expect("curl runs"));
    }
    assert_eq!(addresses(&started).len(), 3 * 6);
    assert!(addresses(&started).iter().all(|address| listens(address)));
    assert_eq!(started["endpoints"][1], format!("127.0.0.1:{}", started["ports"][1]["client"]));

    dev.json("kill 1");
    assert_eq!(dev.json("restart 1")["address"], started["endpoints"][1]);
    assert_eq!(dev.json("start --base-port 0")["ports"], started["ports"]);
    for line in ["start --base-port 0", "start"] {
        dev.json("stop");
        assert_eq!(dev.json(line)["ports"], started["ports"]);
    }
    succeeded(&dev.run(&format!("get k --endpoints {}", started["endpoints"][2].as_str().expect("text"))));
}

/// The README's commands, pasted as one block. No endpoint is given, so they must find the cluster by its directory.
#[test]
fn a_status_right_after_each_step_has_no_false_complaint() {
    let dev = Dev::new();
    let complaints = || {
        let status: Value = serde_json::from_slice(&dev.run("status -o json").stdout).expect("one object");
        let kinds =
            status["findings"].as_array().expect("a list").iter().filter_map(|finding| finding["kind"].as_str());
        // A busy machine has slow disks.
        let is_about_links = |kind: &&str| ["down", "unreachable", "not_connected", "not_formed"].contains(kind);
        Vec::from_iter(kinds.filter(is_about_links).map(str::to_owned))
    };
    dev.json("start --base-port 0");
    assert_eq!(complaints(), [""; 0]);
    for node in [0, 1, 2, 0] {
        dev.json(&format!("kill {node}"));
        assert_eq!(complaints(), ["down"]);
        assert_eq!(dev.json(&format!("restart {node}"))["rejoined"], true);
        assert_eq!(complaints(), [""; 0]);
    }
    for node in 0..3 {
        dev.json(&format!("kill {node}"));
    }
    assert!(succeeded(&dev.run("dev restart 0")).contains("has not rejoined"));
}

#[test]
fn the_words_of_other_stores_are_commands() {
    let dev = Dev::new();
    let started = dev.json("start --nodes 1 --base-port 0");
    let run = |line: &str| dev.run(&format!("{line} --endpoints {}", started["endpoints"][0].as_str().expect("text")));
    let steps = [r#"{"op":"set","key":"d","value":"4"}"#, r#"{"op":"del","key":"c"}"#, r#"{"op":"rm","key":"e"}"#];
    std::fs::write(dev.0.path().join("batch"), steps.join("\n")).expect("written");
    std::fs::write(dev.0.path().join("steps"), format!(r#"{{"then":[{}]}}"#, steps.join(","))).expect("written");
    for line in ["batch batch", "txn steps"] {
        for line in
            ["set a 1", "explain set b 2", "set c 3", "set e 5", "set f 6", "del a", "rm b", "explain rm f", line]
        {
            succeeded(&run(line));
        }
        assert_eq!(Vec::from_iter(succeeded(&run("ls")).split_whitespace()), ["d"]);
        succeeded(&run("rm d"));
    }
}

#[test]
fn the_dashboard_shows_keys_without_a_login_and_others_cannot_read_the_logs_c93_c145() {
    let dev = Dev::new();
    let started = dev.json("start --nodes 1 --base-port 0");
    let admin = format!("127.0.0.1:{}", started["ports"][0]["admin"]);
    assert!(http_get(&admin, "/api/keys", "").starts_with("HTTP/1.1 200"));
    let log = std::fs::metadata(dev.0.path().join("raftkv-dev/node-0.log")).expect("a log");
    assert_eq!(log.mode() & 0o137, 0);
}

#[test]
fn clusters_that_start_together_get_different_ports() {
    let clusters = [0; 4].map(|_| Dev::new());
    let started = std::thread::scope(|scope| {
        let starts = clusters.each_ref().map(|dev| scope.spawn(|| dev.json("start --nodes 1 --base-port 0")));
        starts.map(|start| start.join().expect("it has started"))
    });
    assert_eq!(started.iter().flat_map(addresses).collect::<BTreeSet<_>>().len(), 4 * 5);
    assert!(started[0]["ports"][0]["etcd"].is_null());
}

#[test]
fn a_node_of_another_user_is_reported_and_keeps_its_data() {
    if !rustix::process::geteuid().is_root() {
        return testkit::skip("a node of another user", "it needs root");
    }
    let dev = Dev::new();
    let started = dev.json("start --nodes 1 --base-port 0");
    for verb in ["stop", "wipe", "kill 0", "restart 0"] {
        // This user may use the files, but may not send a signal to root's node.
        let mut command = Command::new("setpriv");
        command.args(["--reuid=4321", "--inh-caps=+dac_override", "--ambient-caps=+dac_override", raftkv(), "dev"]);
        command.args(verb.split(' ')).current_dir(&dev.0).stderr(Stdio::piped());
        let mut child = Killed(command.spawn().expect("setpriv runs"));
        let status = wait_for(LONG, "it exits", || child.0.try_wait().expect("a child can be asked"));
        let stderr = std::io::read_to_string(child.0.stderr.take().expect("a pipe")).expect("text").into_bytes();
        assert_refused(&Output { status, stdout: Vec::new(), stderr }, 1, "another user has started it");
    }
    assert!(listens(started["endpoints"][0].as_str().expect("text")));
    assert!(dev.0.path().join("raftkv-dev/node-0").exists());
    assert_eq!(dev.json("stop")["stopped"], 1);
}
