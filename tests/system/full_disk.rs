//! Full disks and full memory (C-41a, C-41e). Each node has its own small file system, which is filled and freed again
//! under load. No acknowledged write is lost, no refused write is applied, and no node exits.
//!
//! The tests need root, `mount` and `mkfs`. Without them, they report what was skipped.

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use base::disk::{Disk, DiskReserve};
use protocol::reply::{Effect, Reason};
use rustix::fs::{FallocateFlags, fallocate};
use testkit::wait_for;

use crate::harness::load::Load;
use crate::harness::raw::{GRPC_GREETING, connect, exchange, http_get};
use crate::harness::{Cluster, LONG, Setup, assert_refused, wait_until};

/// A type of file system to test on.
#[derive(Clone, Copy, Debug)]
struct Kind {
    name: &'static str,
    /// The smallest size that suffices for `mkfs` and the node's reserves.
    mib: u64,
    /// Whether the log uses direct I/O on this file system.
    is_direct: bool,
}

const TMPFS: Kind = Kind { name: "tmpfs", mib: 128, is_direct: false };
const EXT4: Kind = Kind { name: "ext4", mib: 192, is_direct: true };
const XFS: Kind = Kind { name: "xfs", mib: 320, is_direct: true };
const BTRFS: Kind = Kind { name: "btrfs", mib: 320, is_direct: false };
const SMALL_FILES: [&str; 4] = ["--segment-bytes", "256KiB", "--value-bytes-max", "128KiB"];

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.stdin(Stdio::null()).output().map_err(|error| format!("{command:?}: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}

/// Moves this thread and its future child processes into a private mount namespace, which disappears when the last of them exits.
fn unshare_mounts() -> Result<(), String> {
    // SAFETY: the call takes a flag and touches no memory; it affects only this thread.
    if unsafe { libc::unshare(libc::CLONE_NEWNS) } != 0 {
        return Err(format!("mounts of its own: {} (root?)", std::io::Error::last_os_error()));
    }
    run(Command::new("mount").args(["--make-rprivate", "/"]))
}

impl Kind {
    fn mount(self, at: &Path) -> Result<(), String> {
        fs::create_dir_all(at).expect("a directory");
        if self.name == "tmpfs" {
            let size = format!("size={}m", self.mib);
            return run(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "none"]).arg(at));
        }
        let image = at.with_extension("image");
        fs::File::create(&image).and_then(|file| file.set_len(self.mib << 20)).expect("an image");
        run(Command::new(format!("mkfs.{}", self.name)).arg("-q").arg(&image))?;
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(at))
    }
}

/// Mount points that are unmounted on drop. This must happen before their parent directory is removed.
struct Mounts(Vec<PathBuf>);

impl Drop for Mounts {
    fn drop(&mut self) {
        for at in &self.0 {
            // Unmount lazily, because the nodes are still running.
            let _ = run(Command::new("umount").arg("-l").arg(at));
        }
    }
}

/// Starts three nodes on file systems of this kind and waits for a leader. Returns `None` if the file systems cannot be mounted.
fn start(kind: Kind) -> Option<(Cluster, Mounts)> {
    let name = format!("full-{}", kind.name);
    let mut cluster = Cluster::prepare(&name, 3, Setup::with_flags(&["--segment-bytes", "2MiB"]));
    let mounts = Mounts((0..3).map(|node| cluster.data(node)).collect());
    let mounted = unshare_mounts().and_then(|()| mounts.0.iter().try_for_each(|at| kind.mount(at)));
    if let Err(why) = mounted {
        testkit::skip(&format!("full disks on {}", kind.name), &why);
        return None;
    }
    cluster.start_all();
    cluster.wait_for_leader();
    Some((cluster, mounts))
}

fn filler(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.data(node).join("somebody-else")
}

/// Fills a node's file system from another process.
fn fill(cluster: &Cluster, node: usize) {
    const PIECE_BYTES: u64 = 4 << 20;
    let path = filler(cluster, node);
    // Allocating takes the space without writing it. `dd` then takes what is left, which is less than a piece.
    let file = fs::File::create(&path).expect("there is space yet");
    let mut allocated = 0;
    while fallocate(&file, FallocateFlags::empty(), allocated, PIECE_BYTES).is_ok() {
        allocated += PIECE_BYTES;
    }
    let dd = Command::new("dd")
        .args(["if=/dev/zero", "bs=64k", "oflag=append", "conv=notrunc,fsync"])
        .arg(format!("of={}", path.display()))
        .stderr(Stdio::null())
        .status()
        .expect("dd runs");
    assert!(!dd.success(), "it ends because the disk is full");
}

