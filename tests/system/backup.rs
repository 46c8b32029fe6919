//! Backups with real processes. They are saved from a cluster under load and restored into new clusters, whose state is compared with
//! the acknowledged writes up to the backup's revision.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use client::internal::ScanOptions;
use client::{Client, Settings};
use protocol::request::ReadMode;
use serde_json::Value;
use testkit::wait_for;

use crate::harness::load::{Load, PACE};
use crate::harness::{Cluster, LONG, Setup, assert_refused, flip, raftkv, succeeded, text, wait_until};

const KEYS: u64 = 400;

/// Maps each key to its value, revision, create revision and version.
type State = BTreeMap<Vec<u8>, (Vec<u8>, u64, u64, u64)>;

/// An acknowledged write: its revision, key and value (`None` for a removal).
type Write = (u64, Vec<u8>, Option<Vec<u8>>);

/// Clients that write, replace and remove the same keys until they are stopped. They are the only writers, and every write is
/// acknowledged, so their records determine the state at each revision.
struct Writers {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    /// The clients run at full speed until they have done this many writes, and pause after each further one.
    wanted: Arc<AtomicU64>,
    threads: Vec<JoinHandle<Vec<Write>>>,
}

impl Writers {
    fn start(cluster: &Cluster) -> Writers {
        let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let wanted = Arc::new(AtomicU64::new(testkit::amount(0, u64::MAX)));
        let thread = |number: u64| {
            let client = cluster.client(LONG);
            let stop = stop.clone();
            let done = done.clone();
            let wanted = wanted.clone();
            std::thread::spawn(move || write(client, number, &stop, &done, &wanted))
        };
        let threads = (0..4).map(thread).collect();
        Writers { stop, done, wanted, threads }
    }

    fn wait_for_more(&self, writes: u64) {
        let until = self.done.load(Ordering::Relaxed) + writes;
        self.wanted.fetch_max(until, Ordering::Relaxed);
        wait_until(LONG, "writes go on", || self.done.load(Ordering::Relaxed) >= until);
    }

    /// Stops the clients, and returns all writes in revision order.
    fn finish(self) -> Vec<Write> {
        self.stop.store(true, Ordering::Relaxed);
        let written = self.threads.into_iter().flat_map(|thread| thread.join().expect("every write is acknowledged"));
        let mut written: Vec<Write> = written.collect();
        written.sort();
        written
    }
}

fn write(mut client: Client, number: u64, stop: &AtomicBool, done: &AtomicU64, wanted: &AtomicU64) -> Vec<Write> {
    let (mut written, mut round) = (Vec::new(), 0);
    while !stop.load(Ordering::Relaxed) {
        round += 1;
        let key = format!("key-{:04}", (round * 7 + number * 131) % KEYS).into_bytes();
        if round % 5 == 0 {
            match client.remove(&key) {
                Ok(removed) => written.push((removed.revision.0, key, None)),
                Err(error) => assert_eq!(error.status, protocol::reply::Status::NotFound, "{error}"),
            }
        } else {
            let value = format!("{number}/{round}/{}", "v".repeat(1000)).into_bytes();
            let updated = client.update(&key, &value).expect("it is acknowledged");
            written.push((updated.revision.0, key, Some(value)));
        }
        if done.fetch_add(1, Ordering::Relaxed) >= wanted.load(Ordering::Relaxed) {
            std::thread::park_timeout(PACE);
        }
    }
    written
}

/// Computes the state after the writes up to `revision`.
fn state_at(written: &[Write], revision: u64) -> State {
    let mut state = State::new();
    for (at, key, value) in written.iter().take_while(|(at, ..)| *at <= revision) {
        match value {
            Some(value) => {
                let (create, version) = state.get(key).map_or((*at, 1), |found| (found.2, found.3 + 1));
                state.insert(key.clone(), (value.clone(), *at, create, version));
            }
            None => {
                state.remove(key);
            }
        }
    }
    state
}

/// Reads one node's local state.
fn state_of(cluster: &Cluster, node: usize) -> State {
    let address = cluster.ports.client(node);
    let mut client = Client::new(Settings::new(vec![address.clone()])).expect("a client");
    let options = ScanOptions { read_mode: ReadMode::Local, only: Some(address), ..ScanOptions::default() };
    let scan = client.scan(options).expect("a scan");
    let items = scan.map(|item| item.expect("a key")).map(|item| {
        let entry = item.entry;
        (item.key, (entry.value, entry.revision.0, entry.create_revision.0, entry.version))
    });
    items.collect()
}

