//! Recovering a cluster that has permanently lost its majority.

use std::time::Duration;

use serde_json::Value;
use support::wait_for;

use crate::harness::load::{parse_export, Load};
use crate::harness::Cluster;

const LONG: Duration = Duration::from_secs(60);

fn said(cluster: &Cluster, arguments: &[&str]) -> Value {
    serde_json::from_str(&cluster.ok(&[arguments, &["-o", "json"]].concat())).expect("one object")
}

/// Two of three nodes are lost with their data. The survivor has every acknowledged write, and so does the new three-node cluster.
#[test]
fn a_lost_majority_costs_nothing_that_the_last_node_had() {
    let mut cluster = Cluster::start("recover", 3);
    let ledger = {
        let load = Load::start(&cluster, "k", 16, u64::MAX);
        load.wait_for_more(2_000, LONG);
        load.finish()
    };
    assert!(ledger.refused.is_empty() && ledger.unknown.is_empty());
    cluster.wait_caught_up();
    let last = cluster.wait_for_leader();
    for node in 0..3 {
        cluster.kill(node);
    }
    let dirs: Vec<String> = (0..3).map(|node| cluster.data(node).display().to_string()).collect();
    let all: Vec<&str> = ["recover", "plan"].into_iter().chain(dirs.iter().map(String::as_str)).collect();
    assert_eq!(said(&cluster, &all)["is_majority"], true, "nothing is lost yet");
    for lost in (0..3).filter(|node| *node != last) {
        std::fs::remove_dir_all(cluster.data(lost)).expect("it is there");
    }

    let plan = said(&cluster, &["recover", "plan", &dirs[last]]);
    assert_eq!((&plan["is_majority"], &plan["use"]), (&Value::from(false), &Value::from(dirs[last].as_str())));
    let file = cluster.dir.join("last.snap").display().to_string();
    let saved = said(&cluster, &["recover", "save", &dirs[last], &file]);
    assert_eq!(saved["revision"], plan["last_index"]);
    std::fs::rename(cluster.data(last), cluster.dir.join("old")).expect("the old data stays");
    for (node, dir) in dirs.iter().enumerate() {
        let (id, peers) = (node.to_string(), cluster.peers());
        said(&cluster, &["snapshot", "restore", &file, "--data", dir, "--id", &id, "--peers", &peers]);
    }
    cluster.start_all();
    wait_for(LONG, "the new cluster serves", || cluster.cli(&["put", "new", "1"]).status.success().then_some(()));
    cluster.wait_caught_up();
    for node in 0..3 {
        let state = parse_export(&cluster.local_export(node));
        for (key, value) in &ledger.acknowledged {
            assert_eq!(state.get(key), Some(value), "an acknowledged write is lost: {key}");
        }
    }
}