fn free(cluster: &Cluster, node: usize) {
    fs::remove_file(filler(cluster, node)).expect("it was filled");
}

/// Returns the notes in a node's status.
fn notes(cluster: &Cluster, node: usize) -> String {
    cluster.status_of(node).map_or_else(String::new, |status| status["notes"].to_string())
}

fn is_refused(output: &Output) -> bool {
    let said = String::from_utf8_lossy(&output.stderr);
    let is_refused = said.contains("error[NO_SPACE]");
    assert!(!is_refused || output.status.code() == Some(8) && said.contains("effect: not applied"), "{said}");
    is_refused
}

fn all_run(cluster: &mut Cluster) {
    for node in 0..cluster.size {
        assert!(cluster.is_running(node), "node {node} has ended: {}", log_tail(cluster, node));
    }
}

fn log_tail(cluster: &Cluster, node: usize) -> String {
    let log = fs::read_to_string(cluster.log_path(node)).unwrap_or_default();
    log.lines().rev().take(5).collect::<Vec<_>>().join("\n")
}

fn filled_and_freed(kind: Kind) {
    let Some((mut cluster, _mounts)) = start(kind) else { return };
    assert!(cluster.cli(&["put", "kept", "value"]).status.success());
    assert!(cluster.cli(&["put", "removed", "value"]).status.success());
    let load = Load::paced(&cluster, "load", 16);
    load.wait_for_more(200, LONG);
    assert_eq!(cluster.has_direct_file(0), kind.is_direct, "direct I/O on {}", kind.name);

    // One full disk causes no refusals. If it is the leader's, another node takes over.
    let leader = cluster.wait_for_leader();
    fill(&cluster, leader);
    wait_until(LONG, "the node says so", || notes(&cluster, leader).contains("the disk is nearly full"));
    wait_for(LONG, "another leader", || cluster.leader().filter(|now| *now != leader));
    load.wait_for_more(500, LONG);
    all_run(&mut cluster);

    // With all disks full, writes that enlarge the state are refused.
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    others.iter().for_each(|node| fill(&cluster, *node));
    // Each attempt uses a new key, because writes succeed until the leader learns that the other disks are full.
    let mut keys = (0..).map(|number| format!("more-{number}"));
    wait_for(LONG, "growing writes are refused", || {
        let key = keys.next().expect("there is no last one");
        is_refused(&cluster.cli(&["put", &key, "value", "--timeout", "5s"])).then_some(())
    });
    let get = cluster.cli(&["get", "kept"]);
    assert_eq!((get.status.code(), get.stdout.as_slice()), (Some(0), b"value".as_slice()), "reads go on");
    cluster.ok(&["remove", "removed"]);
    all_run(&mut cluster);

    // There is space again.
    (0..3).for_each(|node| free(&cluster, node));
    load.wait_for_more(500, LONG);
    wait_until(LONG, "all is well", || (0..3).all(|node| notes(&cluster, node) == "[]"));
    all_run(&mut cluster);
    let ledger = load.finish();
    ledger.check(&cluster);
    println!("{}: {} acknowledged, {} refused", kind.name, ledger.acknowledged.len(), ledger.refused.len());
}

#[test]
fn disks_fill_and_are_freed_on_tmpfs_c41a_c41e() {
    filled_and_freed(TMPFS);
}

#[test]
fn disks_fill_and_are_freed_on_ext4_c41a_c41e() {
    filled_and_freed(EXT4);
}

#[test]
fn disks_fill_and_are_freed_on_xfs_c41a_c41e() {
    filled_and_freed(XFS);
}

#[test]
fn disks_fill_and_are_freed_on_btrfs_c41a_c41e() {
    filled_and_freed(BTRFS);
}

