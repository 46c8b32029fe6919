//! Expiring keys, leases, locks and elections, as used from a shell (C-50 to C-52).

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base::random::SplitMix64;
use testkit::wait_for;

use crate::harness::{Cluster, LONG, raftkv, text, wait_until};

/// Builds the command `raftkv ARGUMENTS`, to run in its own process group in the cluster's directory.
pub fn command(cluster: &Cluster, arguments: &[&str]) -> Command {
    let mut command = Command::new(raftkv());
    command.args(["--endpoints", &cluster.endpoints()]).args(arguments).stdin(Stdio::null()).process_group(0);
    command.current_dir(&cluster.dir);
    command
}

pub fn start(cluster: &Cluster, arguments: &[&str]) -> Child {
    command(cluster, arguments).spawn().expect("the client runs")
}

/// Sends a signal to raftkv's process group. The command that raftkv runs has a separate group.
pub fn signal(child: &Child, signal: i32) {
    // SAFETY: the group is that of a child that was not waited for.
    assert_eq!(unsafe { libc::kill(-child.id().cast_signed(), signal) }, 0);
}

pub fn wait_exit(child: &mut Child) -> Option<i32> {
    wait_for(LONG, "it ends", || child.try_wait().expect("a child can be asked")).code()
}

pub fn read(cluster: &Cluster, name: &str) -> String {
    fs::read_to_string(cluster.dir.join(name)).unwrap_or_default().trim().to_owned()
}

fn has(cluster: &Cluster, key: &str) -> bool {
    cluster.cli(&["get", key]).status.success()
}

pub fn run_ok(cluster: &Cluster, arguments: &[&str]) -> String {
    cluster.ok(arguments).trim().to_owned()
}

#[test]
fn keys_expire_with_their_ttl_or_their_lease_c50() {
    let mut cluster = Cluster::start("ends", 3);
    run_ok(&cluster, &["put", "short", "1", "--ttl", "1500ms"]);
    run_ok(&cluster, &["put", "long", "1", "--ttl", "1h"]);
    let session = run_ok(&cluster, &["lease", "open", "--ttl", "1h"]);
    run_ok(&cluster, &["put", "own/1", "a", "--lease", &session]);
    run_ok(&cluster, &["put", "own/2", "b", "--lease", &session]);
    wait_until(LONG, "its time has passed", || !has(&cluster, "short"));
    // The next leader continues with the remaining TTL.
    let leader = cluster.wait_for_leader();
    cluster.kill(leader);
    let left = wait_for(LONG, "another node leads", || {
        let said = cluster.cli(&["ttl", "long", "-o", "json"]);
        serde_json::from_slice::<serde_json::Value>(&said.stdout).ok()?["ttl_ms"].as_u64()
    });
    assert!((3_500_000..3_600_000).contains(&left), "{left} ms");
    assert!(has(&cluster, "own/1") && has(&cluster, "own/2"));
    run_ok(&cluster, &["lease", "close", &session]);
    assert!(!has(&cluster, "own/1") && !has(&cluster, "own/2"), "they go with their owner");
    let late = cluster.cli(&["put", "own/3", "c", "--lease", &session]);
    assert_eq!(late.status.code(), Some(4), "{}", String::from_utf8_lossy(&late.stderr));
    assert!(!has(&cluster, "own/3"), "a late write of the owner creates nothing");
}

/// A script that increments the file `counter`. The file models an external resource that checks only its writers' fencing tokens.
const INCREMENT: &str = r#"
refused() { [ "$RAFTKV_LOCK_TOKEN" -lt "$(cat fence)" ] && echo "$1" >> refused; }
refused read && exit 0
echo "$RAFTKV_LOCK_TOKEN" > fence
value=$(cat counter)
WORK
refused write && exit 0
echo $((value + 1)) > counter
echo "$RAFTKV_LOCK_TOKEN" >> done
"#;

fn prepare(directory: &Path) {
    fs::write(directory.join("counter"), "0").expect("a file");
    fs::write(directory.join("fence"), "0").expect("a file");
}