fn json(output: &Output) -> Value {
    serde_json::from_str(&succeeded(output)).expect("JSON")
}

/// Saves a backup. Returns the file and the backup's revision.
fn save(cluster: &Cluster, name: &str) -> (PathBuf, u64) {
    let file = cluster.dir.join(name);
    let saved = cluster.json(&["snapshot", "save", &file.display().to_string()]);
    (file, saved["index"].as_u64().expect("an index"))
}

fn offline(arguments: &[&str]) -> Command {
    let mut command = Command::new(raftkv());
    command.args(arguments).stdin(Stdio::null());
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("RAFTKV_")) {
        command.env_remove(name);
    }
    command
}

/// Restores the backup into the data directory of one node of `cluster`.
pub fn restore_with(cluster: &Cluster, node: usize, file: &Path, options: &[&str]) -> Output {
    let mut command = offline(&["snapshot", "restore", "--id", &node.to_string(), "--peers", &cluster.peers()]);
    command.arg("--data").arg(cluster.data(node)).arg(file).args(options).output().expect("it runs")
}

pub fn restore(cluster: &Cluster, node: usize, file: &Path) -> Output {
    restore_with(cluster, node, file, &[])
}

fn restored(name: &str, size: usize, file: &Path) -> Cluster {
    let mut cluster = Cluster::prepare(name, size, Setup::default());
    for node in 0..size {
        succeeded(&restore(&cluster, node, file));
    }
    cluster.start_all();
    cluster.wait_for_leader();
    cluster
}

fn check_states(cluster: &Cluster, expected: &State) {
    cluster.wait_caught_up();
    for node in 0..cluster.size {
        assert!(state_of(cluster, node) == *expected, "node {node} has another state");
    }
}

#[test]
fn a_backup_under_load_becomes_a_cluster_with_the_state_of_its_revision_c42() {
    let old = Cluster::start("backup-load", 3);
    let writers = Writers::start(&old);
    writers.wait_for_more(testkit::amount(KEYS, 1000));
    let before = writers.done.load(Ordering::Relaxed);
    let (file, revision) = save(&old, "backup.snap");
    writers.wait_for_more(200);
    let written = writers.finish();
    for verb in ["inspect", "verify"] {
        let said = json(&offline(&["snapshot", verb, "-o", "json"]).arg(&file).output().expect("it runs"));
        assert_eq!(said["index"].as_u64(), Some(revision));
    }
    let at_revision = written.iter().filter(|(at, ..)| *at <= revision).count() as u64;
    assert!(at_revision >= before / 2 && (at_revision as usize) < written.len(), "the load went on meanwhile");
    let expected = state_at(&written, revision);

    let mut new = restored("backup-restored", 3, &file);
    check_states(&new, &expected);
    let put = new.json(&["put", "after", "the restore"]);
    let after = put["revision"].as_u64().expect("a revision");
    assert!(after > revision + 1_000_000_000_000, "revision {after} may have been another write's in the old cluster");
    new.kill_all();
    new.start_all();
    new.wait_for_leader();
    let mut expected = expected;
    expected.insert(b"after".to_vec(), (b"the restore".to_vec(), after, after, 1));
    check_states(&new, &expected);

    assert_refused(&restore(&new, 0, &file), 4, "in use by a running server");
    new.kill(0);
    assert_refused(&restore(&new, 0, &file), 4, "already contains a node's data");

    // A wiped and restored directory gets a new disk id: it has forgotten its votes, so it must not vote (C-17).
    std::fs::remove_dir_all(new.data(0)).expect("a directory");
    assert!(restore(&new, 0, &file).status.success());
    new.start_node(0);
    new.wait_for_log(1, LONG, "refused node 0: it was restored from a backup for a new cluster");
    // A restored cluster can itself be backed up and restored.
    let (second, _) = save(&new, "second.snap");
    let alone = restored("backup-second", 1, &second);
    check_states(&alone, &expected);
}

