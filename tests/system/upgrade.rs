//! Rolling upgrades from the last release, and back, under load. `.ci/upgrade` builds that release and runs this.
//! `etcd/upgrade.rs` has those with history, and `stored` opens the data of all releases.

use std::process::Command;

use support::bucket::{FakeStore, Mode};

use crate::harness::load::Load;
use crate::harness::{Cluster, LONG, Setup, raftkv, releases, text, wait_until};
use crate::pair::{BUCKET, LOCATION, Pair};
use crate::{forwarding, snapshots};

#[test]
#[ignore = "needs the last release: `.ci/upgrade` runs it"]
fn a_cluster_at_level_0_rolls_under_load_and_hold() {
    roll(0, "hold");
}

#[test]
#[ignore = "needs the last release: `.ci/upgrade` runs it"]
fn a_cluster_at_level_3_rolls_under_load() {
    roll(3, "auto");
}

/// The older member has no setting `witness`, so only a command gives such a pair its witness.
#[test]
#[ignore = "needs the last release: `.ci/upgrade` runs it"]
fn a_pair_with_a_member_of_the_last_release_serves_and_gets_its_witness_by_the_command() {
    let mut pair = Pair::prepare("upgrade-pair", 2, &[], FakeStore::start(BUCKET));
    let endpoint = pair.store.endpoint();
    start(&mut pair, 0, &releases::last_program());
    pair.start_node_with(1, &["--witness", LOCATION, "--witness-endpoint", &endpoint, "--witness-region=us-east-1"]);
    for (leader, reason) in [("0", "only if it has the same setting"), ("1", "node 0 does not have the same setting")] {
        pair.retry(LONG, &["member", "lead", leader]);
        wait_until(LONG, reason, || text(&pair.cli(&["status", "-o", "json"]).stdout).contains(reason));
        pair.succeed("update key value");
    }
    assert_eq!(pair.store.requests(), 0);

    let mut pair = pair.with_witness();
    wait_until(LONG, "no problem is left", || pair.cli(&["status"]).status.success());
    pair.kill(1);
    pair.retry(LONG, &["update", "alone", "value"]);
}

#[test]
#[ignore = "needs the last release: `.ci/upgrade` runs it"]
fn a_member_that_has_stopped_without_the_bucket_returns_by_snapshot_with_the_last_release_c390() {
    let mut pair = Pair::without_witness("upgrade-leaver", 2, &snapshots::BY_HAND).with_witness();
    let stayer = pair.wait_for_leader();
    let leaver = 1 - stayer;
    pair.store.set_mode(Mode::Denies);
    pair.stop(leaver, LONG);
    pair.succeed("put alone 1");
    pair.store.set_mode(Mode::Works);
    snapshots::cut_off(&pair, &[stayer]);
    start(&mut pair, leaver, &releases::last_program());
    pair.wait_until_armed();
    assert_eq!(snapshots::counter(&pair, leaver, "snapshots_installed"), 1);
}

#[test]
#[ignore = "needs the last release: `.ci/upgrade` runs it"]
fn a_write_is_redirected_if_the_follower_or_the_leader_runs_the_last_release_c391() {
    let mut cluster = Cluster::prepare("upgrade-forwarding", 3, Setup { is_hidden: true, ..Setup::default() });
    for (node, program) in [releases::last_program().as_str(), raftkv(), raftkv()].into_iter().enumerate() {
        start(&mut cluster, node, program);
    }
    for (leader, follower, is_forwarded) in [(0, 1, false), (1, 0, false), (1, 2, true)] {
        cluster.retry(LONG, &["member", "lead", &leader.to_string()]);
        forwarding::wait_for_redirect(&cluster, follower, leader);
        let output = cluster.cli_at(&cluster.ports.client(follower), &["--timeout=3s", "update", "key", "value"]);
        assert_eq!(output.status.success(), is_forwarded, "{output:?}");
        assert_eq!(text(&output.stderr).contains("the leader is at"), !is_forwarded, "{output:?}");
    }
}

fn roll(level: u32, mode: &str) {
    let old = releases::last_program();
    let mut cluster = Cluster::prepare("upgrade", 3, Setup::with_flags(&["--cluster-level", mode]));
    (0..3).for_each(|node| start(&mut cluster, node, &old));
    cluster.wait_caught_up();
    // A write of the command line raises the level to 3, unless it is held.
    succeed(&old, &cluster, "put old stored");
    let load = Load::paced(&cluster, "k", 16);
    load.wait_for_more(200, LONG);
    wait_for_level(&cluster, level);

    let mut increments = 0;
    let mut leases = Vec::new();
    for program in [raftkv(), &old, raftkv()] {
        for node in 0..3 {
            // Each version must load the other's snapshot, and replay the other's entries after it.
            succeed(program, &cluster, &format!("snapshot take --node {node}"));
            load.wait_for_more(200, LONG);
            cluster.stop(node, LONG);
            start(&mut cluster, node, program);
            cluster.wait_caught_up();
            // Either version's client can write to any mix of servers.
            for client in [raftkv(), &old] {
                increments += 1;
                assert_eq!(succeed(client, &cluster, "increment sum"), increments.to_string());
            }
        }
        wait_for_level(&cluster, protocol::BASE_LEVEL);
        let lease = succeed(program, &cluster, "lease open --ttl 1h");
        succeed(program, &cluster, &format!("put leased/{lease} 1 --lease {lease}"));
        leases.push(lease);
    }
    load.finish().check(&cluster);
    for lease in leases {
        assert_eq!(cluster.succeed(&format!("get leased/{lease}")), "1");
    }
    cluster.succeed("verify");
}

fn start(cluster: &mut Cluster, node: usize, program: &str) {
    let mut command = Command::new(program);
    command.args(cluster.command(node).get_args());
    cluster.start_as(node, command);
}

fn wait_for_level(cluster: &Cluster, level: u32) {
    let count = || cluster.status().iter().filter(|node| node["counters"]["feature_level"] == level).count();
    wait_until(LONG, &format!("feature level {level}"), || count() == 3);
}

/// Runs a command line of `program`, and returns its output.
#[track_caller]
fn succeed(program: &str, cluster: &Cluster, line: &str) -> String {
    let mut command = Command::new(program);
    command.args(["--endpoints", &cluster.endpoints(), "--timeout=60s"]).args(line.split(' '));
    let output = command.output().expect("it runs");
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}
