//! Checks at the system-call level that writes are synced before they are answered. `strace` records three nodes while one client
//! writes. No reply may be sent before syncs that cover its entry have returned on two nodes. (kill -9 cannot show this, because
//! the page cache survives it.)

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use client::{Client, Settings};
use testkit::wait_for;

use crate::harness::{Cluster, Setup, wait_until};

const LONG: Duration = Duration::from_secs(30);
/// On a fast disk, a sync could finish first even if the reply did not wait for it.
const SYNC_DELAY: Duration = Duration::from_millis(5);

/// One system call of one thread.
#[derive(Debug)]
struct Call {
    /// The wall-clock time at which the call was entered, in seconds.
    entered: f64,
    /// The wall-clock time at which the call returned, in seconds.
    returned: f64,
    name: String,
    /// The first argument, which is a file descriptor for all traced calls.
    fd: i64,
    /// All arguments as strace prints them.
    arguments: String,
    ok: bool,
}

/// Parses a line such as `1700000000.123456 pwrite64(7, "..."..., 512, 4096) = 512 <0.000123>`.
fn parse(line: &str) -> Option<Call> {
    let (stamp, rest) = line.split_once(' ')?;
    let entered: f64 = stamp.parse().ok()?;
    let (name, rest) = rest.split_once('(')?;
    let (arguments, result) = rest.rsplit_once(") = ").or_else(|| rest.rsplit_once(") "))?;
    let took: f64 = result.rsplit_once('<')?.1.strip_suffix('>')?.parse().ok()?;
    let digits: String = arguments.chars().take_while(char::is_ascii_digit).collect();
    Some(Call {
        entered,
        returned: entered + took,
        name: name.trim().to_owned(),
        fd: digits.parse().unwrap_or(-1),
        arguments: arguments.to_owned(),
        ok: !result.trim_start_matches("= ").trim_start().starts_with('-'),
    })
}

/// The calls of each thread of one node, in order.
fn threads(folder: &Path, node: usize) -> Vec<Vec<Call>> {
    let belongs = |path: &PathBuf| {
        path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&format!("trace-{node}.")))
    };
    let files = fs::read_dir(folder).expect("the folder of traces").map(|item| item.expect("a trace").path());
    files
        .filter(belongs)
        .map(|path| String::from_utf8_lossy(&fs::read(path).expect("a trace")).lines().filter_map(parse).collect())
        .collect()
}

/// Returns the keys that occur in a call's arguments. The keys are sorted and share their length and first byte, so one pass finds them all.
fn keys_in<'a>(call: &'a Call, keys: &'a [String]) -> impl Iterator<Item = &'a String> {
    let key_at = move |(at, _): (usize, &str)| {
        let text = call.arguments.get(at..at + keys[0].len())?;
        keys.binary_search_by(|key| key.as_str().cmp(text)).ok().map(|place| &keys[place])
    };
    call.arguments.match_indices(char::from(keys[0].as_bytes()[0])).filter_map(key_at)
}

/// Returns, for each key, when the first sync that covers its log write returned on this node.
fn synced_at(calls: &[Vec<Call>], keys: &[String]) -> BTreeMap<String, f64> {
    let mut synced = BTreeMap::new();
    for thread in calls {
        let mut written: Vec<(i64, String)> = Vec::new();
        for call in thread.iter().filter(|call| call.ok) {
            match call.name.as_str() {
                "pwrite64" | "pwritev" | "pwritev2" => {
                    written.extend(keys_in(call, keys).map(|key| (call.fd, key.clone())));
                }
                "fdatasync" | "fsync" => {
                    for (_, key) in written.extract_if(.., |(fd, _)| *fd == call.fd) {
                        synced.entry(key).or_insert(call.returned);
                    }
                }
                _ => {}
            }
        }
    }
    synced
}

