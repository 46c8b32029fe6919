//! A rolling upgrade from the first release, and back, under load. `.ci/upgrade` builds that release from the history and runs this.

use std::process::Command;
use std::time::Duration;

use support::wait_for;

use crate::harness::load::Load;
use crate::harness::{Cluster, Setup};

const LONG: Duration = Duration::from_secs(60);

/// Stops a node, and starts it as another version on the same data.
fn replace(cluster: &mut Cluster, node: usize, program: Option<&str>, level: &str) {
    cluster.signal(node, libc::SIGTERM);
    assert_eq!(cluster.wait_exit(node, LONG), Some(0));
    let mut command = cluster.command(node);
    command.env("RAFTKV_CLUSTER_LEVEL", level);
    match program {
        Some(program) => {
            let mut other = Command::new(program);
            other.args(command.get_args());
            cluster.start_as(node, other);
        }
        None => cluster.start_as(node, command),
    }
    cluster.wait_caught_up();
}

#[test]
#[ignore = "needs the program of the first release in RAFTKV_FIRST_RELEASE: .ci/upgrade builds it"]
fn a_cluster_is_upgraded_and_taken_back_under_load() {
    let first = std::env::var("RAFTKV_FIRST_RELEASE").expect("RAFTKV_FIRST_RELEASE names a program");
    let mut cluster = Cluster::prepare("upgrade", 3, Setup::default());
    for node in 0..3 {
        let mut old = Command::new(&first);
        old.args(cluster.command(node).get_args());
        cluster.start_as(node, old);
    }
    cluster.wait_for_leader();
    let load = Load::start(&cluster, "k", 16, u64::MAX);
    let mut increments = 0;
    for (program, level) in [(None, "hold"), (Some(first.as_str()), "hold"), (None, "auto")] {
        for node in 0..3 {
            load.wait_for_more(200, LONG);
            replace(&mut cluster, node, program, level);
            // The command line of either version writes to any mixture of both, and a held level keeps the way back open.
            // Not after the last upgrade: the change of the members below is to raise the level.
            for client in [crate::harness::raftkv(), &first].into_iter().filter(|_| level == "hold" || node < 2) {
                let said = Command::new(client)
                    .args(["--endpoints", &cluster.endpoints(), "increment", "sum"])
                    .output()
                    .expect("it runs");
                increments += 1;
                assert_eq!(String::from_utf8_lossy(&said.stdout).trim(), increments.to_string(), "{said:?}");
            }
        }
        load.wait_for_more(200, LONG);
    }
    // What the first release does not know can be used as soon as all nodes are new.
    let next = (cluster.wait_for_leader() + 1) % 3;
    assert!(cluster.cli(&["member", "lead", &next.to_string()]).status.success());
    load.wait_for_more(200, LONG);
    // So can a change of the members; from then on the first release refuses the data (C-36).
    let lost = (cluster.wait_for_leader() + 1) % 3;
    cluster.kill(lost);
    std::fs::remove_dir_all(cluster.data(lost)).expect("it is there");
    cluster.start_node(lost);
    let replace = ["member", "replace", &lost.to_string()];
    wait_for(LONG, "the new disk is admitted", || cluster.cli(&replace).status.success().then_some(()));
    load.wait_for_more(200, LONG);
    let back = (lost + 1) % 3;
    cluster.kill(back);
    let mut old = Command::new(&first);
    old.args(cluster.command(back).get_args());
    cluster.start_as(back, old);
    assert_eq!(cluster.wait_exit(back, LONG), Some(78), "it does not know the members");
    cluster.start_node(back);
    load.finish().check(&cluster);
}
