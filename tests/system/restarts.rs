//! Ordinary restarts never cause an intact data directory to be refused (C-38, C-77).

use std::process::Stdio;

use testkit::{Ports, amount, wait_for};

use crate::harness::{Cluster, LONG, Setup, wait_until};

/// Repeatedly restarts nodes under load: one node, one node twice in a row, all nodes, and all nodes at new addresses.
#[test]
fn no_restart_and_no_move_gets_a_good_disk_refused_c38() {
    let restarts = amount(5, 100);
    let (mut cluster, mut other_ports) = (Cluster::prepare("restarts", 3, Setup::default()), Ports::take());
    let start = |cluster: &mut Cluster, node| cluster.start_node_with(node, &["--snapshot-log-bytes", "1MiB"]);
    (0..3).for_each(|node| start(&mut cluster, node));
    for round in 0..restarts {
        let key = format!("round-{round}");
        cluster.retry(LONG, &["update", &key, "1"]);
        let before = cluster.applied();
        let mut load = cluster.client_command(&[
            "bench",
            "update",
            amount("--rate=200", "--rate=1000"),
            "--duration=60",
            "--keys=100",
        ]);
        let mut load = load.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it runs");
        wait_until(LONG, "the load", || cluster.applied() > before + 20);

        let (one, kind) = (round % 3, round % 5);
        let nodes = if kind < 3 { one..one + 1 } else { 0..3 };
        if kind == 1 {
            cluster.stop(one, LONG);
        }
        nodes.clone().for_each(|node| cluster.kill(node));
        load.kill().and_then(|()| load.wait()).expect("it ends");
        if kind == 2 {
            start(&mut cluster, one);
            wait_until(LONG, "it listens", || crate::harness::listens(&cluster.ports.peer(one)));
            cluster.kill(one);
        } else if kind == 4 {
            std::mem::swap(&mut cluster.ports, &mut other_ports);
        }
        nodes.for_each(|node| start(&mut cluster, node));
        wait_for(LONG, "all is well", || {
            assert!((0..3).all(|node| cluster.is_running(node)), "a node has ended in round {round}");
            cluster.cli(&["status"]).status.success().then_some(())
        });
    }
    cluster.wait_caught_up();
    for node in 0..3 {
        assert!(!cluster.data(node).join("damaged").exists(), "node {node} has set its data aside");
        assert_eq!(String::from_utf8_lossy(&cluster.local_export(node)).matches("round-").count(), restarts);
    }
}