/// Returns, for each key that this node answered, when the reply was sent. The client has one request in flight, so the reply is
/// the thread's next write to the socket from which it read the request.
fn answered_at(calls: &[Vec<Call>], keys: &[String]) -> BTreeMap<String, f64> {
    let mut answered = BTreeMap::new();
    for thread in calls {
        let mut waiting: Option<(i64, String)> = None;
        for call in thread.iter().filter(|call| call.ok) {
            match call.name.as_str() {
                "read" | "readv" | "recvfrom" | "recvmsg" => {
                    if let Some(key) = keys_in(call, keys).next() {
                        waiting = Some((call.fd, key.clone()));
                    }
                }
                "write" | "writev" | "sendto" | "sendmsg" => {
                    if let Some((_, key)) = waiting.take_if(|(fd, _)| *fd == call.fd) {
                        answered.entry(key).or_insert(call.entered);
                    }
                }
                _ => {}
            }
        }
    }
    answered
}

/// The result of checking the traces: the number of replies, and the keys whose replies were sent too early.
#[derive(Debug)]
struct TraceReport {
    replies: usize,
    early: Vec<String>,
}

fn check_traces(folder: &Path, nodes: usize, leader: usize, keys: &[String]) -> TraceReport {
    let calls: Vec<_> = (0..nodes).map(|node| threads(folder, node)).collect();
    let synced: Vec<_> = calls.iter().map(|calls| synced_at(calls, keys)).collect();
    // Followers also read the keys from a socket and reply on it, so only the leader's replies go to the client.
    let answered = answered_at(&calls[leader], keys);
    let covered = |key: &String, time: f64| {
        synced.iter().filter(|synced| synced.get(key).is_some_and(|synced| *synced <= time)).count()
    };
    let early = answered.iter().filter(|(key, time)| covered(key, **time) < nodes / 2 + 1);
    TraceReport { replies: answered.len(), early: early.map(|(key, _)| key.clone()).collect() }
}

fn attach(cluster: &Cluster, node: usize, sync_delay: Duration) -> Child {
    let calls =
        "trace=read,readv,recvfrom,recvmsg,write,writev,sendto,sendmsg,pwrite64,pwritev,pwritev2,fdatasync,fsync,msync";
    let said = fs::File::create(cluster.dir.join(format!("strace-{node}.err"))).expect("a file for strace's words");
    Command::new("strace")
        .args([
            "-ff",
            "-ttt",
            "-T",
            "-s",
            "8192", // a direct write of a small entry has one page or two
            "-e",
            calls,
            "-e",
            "signal=none",
            "-p",
            &cluster.pid(node).to_string(),
        ])
        .args(["-e", &format!("inject=fdatasync:delay_enter={}", sync_delay.as_micros())])
        .arg("-o")
        .arg(cluster.dir.join(format!("trace-{node}")))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(said)
        .spawn()
        .expect("strace starts")
}

fn have_strace() -> bool {
    testkit::is_installed_for("the order of syncs and replies", "strace")
}

/// Writes `count` keys sequentially to a traced three-node cluster, and checks the traces.
fn trace_writes(name: &str, count: usize, setup: Setup, sync_delay: Duration) -> TraceReport {
    let mut cluster = Cluster::start_with(name, 3, setup);
    let leader = cluster.wait_for_leader();
    let mut tracers: Vec<Child> = (0..3).map(|node| attach(&cluster, node, sync_delay)).collect();
    for node in 0..3 {
        let said = cluster.dir.join(format!("strace-{node}.err"));
        wait_until(LONG, "strace attaches", || fs::read_to_string(&said).unwrap_or_default().contains("attached"));
    }
    let keys: Vec<String> = (0..count).map(|number| format!("ordered-{number:06}")).collect();
    // With a session, the client would probe a slow node, and the reply to that would pass for the write's.
    let settings = Settings { timeout: LONG, sessions: false, ..Settings::new(vec![cluster.ports.client(leader)]) };
    let mut client = Client::new(settings).expect("a client");
    for key in &keys {
        client.update(key.as_bytes(), b"value").expect("a healthy cluster writes");
    }
    for node in 0..3 {
        cluster.signal(node, libc::SIGTERM);
        cluster.wait_exit(node, LONG);
    }
    for tracer in &mut tracers {
        wait_for(LONG, "strace ends", || tracer.try_wait().expect("strace can be asked"));
    }
    check_traces(&cluster.dir, 3, leader, &keys)
}

