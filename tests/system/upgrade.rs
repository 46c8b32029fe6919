//! Rolling upgrades from the last release, and back, under load. `.ci/upgrade` builds that release and runs this.
//! `etcd/upgrade.rs` has those with history, and `stored` opens the data of all releases.

use std::process::Command;

use support::bucket::{FakeStore, Mode};

use crate::harness::load::Load;
use crate::harness::{Cluster, Killed, LONG, Setup, assert_refused, raftkv, releases, text, wait_until};
use crate::pair::{BUCKET, Pair};
use crate::{forwarding, snapshots};

#[test]
#[ignore = "needs the last release: `.ci/upgrade` runs it"]
fn a_cluster_rolls_under_load_and_hold() {
    let cluster = roll("hold");
    assert_refused(&cluster.cli(&["upgrade", "finish"]), 4, "cluster-level");
    assert!(!warns_of_the_rise(&cluster));
}

#[test]
#[ignore = "needs the last release: `.ci/upgrade` runs it"]
fn a_cluster_rolls_under_load_until_the_upgrade_is_finished_c36() {
    let (mut cluster, old) = (roll("auto"), releases::last_program());
    wait_until(LONG, "status announces the end of the way back", || warns_of_the_rise(&cluster));
    cluster.stop(0, LONG);
    start(&mut cluster, 0, &old);
    cluster.wait_caught_up();
    cluster.retry(LONG, &["member", "lead", "1"]);
    for (asked, named) in [(0, cluster.ports.client(0)), (1, "node 0".to_owned())] {
        let output = cluster.cli_at(&cluster.ports.client(asked), &["upgrade", "finish"]);
        assert_refused(&output, base::exit_code::NOT_APPLIED.into(), &format!("{named} runs an older version"));
    }
    cluster.stop(0, LONG);
    start(&mut cluster, 0, raftkv());
    cluster.retry(LONG, &["upgrade", "finish", "--dry-run"]);
    assert_eq!(cluster.succeed("upgrade finish").trim(), "the feature level has risen from 8 to 12");
    wait_for_level(&cluster, 12);

    // The last release's client keeps working, but not its server.
    succeed(&old, &cluster, "history on");
    succeed(&old, &cluster, "put token 1 --ttl 1h");
    assert!(succeed(&old, &cluster, "ttl token").contains("ends in"));
    succeed(&old, &cluster, "remove token");
    let removal = cluster.applied();
    let plan = cluster.dir.join("plan");
    succeed(&old, &cluster, &format!("undo {removal} --leased --yes --plan {}", plan.display()));
    assert_eq!(cluster.succeed("get token").trim(), "1");
    cluster.stop(0, LONG);
    let mut command = Command::new(&old);
    let refused = command.args(cluster.command(0).get_args()).output().expect("it runs");
    assert_eq!(refused.status.code(), Some(78), "{refused:?}");
}

#[test]
#[ignore = "needs the last release: `.ci/upgrade` runs it"]
fn a_pair_of_both_versions_goes_on_without_either_member() {
    let mut pair = Pair::prepare("upgrade-pair", 2, &[], FakeStore::start(BUCKET));
    let old = releases::last_program();
    let programs = [old.as_str(), raftkv()];
    (0..2).for_each(|node| start(&mut pair, node, programs[node]));
    pair.retry(LONG, &["update", "key", "value"]);
    let mut pair = pair.with_witness();
    for (node, is_killed) in [(0, false), (1, false), (0, true), (1, true)] {
        if is_killed {
            pair.kill(node);
        } else {
            pair.stop(node, LONG);
        }
        pair.retry(LONG, &["update", "alone", "value"]);
        start(&mut pair, node, programs[node]);
        pair.wait_until_armed();
    }
}

#[test]
#[ignore = "needs the last release: `.ci/upgrade` runs it"]
fn a_new_archiver_follows_the_last_release_through_the_rise_of_the_level() {
    let mut cluster = Cluster::prepare("upgrade-archiver", 1, Setup::default());
    let old = releases::last_program();
    start(&mut cluster, 0, &old);
    let archive = cluster.dir.join("archive").display().to_string();
    let is_archived = |cluster: &Cluster, key: &str| {
        succeed(raftkv(), cluster, &format!("put {key} 1 --ttl 1h"));
        wait_until(LONG, key, || text(&cluster.cli(&["export", "--backup", &archive]).stdout).contains(key));
    };
    cluster.wait_caught_up();
    let mut archiver = Command::new(raftkv());
    archiver.args(["--endpoints", &cluster.endpoints(), "archive", "run", &archive, "--every=1s"]);
    let _archiver = Killed(archiver.spawn().expect("it starts"));
    is_archived(&cluster, "old-server");
    cluster.stop(0, LONG);
    start(&mut cluster, 0, raftkv());
    cluster.retry(LONG, &["upgrade", "finish"]);
    is_archived(&cluster, "new-level");
}

#[test]
#[ignore = "needs the last release: `.ci/upgrade` runs it"]
fn a_member_that_has_stopped_without_the_bucket_returns_by_snapshot_with_the_last_release_c390() {
    let mut pair = Pair::prepare("upgrade-leaver", 2, &snapshots::BY_HAND, FakeStore::start(BUCKET));
    // The older founder keeps the level within its reach.
    start(&mut pair, 0, &releases::last_program());
    start(&mut pair, 1, raftkv());
    pair.retry(LONG, &["update", "key", "value"]);
    pair.stop(0, LONG);
    start(&mut pair, 0, raftkv());
    pair.retry(LONG, &["update", "key", "value"]);
    let mut pair = pair.with_witness();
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
fn a_write_is_forwarded_also_if_the_follower_or_the_leader_runs_the_last_release_c391() {
    let mut cluster = Cluster::prepare("upgrade-forwarding", 3, Setup { is_hidden: true, ..Setup::default() });
    for (node, program) in [releases::last_program().as_str(), raftkv(), raftkv()].into_iter().enumerate() {
        start(&mut cluster, node, program);
    }
    for (leader, follower) in [(0, 1), (1, 0), (1, 2)] {
        cluster.retry(LONG, &["member", "lead", &leader.to_string()]);
        forwarding::wait_for_redirect(&cluster, follower, leader);
        let output = cluster.cli_at(&cluster.ports.client(follower), &["--timeout=3s", "update", "key", "value"]);
        assert!(output.status.success(), "{output:?}");
    }
}

/// Takes a cluster of the last release to this version, back, and to this version again.
fn roll(mode: &str) -> Cluster {
    let old = releases::last_program();
    let mut cluster = Cluster::prepare("upgrade", 3, Setup::with_flags(&["--cluster-level", mode]));
    (0..3).for_each(|node| start(&mut cluster, node, &old));
    cluster.wait_caught_up();
    succeed(&old, &cluster, "put old stored");
    let load = Load::paced(&cluster, "k", 16);
    load.wait_for_more(200, LONG);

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
    cluster
}

fn warns_of_the_rise(cluster: &Cluster) -> bool {
    cluster.succeed("status -o json").contains("level_rises")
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