/// Counterexample: blocks that a node releases only refill the share that ext4 keeps for root, and no start succeeds.
#[test]
fn a_node_restarts_on_an_ext4_that_root_has_filled_c41a() {
    // Root's share of this size is more than the node can release.
    let kind = Kind { mib: 4096, ..EXT4 };
    let Some((mut cluster, _mounts)) = start_last_on("full-for-root", 1, kind, &[]) else { return };
    write_large(&cluster, 8).expect("there is space");
    cluster.kill(0);
    fill(&cluster, 0);
    // The node runs as root, so root's share is given to another user.
    run(Command::new("mount").args(["-o", "remount,resuid=1,resgid=1"]).arg(cluster.data(0))).expect("it is mounted");
    for _ in 0..6 {
        let node = cluster.command(0);
        let mut unprivileged = Command::new("setpriv");
        unprivileged.args(["--bounding-set=-sys_resource", "--inh-caps=-sys_resource"]);
        unprivileged.arg(node.get_program()).args(node.get_args());
        unprivileged.envs(node.get_envs().filter_map(|(name, value)| Some((name, value?))));
        cluster.kill(0);
        cluster.start_as(0, unprivileged);
        wait_until(LONG, "the node is a leader that has committed", || {
            all_run(&mut cluster);
            cluster.cli(&["get", "k7"]).status.success()
        });
        wait_until(LONG, "the reserve is of no use", || notes(&cluster, 0).contains("all writes are refused"));
    }
    free(&cluster, 0);
    wait_until(LONG, "writes are accepted again", || write_large(&cluster, 1).is_ok());
}

/// Writes `count` values of 100,000 bytes, stopping at the first refusal.
fn write_large(cluster: &Cluster, count: usize) -> Result<(), client::Error> {
    let mut client = cluster.client_at(0, LONG);
    (0..count).try_for_each(|number| client.update(format!("k{number}").as_bytes(), &[b'v'; 100_000]).map(drop))
}

/// Counterexample: the node takes the failure for a quota, reports no free space, and refuses writes for ever.
#[test]
fn a_reserve_on_xfs_grows_although_it_is_larger_than_the_free_space_c41a() {
    let dir = tempfile::tempdir().expect("a directory");
    let mounts = Mounts(vec![dir.path().join("xfs")]);
    if let Err(why) = unshare_mounts().and_then(|()| XFS.mount(&mounts.0[0])) {
        return testkit::skip("a reserve on xfs", &why);
    }
    let reserve = DiskReserve::open(&Disk::real(), mounts.0[0].join("reserve")).expect("it need not exist");
    [160, 170].into_iter().for_each(|mib| reserve.resize(mib << 20).expect("the file system has space"));
}

/// Counterexample: the operator is told to get a larger disk, although half of it holds the files of an old cluster.
#[test]
fn a_warning_about_space_names_the_files_from_before_a_forced_cluster_c41b() {
    let Some((cluster, _mounts)) = start_alone("full-before-force", 24) else { return };
    fs::create_dir(cluster.data(0).join("before-force-7")).expect("a directory");
    fill(&cluster, 0);
    wait_until(LONG, "status names them", || notes(&cluster, 0).contains("before-force-7 unless you need"));
}

/// Counterexample: a balancer keeps sending a third of its calls to the full node, where they time out.
#[test]
fn a_full_follower_turns_grpc_clients_away_until_it_has_caught_up_c41f() {
    let Some((mut cluster, _mounts)) = start(TMPFS) else { return };
    let node = (cluster.wait_for_leader() + 1) % 3;
    let address = cluster.ports.etcd(node);
    cluster.stop(node, LONG);
    cluster.start_node_with(node, &["--listen-etcd", &address]);
    cluster.wait_caught_up();
    let greet = || {
        let mut socket = connect(&address);
        socket.write_all(GRPC_GREETING).expect("it is connected");
        socket
    };
    let mut early = greet();
    early.read_exact(&mut [0; 9]).expect("it gets the node's settings");

    fill(&cluster, node);
    let mut client = cluster.client(LONG);
    wait_until(LONG, "the leader withholds entries", || {
        client.update(b"key", &[b'v'; 100_000]).expect("a majority has space");
        notes(&cluster, node).contains("wait for disk space")
    });
    let put = r#"{"key":"aw=="}"#;
    let put = format!("POST /v3/kv/put HTTP/1.0\r\nContent-Length: {}\r\n\r\n{put}", put.len());
    let farewell = String::from_utf8_lossy(&exchange(early, &[])).into_owned();
    assert!(farewell.contains("this node has fallen behind"), "{farewell}");
    let mut late = greet();
    let refusal = String::from_utf8(exchange(connect(&address), put.as_bytes())).expect("text");
    assert!(refusal.contains("was not executed; this node has fallen behind"), "{refusal}");
    assert!(http_get(&address, "/livez", "").starts_with("HTTP/1.1 200"));
    late.set_nonblocking(true).expect("a socket");
    assert_eq!(late.read(&mut [0; 9]).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));

    free(&cluster, node);
    late.set_nonblocking(false).expect("a socket");
    late.read_exact(&mut [0; 9]).expect("the same connection gets its settings");
}

