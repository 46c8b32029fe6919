//! A real node that applies writes wrongly (C-43) stops and reports the index, refuses to start again, and rejoins after a good state
//! is restored. The cluster keeps serving throughout.

use std::fs;

use base::disk::Disk;
use kv::Store;
use protocol::command::Command;
use storage::snapshot::{self, Snapshots};

use crate::harness::{Cluster, LONG, raftkv, succeeded, text};

/// Writes one key for each number in the range.
fn import(cluster: &Cluster, numbers: std::ops::Range<u32>) {
    cluster.import(numbers.map(|number| (number.to_string(), number.to_string())));
}

/// Writes one key, and gives node 1 a snapshot with valid checksums in which that write has had another effect.
fn apply_a_write_wrongly(cluster: &mut Cluster) {
    for value in ["old", "new"] {
        cluster.ok(&["update", "key", value]);
        cluster.wait_caught_up();
        cluster.succeed("snapshot take --node 1");
    }
    cluster.stop(1, LONG);

    let (disk, data) = (Disk::real(), cluster.data(1));
    let snapshots = Snapshots::open(&disk, &data).expect("the node has stopped");
    let indexes = Vec::from_iter(snapshots.kept().map(|summary| summary.position.id.index));
    let [.., before, after] = indexes[..] else { panic!("the node keeps two snapshots: {indexes:?}") };
    let path = |index: protocol::Index| data.join(format!("snapshot-{:016x}", index.0));
    let header = snapshots.header(after).expect("it is intact");
    let mut store = Store::restore(snapshot::load(&disk, &path(before)).expect("it is intact"));
    store.apply(after, &Command::Update { key: b"key", value: b"wrong" });
    store.publish(after);
    fs::remove_file(path(after)).expect("it exists");
    snapshot::write(&disk, &path(after), &header, &store).expect("there is space");
    cluster.start_node(1);
    cluster.wait_caught_up();
}

fn assert_verify_names_node_1(cluster: &Cluster) {
    let compared = cluster.cli(&["verify"]);
    let said = text(&compared.stdout);
    assert_eq!(compared.status.code(), Some(9), "{said}");
    assert!(said.starts_with("node 1 differs from the majority at index "), "{said}");
}

#[test]
fn a_node_that_differs_stops_and_comes_back_with_a_good_state_c43() {
    let mut cluster = Cluster::start("diverged", 3);
    import(&cluster, 0..300);
    apply_a_write_wrongly(&mut cluster);
    assert_verify_names_node_1(&cluster);

    // By then, the nodes have compared their states themselves.
    import(&cluster, 300..5_000);
    assert_eq!(cluster.wait_exit(1, LONG), Some(70));
    let log = || cluster.log(1);
    assert!(log().contains("differs from that of the majority at index 4096 ("), "{}", log());
    cluster.ok(&["put", "after", "x"]);

    cluster.start_node(1);
    assert_eq!(cluster.wait_exit(1, LONG), Some(78));
    let log = cluster.log(1);
    assert!(log.contains("DIVERGED for details") && log.contains("raftkv snapshot restore"), "{log}");

    let file = cluster.dir.join("good.snap");
    let file = file.to_str().expect("text");
    cluster.ok(&["snapshot", "save", file]);
    let (data, peers) = (cluster.data(1), cluster.peers());
    let node = ["--id", "1", "--peers", &peers, "--data", data.to_str().expect("text")];
    let restored = std::process::Command::new(raftkv()).args(["snapshot", "restore", file]).args(node).output();
    let said = succeeded(&restored.expect("the command runs"));
    assert!(said.starts_with("replaced this node's state by 5002 keys"), "{said}");
    assert!(!said.contains("raftkv serve"), "the node keeps its own settings: {said}");
    cluster.start_node(1);
    cluster.wait_caught_up();
    assert!(cluster.ok(&["verify"]).starts_with("all states are equal at index "));
    // The node votes and counts towards the quorum again.
    cluster.kill(0);
    cluster.ok(&["put", "more", "x", "--timeout", "20s"]);
    assert!(cluster.is_running(1) && cluster.is_running(2));
}

#[test]
#[cfg(planted_bugs)]
fn sabotage_a_write_that_is_counted_twice_is_found() {
    use base::sabotage::{Bug, VARIABLE};

    // All nodes arm the bug, but it affects only node 1.
    let bug = Bug::WriteCountedTwice;
    let setup = crate::harness::Setup { env: vec![(VARIABLE.to_owned(), bug.name().to_owned())], ..Default::default() };
    let mut cluster = Cluster::start_with("counted-twice", 3, setup);
    // It needs commands for single keys, and an import sends transactions.
    let mut client = cluster.client(LONG);
    for number in 0..300_u32 {
        client.update(&number.to_be_bytes(), b"value").expect("it is written");
    }
    assert_verify_names_node_1(&cluster);
    import(&cluster, 300..5_000);
    assert_eq!(cluster.wait_exit(1, LONG), Some(70));
    bug.record_found();
}
