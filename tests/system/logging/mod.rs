//! The server log of real nodes: external rotation, failing disks, changing levels at run time, kill -9, and data that must never be logged.

mod burst;
mod crashes;
mod secrets;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use testkit::wait_for;

use crate::harness::raw::{connect, exchange};
use crate::harness::{Cluster, Setup, text, wait_until};

const LONG: Duration = Duration::from_secs(30);

/// Starts a one-node cluster with the given logging flags, and waits for a leader.
fn one(name: &str, flags: impl FnOnce(&Path) -> Vec<String>) -> Cluster {
    let directory = logs(name);
    let _ = fs::remove_dir_all(&directory);
    fs::create_dir_all(&directory).expect("a directory for the log");
    Cluster::start_with(name, 1, Setup { flags: flags(&directory), ..Setup::default() })
}

fn logs(name: &str) -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-logs-{}", std::process::id()))
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

fn wait_for_text(path: &Path, text: &str) {
    wait_until(LONG, text, || read(path).contains(text));
}

fn counter(cluster: &Cluster, name: &str) -> u64 {
    cluster.status()[0]["counters"][name].as_u64().expect("a counter")
}

#[test]
fn sighup_reopens_the_log_files() {
    let name = "log-hangup";
    let cluster = one(name, |logs| vec!["--log-file".into(), logs.join("log").display().to_string()]);
    let (log, moved) = (logs(name).join("log"), logs(name).join("moved"));
    wait_for_text(&log, "listens for clients");
    fs::rename(&log, &moved).expect("moved");
    cluster.signal(0, libc::SIGHUP);
    wait_for_text(&log, "reopened the log files");
    assert!(read(&moved).contains("listens for clients") && !read(&moved).contains("reopened the log files"));
    cluster.ok(&["put", "after", "value"]);
    fs::remove_dir_all(logs(name)).expect("removed");
}

/// Checks the order of system calls: the compressed copy is synced and renamed, the directory is synced, and only then is the original removed.
#[test]
fn a_rotated_file_is_removed_only_after_its_compressed_copy_is_durable() {
    if !testkit::is_installed_for("the order of a compression's syncs", "strace") {
        return;
    }
    let name = "log-gzip-order";
    let directory = logs(name);
    fs::create_dir_all(&directory).expect("a directory for the log");
    let old = directory.join("log.000001");
    fs::write(&old, "left by an earlier life\n").expect("written");
    let flags = vec!["--log-sinks".to_owned(), format!("file={},rotate=1MiB,gzip", directory.join("log").display())];
    let mut cluster = Cluster::prepare(name, 1, Setup { flags, ..Setup::default() });
    let server = cluster.command(0);
    let mut traced = Command::new("strace");
    // With -D the tracer detaches, so the process started here is the server.
    traced.args(["-D", "-ff", "-y", "-e", "trace=fsync,fdatasync,rename,renameat,renameat2,unlink,unlinkat", "-o"]);
    traced.arg(cluster.dir.join("trace")).arg(server.get_program()).args(server.get_args()).stdin(Stdio::null());
    cluster.start_as(0, traced);
    wait_until(LONG, "the file is compressed", || !old.exists());
    let named = |text: &str| text.contains(&*directory.to_string_lossy());
    let calls = wait_for(LONG, "a trace that tells of it", || {
        let files = fs::read_dir(&cluster.dir).expect("listed").map(|file| file.expect("a file").path());
        let traces = files.filter(|path| path.to_string_lossy().contains("/trace.")).map(|path| read(&path));
        let is_of_compressor = |trace: &String| trace.contains("unlink") && named(trace);
        traces.filter(is_of_compressor).find(|trace| trace.ends_with('\n'))
    });
    let calls: Vec<&str> = calls.lines().filter(|line| named(line)).collect();
    let expected = [
        ("fsync(", "/log.000001.gz.part>) = 0"),
        ("rename", "/log.000001.gz\") = 0"),
        ("fsync(", &*format!("<{}>) = 0", directory.display())),
        ("unlink", "/log.000001\") = 0"),
    ];
    assert_eq!(calls.len(), expected.len(), "{calls:#?}");
    for (call, (begin, end)) in calls.iter().zip(expected) {
        assert!(call.starts_with(begin) && call.contains(end), "{calls:#?}");
    }
    fs::remove_dir_all(&directory).expect("removed");
}

