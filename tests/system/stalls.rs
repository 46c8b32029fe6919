//! Tests the reports and the leases of a node whose disk pauses. `strace` delays the syncs of a real process.

use std::fs;
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use client::{Lease, Settings};
use protocol::Index;
use protocol::command::LEASE_QUERY;
use protocol::reply::{Effect, Reason, Reply, ReplyBody, ReplyHeader, Status};

use crate::forwarding::hidden;
use crate::harness::{Cluster, Killed, Proxy, said, succeeded, wait_until};

const LONG: Duration = Duration::from_secs(30);

pub fn have_strace() -> bool {
    testkit::is_installed_for("pauses of the disk", "strace")
}

/// Holds up each sync of a node for a minute, or until the result is dropped.
pub fn pause_disk(cluster: &Cluster, node: usize) -> Killed {
    pause_calls(cluster, "fdatasync", &["-f", "-p", &cluster.pid(node).to_string()])
}

/// The same for the syncs of the log alone. A traced thread stops twice in each system call until `strace` gets a CPU,
/// so on a busy machine, [`pause_disk`] also delays the node's answers to reads.
pub fn pause_log(cluster: &Cluster, node: usize) -> Killed {
    pause_thread(cluster, node, "wal", "fdatasync")
}

pub fn pause_thread(cluster: &Cluster, node: usize, name: &str, calls: &str) -> Killed {
    pause_calls(cluster, calls, &["-p", &thread_id(cluster, node, name)])
}

/// Sends a signal, and holds up the node's `signals` thread at the end of its wait, as a busy machine may.
pub fn signal_and_pause(cluster: &Cluster, node: usize, signal: i32) -> Killed {
    let tracer = trace(cluster, "all", "delay_exit", &["-p", &thread_id(cluster, node, "signals")]);
    cluster.signal(node, signal);
    wait_for_strace(cluster, "DELAYED");
    tracer
}

fn thread_id(cluster: &Cluster, node: usize, name: &str) -> String {
    let threads = fs::read_dir(format!("/proc/{}/task", cluster.pid(node))).expect("the node runs");
    let has_name =
        |thread: &fs::DirEntry| fs::read_to_string(thread.path().join("comm")).is_ok_and(|own| own.trim_end() == name);
    let thread = threads.flatten().find(has_name).expect("the thread runs");
    thread.file_name().to_string_lossy().into_owned()
}

fn pause_calls(cluster: &Cluster, calls: &str, targets: &[&str]) -> Killed {
    trace(cluster, calls, "delay_enter", targets)
}

fn trace(cluster: &Cluster, calls: &str, delay: &str, targets: &[&str]) -> Killed {
    let output = fs::File::create(cluster.dir.join("strace.err")).expect("a file");
    let mut strace = Command::new("strace");
    strace.args(["-e", &format!("trace={calls}"), "-e", &format!("inject={calls}:{delay}=60s")]);
    strace.args(targets).stdin(Stdio::null());
    let tracer = Killed(strace.stderr(output).spawn().expect("strace starts"));
    wait_for_strace(cluster, "attached");
    tracer
}

fn wait_for_strace(cluster: &Cluster, words: &str) {
    let output = cluster.dir.join("strace.err");
    wait_until(LONG, words, || fs::read_to_string(&output).unwrap_or_default().contains(words));
}

#[test]
fn a_lease_outlasts_a_pause_that_is_longer_than_its_ttl_c179() {
    if !have_strace() {
        return;
    }
    let cluster = Cluster::start("paused-lease", 1);
    cluster.wait_for_leader();
    let ttl = Duration::from_secs(6);
    let lease = Lease::open(Settings::new(vec![cluster.endpoints()]), ttl).expect("a lease");
    let pause = pause_log(&cluster, 0);
    assert!(!lease.wait_lost(ttl * 3 / 2));
    cluster.wait_for_log(0, LONG, "node 0 is stalled");
    drop(pause);
    cluster.client(LONG).keep_lease(lease.id()).expect("the lease exists");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_lease_outlasts_a_pause_through_a_follower_c179() {
    if !have_strace() {
        return;
    }
    let (cluster, _, follower) = hidden("paused-behind-follower");
    assert_outlasts_pause(&cluster, cluster.ports.client(follower));
}

/// The proxy refuses a query about leases as a node of 0.10.0 does.
#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_lease_outlasts_a_pause_at_a_leader_that_knows_no_queries_c179() {
    if !have_strace() {
        return;
    }
    let cluster = Cluster::start("paused-without-queries", 1);
    cluster.wait_for_leader();
    let proxy = Proxy::start(&cluster.endpoints(), |incoming, client| {
        if incoming.header.sequence != LEASE_QUERY {
            return true;
        }
        let header = ReplyHeader {
            request: incoming.header.request,
            status: Status::BadRequest,
            reason: Reason::Malformed,
            effect: Effect::None,
            revision: Index(0),
        };
        let mut reply = Vec::new();
        Reply { header, leader: None, body: ReplyBody::Empty, trailer: &[] }.encode(&mut reply);
        let _ = client.write_all(&reply);
        false
    });
    assert_outlasts_pause(&cluster, proxy.address.clone());
}

