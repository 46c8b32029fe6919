//! Snapshots with real processes: a follower whose entries were compacted, interrupted transfers, corrupted files, bounded disk usage,
//! and connections from unknown nodes. A client writes throughout, and no acknowledged write is lost.

use std::io::Write as _;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use protocol::format::{ClusterIdentity, Hello, HelloReply, Purpose};
use protocol::snapshot::{Fetch, GoneReason, Transfer};
use protocol::{Chain, ClusterId, EntryId, Incarnation, Index, NodeId, Term};
use testkit::wait_for;

use crate::harness::load::{Ledger, Load};
use crate::harness::raw::{connect, encoded_hello, exchange, parsed, read_frame};
use crate::harness::{Cluster, Killed, LONG, Setup, assert_refused, flip, raftkv, succeeded, text, wait_until};

/// Flags that prevent automatic snapshots.
pub const BY_HAND: [&str; 2] = ["--snapshot-log-bytes", "1GiB"];

/// Starts a cluster with these flags and small segments, so that the log is compacted soon.
pub fn cluster(name: &str, size: usize, flags: &[&str]) -> Cluster {
    let small = ["--segment-bytes", "80KiB", "--value-bytes-max", "4KiB"];
    Cluster::start_with(name, size, Setup::with_flags(&[&small, flags].concat()))
}

fn take(cluster: &Cluster, node: usize) -> u64 {
    let taken = cluster.cli_at(&cluster.ports.client(node), &["snapshot", "take", "-o", "json", "--timeout", "60s"]);
    let said: serde_json::Value = serde_json::from_str(&succeeded(&taken)).expect("JSON");
    assert_eq!(said["node"].as_u64(), Some(node as u64), "the asked node took it: {said}");
    said["index"].as_u64().expect("an index")
}

fn file_of(cluster: &Cluster, node: usize, index: u64) -> PathBuf {
    cluster.data(node).join(format!("snapshot-{index:016x}"))
}

