//! The reports about a node that has had no leader since its start.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value;
use support::bucket::Mode;

use crate::harness::{Cluster, LONG, text, wait_until};
use crate::pair::Pair;

/// A leader logs its clock again after this drift.
const DRIFT_MS: u64 = engine::limits::CLOCK_OFFSET_ERROR_MS_MAX;

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970").as_millis() as u64
}

fn in_one_line(output: &[u8]) -> String {
    Vec::from_iter(text(output).split_whitespace()).join(" ")
}

/// Restarts node 0 while no other runs, and returns its status. The node finds no commit index, whenever it was killed.
fn restart_alone(cluster: &mut Cluster) -> Value {
    cluster.kill_all();
    std::fs::write(cluster.data(0).join("log-end.mark"), "").expect("it can be written");
    cluster.start_node(0);
    wait_until(LONG, "node 0 answers", || cluster.status_of(0).is_some_and(|node| node["term"].is_u64()));
    cluster.status_of(0).expect("it answers")
}

#[test]
fn a_node_without_a_leader_does_not_look_empty() {
    let mut cluster = Cluster::start("waiting-log", 3);
    cluster.succeed("put key value");
    cluster.wait_caught_up();
    let last = cluster.applied();
    let log = restart_alone(&mut cluster)["waiting_log"].clone();
    assert!(log["last_index"] == last && log["last_written_ms"].is_u64(), "{log}");
    let line = format!("node 0: its log ends at revision {last} of term {}, and was last written", log["last_term"]);
    for command in [&["status"][..], &["status", "--local"]] {
        let said = in_one_line(&cluster.cli(command).stdout);
        assert!(said.contains(&line) && said.contains(" ? ? ? "), "{said}");
    }
}

#[test]
fn a_node_that_has_stopped_cleanly_shows_its_keys_without_a_leader_c284() {
    let mut cluster = Cluster::start("waiting-stopped", 3);
    cluster.succeed("put key value");
    cluster.wait_caught_up();
    [1, 2].into_iter().for_each(|node| cluster.kill(node));
    cluster.stop(0, LONG);
    cluster.start_node(0);
    let shows_all = |node: Value| node["keys"] == 1 && node["waiting_log"]["unapplied"] == 0;
    wait_until(LONG, "node 0 has applied its log", || cluster.status_of(0).is_some_and(shows_all));
}

#[test]
fn the_time_of_a_log_is_that_of_its_last_write_and_no_start_changes_it() {
    let Pair { mut cluster, store } = Pair::start("waiting-time");
    // Neither node goes on alone.
    store.set_mode(Mode::Denies);
    cluster.succeed("put first 1");
    // Log time stands still during an outage, so it alone does not date the next write.
    restart_alone(&mut cluster);
    cluster.start_node(1);
    cluster.wait_for_leader();
    let before = now_ms();
    cluster.succeed("put second 2");
    cluster.wait_caught_up();
    let (last, after) = (cluster.applied(), now_ms());
    assert_eq!(cluster.status_of(0).expect("it answers")["waiting_log"], Value::Null);

    let log = restart_alone(&mut cluster)["waiting_log"].clone();
    assert!(log["last_index"] == last && log["unapplied"] == last, "{log}");
    let written = log["last_written_ms"].as_u64().expect("a time");
    assert!((before - DRIFT_MS..after + DRIFT_MS).contains(&written), "{before} {written} {after}");
    assert_eq!(restart_alone(&mut cluster)["waiting_log"], log);

    let said = in_one_line(&cluster.cli(&["status"]).stdout);
    let line =
        format!("node 0: its log ends at revision {last} of term {}, and was last written at 2", log["last_term"]);
    assert!(said.contains(&line) && said.contains(" ? ? ? "), "{said}");
    let overview = cluster.client(LONG).diagnostics(&cluster.ports.client(0), "overview?seconds=0").expect("a report");
    let overview: Value = overview.parse().expect("it is JSON");
    assert_eq!(overview["nodes"][0]["waiting_log"]["last_written_ms"], written);

    cluster.start_node(1);
    cluster.wait_for_leader();
    cluster.wait_caught_up();
    let node = cluster.status_of(0).expect("it answers");
    assert!(node["keys"] == 2 && node["waiting_log"].is_null(), "{node}");

    // The leader's clock is now known only from the snapshot.
    cluster.succeed("put third 3");
    cluster.wait_caught_up();
    cluster.ok(&["snapshot", "take", "--node", "0"]);
    let before = now_ms();
    cluster.succeed("put fourth 4");
    cluster.wait_caught_up();
    let during = before - DRIFT_MS..now_ms() + DRIFT_MS;
    let node = restart_alone(&mut cluster);
    let written = node["waiting_log"]["last_written_ms"].as_u64().expect("a time");
    assert!(node["keys"] == 3 && during.contains(&written), "{during:?} {node}");
}

#[test]
fn a_claim_shows_the_log_that_it_vouches_for() {
    let mut pair = Pair::start("waiting-claim");
    pair.succeed("put key value");
    pair.store.set_mode(Mode::Denies);
    pair.kill_all();
    pair.store.set_mode(Mode::Works);
    let last = restart_alone(&mut pair)["durable_index"].clone();
    let claimed = pair.claim(0);
    let said = in_one_line(&claimed.stderr);
    assert!(claimed.status.success(), "{said}");
    assert!(said.contains(&format!("node 0: its log ends at revision {last} ")) && said.contains(" UTC"), "{said}");
}