#[test]
fn a_full_disk_under_the_log_does_not_stop_the_server() {
    let cluster = one("log-full", |_| vec!["--log-sinks".into(), "file=/dev/full,level=debug".into()]);
    cluster.ok(&["put", "key", "value"]);
    wait_until(LONG, "lost lines are counted", || counter(&cluster, "log_lines_lost") > 0);
    assert!(counter(&cluster, "log_failures") > 0);
    let stderr = read(&cluster.log_path(0));
    assert!(stderr.contains("log: cannot write /dev/full: No space left on device"), "{stderr}");
    assert!(stderr.lines().count() < 10, "it is said once, not with every line: {stderr}");
    cluster.ok(&["put", "another", "value"]);
}

#[test]
fn a_vanished_directory_under_the_log_does_not_stop_the_server() {
    let name = "log-vanished";
    let cluster = one(name, |logs| vec!["--log-file".into(), logs.join("log").display().to_string()]);
    fs::remove_dir_all(logs(name)).expect("removed");
    let stderr = cluster.log_path(0);
    wait_for_text(&stderr, "log: cannot open");
    cluster.ok(&["put", "key", "value"]);
    wait_until(LONG, "it is counted", || counter(&cluster, "log_failures") > 0);
    fs::create_dir(logs(name)).expect("made again");
    wait_until(LONG, "the file is begun anew", || logs(name).join("log").exists());
    cluster.signal(0, libc::SIGHUP);
    wait_for_text(&logs(name).join("log"), "reopened the log files");
    fs::remove_dir_all(logs(name)).expect("removed");
}

#[test]
fn levels_change_at_run_time_on_one_node() {
    let mut cluster = Cluster::start("log-levels", 3);
    let say = |arguments: &[&str]| cluster.ok(arguments);
    assert_eq!(say(&["log", "level"]), "node 0: info\nnode 1: info\nnode 2: info\n");
    assert_eq!(say(&["log", "level", "server=debug", "--node", "1"]), "node 1: info,server=debug\n");
    assert_eq!(say(&["log", "level"]), "node 0: info\nnode 1: info,server=debug\nnode 2: info\n");
    assert_eq!(say(&["-o", "json", "log", "level", "--node", "1"]), "{\"filter\":\"info,server=debug\",\"node\":1}\n");
    let stderr = |node: usize| cluster.log_path(node);
    (0..2).for_each(|node| send_garbage(&cluster.ports.peer(node)));
    wait_for_text(&stderr(1), " DEBUG ");
    // Anything that node 0 logged about the garbage precedes its next line.
    assert_eq!(say(&["log", "level", "server=info", "--node", "0"]), "node 0: info,server=info\n");
    wait_for_text(&stderr(0), "a client changed what is logged");
    assert!(!read(&stderr(0)).contains(" DEBUG "), "the other node logs as before");
    assert_eq!(say(&["log", "level", "--reset", "--node", "0"]), "node 0: info\n");
    assert_eq!(say(&["log", "level", "--reset", "--node", "1"]), "node 1: info\n");
    let refused = cluster.cli(&["log", "level", "raft=loud"]);
    assert_eq!(refused.status.code(), Some(2), "{}", String::from_utf8_lossy(&refused.stderr));
    let nobody = cluster.cli(&["log", "level", "--node", "7"]);
    assert_eq!(nobody.status.code(), Some(2), "{}", String::from_utf8_lossy(&nobody.stderr));
    cluster.kill(0);
    for (arguments, expected, silent) in [
        (
            &["log", "level", "raft=debug"][..],
            "node 1: info,raft=debug\nnode 2: info,raft=debug\n",
            "node 0 does not answer",
        ),
        (&["log", "level", "--node", "0"], "", "node 0 does not answer"),
        (&["log", "level", "--reset", "--node", "2"], "node 2: info\n", ""),
    ] {
        let output = cluster.cli(arguments);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(if silent.is_empty() { 0 } else { 5 }), "{arguments:?}: {stderr}");
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{arguments:?}");
        assert!(stderr.contains(silent), "{arguments:?}: {stderr}");
    }
}