/// Pauses all disks for longer than the TTL of a lease whose holder has only this endpoint.
fn assert_outlasts_pause(cluster: &Cluster, endpoint: String) {
    let ttl = Duration::from_secs(6);
    let lease = Lease::open(Settings::new(vec![endpoint.clone()]), ttl).expect("a lease");
    let pauses = Vec::from_iter((0..cluster.size).map(|node| pause_log(cluster, node)));
    assert!(!lease.wait_lost(ttl * 3 / 2), "the lease is lost in the pause");
    drop(pauses);
    assert!(!lease.wait_lost(ttl), "the lease is lost after the pause");
    succeeded(&cluster.cli_at(&endpoint, &["lease", "keep", &lease.id().to_string()]));
}

#[test]
fn a_lease_whose_renewals_are_refused_is_given_up_a_tenth_of_its_ttl_early_c44() {
    let cluster = Cluster::start("refused-lease", 1);
    cluster.wait_for_leader();
    cluster.succeed("user add root --no-password");
    cluster.ok(&["user", "grant", "root", "admin", ""]);
    let ttl = Duration::from_secs(4);
    let lease = Lease::open(Settings::new(vec![cluster.endpoints()]), ttl).expect("a lease");
    let socket = format!("unix:{}", cluster.data(0).display());
    succeeded(&cluster.cli_at(&socket, &["user", "revoke", "default", "write", "", "--timeout=60s"]));
    let mut client = cluster.client(LONG);
    wait_until(LONG, "the holder gives up", || {
        let listed = client.leases().expect("a list");
        let left = Duration::from_millis(listed.first().map_or(0, |lease| lease.left_ms));
        let is_alive = lease.is_alive();
        // The server rounds its times to milliseconds.
        assert!(!is_alive || left + Duration::from_millis(5) >= ttl / 10, "it relies on the last {left:?}");
        !is_alive
    });
}

#[test]
fn a_member_gives_reports_while_its_bulk_worker_waits_for_the_disk_c176() {
    if !have_strace() {
        return;
    }
    let cluster = Cluster::start("hung-bulk", 2);
    cluster.wait_for_leader();
    let _pause = pause_thread(&cluster, 1, "bulk", "all");
    let socket = format!("unix:{}", cluster.data(0).display());
    wait_until(LONG, "node 1 answers", || {
        let top = cluster.cli_at(&socket, &["top", "--once"]);
        top.status.success() && !String::from_utf8_lossy(&top.stdout).contains("left out")
    });
}

#[test]
fn a_second_stall_is_logged_and_shown_and_does_not_keep_the_node_from_stopping_c175() {
    if !have_strace() {
        return;
    }
    let mut cluster = Cluster::start("hung-stop", 1);
    cluster.wait_for_leader();
    let is_logged_as_stalled = |cluster: &Cluster| {
        // An idle node tests its disk only for an answer.
        cluster.cli(&["status"]);
        let log = cluster.log(0);
        log.lines().rfind(|line| line.contains("stalled")).is_some_and(|line| line.contains("node 0 is stalled"))
    };
    let pause = pause_disk(&cluster, 0);
    wait_until(LONG, "the stall is logged", || is_logged_as_stalled(&cluster));
    drop(pause);
    wait_until(LONG, "its end is logged", || !is_logged_as_stalled(&cluster));
    let pause = pause_disk(&cluster, 0);
    wait_until(LONG, "the second stall is logged", || is_logged_as_stalled(&cluster));
    let top = cluster.ok(&["top", "--once"]);
    assert!(top.contains("node 0: stalled"), "{top}");
    cluster.signal(0, libc::SIGTERM);
    cluster.wait_for_log(0, LONG, "exiting now");
    // The kernel ends the other threads at once, but keeps the process until its syncs return. One is the
    // log's, and another may be that of the safety copy.
    wait_until(LONG, "the threads end", || {
        fs::read_dir(format!("/proc/{}/task", cluster.pid(0))).map_or(0, Iterator::count) <= 3
    });
    drop(pause);
    assert_eq!(cluster.wait_exit(0, LONG), Some(0));
}

#[test]
fn the_status_that_probes_an_idle_disk_also_shows_its_stall_c175() {
    if !have_strace() {
        return;
    }
    let cluster = Cluster::start("idle-stall", 3);
    let follower = (cluster.wait_for_leader() + 1) % 3;
    cluster.wait_caught_up();
    let _pause = pause_log(&cluster, follower);
    let uptime_ms = || cluster.client(LONG).status_of(&cluster.ports.client(follower)).expect("it answers").uptime_ms;
    let paused_ms = uptime_ms();
    wait_until(LONG, "the last sync is old", || uptime_ms() > paused_ms + 2 * engine::limits::SYNC_OVERDUE_MS);
    let (code, shown) = said(cluster.cli(&["status"]));
    assert!(code != 0 && shown.contains(&format!("node {follower}: stalled")), "{shown}");
}
