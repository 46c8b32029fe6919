//! Recovering a cluster that has permanently lost its majority.

use serde_json::Value;

use crate::harness::load::{Load, parse_export};
use crate::harness::{Cluster, LONG};

/// Two of three nodes are lost with their data. The survivor has every acknowledged write, and so does the new three-node cluster.
#[test]
fn a_lost_majority_costs_nothing_that_the_last_node_had() {
    let mut cluster = Cluster::start("recover", 3);
    let ledger = {
        let load = Load::start(&cluster, "k", 16, u64::MAX);
        load.wait_for_more(testkit::amount(500, 2_000), LONG);
        load.finish()
    };
    ledger.assert_none_failed();
    cluster.wait_caught_up();
    let last = cluster.wait_for_leader();
    cluster.kill_all();
    let dirs: Vec<String> = (0..3).map(|node| cluster.data(node).display().to_string()).collect();
    let all: Vec<&str> = ["recover", "plan"].into_iter().chain(dirs.iter().map(String::as_str)).collect();
    assert_eq!(cluster.json(&all)["is_majority"], true, "nothing is lost yet");
    for lost in (0..3).filter(|node| *node != last) {
        std::fs::remove_dir_all(cluster.data(lost)).expect("it is there");
    }

    let plan = cluster.json(&["recover", "plan", &dirs[last]]);
    assert_eq!((&plan["is_majority"], &plan["use"]), (&Value::from(false), &Value::from(dirs[last].as_str())));
    let file = cluster.dir.join("last.snap").display().to_string();
    let saved = cluster.json(&["recover", "save", &dirs[last], &file]);
    assert_eq!(saved["revision"], plan["last_index"]);
    std::fs::rename(cluster.data(last), cluster.dir.join("old")).expect("the old data stays");
    for (node, dir) in dirs.iter().enumerate() {
        let (id, peers) = (node.to_string(), cluster.peers());
        cluster.json(&["snapshot", "restore", &file, "--data", dir, "--id", &id, "--peers", &peers]);
    }
    cluster.start_all();
    cluster.retry(LONG, &["put", "new", "1"]);
    cluster.wait_caught_up();
    for node in 0..3 {
        let state = parse_export(&cluster.local_export(node));
        for (key, value) in &ledger.acknowledged {
            assert_eq!(state.get(key), Some(value), "an acknowledged write is lost: {key}");
        }
    }
}
