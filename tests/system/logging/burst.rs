//! Logs a burst of lines during puts. No put fails, and every line is either written or counted as dropped.
//! `src/server/benches/logging` measures the latency of the puts.

use std::io::Write as _;
use std::process::Stdio;

use base::limits::LOG_LINES_QUEUED_MAX;
use testkit::{amount, wait_for};

use crate::harness::{Cluster, LONG, Setup, again, wait_until};

#[test]
fn a_burst_fails_no_put() {
    let lines = amount(4 * LOG_LINES_QUEUED_MAX as u64, 1_000_000);
    if again::role().is_some() {
        std::thread::spawn(move || {
            std::io::stdin().read_line(&mut String::new()).expect("the test says when");
            (0..lines).for_each(|n| log::info!("line {n} of a burst: node {} and term {}", n % 7, n / 3));
        });
        return again::serve();
    }
    let (mut cluster, logs) =
        (Cluster::prepare("burst", 1, Setup::default()), tempfile::tempdir().expect("a directory"));
    cluster.set_flags(&["--log-sinks", &format!("file={},rotate=64MiB", logs.path().join("log").display())]);
    let (input, mut begin) = std::io::pipe().expect("a pipe");
    let mut command = again::as_node(&cluster, 0);
    command.stdin(Stdio::from(input));
    cluster.start_as(0, command);
    cluster.wait_for_leader();
    let counter = |name: &str| wait_for(LONG, "a status", || cluster.status().first()?["counters"][name].as_u64());
    let accounted = || counter("log_lines") + counter("log_lines_dropped");
    let before = accounted();

    writeln!(begin).expect("the node listens");
    let mut client = cluster.client(LONG);
    for number in 0..amount(200, 1_000) {
        client.put(format!("key {number}").as_bytes(), b"value").expect("every put succeeds");
    }
    wait_until(LONG, "all lines are accounted for", || accounted() - before >= lines);
    let reports_drops = || {
        let mut files = std::fs::read_dir(&logs).expect("listed").map(|entry| entry.expect("listed").path());
        files.any(|path| std::fs::read_to_string(path).is_ok_and(|text| text.contains("lines dropped:")))
    };
    let has_dropped = counter("log_lines_dropped") > 0;
    wait_until(LONG, "the log itself reports dropped lines", || reports_drops() == has_dropped);
}