#[test]
fn the_history_of_a_restored_cluster_begins_at_its_first_revision_c80() {
    let old = Cluster::start("backup-history", 1);
    old.json(&["history", "on"]);
    let written = old.json(&["put", "k", "old"])["revision"].to_string();
    old.json(&["update", "k", "new"]);
    let (file, revision) = save(&old, "backup.snap");

    let new = restored("backup-history-new", 1, &file);
    let history = new.json(&["history", "status"]);
    let first = history["compaction_revision"].as_u64().expect("a revision");
    assert!(
        history["on"] == true && history["store_revision"] == first && first > revision + 1_000_000_000_000,
        "{history}"
    );
    assert_eq!(text(&new.cli(&["get", "k", "--at", &first.to_string()]).stdout), "new");
    let refused = new.cli(&["get", "k", "--at", &written]);
    assert!(text(&refused.stderr).contains("compacted"), "{}", text(&refused.stderr));
}

#[test]
fn a_second_restore_of_one_backup_is_another_cluster_with_later_revisions_c42() {
    let old = Cluster::start("backup-twice", 1);
    assert!(old.cli(&["put", "a", "1"]).status.success());
    let (file, _) = save(&old, "backup.snap");
    let mut cluster = Cluster::prepare("backup-twice-restored", 3, Setup::default());
    let mut seen = Vec::new();
    for _ in 0..2 {
        for node in 0..3 {
            let _ = std::fs::remove_dir_all(cluster.data(node));
            assert!(restore(&cluster, node, &file).status.success());
        }
        // The second start comes before any node has a snapshot of its own.
        for _ in 0..2 {
            cluster.start_all();
            cluster.wait_caught_up();
            let revision = cluster.json(&["update", "b", "2"])["revision"].as_u64();
            seen.push((cluster.status()[0]["cluster"].to_string(), revision.expect("a revision")));
            assert_eq!(text(&cluster.cli(&["get", "a"]).stdout).trim(), "1");
            cluster.kill_all();
        }
    }
    assert!(seen[0].0 == seen[1].0 && seen[1].0 != seen[2].0 && seen[2].0 == seen[3].0, "{seen:?}");
    assert!(seen.is_sorted_by(|earlier, later| earlier.1 < later.1), "{seen:?}");
}

#[test]
fn nodes_of_other_backups_or_of_none_are_refused_by_name_c42() {
    let old = Cluster::start("backup-two", 1);
    assert!(old.cli(&["put", "a", "1"]).status.success());
    let (first, _) = save(&old, "first.snap");
    assert!(old.cli(&["put", "b", "2"]).status.success());
    let (second, _) = save(&old, "second.snap");

    let mut new = Cluster::prepare("backup-mixed", 3, Setup::default());
    for (node, file) in [(0, &first), (1, &second)] {
        assert!(restore(&new, node, file).status.success());
    }
    new.start_all();
    new.wait_for_log(0, LONG, "refused node 1: it was restored from another snapshot than node 0");
    new.wait_for_log(0, LONG, "refused node 2: it is a new node, and node 0 was restored from a backup");
    new.wait_for_log(2, LONG, "node 0 refuses this node: it is a new node, and node 0 was restored");
    let notes = new.status_of(0).expect("it answers")["notes"].to_string();
    assert!(notes.contains("node 1: it was restored from another snapshot"), "{notes}");
    for node in [1, 2] {
        new.kill(node);
        std::fs::remove_dir_all(new.data(node)).expect("a directory");
        assert!(restore(&new, node, &first).status.success());
        new.start_node(node);
    }
    new.wait_for_leader();
    new.wait_caught_up();
    assert_eq!(text(&new.local_export(2)), "{\"key\":\"a\",\"value\":\"1\"}\n");
}

#[test]
fn one_node_is_restored_from_a_pipe_and_starts_with_the_printed_command() {
    let old = Cluster::start("backup-pipe", 1);
    assert!(old.cli(&["put", "a", "1"]).status.success());
    let saved = old.cli(&["snapshot", "save", "-"]);
    assert!(saved.status.success() && text(&saved.stderr).starts_with("saved everything"), "{}", text(&saved.stderr));

    let new = Cluster::prepare("backup-piped", 1, Setup::default());
    let settings = new.dir.join("node 0.toml");
    let peers = format!("peers = \"{}\"\ndata = \"{}\"\nid = 0\n", new.peers(), new.data(0).display());
    std::fs::write(&settings, peers).expect("a settings file");
    let mut command = offline(&["snapshot", "restore", "-", "--config"]);
    let command = command.arg(&settings).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("it runs");
    child.stdin.take().expect("piped").write_all(&saved.stdout).expect("it reads");
    let made = child.wait_with_output().expect("it ends");
    let said = text(&made.stdout);
    assert!(made.status.success(), "{}", text(&made.stderr));
    assert!(said.starts_with("restored 1 keys as of revision"), "{said}");
    let next = said.lines().find_map(|line| line.strip_prefix("start it: raftkv ")).expect("the next command");
    let mut shell = Command::new("sh");
    let server = shell.args(["-c", &format!("exec {} {next}", raftkv())]).stdin(Stdio::null()).stderr(Stdio::null());
    let mut server = server.spawn().expect("a shell");
    new.wait_for_leader();
    assert_eq!(text(&new.cli(&["get", "a"]).stdout).trim_end(), "1");
    server.kill().and_then(|()| server.wait()).expect("it can be killed");
}