/// Starts one node on a tmpfs of this size. Returns `None` if that cannot be mounted.
fn start_alone(name: &str, mib: u64) -> Option<(Cluster, Mounts)> {
    start_last_on(name, 1, Kind { mib, ..TMPFS }, &SMALL_FILES)
}

/// Starts a cluster whose last node has a file system of this kind. Returns `None` if that cannot be mounted.
fn start_last_on(name: &str, size: usize, kind: Kind, flags: &[&str]) -> Option<(Cluster, Mounts)> {
    let mut cluster = Cluster::prepare(name, size, Setup::with_flags(flags));
    let mounts = Mounts(vec![cluster.data(size - 1)]);
    if let Err(why) = unshare_mounts().and_then(|()| kind.mount(&mounts.0[0])) {
        testkit::skip(name, &why);
        return None;
    }
    cluster.start_all();
    cluster.wait_for_leader();
    Some((cluster, mounts))
}

/// The keys take a sixth of the volume. The writes pause for snapshots, because they could fill so small a volume
/// between two checks of the node.
#[test]
fn the_second_snapshot_and_the_history_yield_before_any_write_is_refused_c41b_c41d() {
    let Some((cluster, _mounts)) = start_alone("small-volume", 24) else { return };
    cluster.succeed("history on");
    let mut client = cluster.client_at(0, LONG);
    let mut written = 0;
    let mut write = || {
        client.update(format!("k{}", written % 40).as_bytes(), &[b'v'; 100_000]).expect("no write is refused");
        written += 1;
        written
    };
    let mut seen = String::new();
    wait_until(LONG, "status has named the history, and the volume was written over", || {
        let written = (0..10).map(|_| write()).max();
        cluster.succeed("snapshot take");
        seen += &notes(&cluster, 0);
        written >= Some(250) && seen.contains("no history beyond")
    });
    // Right after a snapshot, the node has two. The older one yields once the log needs its space.
    wait_until(LONG, "status names the second snapshot", || {
        write();
        notes(&cluster, 0).contains("keeps no second snapshot")
    });
}

#[test]
fn a_sole_member_regains_its_second_snapshot_after_a_restart_with_more_space_c41b() {
    let Some((mut cluster, _mounts)) = start_alone("regained-snapshot", 64) else { return };
    let data = cluster.data(0);
    let snapshots = || {
        let names = fs::read_dir(&data).expect("a directory").flatten().map(|file| file.file_name());
        names
            .filter(|name| name.to_str().is_some_and(|name| name.starts_with("snapshot-") && !name.contains('.')))
            .count()
    };
    write_large(&cluster, 30).expect("there is space");
    cluster.succeed("snapshot take");
    let mut other = fs::File::create(filler(&cluster, 0)).expect("there is space yet");
    while other.write_all(&[0; 64 << 10]).is_ok() {}
    wait_until(LONG, "the second snapshot has yielded", || {
        // The node may refuse this until it has freed its older files.
        let _ = cluster.client_at(0, LONG).update(b"k1", &[b'v'; 100_000]);
        notes(&cluster, 0).contains("keeps no second snapshot") && snapshots() == 1
    });
    cluster.stop(0, LONG);
    other.set_len(0).expect("shorter");
    cluster.start_node(0);
    wait_until(LONG, "there are two snapshots", || snapshots() == 2);
}

/// The older snapshot has been sent as a backup, so the node still has it open in case the client resumes.
#[test]
fn snapshots_go_on_while_another_process_takes_every_free_block_c41b() {
    let Some((cluster, _mounts)) = start_alone("greedy-neighbour", 32) else { return };
    let directory = tempfile::tempdir().expect("a directory");
    for (name, count) in [("first", 30), ("second", 1)] {
        write_large(&cluster, count).expect("there is space");
        cluster.succeed(&format!("snapshot save {}", directory.path().join(name).display()));
    }
    let mut other = fs::File::create(filler(&cluster, 0)).expect("there is space yet");
    let mut take_all = move || while other.write_all(&[0; 64 << 10]).is_ok() {};
    take_all();
    let (running, ended) = mpsc::channel::<()>();
    let neighbour = std::thread::spawn(move || {
        while ended.recv_timeout(Duration::from_millis(5)) == Err(mpsc::RecvTimeoutError::Timeout) {
            take_all();
        }
    });
    let mut client = cluster.client_at(0, LONG);
    for key in ["k1", "k2", "k3"] {
        client.remove(key.as_bytes()).expect("removals are accepted");
        cluster.succeed("snapshot take");
    }
    drop(running);
    neighbour.join().expect("it only writes");
}