#[test]
fn no_reply_leaves_before_two_syncs_that_cover_it() {
    if !have_strace() {
        return;
    }
    let writes = testkit::amount(200, 1000);
    let report = trace_writes("strace-order", writes, Setup::default(), SYNC_DELAY);
    println!("{} replies, {} before two covering syncs", report.replies, report.early.len());
    assert_eq!(report.replies, writes, "the traces show every reply");
    assert!(report.early.is_empty(), "replies that left too early: {:?}", report.early);
}

#[test]
fn no_reply_leaves_before_two_syncs_that_cover_it_without_direct_io() {
    if !have_strace() {
        return;
    }
    let setup = Setup::with_flags(&["--direct-io=false"]);
    let report = trace_writes("strace-order-cached", 100, setup, SYNC_DELAY);
    assert!(report.replies == 100 && report.early.is_empty(), "{report:?}");
}

#[cfg(planted_bugs)]
mod sabotage {
    use base::sabotage::{Bug, VARIABLE};

    use super::*;

    fn assert_replies_are_early(bug: Bug) {
        if !have_strace() {
            return;
        }
        let setup = Setup { env: vec![(VARIABLE.to_owned(), bug.name().to_owned())], ..Setup::default() };
        // An early reply must overtake the sync even if its thread has to wait for a core.
        let report = trace_writes(&format!("strace-{}", bug.name()), 50, setup, 20 * SYNC_DELAY);
        println!("{} of {} replies left early", report.early.len(), report.replies);
        assert!(!report.early.is_empty(), "the order check cannot fail: {report:?}");
        bug.record_found();
    }

    #[test]
    fn sabotage_a_dropped_sync_is_seen() {
        assert_replies_are_early(Bug::DropSync);
    }

    #[test]
    fn sabotage_an_early_answer_is_seen() {
        assert_replies_are_early(Bug::AnswerEarly);
    }
}

#[test]
fn the_order_check_reads_strace() {
    let call = parse(r#"1700000000.5 pwrite64(7, "ab\0k1"..., 512, 4096) = 512 <0.25>"#).expect("a call");
    assert_eq!((call.name.as_str(), call.fd, call.ok, call.returned), ("pwrite64", 7, true, 1_700_000_000.75));
    let failed = parse("1700000000.5 fdatasync(7) = -1 EIO (Input/output error) <0.1>").expect("a call");
    assert!(!failed.ok);
    let lines = |text: &str| vec![text.lines().filter_map(parse).collect::<Vec<_>>()];
    let keys = ["k1".to_owned()];
    let wal = lines("1.0 pwrite64(7, \"k1\", 2, 0) = 2 <0.1>\n2.0 fdatasync(8) = 0 <0.1>\n3.0 fdatasync(7) = 0 <0.5>");
    assert_eq!(synced_at(&wal, &keys).get("k1"), Some(&3.5), "only a sync of the same file covers the write");
    let io =
        lines("1.0 read(9, \"k1\", 64) = 2 <0.0>\n2.0 write(4, \"x\", 1) = 1 <0.0>\n3.0 write(9, \"x\", 1) = 1 <0.0>");
    assert_eq!(answered_at(&io, &keys).get("k1"), Some(&3.0), "the reply goes to the socket of the request");
}

#[test]
fn the_order_check_finds_a_reply_before_the_second_sync() {
    let folder = tempfile::tempdir().expect("a folder");
    let trace = |name: &str, calls: &str| fs::write(folder.path().join(name), calls).expect("it can be written");
    let write = "2.0 pwrite64(7, \"k1\", 2, 0) = 2 <0.1>\n";
    let early = || check_traces(folder.path(), 3, 0, &["k1".to_owned()]).early;
    trace("trace-0.1", "1.0 read(9, \"k1\", 64) = 2 <0.0>\n4.0 write(9, \"x\", 1) = 1 <0.0>");
    trace("trace-0.2", &format!("{write}3.0 fdatasync(7) = 0 <0.5>"));
    trace("trace-1.1", write);
    assert_eq!(early(), ["k1"], "the follower has not synced");
    trace("trace-1.1", &format!("{write}3.0 fdatasync(7) = 0 <1.5>"));
    assert_eq!(early(), ["k1"], "the follower's sync returns after the reply");
    trace("trace-1.1", &format!("{write}3.0 fdatasync(7) = 0 <0.5>"));
    assert!(early().is_empty());
}