/// A paused holder does not know that it has lost the lock, but its write is refused because of its stale token.
#[test]
fn a_holder_that_was_stopped_is_refused_by_its_token_c52() {
    let cluster = Cluster::start("fence", 3);
    prepare(&cluster.dir);
    let slow = INCREMENT.replace("WORK", "trap '' TERM; touch holds; read -r _");
    let arguments = ["lock", "counter", "--ttl", "2s", "--", "sh", "-c", &slow];
    let mut first = command(&cluster, &arguments).stdin(Stdio::piped()).spawn().expect("the client runs");
    wait_until(LONG, "the first has the lock", || cluster.dir.join("holds").exists());
    signal(&first, libc::SIGSTOP);
    let quick = INCREMENT.replace("WORK", "");
    let mut second = start(&cluster, &["lock", "counter", "--ttl", "2s", "--", "sh", "-c", &quick]);
    assert_eq!(wait_exit(&mut second), Some(0));
    assert_eq!((&*read(&cluster, "counter"), &*read(&cluster, "refused")), ("1", ""));
    drop(first.stdin.take());
    signal(&first, libc::SIGCONT);
    assert_eq!(wait_exit(&mut first), Some(6), "the lock was lost meanwhile");
    assert_eq!((&*read(&cluster, "counter"), &*read(&cluster, "refused")), ("1", "write"));
}

/// Jepsen's test of etcd's locks: workers increment a counter with a read and a write, while holders are paused at random, some until
/// they lose the lock. With the token as a condition, the counter equals the number of acknowledged writes.
#[test]
fn a_guarded_counter_is_right_while_holders_are_stopped_at_random_c52() {
    let workers = testkit::amount(6, 16);
    // Each holder waits between its read and its write, until the test closes its input.
    const SCRIPT: &str = r#"
trap '' TERM
value=$("$0" --endpoints "$1" --timeout 60s get sum) || exit 1
touch "holds-$2"
read -r _
"$0" --endpoints "$1" --timeout 60s transaction > /dev/null 2>&1 << END
{"if": [{"key": "$RAFTKV_LOCK_KEY", "create_revision": $RAFTKV_LOCK_TOKEN}],
 "then": [{"op": "update", "key": "sum", "value": "$((value + 1))"}]}
END
echo $? >> codes
"#;
    let cluster = Cluster::start("jepsen", 3);
    run_ok(&cluster, &["put", "sum", "0"]);
    let (seed, endpoints) = (testkit::seed(), cluster.endpoints());
    let mut random = SplitMix64::new(seed);
    let finish = |mut worker: Child| {
        drop(worker.stdin.take());
        signal(&worker, libc::SIGCONT);
        wait_exit(&mut worker);
    };
    let (mut stopped, mut stale) = (Vec::new(), 0);
    for number in 0..workers {
        let name = number.to_string();
        let arguments = ["lock", "guard", "--ttl", "2s", "--", "sh", "-c", SCRIPT, raftkv(), &endpoints, &name];
        let spawn = || command(&cluster, &arguments).stdin(Stdio::piped()).spawn().expect("the client runs");
        let mut worker = spawn();
        wait_for(LONG, "it has read the counter", || {
            let holds = cluster.dir.join(format!("holds-{number}")).exists();
            if !holds && worker.try_wait().expect("a child can be asked").is_some() {
                worker = spawn(); // its lease expired while it waited
            }
            holds.then_some(())
        });
        // Former holders wake while this one has the lock.
        stopped.extract_if(.., |_| random.draw().is_multiple_of(2)).for_each(finish);
        signal(&worker, libc::SIGSTOP);
        if number == 0 || number + 1 < workers && random.draw().is_multiple_of(3) {
            stopped.push(worker);
            stale += 1;
        } else {
            finish(worker);
        }
    }
    stopped.into_iter().for_each(finish);
    let codes = read(&cluster, "codes");
    let count = |code: &str| codes.lines().filter(|line| *line == code).count();
    assert!(count("0") > 0 && count("4") >= stale, "seed {seed}: {stale} stale holders, exit codes {codes:?}");
    assert_eq!(run_ok(&cluster, &["get", "sum"]), count("0").to_string(), "seed {seed}: exit codes {codes:?}");
}

