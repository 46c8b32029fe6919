//! The Snapshot call at a node without a majority (C-42).

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use testkit::wait_for;

use super::{Gateway, LONG, b64, int, pairs, start, start_all, start_node};
use crate::backup::restore;
use crate::harness::{Cluster, Setup, wait_until};

/// Returns the file, or the message of the error.
fn save(cluster: &Cluster, node: usize) -> Result<Vec<u8>, String> {
    let etcd = wait_for(LONG, "the port is open", || Gateway::try_connect(cluster, node));
    let mut replies = etcd.try_stream("maintenance/snapshot", json!({}))?;
    let mut file = Vec::new();
    let mut size = None;
    loop {
        let reply = replies.result();
        file.extend(BASE64_STANDARD.decode(reply["blob"].as_str().expect("no part is empty")).expect("base64"));
        let remaining = int(&reply["remaining_bytes"]) as usize;
        assert_eq!(*size.get_or_insert(file.len() + remaining), file.len() + remaining);
        if remaining == 0 {
            return Ok(file);
        }
    }
}

fn all_keys(cluster: &Cluster, node: usize) -> Value {
    Gateway::connect(cluster, node).call("kv/range", json!({ "key": "AA==", "range_end": "AA==" }))["kvs"].clone()
}

/// Restores the file on three nodes, which form a cluster only if each converts it to the same bytes.
fn restored(name: &str, file: &[u8]) -> Cluster {
    let mut cluster = Cluster::prepare(name, 3, Setup::default());
    let path = cluster.dir.join("last.db");
    std::fs::write(&path, file).expect("a file");
    for node in 0..3 {
        let output = restore(&cluster, node, &path);
        assert!(String::from_utf8_lossy(&output.stdout).contains("from a node without a majority"), "{output:?}");
    }
    start_all(&mut cluster);
    cluster
}

#[test]
fn a_survivor_sends_its_snapshot_and_its_whole_log_c42() {
    let mut cluster = start("etcd-survivor", 3, Setup::default());
    let mut etcd = Gateway::connect(&cluster, 0);
    etcd.put("in-snapshot", "1");
    cluster.succeed("snapshot take --node 0");
    let lease = etcd.call("lease/grant", json!({ "TTL": 3_600 }))["ID"].clone();
    etcd.call("kv/put", json!({ "key": b64("leased"), "lease": lease }));
    // The log takes several replies.
    (0..4).for_each(|number| _ = etcd.put(&format!("large-{number}"), &"v".repeat(400_000)));
    let before = all_keys(&cluster, 0);
    cluster.wait_caught_up();
    (1..3).for_each(|node| cluster.kill(node));
    let has_no_leader = || etcd.call("maintenance/status", json!({})).get("leader").is_none().then_some(());
    wait_for(LONG, "the survivor has no leader", has_no_leader);

    let file = save(&cluster, 0).expect("a file");
    assert!(all_keys(&restored("etcd-survivor-new", &file), 1) == before);
}

#[test]
fn a_node_that_is_still_forming_its_cluster_gives_an_error_that_clients_retry() {
    let setup = Setup::with_flags(&["--election-timeout=10s"]);
    let mut cluster = Cluster::prepare("etcd-snapshot-forming", 3, setup);
    start_node(&mut cluster, 0);
    let why = save(&cluster, 0).expect_err("the other members are missing");
    assert!(why.contains("etcdserver: no leader"), "{why}");
}

/// A node that restarts without a majority applies nothing, so all its writes are only in its log.
#[test]
fn a_restarted_survivor_without_a_snapshot_sends_the_writes_that_it_has_not_applied_c42() {
    let mut cluster = start("etcd-survivor-restarted", 3, Setup::default());
    Gateway::connect(&cluster, 0).put("k", "acknowledged");
    let written = int(&all_keys(&cluster, 0)[0]["mod_revision"]) as u64;
    cluster.wait_caught_up();
    cluster.kill_all();
    std::fs::remove_dir_all(cluster.data(1)).expect("a directory");
    (0..2).for_each(|node| start_node(&mut cluster, node));

    let refusal = || save(&cluster, 1).expect_err("the node has no data");
    let why = wait_for(LONG, "the node gives up", || Some(refusal()).filter(|why| !why.contains("no leader")));
    assert!(why.contains("belongs to no cluster yet"), "{why}");
    let file = save(&cluster, 0).expect("a file");
    // `etcdutl snapshot status` counts the log, or the best backup could seem to be the oldest.
    let path = cluster.dir.join("survivor.db");
    std::fs::write(&path, &file).expect("a file");
    let totals = datadir::inspect::totals(&path).expect("an intact file");
    assert!(totals.revision >= written && totals.log_entries > 0, "{totals:?}");
    let mut cluster = restored("etcd-survivor-restarted-new", &file);
    assert_eq!(pairs(&all_keys(&cluster, 2)), "k=acknowledged");

    // An undo also reads the log of the file.
    Gateway::connect(&cluster, 0).put("k", "spoilt");
    let dir = cluster.dir.display();
    cluster.succeed(&format!("undo --key k --from {dir}/last.db --plan {dir}/undo.plan --yes"));
    assert_eq!(pairs(&all_keys(&cluster, 2)), "k=acknowledged");

    // The only snapshot of the new cluster is the one that the restore wrote, whose position is provisional.
    Gateway::connect(&cluster, 0).put("l", "too");
    cluster.wait_caught_up();
    cluster.kill_all();
    start_node(&mut cluster, 0);
    let file = save(&cluster, 0).expect("a file");
    assert_eq!(pairs(&all_keys(&restored("etcd-survivor-restarted-again", &file), 1)), "k=acknowledged l=too");
}

/// The applied state of the restarted node is empty, and would let everyone save.
#[test]
fn a_survivor_checks_the_users_in_its_log_c42() {
    let mut cluster = start("etcd-survivor-users", 3, Setup::default());
    let password = cluster.dir.join("password").display().to_string();
    std::fs::write(&password, "a-long-enough-password").expect("a file");
    cluster.succeed(&format!("user add root --new-password-file {password}"));
    cluster.succeed("user grant root admin ");
    cluster.succeed("user revoke default write ");
    cluster.wait_caught_up();
    cluster.kill_all();
    start_node(&mut cluster, 0);
    assert_eq!(save(&cluster, 0), Err("etcdserver: user name is empty".to_owned()));
    let log = || cluster.log(0);
    let is_denial = |line: &str| line.contains("snapshot save without a majority") && line.contains("denied");
    wait_until(LONG, "the audit line", || log().lines().any(is_denial));
}