/// Sends bytes that are not a frame, and waits until the node closes the connection.
fn send_garbage(address: &str) {
    exchange(connect(address), &b"canary-value-91bd ".repeat(20));
}

/// SIGHUP applies the file's `log` setting, or the default if there is none. This overrides changes made at run time.
#[test]
fn a_hangup_reloads_what_is_logged() {
    let mut cluster = Cluster::prepare("log-reload", 1, Setup::default());
    let file = cluster.dir.join("raftkv.toml");
    fs::write(&file, "log = \"warn\"\n").expect("a file");
    cluster.set_flags(&["--config", file.to_str().expect("UTF-8")]);
    cluster.start_all();
    cluster.wait_for_leader();
    let stderr = cluster.log_path(0);
    let level = || text(&cluster.cli(&["log", "level"]).stdout);
    assert_eq!(level(), "node 0: warn\n");
    assert!(!read(&stderr).contains(" INFO "), "not wanted: {}", read(&stderr));
    assert!(cluster.cli(&["log", "level", "kv=trace"]).status.success());
    fs::write(&file, "log = \"info,server=debug\"\n").expect("a file");
    cluster.signal(0, libc::SIGHUP);
    wait_for_text(&stderr, "SIGHUP: reloaded: log; needs a restart: nothing");
    assert_eq!(level(), "node 0: info,server=debug\n");
    send_garbage(&cluster.ports.peer(0));
    wait_for_text(&stderr, " DEBUG ");
    fs::write(&file, "log = \"info,server=loud\"\n").expect("a file");
    cluster.signal(0, libc::SIGHUP);
    wait_for_text(&stderr, "no settings were changed: log (");
    assert_eq!(level(), "node 0: info,server=debug\n");
    fs::write(&file, "").expect("a file");
    cluster.signal(0, libc::SIGHUP);
    wait_until(LONG, "the default counts", || level() == "node 0: info\n");
}

#[test]
fn a_server_starts_a_new_line_after_a_partial_line() {
    let name = "log-killed";
    let mut cluster = one(name, |logs| {
        ["--log", "trace", "--log-file", &logs.join("log").display().to_string()].map(String::from).to_vec()
    });
    let log = logs(name).join("log");
    wait_for_text(&log, "leads in term");
    cluster.kill(0);
    // Simulate a power failure in the middle of a line. crashes.rs shows that a kill can have the same effect.
    let text = read(&log);
    fs::write(&log, &text[..text.len() - 10]).expect("cut");
    cluster.start_node(0);
    cluster.wait_for_leader();
    let after = read(&log);
    let lines: Vec<&str> = after.lines().collect();
    assert!(lines.iter().all(|line| line.len() > 28 && line.as_bytes()[10] == b'T'), "each line begins with a time");
    assert!(after[text.len() - 10..].starts_with("\n2"), "the cut line ends where it was cut");
    fs::remove_dir_all(logs(name)).expect("removed");
}

