//! A real node that applies writes wrongly (C-43) stops and reports the index, refuses to start again, and rejoins after a good state
//! is restored. The cluster keeps serving throughout.
#![cfg(planted_bugs)]

use crate::harness::{Cluster, LONG, Setup, raftkv, succeeded, text};

/// The planted bug. It is enabled on all nodes, but affects only node 1.
const BUG: (&str, &str) = ("RAFTKV_SABOTAGE", "write-counted-twice");

/// Writes one key for each number in the range.
fn import(cluster: &Cluster, numbers: std::ops::Range<u32>) {
    cluster.import(numbers.map(|number| (number.to_string(), number.to_string())));
}

#[test]
fn sabotage_a_node_that_differs_stops_and_comes_back_with_a_good_state() {
    let setup = Setup { env: vec![(BUG.0.to_owned(), BUG.1.to_owned())], ..Setup::default() };
    let mut cluster = Cluster::start_with("diverged", 3, setup);
    import(&cluster, 0..300);
    let compared = cluster.cli(&["verify"]);
    let said = text(&compared.stdout);
    assert_eq!(compared.status.code(), Some(9), "{said}");
    assert!(said.starts_with("node 1 differs from the majority at index "), "{said}");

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
    assert!(said.starts_with("replaced this node's state by 5001 keys"), "{said}");
    assert!(!said.contains("raftkv serve"), "the node keeps its own settings: {said}");
    let mut command = cluster.command(1);
    command.env_remove(BUG.0);
    cluster.start_as(1, command);
    cluster.wait_caught_up();
    assert!(cluster.ok(&["verify"]).starts_with("all states are equal at index "));
    // The node votes and counts towards the quorum again.
    cluster.kill(0);
    cluster.ok(&["put", "more", "x", "--timeout", "20s"]);
    assert!(cluster.is_running(1) && cluster.is_running(2));
}