fn names(dir: &Path) -> Vec<String> {
    let names = std::fs::read_dir(dir).expect("a data directory");
    let mut names: Vec<String> =
        names.map(|item| item.expect("a file").file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

/// Whether the oldest files of a node's log are gone.
pub fn is_cut_off(cluster: &Cluster, node: usize) -> bool {
    !names(&cluster.data(node)).contains(&"log-0000000000000001".to_owned())
}

/// Returns one of a node's counters, once the node answers.
pub fn counter(cluster: &Cluster, node: usize, name: &str) -> u64 {
    let mut client = cluster.client_at(node, Duration::from_secs(1));
    let status = wait_for(LONG, "the node's status", || client.status_of(&cluster.ports.client(node)).ok());
    status.counters.iter().find(|(counter, _)| counter == name).expect("a counter").1
}

/// Writes `keys` keys with values of 4,000 bytes.
fn fill(cluster: &Cluster, keys: u32) {
    cluster.import((0..keys).map(|number| (format!("fill/{number}"), "v".repeat(4000))));
}

/// Takes snapshots on these nodes until they stop retaining entries for the node that is down, so that their logs start after its
/// last entry. The final snapshot has two megabytes.
pub fn cut_off(cluster: &Cluster, nodes: &[usize]) {
    wait_for(LONG, "the logs are cut off", || {
        fill(cluster, 25);
        for node in nodes {
            take(cluster, *node);
        }
        nodes.iter().all(|node| is_cut_off(cluster, *node)).then_some(())
    });
    fill(cluster, 500);
    for node in nodes {
        take(cluster, *node);
    }
}

/// Starts a load that updates a few keys, so that the log grows but the state does not. It runs until it is dropped.
fn updates(cluster: &Cluster) -> Killed {
    let mut command = cluster.client_command(&["bench", "update", "-d", "16", "--keys", "50", "--value-bytes", "2000"]);
    command.args(["--duration", "600"]).stdout(Stdio::null()).stderr(Stdio::null());
    Killed(command.spawn().expect("the load starts"))
}

/// Asserts that the ledger is not empty, and checks the cluster against it.
fn check(ledger: &Ledger, cluster: &Cluster) {
    assert!(!ledger.acknowledged.is_empty(), "nothing was written meanwhile");
    ledger.check(cluster);
}

/// Returns how many bytes of a snapshot the node has received so far.
fn received(cluster: &Cluster, node: usize) -> Option<u64> {
    let dir = cluster.data(node);
    let part = names(&dir).into_iter().find(|name| name.ends_with(".receiving"))?;
    Some(std::fs::metadata(dir.join(part)).ok()?.len())
}

fn wait_until_installed(cluster: &Cluster, node: usize) {
    wait_until(LONG, "a snapshot is installed", || counter(cluster, node, "snapshots_installed") > 0);
}

/// Starts three nodes that send snapshots slowly, kills a follower, and starts a writer. Also returns the ids of the
/// leader, the killed follower and the other follower.
fn with_a_follower_down(name: &str) -> (Cluster, Load, [usize; 3]) {
    let mut cluster = cluster(name, 3, &[&BY_HAND[..], &["--snapshot-bytes-per-second", "1MiB"]].concat());
    let leader = cluster.wait_for_leader();
    let (away, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(away);
    let load = Load::paced(&cluster, "k", 4);
    (cluster, load, [leader, away, other])
}

#[test]
fn a_follower_whose_entries_are_gone_comes_back_through_a_snapshot() {
    let mut cluster = cluster("snapshot-install", 3, &["--snapshot-log-bytes", "128KiB"]);
    let load = Load::paced(&cluster, "k", 1);
    load.wait_for_more(100, LONG);
    let leader = cluster.wait_for_leader();
    let away = (leader + 1) % 3;
    cluster.kill(away);
    let others = [leader, (leader + 2) % 3];
    let updates = updates(&cluster);
    for node in others {
        wait_until(LONG, "the log is cut off", || is_cut_off(&cluster, node));
    }
    cluster.start_node(away);
    wait_until_installed(&cluster, away);
    load.wait_for_more(100, LONG);
    drop(updates);
    check(&load.finish(), &cluster);
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_for_leader();
    cluster.assert_same_state();
}

/// An older program would take such a snapshot for damage, unless the meta files make it refuse the directory.
#[test]
fn a_received_or_restored_snapshot_raises_the_level_of_the_meta_files_c36() {
    let level_of = |dir: &Path| u32::from(std::fs::read(dir.join("meta-b")).expect("a meta file")[68]);
    let flags = [&BY_HAND[..], &["--segment-bytes=2MiB", "--etcd-request-bytes-max=2MiB"]].concat();
    let mut cluster = Cluster::prepare("snapshot-level", 3, Setup::with_flags(&flags)).begin_at_base_level();
    cluster.start_all();
    let leader = cluster.wait_for_leader();
    let away = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    // The first large request needs every member's memory report, which comes before any entry.
    cluster.wait_caught_up();
    cluster.kill(away);
    cluster.import([("large".to_owned(), "v".repeat(1_600_000))].into_iter());
    cut_off(&cluster, &[leader, other]);
    cluster.start_node(away);
    wait_until_installed(&cluster, away);
    wait_until(LONG, "the follower records the level", || {
        level_of(&cluster.data(away)) == protocol::transaction::LARGE_LEVEL
    });

    let backup = file_of(&cluster, leader, take(&cluster, leader));
    let restored = cluster.dir.join("restored");
    cluster.succeed(&format!("snapshot restore {} --data {} --id 0", backup.display(), restored.display()));
    assert_eq!(level_of(&restored), protocol::transaction::LARGE_LEVEL);
}

/// The last writes are under half of the state, so a busy node would take no snapshot yet.
#[test]
fn an_idle_node_takes_a_snapshot_without_any_further_request() {
    let cluster = cluster("snapshot-idle", 1, &["--snapshot-log-bytes", "128KiB"]);
    fill(&cluster, 1000);
    let by_hand = format!("snapshot-{:016x}", take(&cluster, 0));
    fill(&cluster, 400);
    let is_newer = |name: &String| name.starts_with("snapshot-") && !name.contains('.') && *name > by_hand;
    wait_for(LONG, "a newer snapshot", || names(&cluster.data(0)).into_iter().find(is_newer));
}

/// The receiver is killed during a transfer, and does not fetch again what it already has.
#[test]
fn a_killed_receiver_resumes_the_transfer() {
    let (mut cluster, load, [leader, away, other]) = with_a_follower_down("snapshot-resume");
    cut_off(&cluster, &[leader, other]);
    cluster.start_node(away);
    let had = wait_for(LONG, "half of the file is there", || received(&cluster, away).filter(|bytes| *bytes > 1 << 20));
    cluster.kill(away);
    let had = received(&cluster, away).map_or(0, |bytes| bytes.max(had));
    cluster.start_node(away);
    wait_until_installed(&cluster, away);
    let kept = counter(&cluster, away, "snapshot_bytes_kept");
    assert!(kept > 512 * 1024 && kept <= had, "of {had} bytes {kept} were kept");
    load.wait_for_more(10, LONG);
    check(&load.finish(), &cluster);
}

/// The sender is killed during a transfer, and is the only possible leader after its restart. The transfer resumes where it stopped.
#[test]
fn a_sender_that_is_killed_serves_the_rest_when_it_is_back() {
    let (mut cluster, load, [leader, away, other]) = with_a_follower_down("snapshot-sender");
    cut_off(&cluster, &[leader]);
    cluster.kill(other);
    cluster.start_node(away);
    let had = wait_for(LONG, "half of the file is there", || received(&cluster, away).filter(|bytes| *bytes > 1 << 20));
    cluster.restart(leader);
    wait_until_installed(&cluster, away);
    let kept = counter(&cluster, away, "snapshot_bytes_kept");
    assert!(kept >= had / 2, "of {had} bytes {kept} were kept");
    cluster.start_node(other);
    load.wait_for_more(10, LONG);
    check(&load.finish(), &cluster);
}

/// The leader that offered the snapshot stays down, and the next leader offers its own snapshot.
#[test]
fn a_change_of_the_leader_during_a_transfer_is_survived() {
    let (mut cluster, load, [leader, away, other]) = with_a_follower_down("snapshot-leader");
    cut_off(&cluster, &[leader, other]);
    cluster.start_node(away);
    wait_for(LONG, "a part of the file is there", || received(&cluster, away).filter(|bytes| *bytes > 1 << 19));
    cluster.kill(leader);
    wait_until_installed(&cluster, away);
    load.wait_for_more(10, LONG);
    cluster.start_node(leader);
    check(&load.finish(), &cluster);
}

/// The next leader needs the follower for a majority, so no write commits while the follower waits for the old one.
#[test]
fn a_follower_does_not_wait_for_the_snapshot_of_a_leader_that_hangs() {
    let (mut cluster, load, [leader, away, other]) = with_a_follower_down("snapshot-frozen");
    cut_off(&cluster, &[leader, other]);
    cluster.start_node(away);
    wait_for(LONG, "a part of the file is there", || received(&cluster, away).filter(|bytes| *bytes > 1 << 19));
    cluster.signal(leader, libc::SIGSTOP);
    wait_until_installed(&cluster, away);
    assert!(!cluster.log(away).contains("the sender timed out"), "{}", cluster.log(away));
    cluster.signal(leader, libc::SIGCONT);
    load.wait_for_more(10, LONG);
    check(&load.finish(), &cluster);
}

#[test]
fn a_snapshot_taken_by_hand_on_any_node_can_be_verified() {
    let cluster = cluster("snapshot-take", 3, &BY_HAND);
    let load = Load::paced(&cluster, "k", 16);
    load.wait_for_more(200, LONG);
    for node in 0..3 {
        let file = file_of(&cluster, node, take(&cluster, node));
        let verify = |file: &Path| {
            Command::new(raftkv()).args(["snapshot", "verify"]).arg(file).output().expect("the verb runs")
        };
        let verified = verify(&file);
        assert!(verified.status.success(), "{}: {}", file.display(), text(&verified.stderr));
        let rotten = cluster.dir.join("rotten");
        std::fs::copy(&file, &rotten).expect("a copy");
        flip(&rotten);
        assert_eq!(verify(&rotten).status.code(), Some(9));
    }
    let by_number = cluster.cli(&["snapshot", "take", "--node", "2"]);
    assert!(text(&by_number.stdout).contains("node 2"), "{}{}", text(&by_number.stdout), text(&by_number.stderr));
    check(&load.finish(), &cluster);
}

#[test]
fn one_corrupt_snapshot_is_tolerated_and_two_are_refused() {
    let mut cluster = cluster("snapshot-rot", 1, &BY_HAND);
    let load = Load::paced(&cluster, "k", 16);
    load.wait_for_more(100, LONG);
    fill(&cluster, 500);
    let older = take(&cluster, 0);
    load.wait_for_more(100, LONG);
    fill(&cluster, 500);
    let newer = take(&cluster, 0);
    assert!(older < newer);
    wait_until(LONG, "the log is cut off", || is_cut_off(&cluster, 0));
    load.wait_for_more(100, LONG);
    let ledger = load.finish();
    let before = cluster.local_export(0);
    cluster.kill(0);
    flip(&file_of(&cluster, 0, newer));
    cluster.start_node(0);
    cluster.wait_caught_up();
    assert!(cluster.local_export(0) == before, "the state is another one");
    check(&ledger, &cluster);
    let logged = cluster.log(0);
    assert!(logged.contains("damaged"), "a warning names the file: {logged}");
    assert!(names(&cluster.data(0)).iter().any(|name| name.ends_with(".damaged")));
    cluster.kill(0);
    flip(&file_of(&cluster, 0, older));
    // A node that has come to rest would start from its safety copy.
    let _ = std::fs::remove_file(cluster.data(0).join("snapshot-safety.copy"));
    let refused = cluster.command(0).output().expect("the server runs");
    assert_refused(&refused, 78, "damaged");
}

fn bytes_in(dir: &Path) -> u64 {
    let names = names(dir);
    let used = names.iter().filter(|name| !name.starts_with("reserve-"));
    used.filter_map(|name| std::fs::metadata(dir.join(name)).ok()).map(|metadata| metadata.len()).sum()
}

/// No write follows the removal, and it adds almost nothing to the log.
#[test]
fn the_files_of_removed_keys_are_freed_and_a_sole_member_regains_its_second_snapshot_c41b() {
    let cluster = cluster("snapshot-shrink", 1, &["--snapshot-log-bytes", "128KiB"]);
    let snapshots = || names(&cluster.data(0)).iter().filter(|name| name.starts_with("snapshot-0")).count();
    fill(&cluster, 500);
    take(&cluster, 0);
    cluster.succeed("remove --prefix fill/");
    wait_until(LONG, "the files shrink", || bytes_in(&cluster.data(0)) < 1 << 20);
    wait_until(LONG, "there are two snapshots", || {
        snapshots() == 2 && !names(&cluster.data(0)).iter().any(|name| name.ends_with(".taking"))
    });
}

/// Updates the same keys while many snapshots are taken. A node's disk usage is bounded by its state and settings, not by the total
/// written. On a loaded machine the log grows by more than `--snapshot-log-bytes` between snapshots, so the bound uses the measured
/// growth.
#[test]
fn under_constant_load_the_disk_does_not_fill_up() {
    // A log that is never cut must outgrow the bound below.
    let intervals = testkit::amount(25, 90);
    let cluster = cluster("snapshot-disk", 3, &["--snapshot-log-bytes", "256KiB"]);
    let _updates = updates(&cluster);
    let mut largest = [0; 3];
    wait_for(Duration::from_secs(240), "every node takes its snapshots", || {
        for (node, largest) in largest.iter_mut().enumerate() {
            *largest = bytes_in(&cluster.data(node)).max(*largest);
        }
        (0..3).all(|node| counter(&cluster, node, "snapshots_taken") >= intervals).then_some(())
    });
    // An interval is the log growth between two snapshots. A leader keeps eight for a slow follower (`SNAPSHOTS_HELD_MAX`), plus the current
    // one. Three snapshots and the segments at both ends of the log add less than five intervals.
    for (node, largest) in largest.iter().enumerate() {
        let interval = counter(&cluster, node, "bytes_appended") / counter(&cluster, node, "snapshots_taken");
        assert!(*largest < 20 * interval, "node {node} kept {largest} bytes; a snapshot was taken each {interval}");
    }
}

/// Reads the cluster identity from node 0's meta file. An eavesdropper could have learned the same values.
fn identity_of(cluster: &Cluster) -> ClusterIdentity {
    let meta = std::fs::read(cluster.data(0).join("meta-a")).expect("a meta file");
    let len = u32::from_le_bytes(meta[64..68].try_into().expect("four bytes")) as usize;
    ClusterIdentity::decode(&meta[72..72 + len]).expect("a Format")
}

fn hello_of(cluster: ClusterId, node: u32, incarnation: Incarnation) -> Hello {
    let feature_level = protocol::FEATURE_LEVEL;
    Hello { purpose: Purpose::Snapshot, cluster, node: NodeId(node), incarnation, feature_level, ..Hello::client() }
}

fn hello(cluster: ClusterId, node: u32, incarnation: Incarnation) -> Vec<u8> {
    encoded_hello(hello_of(cluster, node, incarnation))
}

#[test]
fn bad_snapshot_connections_do_not_affect_the_cluster() {
    let mut cluster = cluster("snapshot-hostile", 3, &BY_HAND);
    let load = Load::paced(&cluster, "k", 4);
    load.wait_for_more(50, LONG);
    let index = take(&cluster, 0);
    let format = identity_of(&cluster);
    let incarnation = format.members[1].incarnation;
    let port = cluster.ports.peer(0);

    let foreign = [
        hello(ClusterId(format.cluster.0 ^ 1), 1, incarnation),
        encoded_hello(Hello { feature_level: 9, ..hello_of(format.cluster, 1, incarnation) }),
        hello(ClusterId(0), 1, incarnation),
    ];
    for hello in foreign {
        let mut stream = connect(&port);
        stream.write_all(&hello).expect("it is read");
        let answer = read_frame(&mut stream).expect("an answer");
        assert!(matches!(HelloReply::decode(&parsed(&answer)), Ok(HelloReply::Refused(_))), "a stranger is refused");
        exchange(stream, &[]);
    }

    let admitted = || {
        let mut stream = connect(&port);
        stream.write_all(&hello(format.cluster, 1, incarnation)).expect("it is read");
        let answer = read_frame(&mut stream).expect("an answer");
        assert!(matches!(HelloReply::decode(&parsed(&answer)), Ok(HelloReply::Accepted(_))), "a member is let in");
        stream
    };
    let garbage =
        [vec![0; 4096], vec![0xff; 4096], u32::MAX.to_le_bytes().to_vec(), b"GET / HTTP/1.1\r\n\r\n".to_vec()];
    for bytes in garbage {
        exchange(admitted(), &bytes);
    }

    let ask = |fetch: Fetch| {
        let mut stream = admitted();
        let mut out = Vec::new();
        Transfer::Fetch(fetch).encode(&mut out);
        stream.write_all(&out).expect("it is read");
        let answer = read_frame(&mut stream).expect("an answer");
        match Transfer::decode(&parsed(&answer)).expect("a part of a transfer") {
            Transfer::Gone(gone) => gone.reason,
            other => panic!("{other:?} for {fetch:?}"),
        }
    };
    let last = EntryId { term: Term(u64::MAX), index: Index(index) };
    let unknown = Fetch { last, chain: Chain(1), offset: 0, bytes_max: u32::MAX };
    assert_eq!(ask(unknown), GoneReason::NotHere, "another entry");
    let (last, chain) = position_in(&file_of(&cluster, 0, index));
    for offset in [u64::MAX, 1 << 40] {
        let beyond = Fetch { last, chain, offset, bytes_max: u32::MAX };
        assert_eq!(ask(beyond), GoneReason::BeyondEnd, "{offset}");
    }

    // Idle connections occupy all slots. Further connections are refused, and Raft is unaffected.
    let silent: Vec<TcpStream> = (0..40).map(|_| connect(&port)).collect();
    let members: Vec<TcpStream> = (0..8).map(|_| admitted()).collect();
    load.wait_for_more(50, LONG);
    drop((silent, members));
    assert!((0..3).all(|node| cluster.is_running(node)), "a server ended");
    check(&load.finish(), &cluster);
}

/// Reads a snapshot's last entry and chain hash from its header (`src/kv/snapshot`).
fn position_in(file: &Path) -> (EntryId, Chain) {
    let bytes = std::fs::read(file).expect("a snapshot");
    let number = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
    (EntryId { term: Term(number(48)), index: Index(number(56)) }, Chain(number(64)))
}