/// Even at trace level, and with every request counted as slow, lines mention no keys or values.
#[test]
fn without_log_keys_no_key_or_value_is_logged() {
    let flags = ["--log", "trace", "--value-bytes-max", "4KiB", "--log-keys=false", "--slow-request=0ms"];
    let mut cluster = Cluster::start_with("log-secrets", 3, Setup::with_flags(&flags));
    let leader = cluster.wait_for_leader();
    let (key, value) = ("canary-key-7f3a", "canary-value-91bd");
    every_verb(&cluster, key, value);
    for address in [cluster.ports.client(leader), cluster.ports.peer(leader)] {
        send_garbage(&address);
    }
    assert_eq!(change_filter_and_wait(&cluster, "trace,mio=trace", &[0, 1, 2]), Some(0));
    cluster.kill(leader);
    cluster.wait_for_leader();
    assert_eq!(cluster.cli(&["update", key, value]).status.code(), Some(0));
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    assert_eq!(change_filter_and_wait(&cluster, "trace,mio=debug", &others), Some(5), "one node is down");
    for node in 0..3 {
        let text = read(&cluster.log_path(node));
        assert!(text.contains("leads in term"), "node {node} logs");
        for canary in
            ["canary", &hex(key), &hex(value), &format!("{:?}", &value.as_bytes()[..6]).replace(['[', ']'], "")]
        {
            assert!(!text.contains(canary), "node {node} logged {canary}: {text}");
        }
    }
}

/// Changes the log filter, and waits until each of `nodes` has logged the change, which follows all its earlier lines. Returns the
/// command's exit code.
fn change_filter_and_wait(cluster: &Cluster, filter: &str, nodes: &[usize]) -> Option<i32> {
    let changed = cluster.cli(&["log", "level", filter]);
    for node in nodes {
        let stderr = cluster.log_path(*node);
        wait_for_text(&stderr, &format!("a client changed what is logged: {filter}"));
    }
    changed.status.code()
}

/// Runs every command that carries a key or a value, both successfully and with a refusal.
fn every_verb(cluster: &Cluster, key: &str, value: &str) {
    let write = |name: &str, lines: &str| {
        let path = cluster.dir.join(name);
        fs::write(&path, lines).expect("a file");
        path.display().to_string()
    };
    let update = format!("{{\"op\":\"update\",\"key\":\"{key}\",\"value\":\"{value}\"}}\n");
    let count = format!("{{\"op\":\"increment\",\"key\":\"{key}\",\"by\":1}}\n");
    let good = write("good.jsonl", &update);
    let bad = write("bad.jsonl", &format!("{update}{count}"));
    let import = write("import.jsonl", &format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}\n"));
    let long = value.repeat(1_000);
    for (code, arguments) in [
        (0, &["put", key, value][..]),
        (4, &["put", key, value]),
        (0, &["update", key, value]),
        (0, &["get", key]),
        (0, &["scan", key]),
        (0, &["explain", "update", key, value]),
        (0, &["explain", "get", key]),
        (4, &["cas", key, "1", value]),
        (4, &["increment", key]),
        (0, &["batch", &good]),
        (4, &["batch", &bad]),
        (0, &["import", &import]),
        (4, &["import", "--create", &import]),
        (0, &["export", key]),
        (0, &["remove", key]),
        (3, &["remove", key]),
        (3, &["get", key]),
        (0, &["cas", key, "0", value]),
        (6, &["outcome", "1/1"]),
        (0, &["snapshot", "take"]),
        (8, &["put", key, &long]),
    ] {
        let output = cluster.cli(arguments);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

fn hex(text: &str) -> String {
    text.bytes().take(8).map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn rotated_files_with_future_dates_push_no_current_one_out() {
    let cluster = one("log-future", |directory| {
        for name in ["log.2000-01-01", "log.2999-01-01", "log"] {
            fs::write(directory.join(name), "a line\n").expect("a file");
        }
        let last_written = std::time::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
        fs::File::open(directory.join("log")).and_then(|file| file.set_modified(last_written)).expect("a time");
        vec![format!("--log-sinks=file={}/log,rotate=day,keep=1", directory.display())]
    });
    let exists = |date: &str| logs("log-future").join(format!("log.{date}")).exists();
    wait_until(LONG, "the oldest file is removed", || !exists("2000-01-01"));
    wait_until(LONG, "the new file is written", || !read(&logs("log-future").join("log")).is_empty());
    assert_eq!(["2001-09-09", "2999-01-01"].map(exists), [true, true]);
    drop(cluster);
}
