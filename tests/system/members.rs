//! Membership changes as an operator performs them, with real processes and a client that writes throughout.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use base::random::SplitMix64;
use serde_json::Value;
use testkit::wait_for;

use crate::harness::load::{Ledger, Load, parse_export};
use crate::harness::{Cluster, LONG, Setup, raftkv, succeeded, wait_until};

/// Runs `raftkv member ...`, which must succeed.
pub(crate) fn member(cluster: &Cluster, arguments: &[&str]) -> String {
    cluster.ok(&[&["member"], arguments].concat())
}

fn list(cluster: &Cluster) -> Value {
    cluster.json(&["member", "list"])
}

/// Starts a node that is not a member, and waits until the cluster lists it as waiting.
pub(crate) fn start_waiting(cluster: &mut Cluster, node: usize) {
    cluster.start_node(node);
    wait_for(LONG, "it waits to be admitted", || {
        let waiting = list(cluster)["waiting"].as_array().cloned().unwrap_or_default();
        waiting.iter().any(|waiting| waiting["id"] == node).then_some(())
    });
}

fn has_vote(cluster: &Cluster, node: usize) -> bool {
    let list = list(cluster);
    let members = list["members"].as_array().expect("a list");
    members.iter().any(|member| member["id"] == node && member["vote"] == "has")
}

#[test]
fn a_node_with_the_settings_of_the_founders_joins_and_is_admitted_c32() {
    let mut cluster = Cluster::prepare("admit", 4, Setup::default());
    cluster.founders = 3;
    // Each node has ten ports, so its id is the last digit but one.
    let template = |first: String| format!("{}{{id}}{}", &first[..first.len() - 2], &first[first.len() - 1..]);
    let (client, peer) = (template(cluster.ports.client(0)), template(cluster.ports.peer(0)));
    for node in 0..4 {
        let mut command = Command::new(raftkv());
        command.args(["serve", "--id", &node.to_string(), "--admit-new-nodes", "--peers", &cluster.peers()]);
        command.args(["--advertise-client", &client, "--advertise-peer", &peer]);
        command.args(["--listen-client", &client, "--listen-peer", &peer]);
        command.arg("--data").arg(cluster.data(node));
        cluster.start_as(node, command);
    }
    cluster.wait_for_leader();
    wait_until(LONG, "it becomes a voter", || has_vote(&cluster, 3));
    member(&cluster, &["remove", "3"]);
    assert_eq!(cluster.wait_exit(3, LONG), Some(78), "a removed node is not admitted again");
}