#[test]
fn a_save_or_an_export_fails_if_standard_output_takes_no_bytes() {
    let cluster = Cluster::start("backup-closed", 1);
    cluster.ok(&["put", "a", "1"]);
    for command in ["snapshot save -", "export"] {
        let run = |redirection: &str| {
            let line = format!("exec \"$0\" --endpoints {} {command} {redirection}", cluster.endpoints());
            Command::new("sh").args(["-c", &line, raftkv()]).output().expect("a shell")
        };
        for unwritable in [">&-", "1</dev/null"] {
            assert_refused(&run(unwritable), 1, "standard output cannot be written");
        }
        succeeded(&run("1<>/dev/null"));
    }
}

#[test]
fn a_restored_snapshot_corrupted_before_the_first_start_is_refused_c42() {
    let old = Cluster::start("backup-rot", 1);
    assert!(old.cli(&["put", "a", "1"]).status.success());
    let (file, _) = save(&old, "backup.snap");
    let new = Cluster::prepare("backup-rotten", 1, Setup::default());
    assert!(restore(&new, 0, &file).status.success());
    let names = std::fs::read_dir(new.data(0)).expect("a directory").map(|item| item.expect("a file").path());
    let snapshot = names.into_iter().find(|path| path.to_string_lossy().contains("snapshot-")).expect("a snapshot");
    flip(&snapshot);
    for _ in 0..2 {
        let refused = new.command(0).output().expect("the server runs");
        assert_refused(&refused, 78, "restore it again");
    }
}

/// The node takes longer to write a snapshot than the request timeout allows. Each snapshot request times out, and its retry asks for a
/// later state. `snapshot save` must use the snapshot that was completed between two attempts.
#[test]
fn a_snapshot_slower_than_the_request_timeout_is_saved_under_load() {
    let old = Cluster::start_with("backup-slow", 1, Setup::with_flags(&["--snapshot-bytes-per-second", "64KiB"]));
    let writers = Writers::start(&old);
    writers.wait_for_more(2 * KEYS);
    let file = old.dir.join("backup.snap");
    let saved = old.cli(&["snapshot", "save", &file.display().to_string(), "-o", "json", "--timeout", "2s"]);
    let revision = json(&saved)["index"].as_u64().expect("an index");
    let written = writers.finish();
    let new = restored("backup-slow-new", 1, &file);
    check_states(&new, &state_at(&written, revision));
}

#[test]
fn dated_backups_are_pruned_and_a_save_goes_on_at_another_node() {
    let mut cluster = Cluster::start("backup-dated", 3);
    let load = Load::start(&cluster, "k", 64, 5_000);
    wait_until(LONG, "the keys are written", || load.is_finished());
    let dir = cluster.dir.join("backups");
    let own = cluster.status()[0]["cluster"].as_str().expect("an id").to_owned();
    let older = [(2000, "0123456789abcdef"), (2001, &own), (2002, &own)]
        .map(|(year, id)| dir.join(format!("raftkv-{year}-01-01T00-00-00Z-{id}.snap")));
    std::fs::create_dir(&dir).expect("a directory");
    older.iter().for_each(|file| std::fs::write(file, "").expect("a file"));
    // A follower is the first source. Both write their snapshots slowly, so that the first can be killed during the save.
    let leader = cluster.wait_for_leader();
    let followers = [1, 2].map(|step| (leader + step) % 3);
    cluster.set_flags(&["--snapshot-bytes-per-second", "64KiB"]);
    for node in followers {
        cluster.restart(node);
        cluster.wait_caught_up();
    }
    let mut save = offline(&["snapshot", "save", "--keep", "2", "--endpoints", &cluster.endpoints(), "--to"]);
    let save = save.arg(&dir).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs");
    let is_writing = |node: &Value| node["counters"]["snapshot_bytes_written"].as_u64() > Some(0);
    let source = wait_for(LONG, "a node writes the snapshot", || cluster.status().iter().position(is_writing));
    cluster.kill(source);
    let saved = save.wait_with_output().expect("it ends");
    assert!(saved.status.success() && text(&saved.stderr).contains("trying the node at"), "{}", text(&saved.stderr));
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(&dir).expect("a directory").flatten().map(|file| file.path()).collect();
    files.sort();
    assert_eq!(
        (files.len(), &files[0], &files[1]),
        (3, &older[0], &older[2]),
        "the backup of another cluster stays: {files:?}"
    );
    let verified = json(&offline(&["snapshot", "verify", "-o", "json"]).arg(&files[2]).output().expect("it runs"));
    assert!(verified["keys"].as_u64() >= Some(5_000), "{verified}");
}