/// A lock has one holder at a time, even when the leader is killed or a holder dies.
#[test]
fn a_lock_has_one_holder_at_a_time_c52() {
    let mut cluster = Cluster::start("locks", 3);
    prepare(&cluster.dir);
    let mut dead = start(&cluster, &["lock", "counter", "--ttl", "2s", "--", "sh", "-c", "touch dead; sleep 600"]);
    wait_until(LONG, "the first has the lock", || cluster.dir.join("dead").exists());
    let script = INCREMENT.replace("WORK", "mkdir inside || echo two >> wrong; rmdir inside");
    let mut waiting: Vec<Child> =
        (0..8).map(|_| start(&cluster, &["lock", "counter", "--ttl", "10s", "--", "sh", "-c", &script])).collect();
    let taken = cluster.cli(&["lock", "counter", "--wait", "300ms", "--", "true"]);
    assert_eq!(taken.status.code(), Some(4), "{}", String::from_utf8_lossy(&taken.stderr));
    signal(&dead, libc::SIGKILL);
    let _ = wait_exit(&mut dead);
    let leader = cluster.wait_for_leader();
    cluster.kill(leader);
    for child in &mut waiting {
        assert_eq!(wait_exit(child), Some(0));
    }
    assert_eq!((&*read(&cluster, "counter"), &*read(&cluster, "refused")), ("8", ""));
    assert_eq!(read(&cluster, "wrong"), "");
    let tokens: Vec<u64> = read(&cluster, "done").lines().map(|token| token.parse().expect("a number")).collect();
    assert!(tokens.is_sorted(), "tokens rise: {tokens:?}");
}

#[test]
fn the_command_does_not_run_without_the_lock() {
    let cluster = Cluster::start("waiters", 1);
    let mut holder = start(&cluster, &["lock", "counter", "--", "sh", "-c", "touch holds; exec sleep 600"]);
    wait_until(LONG, "it has the lock", || cluster.dir.join("holds").exists());
    let late = cluster.cli(&["lock", "counter", "--wait", "0s", "--", "touch", "ran"]);
    assert_eq!(late.status.code(), Some(4), "{}", String::from_utf8_lossy(&late.stderr));
    let mut waiter = start(&cluster, &["lock", "counter", "--", "touch", "ran"]);
    let mut standby = start(&cluster, &["elect", "counter", "me", "--", "touch", "ran"]);
    wait_until(LONG, "both wait", || run_ok(&cluster, &["scan", "counter/", "--count"]) == "3");
    signal(&waiter, libc::SIGTERM);
    signal(&standby, libc::SIGTERM);
    assert_eq!((wait_exit(&mut waiter), wait_exit(&mut standby)), (Some(5), Some(0)));
    signal(&holder, libc::SIGKILL);
    let _ = wait_exit(&mut holder);
    assert!(!cluster.dir.join("ran").exists());
}

#[test]
fn closing_a_missing_lease_fails_also_after_a_redirect() {
    let cluster = Cluster::start("close", 3);
    for endpoint in cluster.endpoints().split(',') {
        assert_eq!(cluster.cli_at(endpoint, &["lease", "close", "999"]).status.code(), Some(3), "at {endpoint}");
    }
}