#[test]
fn a_cluster_grows_loses_a_disk_and_shrinks_while_it_is_written_to() {
    let mut cluster = Cluster::start_founders("members", 3, 5);
    let load = Load::paced(&cluster, "k", 16);
    let writes = testkit::amount(100, 500);
    load.wait_for_more(writes, LONG);
    for node in [3, 4] {
        start_waiting(&mut cluster, node);
        let said = member(&cluster, &["add", &node.to_string()]);
        assert!(said.contains("is a member with a vote"), "{said}");
        load.wait_for_more(writes, LONG);
    }
    assert_eq!(list(&cluster)["failures_tolerated"], 2);
    let check =
        |endpoints: &str, below| cluster.cli_at(endpoints, &["member", "check", "--ids-below", below]).status.code();
    let endpoints = cluster.endpoints();
    assert_eq!([check(&endpoints, "4"), check(&endpoints, "5"), check("unix:/nonexistent", "4")], [4, 0, 0].map(Some));
    let dry_run = member(&cluster, &["remove", "4", "--dry-run"]);
    assert!(dry_run.contains("now:  voters 0, 1, 2, 3, 4; 2 further"), "{dry_run}");
    assert!(dry_run.contains("then: voters 0, 1, 2, 3; 1 further"), "{dry_run}");

    // A disk is lost, and the node starts with an empty one.
    let lost = (cluster.wait_for_leader() + 1) % 3;
    cluster.kill(lost);
    std::fs::remove_dir_all(cluster.data(lost)).expect("it is there");
    load.wait_for_more(writes, LONG);
    start_waiting(&mut cluster, lost);
    let refused = cluster.cli(&["member", "add", &lost.to_string()]);
    assert_eq!(refused.status.code(), Some(4), "it is a member, with another disk");
    member(&cluster, &["replace", &lost.to_string()]);
    assert!(has_vote(&cluster, lost));
    wait_for(LONG, "the audit line", || {
        let log = |node| cluster.log(node);
        (0..5).any(|node| log(node).contains(&format!("action=\"member replace {lost}"))).then_some(())
    });

    // Remove the leader too. It transfers leadership first.
    let leader = cluster.wait_for_leader();
    for node in [leader, (0..5).find(|node| ![lost, leader].contains(node)).expect("there are more")] {
        let said = member(&cluster, &["remove", &node.to_string()]);
        assert!(said.contains("is no longer a member"), "{said}");
        assert_eq!(cluster.wait_exit(node, LONG), Some(78), "a removed node ends");
        cluster.start_node(node);
        assert_eq!(cluster.wait_exit(node, LONG), Some(78), "and does not come back with its old data");
        load.wait_for_more(writes, LONG);
    }
    let ledger = load.finish();
    ledger.assert_none_failed();

    // The three remaining nodes have all writes.
    let rest: Vec<usize> = (0..5).filter(|node| cluster.is_running(*node)).collect();
    assert_eq!(rest.len(), 3);
    let leader = cluster.wait_for_leader();
    assert!(cluster.cli(&["get", "k/0000000"]).status.success());
    let expected = cluster.local_export(leader);
    let state = crate::harness::load::parse_export(&expected);
    assert!(ledger.acknowledged.iter().all(|(key, value)| state.get(key) == Some(value)), "a write is lost");
    for node in rest {
        wait_until(LONG, "it has caught up", || cluster.local_export(node) == expected);
    }
}

/// A node that finds its log damaged sets it aside and gets a new copy at once, without an operator.
#[test]
fn a_damaged_disk_heals_by_itself_c34() {
    let mut cluster = Cluster::start("damaged", 3);
    let load = Load::paced(&cluster, "k", 16);
    load.wait_for_more(2_000, LONG);
    let node = (cluster.wait_for_leader() + 1) % 3;
    cluster.kill(node);
    let log = cluster.data(node).join("log-0000000000000001");
    let mut bytes = std::fs::read(&log).expect("it is there");
    bytes[20_000] ^= 1;
    std::fs::write(&log, &bytes).expect("it can be written");
    cluster.start_node(node);
    let aside = cluster.data(node).join("damaged");
    wait_until(LONG, "its data is set aside", || aside.join("log-0000000000000001").exists());
    wait_until(LONG, "it votes again, and nothing of its old data is left", || !aside.exists());
    assert!(has_vote(&cluster, node));
    let writes = testkit::amount(100, 500);
    load.wait_for_more(writes, LONG);
    // After another restart the node uses the new copy.
    cluster.restart(node);
    load.wait_for_more(writes, LONG);
    let ledger = load.finish();
    ledger.assert_none_failed();
    ledger.check(&cluster);
}

/// A follower recovers without an operator, wherever its files are damaged. `RAFTKV_DAMAGES` sets the number of rounds. Two rounds
/// in seven truncate a file, and the others flip a bit.
#[test]
fn damage_anywhere_heals_c34() {
    let count = std::env::var("RAFTKV_DAMAGES").ok().and_then(|count| count.parse().ok()).unwrap_or(3);
    let mut random = SplitMix64::new(testkit::seed());
    let mut cluster = Cluster::start("anywhere", 3);
    let mut ledger = Ledger::default();
    for round in 0..count {
        let load = Load::start(&cluster, &format!("k{round}"), 4, 300);
        wait_until(LONG, "writes are under way", || load.acknowledged() >= 50);
        let node = (cluster.wait_for_leader() + 1) % 3;
        cluster.kill(node);
        let what = damage(&cluster.data(node), matches!(round % 7, 1 | 4), &mut random);
        cluster.start_node(node);
        wait_until_whole(&cluster, node, &format!("{what} in round {round}"));
        let written = load.finish();
        ledger.acknowledged.extend(written.acknowledged);
        ledger.refused.extend(written.refused);
    }
    ledger.check(&cluster);
}