/// A proxy between a client and a node that closes each connection after a given number of bytes from the node.
struct Cutter {
    address: String,
    /// Bytes received from the node.
    carried: Arc<AtomicU64>,
    cuts: Arc<AtomicU64>,
}

impl Cutter {
    /// Starts the proxy. `on_cut` is called with the number of each cut before the client can notice it.
    fn start(node: String, bytes_max: u64, on_cut: impl FnMut(u64) + Send + 'static) -> Cutter {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        let (carried, cuts) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let cutter = Cutter { address, carried: carried.clone(), cuts: cuts.clone() };
        let on_cut = Arc::new(Mutex::new(on_cut));
        // These threads run until the test process exits.
        std::thread::spawn(move || {
            for client in listener.incoming() {
                let (mut client, mut server) =
                    (client.expect("a client"), TcpStream::connect(&node).expect("the node"));
                let (mut requests, mut to_server) =
                    (client.try_clone().expect("a socket"), server.try_clone().expect("a socket"));
                std::thread::spawn(move || {
                    let _ = std::io::copy(&mut requests, &mut to_server);
                    let _ = to_server.shutdown(Shutdown::Write);
                });
                let (carried, cuts, on_cut) = (carried.clone(), cuts.clone(), on_cut.clone());
                std::thread::spawn(move || {
                    let (mut bytes, mut here) = (vec![0; 16 * 1024], 0);
                    while let Ok(read @ 1..) = server.read(&mut bytes) {
                        here += read as u64;
                        carried.fetch_add(read as u64, Ordering::Relaxed);
                        if client.write_all(&bytes[..read]).is_err() {
                            break;
                        }
                        if here > bytes_max {
                            on_cut.lock().expect("no panic")(cuts.fetch_add(1, Ordering::Relaxed));
                            break;
                        }
                    }
                    let _ = (client.shutdown(Shutdown::Both), server.shutdown(Shutdown::Both));
                });
            }
        });
        cutter
    }
}

#[test]
fn a_save_resumes_after_broken_connections_despite_newer_snapshots() {
    let old = Cluster::start("backup-cut", 1);
    old.import((0..800).map(|key| (key.to_string(), "v".repeat(4000))));
    let node = old.ports.client(0);
    let take = {
        let node = node.clone();
        move |cut: u64| {
            // Three newer snapshots cause the file that is being fetched to be unlinked.
            for number in 0..if cut == 0 { 3 } else { 0 } {
                for arguments in [&["update", "newer", &number.to_string()][..], &["snapshot", "take"]] {
                    succeeded(&offline(&["--endpoints", &node]).args(arguments).output().expect("it runs"));
                }
            }
        }
    };
    let cutter = Cutter::start(node, 700_000, take);
    let file = old.dir.join("backup.snap");
    let saved = old.cli_at(&cutter.address, &["snapshot", "save", &file.display().to_string(), "-o", "json"]);
    let bytes = json(&saved)["bytes"].as_u64().expect("a size");
    let (carried, cuts) = (cutter.carried.load(Ordering::Relaxed), cutter.cuts.load(Ordering::Relaxed));
    assert!(bytes > 3_000_000 && cuts >= 3, "{bytes} bytes, {cuts} cuts");
    assert!(carried < bytes * 2, "{carried} bytes were sent for {bytes}");
    let new = restored("backup-cut-new", 1, &file);
    assert!(!text(&new.local_export(0)).contains("newer"), "it is the snapshot that was begun");
}
