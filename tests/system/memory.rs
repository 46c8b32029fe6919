//! A node with default settings stays within its memory limit. The kernel enforces the limit, so exceeding it terminates the process.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use support::wait_for;

use crate::harness::{raftkv, Cluster, Setup};

const LONG: Duration = Duration::from_secs(600);
/// Added to the memory limit, because `ulimit -d` also counts the untouched parts of the threads' stacks.
const STACKS_MIB: u64 = 24;
const FULL: i32 = 8;

fn start_within(cluster: &mut Cluster, node: usize, mib: u64) {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("ulimit -d {} && exec \"$@\"", (mib + STACKS_MIB) << 10), "sh", raftkv()]);
    // The rate is fixed, and scales with the limit so that a snapshot always takes the same time.
    command.args(cluster.command(node).get_args()).arg(format!("--snapshot-bytes-per-second={}MiB", mib / 8));
    cluster.start_as(node, command);
}

/// Writes the same keys each time, until the store is full.
fn fill(cluster: &Cluster) {
    let said = cluster.cli(&["import", &cluster.dir.join("records").display().to_string(), "--timeout", "60s"]);
    assert_eq!(said.status.code(), Some(FULL), "{}", String::from_utf8_lossy(&said.stderr));
}

fn take_snapshot(cluster: &Cluster, node: usize) {
    let taken = cluster.cli_at(&cluster.ports.client(node), &["snapshot", "take", "--timeout", "600s"]);
    assert!(taken.status.success(), "{}", String::from_utf8_lossy(&taken.stderr));
}

/// The names of the files of a node's log, oldest first.
fn segments(cluster: &Cluster, node: usize) -> Vec<String> {
    let files = fs::read_dir(cluster.data(node)).expect("it is there").flatten();
    let names = files.filter_map(|file| file.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|name| name.starts_with("log-0")).collect();
    names.sort();
    names
}

/// A `watch` process that is killed on drop. A leftover process would connect to the next cluster on these ports.
struct Watcher(Child);

impl Drop for Watcher {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Starts one watcher that reads all changes, and several whose output is never read.
fn start_watchers(cluster: &Cluster) -> Vec<Watcher> {
    let watch = |output: Stdio| {
        let mut command = Command::new(raftkv());
        command.args(["--endpoints", &cluster.endpoints(), "watch", "key"]);
        Watcher(command.stdout(output).stderr(Stdio::null()).spawn().expect("it runs"))
    };
    [Stdio::null(), Stdio::piped(), Stdio::piped(), Stdio::piped()].into_iter().map(watch).collect()
}

/// Fills the store, overwrites all of it while a follower is down, and makes that follower install a snapshot while its state is full.
fn stays_within(mib: u64, value_bytes: usize) {
    let mut cluster = Cluster::prepare("memory", 3, Setup::default());
    let mut records = BufWriter::new(File::create(cluster.dir.join("records")).expect("a file"));
    let value = "v".repeat(value_bytes);
    for number in 0..(mib << 20) * 4 / 5 / value_bytes as u64 {
        writeln!(records, r#"{{"key":"key{number:09}","value":"{value}"}}"#).expect("there is space");
    }
    records.flush().expect("there is space");
    (0..3).for_each(|node| start_within(&mut cluster, node, mib));
    let leader = cluster.wait_for_leader();
    let away = (leader + 1) % 3;
    let _watchers = start_watchers(&cluster);
    fill(&cluster);
    cluster.wait_caught_up();
    take_snapshot(&cluster, away);
    cluster.kill(away);
    // A leader keeps its log for a while for a follower that lags.
    let needed = segments(&cluster, leader).pop();
    while segments(&cluster, leader).first() <= needed.as_ref() {
        fill(&cluster);
        std::thread::scope(|scope| {
            let cluster = &cluster;
            for node in (0..3).filter(|node| *node != away) {
                scope.spawn(move || take_snapshot(cluster, node));
            }
        });
    }
    start_within(&mut cluster, away, mib);
    fill(&cluster);
    wait_for(LONG, "the follower catches up", || {
        assert!((0..3).all(|node| cluster.is_running(node)), "a node has ended within {mib} MiB");
        let applied: Vec<_> = cluster.status().iter().map(|node| node["applied_index"].as_u64()).collect();
        (applied[0].is_some() && applied == [applied[0]; 3]).then_some(())
    });
    let log = fs::read_to_string(cluster.dir.join(format!("node-{away}.err"))).expect("a log");
    assert!(log.contains("does not fit"), "the snapshot was to be too large beside the state: {log}");
}

#[test]
#[ignore = "it writes gigabytes: `.ci/long memory` runs it"]
fn a_full_node_stays_within_128_mib_c21() {
    stays_within(128, 8_000);
}

#[test]
#[ignore = "it writes gigabytes: `.ci/long memory` runs it"]
fn a_full_node_stays_within_128_mib_with_small_values_c21() {
    stays_within(128, 100);
}

#[test]
#[ignore = "it writes gigabytes: `.ci/long memory` runs it"]
fn a_full_node_stays_within_512_mib_c21() {
    stays_within(512, 8_000);
}

#[test]
#[ignore = "it needs 12 GiB of memory and 100 GiB of disk: `.ci/long memory-4gib` runs it"]
fn a_full_node_stays_within_4_gib_c21() {
    stays_within(4096, 32_000);
}