/// The files that the follower sets aside leave no space for a second copy of the data.
#[test]
fn damaged_files_yield_to_the_new_copy_c41b() {
    let kind = Kind { mib: 16, ..TMPFS };
    let Some((mut cluster, _mounts)) = start_last_on("small-volume-damaged", 3, kind, &SMALL_FILES) else { return };
    write_large(&cluster, 30).expect("there is space");
    cluster.wait_caught_up();
    cluster.kill(2);
    // This file stands in for the two snapshots and the spare files of a node under load.
    let _ = fs::remove_file(cluster.data(2).join("reserve-snapshots"));
    fs::write(cluster.data(2).join("snapshot-0000000000000001.damaged"), vec![0; 8 << 20]).expect("there is space");
    let log = fs::File::options().write(true).open(cluster.data(2).join("log-0000000000000001")).expect("a log");
    log.write_all_at(b"damage", 20_000).expect("the same space");
    cluster.start_node(2);
    wait_until(LONG, "the files are given up", || cluster.log(2).contains("removed the damaged files"));
    cluster.wait_caught_up();
}

/// The cause appears in the reply, in `status` and in a metric, until a snapshot succeeds.
#[test]
fn a_snapshot_without_free_space_reports_the_cause_everywhere() {
    let Some((mut cluster, mounts)) = start_alone("snapshot-without-space", 40) else { return };
    write_large(&cluster, 70).expect("there is space");
    cluster.kill(0);
    let _ = fs::remove_file(cluster.data(0).join("reserve-snapshots"));
    fill(&cluster, 0);
    cluster.start_node(0);
    cluster.wait_caught_up();
    wait_until(LONG, "the node says so", || notes(&cluster, 0).contains("the disk is nearly full"));
    // The node may have tried by itself, and then pauses before the next attempt.
    let refused = cluster.cli(&["snapshot", "take", "--timeout", "60s"]);
    assert_refused(&refused, 8, "no snapshot could be taken: ");
    assert_refused(&refused, 8, "no space left");
    assert!(notes(&cluster, 0).contains("no snapshot could be taken: "), "{}", notes(&cluster, 0));
    let failing = "raftkv_background_failing{task=\"take_snapshot\"}";
    let metrics = http_get(&cluster.ports.admin(0), "/metrics", "");
    assert!(metrics.contains(&format!("{failing} 1\n")), "{metrics}");

    run(Command::new("mount").args(["-o", "remount,size=200m"]).arg(&mounts.0[0])).expect("a larger disk");
    cluster.retry(LONG, &["snapshot", "take"]);
    wait_until(LONG, "all is well", || notes(&cluster, 0) == "[]");
    assert!(http_get(&cluster.ports.admin(0), "/metrics", "").contains(&format!("{failing} 0\n")));
}

/// At the memory limit, writes that enlarge the state are refused, removals free capacity, and SIGHUP applies a new limit.
#[test]
fn a_state_that_has_reached_its_bound_grows_no_more_c41e() {
    let file = std::env::temp_dir().join(format!("raftkv-state-{}.toml", std::process::id()));
    fs::write(&file, "state-bytes-max = \"2MiB\"\n").expect("a file");
    let cluster = Cluster::start_with("state-full", 1, Setup::with_flags(&["--config", &file.display().to_string()]));
    let refused = write_large(&cluster, 100).expect_err("ten megabytes do not fit");
    assert_eq!((refused.reason, refused.effect), (Reason::NoSpace, Effect::None));
    assert!(notes(&cluster, 0).contains("the state has reached state-bytes-max"), "{}", notes(&cluster, 0));
    assert!(is_refused(&cluster.cli(&["put", "new", "value"])));
    assert!(cluster.cli(&["update", "k0", "shorter"]).status.success(), "it makes the state smaller");
    (0..5).for_each(|number| assert!(cluster.cli(&["remove", &format!("k{number}")]).status.success()));
    cluster.retry(LONG, &["put", "new", "value"]);

    write_large(&cluster, 100).expect_err("as before");
    fs::write(&file, "state-bytes-max = \"1GiB\"\n").expect("a file");
    cluster.signal(0, libc::SIGHUP);
    wait_for(LONG, "the new bound", || write_large(&cluster, 100).ok());
    fs::remove_file(file).expect("it was written");
}
