//! A node with default settings stays within its memory limit. The kernel enforces the limit, so exceeding it terminates the process.

mod generated;
mod keys;
mod ordinary;
mod pressure;
mod upgrade;

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use client::internal::{Submission, Token};
use protocol::history::HistoryAction;
use protocol::request::Request;
use protocol::roles::AuthChange;
use protocol::transaction::Ttl;
use support::resp::{Resp, assert_replies};
use testkit::wait_for;

use self::generated::Metrics;
use self::keys::{Group, client, ledger};
use crate::harness::{Cluster, Killed, Setup, raftkv, succeeded, wait_until};

const LONG: Duration = Duration::from_secs(600);
/// Added to the memory limit, because `ulimit -d` also counts the untouched parts of the threads' stacks.
const STACKS_MIB: u64 = 24;
const FULL: i32 = 8;
const REFUSED: i32 = 78;

pub fn start_within(cluster: &mut Cluster, node: usize, program: &str, mib: u64) {
    start_with_flags_within(cluster, node, (program, &[]), mib);
}

fn start_with_flags_within(cluster: &mut Cluster, node: usize, (program, flags): (&str, &[&str]), mib: u64) {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("ulimit -d {} && exec \"$@\"", (mib + STACKS_MIB) << 10), "sh", program]);
    // The rate is fixed, and scales with the limit so that a snapshot always takes the same time.
    command
        .args(cluster.command(node).get_args())
        .args(flags)
        .arg(format!("--snapshot-bytes-per-second={}MiB", mib / 8));
    cluster.start_as(node, command);
}

/// Writes the same keys each time, until the store is full.
fn fill(cluster: &Cluster) {
    let said = cluster.cli(&["import", &cluster.dir.join("records").display().to_string(), "--timeout", "60s"]);
    assert_eq!(said.status.code(), Some(FULL), "{}", String::from_utf8_lossy(&said.stderr));
}

fn take_snapshot(cluster: &Cluster, node: usize) {
    succeeded(&cluster.cli_at(&cluster.ports.client(node), &["snapshot", "take", "--timeout", "600s"]));
}

/// The names of the files of a node's log, oldest first.
fn segments(cluster: &Cluster, node: usize) -> Vec<String> {
    let files = fs::read_dir(cluster.data(node)).expect("it is there").flatten();
    let names = files.filter_map(|file| file.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|name| name.starts_with("log-0")).collect();
    names.sort();
    names
}

