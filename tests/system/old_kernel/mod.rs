//! Nodes and commands of an ordinary user, on what looks like the oldest kernel that the manual names.
//!
//! The nodes forbid core dumps. Root then owns their files in `/proc/self`, to which libraries turn if a call is missing.

mod filter;

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::diagnostics::list;
use crate::etcd::{self, Gateway};
use crate::harness::{Cluster, LONG, Setup, raftkv, succeeded, wait_until};
use crate::snapshots::{BY_HAND, is_cut_off};
use crate::tls::{self, pki::Identity};
use filter::Filter;

/// The user and the group that take the place of root.
const NOBODY: u32 = 65534;

/// Prepares a cluster whose directory and program any user can reach, unlike those in root's home.
fn prepare(name: &str, size: usize) -> Cluster {
    let mut cluster = Cluster::prepare(name, size, Setup::default());
    fs::remove_dir(&cluster.dir).expect("it is empty");
    cluster.dir = tempfile::Builder::new().prefix(name).tempdir().expect("a directory").keep();
    // If this process wrote the copy, another test's child could inherit the descriptor, and keep the file busy.
    let copy = Command::new("install").arg(raftkv()).arg(cluster.dir.join("raftkv")).output();
    succeeded(&copy.expect("install runs"));
    cluster
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn give_files_to_user(cluster: &Cluster) {
    if is_root() {
        let changed = Command::new("chown").args(["-R", &format!("{NOBODY}:{NOBODY}")]).arg(&cluster.dir).output();
        succeeded(&changed.expect("chown runs"));
    }
}

/// Returns a command for a program in the cluster's directory, which runs under the filter and never as root.
fn confined(cluster: &Cluster, program: &str) -> Command {
    let mut command = Command::new(cluster.dir.join(program));
    command.env_clear().env("HOME", &cluster.dir).current_dir(&cluster.dir).stdin(Stdio::null());
    if is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    let filter = Filter::new();
    // SAFETY: system calls only, on memory that was prepared before the fork.
    unsafe { command.pre_exec(move || filter.apply()) };
    command
}

fn start(cluster: &mut Cluster, node: usize) {
    let mut command = confined(cluster, "raftkv");
    command.args(cluster.command(node).get_args()).arg("--core-dumps=false");
    command.args(["--listen-admin", &cluster.ports.admin(node)]);
    cluster.start_as(node, command);
}

fn client(cluster: &Cluster, endpoints: &str, line: &str) -> Command {
    let mut command = confined(cluster, "raftkv");
    command.args(["--endpoints", endpoints, "--timeout=60s"]).args(&cluster.client_flags).args(line.split(' '));
    command
}

#[track_caller]
fn run(cluster: &Cluster, line: &str) -> String {
    succeeded(&client(cluster, &cluster.endpoints(), line).output().expect("it runs"))
}

/// Writes and takes snapshots until the logs of these nodes no longer have their first entries.
fn cut_off(cluster: &Cluster, nodes: [usize; 2]) {
    wait_until(LONG, "the logs are cut off", || {
        cluster.import((0..25).map(|number| (format!("fill/{number}"), "v".repeat(4000))));
        for node in nodes {
            succeeded(&client(cluster, &cluster.ports.client(node), "snapshot take").output().expect("it runs"));
        }
        nodes.iter().all(|node| is_cut_off(cluster, *node))
    });
}

fn assert_diagnostics_work(cluster: &Cluster, ca: &Identity) {
    for node in 0..cluster.size {
        let stream = tls::secure(&cluster.ports.admin(node), ca, Some(&ca.client()));
        let page = tls::get(stream, "/metrics").unwrap_or_else(|error| panic!("{error}: {}", cluster.log(node)));
        for name in ["process_resident_memory_bytes ", "process_open_fds ", "process_max_fds "] {
            let sample = page.lines().find_map(|line| line.strip_prefix(name));
            assert!(sample.is_some_and(|sample| sample != "0"), "{name}: {page}");
        }
    }
    for line in ["status", "usage", "top", "top --slow", "clients", "explain update explained v", "verify"] {
        assert_ne!(run(cluster, line), "", "{line}");
    }
    // The exit code depends on the machine's disk.
    let doctor = client(cluster, &cluster.endpoints(), "doctor -o json").output().expect("it runs");
    let report: Value = serde_json::from_slice(&doctor.stdout).expect("a report");
    for name in ["sync latency", "file system", "open files", "memory"] {
        let checks = list(&report["checks"]).iter().filter(|check| check["name"] == name);
        assert_eq!(checks.count(), cluster.size, "{name}: {report}");
    }
}

fn stop_all(cluster: &mut Cluster) {
    for node in 0..cluster.size {
        let log = cluster.log(node);
        assert!(cluster.is_running(node) && !log.contains("panic"), "{log}");
        cluster.stop(node, LONG);
        // A refusal of the filter that a node has survived would be in its log.
        let log = cluster.log(node);
        for error in [libc::ENOSYS, libc::EINVAL, libc::ENOPROTOOPT, libc::EOPNOTSUPP, libc::EACCES] {
            assert!(!log.contains(&format!("(os error {error})")), "{log}");
        }
    }
}

#[test]
fn a_cluster_with_tls_writes_recovers_and_reports_on_linux_4_18() {
    let ca = Identity::ca();
    let mut cluster = prepare("old-kernel", 3);
    let small_log = ["--segment-bytes=80KiB", "--value-bytes-max=4KiB", "--log-sinks=console,file=DIR/{id}.log"];
    tls::install(&mut cluster, &ca, &[&small_log[..], &BY_HAND].concat());
    give_files_to_user(&cluster);
    (0..3).for_each(|node| start(&mut cluster, node));
    run(&cluster, "put first 1");
    cluster.wait_caught_up();
    assert_diagnostics_work(&cluster, &ca);

    // The killed node reads its log, and then receives a snapshot.
    cluster.kill(2);
    cut_off(&cluster, [0, 1]);
    start(&mut cluster, 2);
    cluster.assert_same_state();
    cluster.wait_for_log(2, LONG, "installed a snapshot from another node");

    cluster.signal(0, libc::SIGHUP);
    cluster.wait_for_log(0, LONG, "SIGHUP: reloaded");
    assert_eq!(run(&cluster, "lock job -- /bin/echo held"), "held\n");
    run(&cluster, "snapshot save backup.snap");
    run(&cluster, "snapshot verify backup.snap");
    stop_all(&mut cluster);

    // Each node loads its snapshot.
    (0..3).for_each(|node| start(&mut cluster, node));
    assert_eq!(run(&cluster, "get first").trim_end(), "1");
    cluster.wait_caught_up();
    stop_all(&mut cluster);
}

#[test]
fn a_member_that_joins_under_etcds_flags_restarts_itself_on_linux_4_18() {
    let mut cluster = prepare("old-kernel-etcd", 2);
    std::os::unix::fs::symlink("raftkv", cluster.dir.join("etcd")).expect("a link");
    give_files_to_user(&cluster);
    let peer_urls = [0, 1].map(|node| format!("http://{}", cluster.ports.peer(node)));
    let start = |cluster: &mut Cluster, node: usize, state: &str| {
        let members = Vec::from_iter((0..=node).map(|member| format!("m{member}={}", peer_urls[member])));
        let client_url = format!("http://{}", cluster.ports.etcd(node));
        let mut command = confined(cluster, "etcd");
        command.env("RAFTKV_CORE_DUMPS", "false").args(["--name", &format!("m{node}")]);
        command.args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
        command.args(["--listen-peer-urls", &peer_urls[node], "--initial-advertise-peer-urls", &peer_urls[node]]);
        command.args(["--initial-cluster", &members.join(","), "--initial-cluster-state", state]);
        cluster.start_as(node, command);
    };
    start(&mut cluster, 0, "new");
    etcd::wait_until_ready(&cluster, 0);
    // A member that starts before it is added learns its id later, and then executes its program again.
    start(&mut cluster, 1, "existing");
    cluster.wait_for_log(1, LONG, "listens for");
    Gateway::connect(&cluster, 0).call("cluster/member/add", json!({ "peerURLs": [peer_urls[1]] }));
    etcd::wait_until_ready(&cluster, 1);
    cluster.wait_for_log(1, LONG, "joining as node");
    assert_eq!(fs::read_to_string(format!("/proc/{}/comm", cluster.pid(1))).expect("it runs"), "etcd\n");
    Gateway::connect(&cluster, 1).put("k", "v");
    stop_all(&mut cluster);
}