fn wait_until_whole(cluster: &Cluster, node: usize, damage: &str) {
    wait_for(LONG, &format!("node {node} is whole after {damage}"), || {
        let serves = cluster.cli_at(&cluster.ports.client(node), &["get", "none"]).status.code() == Some(3);
        let is_whole = serves && !cluster.data(node).join("REJOINS").exists();
        (is_whole && list(cluster)["failures_tolerated"] == 1 && has_vote(cluster, node)).then_some(())
    });
}

/// Damage to the log's last batch looks like a torn write, because no later record shows that it was synced. The leader detects the loss.
#[test]
fn damage_of_the_last_acknowledged_entry_heals_c34() {
    const VALUE: &str = "the last value in the log";
    let mut cluster = Cluster::start("last-entry", 3);
    let mut client = client::Client::new(client::Settings::new(vec![cluster.ports.client(0)])).expect("a client");
    client.put(b"k", VALUE.as_bytes()).expect("it is written");
    let node = (cluster.wait_for_leader() + 1) % 3;
    wait_for(LONG, "the leader has the node's acknowledgement", || {
        let members = client.admin().members(&cluster.ports.client(cluster.leader()?)).ok()?;
        (members.members[node].matched? >= client.get(b"k").ok()??.revision).then_some(())
    });
    // A new leader would not know of the acknowledgement, and would repair the log normally.
    let mut disk_and_term = |cluster: &Cluster| {
        let address = cluster.ports.client(cluster.wait_for_leader());
        let disk = client.admin().members(&address).expect("an answer").members[node].member.incarnation;
        (disk, client.status_of(&address).expect("an answer").term)
    };
    let before = disk_and_term(&cluster);
    cluster.kill(node);
    let log = cluster.data(node).join("log-0000000000000001");
    let mut bytes = std::fs::read(&log).expect("it is there");
    let at = bytes.windows(VALUE.len()).position(|window| window == VALUE.as_bytes()).expect("it is durable");
    bytes[at..].fill(0);
    std::fs::write(&log, &bytes).expect("it can be written");
    cluster.start_node(node);
    wait_until_whole(&cluster, node, "the loss of its last entry");
    assert_ne!(disk_and_term(&cluster), before, "a disk that has forgotten votes no more");
    assert_eq!(parse_export(&cluster.local_export(node))["k"], VALUE);
}

/// Flips a bit in the used part of a file, or truncates the file. Returns a description of the damage.
fn damage(data: &Path, is_cut: bool, random: &mut SplitMix64) -> String {
    let files = std::fs::read_dir(data).expect("it is there").map(|file| file.expect("it can be listed").path());
    let is_nodes = |path: &PathBuf| {
        let name = path.file_name().expect("a file").to_string_lossy().into_owned();
        !name.contains('.') && ["log-", "meta-", "snapshot-"].iter().any(|kind| name.starts_with(kind))
    };
    let mut files: Vec<PathBuf> = files.filter(is_nodes).collect();
    files.sort();
    let path = &files[(random.draw() % files.len() as u64) as usize];
    let mut bytes = std::fs::read(path).expect("it is there");
    let used = bytes.iter().rposition(|byte| *byte != 0).expect("it is not empty") + 1;
    let at = (random.draw() % used as u64) as usize;
    if is_cut {
        bytes.truncate(at);
    } else {
        bytes[at] ^= 1 << (random.draw() % 8);
    }
    std::fs::write(path, &bytes).expect("there is space");
    format!("byte {at} of {} {}", path.display(), if is_cut { "and all behind it are lost" } else { "was flipped" })
}