/// Starts one watcher that reads all changes, and several whose output is never read.
fn start_watchers(cluster: &Cluster) -> Vec<Killed> {
    let watch = |output: Stdio| {
        let mut command = Command::new(raftkv());
        command.args(["--endpoints", &cluster.endpoints(), "watch", "key"]);
        Killed(command.stdout(output).stderr(Stdio::null()).spawn().expect("it runs"))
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
    (0..3).for_each(|node| start_within(&mut cluster, node, raftkv(), mib));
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
    start_within(&mut cluster, away, raftkv(), mib);
    fill(&cluster);
    assert_reloads(&mut cluster, away);
}

/// Checks that the follower catches up by a snapshot that does not fit beside its state.
fn assert_reloads(cluster: &mut Cluster, follower: usize) {
    wait_for(LONG, "the follower catches up", || {
        assert!((0..3).all(|node| cluster.is_running(node)), "a node has ended: {}", cluster.log(follower));
        let applied: Vec<_> = cluster.status().iter().map(|node| node["applied_index"].as_u64()).collect();
        (applied[0].is_some() && applied == [applied[0]; 3]).then_some(())
    });
    let log = cluster.log(follower);
    assert!(log.contains("does not fit"), "the snapshot was to be too large beside the state: {log}");
}

#[test]
#[ignore = "it writes gigabytes: `.ci/release memory-limits` runs it"]
fn a_node_that_replays_its_log_during_a_fetch_stays_within_512_mib_c95() {
    let mut cluster = Cluster::start_with("memory-replay", 3, Setup::with_flags(&crate::snapshots::BY_HAND));
    let leader = cluster.wait_for_leader();
    let away = (leader + 1) % 3;
    assert!(Group { name: 0, numbers: 0..175_000 }.write(&cluster, 2_000, Ttl::Forever));
    cluster.wait_caught_up();
    cluster.kill(away);
    let needed = segments(&cluster, leader).pop();
    while segments(&cluster, leader).first() <= needed.as_ref() {
        assert!(Group { name: 0, numbers: 0..10_000 }.write(&cluster, 2_000, Ttl::Forever));
        take_snapshot(&cluster, leader);
    }
    start_within(&mut cluster, away, raftkv(), 512);
    assert_reloads(&mut cluster, away);
}

#[test]
#[ignore = "it writes gigabytes: `.ci/release memory-limits` runs it"]
fn a_full_node_stays_within_128_mib_c21() {
    stays_within(128, 8_000);
}

#[test]
#[ignore = "it writes gigabytes: `.ci/release memory-limits` runs it"]
fn a_full_node_stays_within_128_mib_with_small_values_c21() {
    stays_within(128, 100);
}

#[test]
#[ignore = "it writes gigabytes: `.ci/release memory-limits` runs it"]
fn a_full_node_stays_within_512_mib_c21() {
    stays_within(512, 8_000);
}

#[test]
#[ignore = "it needs 12 GiB of memory and 100 GiB of disk: `bench/measure memory-4gib` runs it"]
fn a_full_node_stays_within_4_gib_c21() {
    stays_within(4096, 32_000);
}

#[test]
fn history_does_not_fill_a_follower_that_has_less_memory_than_the_leader_c82() {
    let mut cluster = Cluster::start("history-follower", 3);
    cluster.wait_caught_up();
    let small = (cluster.wait_for_leader() + 1) % 3;
    cluster.kill(small);
    start_within(&mut cluster, small, raftkv(), 64);
    cluster.wait_caught_up();
    let mut client = client(&cluster);
    client.change_history(HistoryAction::On).expect("history can be turned on");
    let group = Group { name: 0, numbers: 0..200 };
    (0..16).for_each(|_| assert!(group.write(&cluster, 20_000, Ttl::Forever)));
    wait_until(LONG, "the history fits the follower", || client.history().expect("history is on").bytes < 44 << 20);
    cluster.wait_caught_up();
    assert!(cluster.is_running(small) && cluster.cli(&["verify"]).status.success());
}

/// A password's hash takes 19 MiB, which is more than a small node keeps free. Anybody can cause one, with any name.
#[test]
fn a_store_that_is_full_of_small_keys_can_be_flushed_c70() {
    let mut cluster = Cluster::prepare("memory-flush", 1, Setup::default());
    let port = cluster.ports.redis(0);
    start_with_flags_within(&mut cluster, 0, (raftkv(), &["--listen-redis", &format!("127.0.0.1:{port}")]), 128);
    cluster.wait_for_leader();
    let mut redis = wait_for(LONG, "the Redis port", || Resp::try_connect(port).ok());
    redis.check("SET kept v; SELECT 1", "+OK; +OK");
    let mset = |batch: u32| String::from_iter((0..2_000).map(|key| format!(" {batch}.{key} v")));
    let refusal = (0..).map(|batch| redis.ask(&format!("MSET{}", mset(batch)))).find(|reply| reply != "+OK");
    assert_replies(&refusal.expect("the store fills up"), "-OOM...");
    redis.check("FLUSHDB; DBSIZE; SELECT 0; DBSIZE", "+OK; :0; +OK; :1");
    assert!(cluster.log(0).contains("result=refused"), "the whole was to be too large: {}", cluster.log(0));
}

#[test]
fn logins_do_not_take_a_node_over_its_memory_c94() {
    const DENIED: i32 = 7;
    let mut cluster = Cluster::prepare("logins", 1, Setup::default());
    start_within(&mut cluster, 0, raftkv(), 64);
    client(&cluster).change_history(HistoryAction::On).expect("history can be turned on");
    let password = cluster.dir.join("password");
    fs::write(&password, "a wrong password").expect("there is space");
    let group = Group { name: 0, numbers: 0..400 };
    for _ in 0..2 {
        (0..4).for_each(|_| assert!(group.write(&cluster, 20_000, Ttl::Forever)));
        for _ in 0..3 {
            let login = cluster.cli(&["--user=app", "--password-file", &password.to_string_lossy(), "user", "whoami"]);
            assert!(cluster.is_running(0) && login.status.code() == Some(DENIED), "{login:?}");
        }
    }
}

/// Every login is such a change too, but these fill the log faster.
#[test]
fn a_node_starts_with_more_changes_of_users_in_its_log_than_its_memory_holds_c59() {
    const KEY: &[u8] = &[b'k'; 4_000];
    let mut cluster = Cluster::prepare("user-changes", 1, Setup::default());
    start_within(&mut cluster, 0, raftkv(), 32);
    let mut client = client(&cluster);
    let change =
        protocol::command::Command::ChangeAuth(AuthChange::RevokePermission { role: "app", key: KEY, end: KEY });
    let pipeline = client.pipeline();
    for _ in 0..70 {
        for token in 0..100 {
            pipeline.submit(Submission::new(Token(token), Request::Write(change)));
        }
        while pipeline.pending() > 0 {
            pipeline.poll(Duration::from_secs(1), &mut |_| {}).expect("the client can poll");
        }
    }
    cluster.kill(0);
    assert!(segments(&cluster, 0).len() > 4, "the log has the changes");
    assert_eq!(missing_mib(&mut cluster, 32), None);
}

#[test]
fn a_node_says_why_it_refuses_a_login_whose_hash_does_not_fit_c94() {
    let mut cluster = Cluster::prepare("no-hash", 1, Setup::default());
    start_within(&mut cluster, 0, raftkv(), 32);
    assert!(Group { name: 0, numbers: 0..150 }.write(&cluster, 20_000, Ttl::Forever));
    let password = cluster.dir.join("password");
    fs::write(&password, "a password").expect("there is space");
    let password = password.to_string_lossy();
    let login = cluster.cli(&["--user=app", "--password-file", &password, "--timeout=3s", "user", "whoami"]);
    assert!(!login.status.success(), "{login:?}");
    let names_memory = || cluster.log(0).contains("checking its password takes 19 MiB of memory");
    wait_until(Duration::from_secs(60), "the log names the cause", names_memory);
}

#[test]
fn a_node_follows_a_limit_that_changes_while_it_runs_c94() {
    let mut cluster = Cluster::prepare("resized", 1, Setup::default());
    let file = cluster.dir.join("raftkv.toml");
    fs::write(&file, "").expect("there is space");
    start_with_flags_within(&mut cluster, 0, (raftkv(), &["--config", file.to_str().expect("UTF-8")]), 1024);
    cluster.wait_for_leader();
    let keys_limit_mib = || {
        let counters = client(&cluster).status_of(&cluster.ports.client(0)).expect("the node answers").counters;
        counters.iter().find(|(name, _)| name == "keys_limit_bytes").expect("it is reported").1 >> 20
    };
    assert_eq!(keys_limit_mib(), 700);
    let metrics = || Metrics::read(&cluster.ports.admin(0)).expect("the node answers");
    let credits = || metrics().get("credits_limit").expect("it is reported");
    let credits_at_start = credits();
    for (mib, keys_mib) in [(256, 156), (512, 339)] {
        let limit = format!("--data={}:", (mib + STACKS_MIB) << 20);
        succeeded(
            &Command::new("prlimit").arg(format!("--pid={}", cluster.pid(0))).arg(limit).output().expect("it runs"),
        );
        wait_until(Duration::from_secs(60), "the node splits its memory anew", || keys_limit_mib() == keys_mib);
    }
    assert!(cluster.log(0).contains("the memory limit has changed from 1024 MiB to 256 MiB"));
    wait_until(Duration::from_secs(60), "the limit of the credits falls", || credits() < credits_at_start);

    // A share for clients that awaits a restart takes nothing from the keys yet. No default awaits one.
    fs::write(&file, "client-bytes = \"200MiB\"\n").expect("there is space");
    cluster.signal(0, libc::SIGHUP);
    cluster.wait_for_log(0, Duration::from_secs(60), "; needs a restart: client-bytes\n");
    succeeded(&cluster.cli(&["put", "key", "value"]));
    assert_eq!(keys_limit_mib(), 339);
}

#[test]
#[ignore = "it writes gigabytes: `.ci/release memory-limits` runs it"]
fn the_space_of_scattered_removals_is_returned_within_a_minute_c96() {
    const BUFFERS_MAX: u64 = 48 << 20;
    let mut cluster = Cluster::prepare("scattered", 1, Setup::default());
    start_within(&mut cluster, 0, raftkv(), 4096);
    let mut client = client(&cluster);
    client.change_history(HistoryAction::On).expect("history can be turned on");
    for (name, value_bytes) in (0..).zip([200, 500, 1_200, 3_000, 8_000]) {
        let group = Group { name, numbers: 0..(300 << 20) / (value_bytes as u64 + 100) };
        assert!(group.write(&cluster, value_bytes, Ttl::Forever));
        group.thin_out(&cluster);
        let revision = client.history().expect("history is on").revision;
        client.change_history(HistoryAction::Compact(revision)).expect("nothing else has compacted");
    }
    let sizes = wait_for(Duration::from_secs(60), "the memory shrinks", || {
        let (data, buffers) = (ledger(&cluster, 0, &["keys", "history"]), ledger(&cluster, 0, &["buffers"]));
        let anonymous = generated::anonymous_bytes(cluster.pid(0)).expect("the node runs");
        (anonymous <= data * 13 / 10 + buffers.min(BUFFERS_MAX)).then_some([data, buffers, anonymous])
    });
    let _ = writeln!(std::io::stderr(), "MiB of data, of buffers, and in all: {:?}", sizes.map(|bytes| bytes >> 20));
}

/// Starts the only node. Returns the memory that it asks for, unless it serves.
fn missing_mib(cluster: &mut Cluster, mib: u64) -> Option<u64> {
    start_within(cluster, 0, raftkv(), mib);
    let serves = wait_for(LONG, "the node serves or exits", || match cluster.is_running(0) {
        true => (cluster.cli(&["get", "no such key", "--timeout=1s"]).status.code() == Some(3)).then_some(true),
        false => Some(false),
    });
    let _ = writeln!(std::io::stderr(), "with {mib} MiB, the node {}", if serves { "serves" } else { "exits" });
    if serves {
        return None;
    }
    assert_eq!(cluster.wait_exit(0, LONG), Some(REFUSED));
    let log = cluster.log(0);
    let (_, rest) = log.rsplit_once("start it with at least ").expect("the node names its need");
    Some(rest.split(' ').next().and_then(|mib| mib.parse().ok()).expect("a number"))
}