#[test]
fn lease_and_transaction_errors_have_distinct_exit_codes() {
    let cluster = Cluster::start("codes", 1);
    let code = |arguments: &[&str]| cluster.cli(arguments).status.code();
    assert_eq!(code(&["lease", "keep", "999"]), Some(3));
    assert_eq!(code(&["lease", "close", "999"]), Some(3));
    assert_eq!(code(&["put", "k", "v", "--lease", "999"]), Some(4));
    assert_eq!(code(&["put", "k", "v", "--lease", "0"]), Some(2));
    let file = cluster.dir.join("transaction");
    let run = |text: &[u8]| {
        fs::write(&file, text).expect("a file");
        code(&["transaction", &file.display().to_string()])
    };
    let then = r#""then":[{"op":"update","key":"k","value":"1"}]}"#;
    assert_eq!(run(format!("\u{feff}{{{then}").as_bytes()), Some(0), "with a byte order mark");
    assert_eq!(run(format!(r#"{{"if":[{{"key":"k","exists":false}}],{then}"#).as_bytes()), Some(4), "there is no else");
    let with_else = format!(r#"{{"if":[{{"key":"k","exists":false}}],"else":[{{"op":"get","key":"k"}}],{then}"#);
    assert_eq!(run(with_else.as_bytes()), Some(0));
    assert_eq!((run(b""), run(b"{}")), (Some(2), Some(2)));
}

#[test]
fn a_lease_cannot_acquire_a_lock_twice_c52() {
    let cluster = Cluster::start("twice", 1);
    let settings = client::Settings::new(vec![cluster.ports.client(0)]);
    let session = client::Lease::open(settings.clone(), LONG).expect("a session");
    let take = || client::Lock::acquire(&settings, &session, b"counter", b"", LONG);
    let first = take().expect("nobody has it").expect("it is free");
    assert_eq!(take().expect_err("the first one is held").status, client::Status::Exists);
    let token = first.token();
    drop(first);
    let second = take().expect("it was given up").expect("it is free");
    assert!(second.token() > token);
}

#[test]
fn an_elected_process_leads_until_it_exits_c52() {
    let cluster = Cluster::start("elect", 3);
    let nobody = cluster.cli(&["elect", "web"]);
    assert_eq!(nobody.status.code(), Some(3));
    let mut first = start(&cluster, &["elect", "web", "first", "--ttl", "2s"]);
    let elected = || text(&cluster.cli(&["elect", "web"]).stdout);
    let leads = |who: &str| wait_until(LONG, who, || elected().trim() == who);
    leads("first");
    let mut second = start(&cluster, &["elect", "web", "second", "--ttl", "2s"]);
    signal(&first, libc::SIGTERM);
    assert_eq!(wait_exit(&mut first), Some(0));
    leads("second");
    signal(&second, libc::SIGKILL);
    let _ = wait_exit(&mut second);
    leads("");
}

#[test]
fn the_leader_of_an_election_proclaims_and_resigns() {
    let cluster = Cluster::start("election", 1);
    let settings = client::Settings::new(vec![cluster.ports.client(0)]);
    let [a, b] = [(); 2].map(|()| client::Lease::open(settings.clone(), LONG).expect("a session"));
    let mut election = client::Election::new(settings, b"web").expect("a client");
    let mut first = election.campaign(&a, b"a", Duration::MAX).expect("an answer").expect("nobody leads");
    assert!(election.campaign(&b, b"b", Duration::ZERO).expect("an answer").is_none());
    assert!(first.proclaim(b"ready").expect("an answer"));
    assert_eq!(election.leader().expect("an answer"), Some((b"ready".to_vec(), first.token())));
    run_ok(&cluster, &["lease", "close", &a.id().to_string()]);
    assert!(!first.proclaim(b"late").expect("an answer"));
    drop(election.campaign(&b, b"b", LONG).expect("an answer").expect("the first one is gone"));
    assert_eq!(election.leader().expect("an answer"), None);
}

#[test]
fn every_node_lists_the_leases() {
    let cluster = Cluster::start("list", 3);
    assert_eq!(run_ok(&cluster, &["lease", "list"]), "no lease is open");
    let first = run_ok(&cluster, &["lease", "open", "--ttl", "1h"]);
    run_ok(&cluster, &["put", "k", "v", "--lease", &first]);
    let table = run_ok(&cluster, &["lease", "list"]);
    assert!(
        table.starts_with("lease") && table.contains("1 h 0 m") && table.ends_with(" 1  default  -     k"),
        "{table}"
    );
    // Leases that are opened at the same time share their syncs.
    let clients = 16;
    let open_share = |_| {
        let mut client = cluster.client(LONG);
        let share = 0..kv::limits::LEASES_PER_PAGE / clients;
        std::thread::spawn(move || Vec::from_iter(share.map(|_| client.open_lease(60 * LONG).expect("a session").id.0)))
    };
    let threads = Vec::from_iter((0..clients).map(open_share));
    let opened: BTreeSet<u64> = threads.into_iter().flat_map(|thread| thread.join().expect("it ends")).collect();
    assert_eq!(opened.len(), kv::limits::LEASES_PER_PAGE, "with the first lease, the list has a second page");
    for node in 0..3 {
        let said = cluster.cli_at(&cluster.ports.client(node), &["lease", "list", "-o", "json"]);
        let list: serde_json::Value = serde_json::from_slice(&said.stdout).expect("one object");
        let sessions = list["sessions"].as_array().expect("a list");
        let listed: BTreeSet<u64> = sessions.iter().filter_map(|session| session["session"].as_u64()).collect();
        assert!(opened.is_subset(&listed));
        let owner = sessions.iter().find(|session| session["keys"] == 1).expect("one owns a key");
        assert_eq!((owner["session"].to_string(), &owner["ttl_ms"]), (first.clone(), &3_600_000.into()));
        assert!((3_000_000..3_600_000).contains(&owner["left_ms"].as_u64().expect("a time")), "{owner}");
    }
}