#[test]
fn one_node_grows_one_by_one_and_the_leaders_leave() {
    let size = testkit::amount(3, 7);
    let minority = size / 2;
    let mut cluster = Cluster::start_founders("grown", 1, size);
    let load = Load::paced(&cluster, "k", 4);
    for node in 1..size {
        load.wait_for_more(50, LONG);
        start_waiting(&mut cluster, node);
        member(&cluster, &["add", &node.to_string()]);
    }
    assert_eq!(list(&cluster)["failures_tolerated"], minority);
    for _ in 0..minority {
        let leader = cluster.wait_for_leader();
        member(&cluster, &["remove", &leader.to_string()]);
        assert_eq!(cluster.wait_exit(leader, LONG), Some(78));
        load.wait_for_more(50, LONG);
    }
    let ledger = load.finish();
    ledger.assert_none_failed();
    assert!(holds(&cluster, &ledger.acknowledged));
}

/// Starts one of three nodes. In its settings, each node whose id is less than `moved` has the ports reserved for node `id + 3`.
fn start_moved(cluster: &mut Cluster, node: usize, moved: usize) {
    let place = |other: usize| {
        let slot = if other < moved { other + 3 } else { other };
        format!("{other}={}/{}", cluster.ports.client(slot), cluster.ports.peer(slot))
    };
    let peers: Vec<String> = (0..3).map(place).collect();
    let mut command = std::process::Command::new(crate::harness::raftkv());
    command.args(["serve", "--id", &node.to_string(), "--peers", &peers.join(","), "--data"]).arg(cluster.data(node));
    cluster.start_as(node, command);
}

fn wait_until_moved(cluster: &Cluster, node: usize) {
    let address = cluster.ports.peer(node + 3);
    wait_for(LONG, "the cluster knows where the node is now", || {
        let list: Value = serde_json::from_slice(&cluster.cli(&["member", "list", "-o", "json"]).stdout).ok()?;
        let members = list["members"].as_array()?;
        members.iter().any(|member| member["id"] == node && member["peer_address"] == *address).then_some(())
    });
}

/// C-37: one node after the other moves to other ports, and the client follows.
#[test]
fn all_nodes_move_while_the_cluster_is_written_to() {
    let mut cluster = Cluster::start_founders("moved", 3, 6);
    let load = Load::paced(&cluster, "k", 4);
    for node in 0..3 {
        load.wait_for_more(testkit::amount(40, 200), LONG);
        cluster.stop(node, LONG);
        start_moved(&mut cluster, node, node + 1);
        wait_until_moved(&cluster, node);
    }
    let ledger = load.finish();
    ledger.assert_none_failed();
    assert!(holds(&cluster, &ledger.acknowledged));
}

/// All nodes move at once, so one becomes leader before its new address is recorded. A leader cannot verify its own address.
#[test]
fn all_nodes_move_at_once_c37() {
    let mut cluster = Cluster::start_founders("all-moved", 3, 6);
    for node in 0..3 {
        let is_formed = || cluster.cli_at(&cluster.ports.client(node), &["scan"]).status.success();
        wait_until(LONG, "it belongs to the cluster", is_formed);
    }
    cluster.kill_all();
    (0..3).for_each(|node| start_moved(&mut cluster, node, 3));
    (0..3).for_each(|node| wait_until_moved(&cluster, node));
    for slot in 3..6 {
        succeeded(&cluster.cli_at(&cluster.ports.client(slot), &["update", "k", "v"]));
    }
}

/// Whether the cluster has all the acknowledged writes.
fn holds(cluster: &Cluster, acknowledged: &BTreeMap<String, String>) -> bool {
    let state = parse_export(cluster.ok(&["export"]).as_bytes());
    acknowledged.iter().all(|(key, value)| state.get(key) == Some(value))
}
