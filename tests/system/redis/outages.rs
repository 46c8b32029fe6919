//! TTLs across a stop of all nodes and across a restore (C-366). A change of the file `clock` stands for passing time.

use std::time::SystemTime;

use base::disk::Disk;
use engine::node::clock_record;
use engine::replica::ClockRecord;
use support::resp::Resp;
use testkit::wait_for;

use super::servers::{TIMEOUT, start, start_node};
use crate::harness::Cluster;

const WAIT: &[&str] = &["--redis-leader-wait", "30s"];
const HOUR_MS: i64 = 3_600_000;

fn record(cluster: &Cluster, node: usize) -> ClockRecord {
    wait_for(TIMEOUT, "the file `clock`", || clock_record::read(&Disk::real(), &cluster.data(node)))
}

fn age(cluster: &Cluster, node: usize, hours: i64) {
    let stored = record(cluster, node);
    let aged = ClockRecord { own_offset: stored.own_offset - hours * HOUR_MS, ..stored };
    clock_record::write(&Disk::real(), &cluster.data(node), aged).expect("it is written");
}

/// Starts each node as if its wall clock had advanced by so many hours.
fn start_after(cluster: &mut Cluster, hours: &[i64]) -> Resp {
    hours.iter().enumerate().for_each(|(node, hours)| age(cluster, node, *hours));
    (0..hours.len()).for_each(|node| start_node(cluster, node));
    cluster.wait_for_leader();
    Resp::connect(cluster.ports.redis(0))
}

fn with_two_keys(name: &str, size: usize) -> Cluster {
    let cluster = start(name, size, WAIT);
    Resp::connect(cluster.ports.redis(0)).check("SET token 1 EX 1800; SET session 1 EX 9000", "+OK; +OK");
    cluster
}

fn assert_ttl(redis: &mut Resp, key: &str, seconds: i64) {
    let reply = redis.ask(&format!("TTL {key}"));
    let left: i64 = reply.trim_start_matches(':').parse().expect("a number");
    assert!((seconds - 120..=seconds + 1).contains(&left), "{key}: {left}");
}

#[test]
fn a_single_node_trusts_its_clock_and_stores_the_downtime_c366() {
    let mut cluster = with_two_keys("redis-outage-single", 1);
    cluster.stop(0, TIMEOUT);
    let mut redis = start_after(&mut cluster, &[1]);
    redis.check("EXISTS token; SET new 1 EX 600", ":0; +OK");
    assert_ttl(&mut redis, "session", 5_400);
    cluster.succeed(&format!("snapshot save {}", cluster.dir.join("backup").display()));
    cluster.stop(0, TIMEOUT);
    let mut redis = start_after(&mut cluster, &[0]);
    assert_ttl(&mut redis, "session", 5_400);
    assert_ttl(&mut redis, "new", 600);
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs();
    let end: u64 = redis.ask("EXPIRETIME new").trim_start_matches(':').parse().expect("a number");
    assert!(end.abs_diff(now + 600) < 120, "{end} at {now}");
}

#[test]
fn killed_nodes_count_the_outage_that_a_majority_has_measured_c366() {
    let mut cluster = with_two_keys("redis-outage-wrong-clock", 3);
    (0..3).for_each(|node| _ = record(&cluster, node));
    cluster.kill_all();
    let mut redis = start_after(&mut cluster, &[100, 1, 1]);
    redis.check("EXISTS token", ":0");
    assert_ttl(&mut redis, "session", 5_400);
}

#[test]
fn an_undo_from_an_archive_revives_no_key_that_an_outage_has_expired_c366() {
    let mut cluster = with_two_keys("redis-outage-undo", 1);
    let archiver = crate::archive::start(&cluster);
    Resp::connect(cluster.ports.redis(0)).check("DEL token session", ":2");
    let removal = cluster.applied();
    Resp::connect(cluster.ports.redis(0)).check("SET other 1 EX 9000", "+OK");
    cluster.stop(0, TIMEOUT);
    let mut redis = start_after(&mut cluster, &[1]);
    redis.check("EXISTS other", ":1");
    let archive = crate::archive::location(&cluster);
    let plan = format!("{archive}.plan");
    cluster.cli(&["undo", &removal.to_string(), "--leased", "--backup", &archive, "--yes", "--plan", &plan]);
    redis.check("EXISTS token", ":0");
    assert_ttl(&mut redis, "session", 5_400);
    drop(archiver);
}

#[test]
fn a_restore_counts_from_the_time_of_the_backup_c366() {
    let mut cluster = with_two_keys("redis-outage-restore", 1);
    let (backup, before) = (cluster.dir.join("backup").display().to_string(), record(&cluster, 0));
    cluster.ok(&["snapshot", "save", &backup]);
    cluster.stop(0, TIMEOUT);
    std::fs::remove_dir_all(cluster.data(0)).expect("it is there");
    let data = cluster.data(0).display().to_string();
    cluster.ok(&["snapshot", "restore", &backup, "--data", &data, "--id", "0", "--peers", &cluster.peers()]);
    assert_eq!(record(&cluster, 0).own_offset, before.logged_offset);
    let mut redis = start_after(&mut cluster, &[1]);
    redis.check("EXISTS token", ":0");
    assert_ttl(&mut redis, "session", 5_400);
    assert!(cluster.ok(&["export", "--backup", &backup]).contains("token"));
}

#[test]
fn a_wrong_clock_ends_no_native_ttl_also_after_a_rename_an_undo_and_a_restore_c366() {
    let mut cluster = with_two_keys("redis-outage-native", 1);
    cluster.succeed("history on");
    for key in ["native", "undone", "renamed", "from-backup"] {
        cluster.succeed(&format!("put {key} 1 --ttl 30m"));
    }
    let mut redis = Resp::connect(cluster.ports.redis(0));
    redis.check("RENAME renamed moved; SET native 2 KEEPTTL; SET undone-redis 1 EX 1800", "+OK; +OK; +OK");
    let [backup, plan] = ["backup", "plan"].map(|name| cluster.dir.join(name).display().to_string());
    cluster.ok(&["snapshot", "save", &backup]);
    redis.check("DEL from-backup", ":1");
    redis.check("DEL undone undone-redis", ":2");
    cluster.succeed(&format!("undo {} --leased --yes --plan {plan}", cluster.applied()));
    cluster.succeed(&format!("undo --prefix from-backup --from {backup} --leased --yes --plan {plan}"));
    redis.check("EXISTS undone-redis", ":1");
    let assert_only_native_keys_are_left = |mut redis: Resp| {
        redis.check("EXISTS token undone-redis", ":0");
        ["native", "undone", "moved", "from-backup"].into_iter().for_each(|key| assert_ttl(&mut redis, key, 1_800));
        let now = SystemTime::UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs();
        let end: u64 = redis.ask("EXPIRETIME native").trim_start_matches(':').parse().expect("a number");
        assert!(end.abs_diff(now + 1_800) < 120, "{end} at {now}");
    };
    cluster.stop(0, TIMEOUT);
    assert_only_native_keys_are_left(start_after(&mut cluster, &[2]));

    cluster.stop(0, TIMEOUT);
    std::fs::remove_dir_all(cluster.data(0)).expect("it is there");
    let data = cluster.data(0).display().to_string();
    cluster.ok(&["snapshot", "restore", &backup, "--data", &data, "--id", "0", "--peers", &cluster.peers()]);
    assert_only_native_keys_are_left(start_after(&mut cluster, &[2]));
}

#[test]
fn a_majority_counts_an_outage_without_the_node_that_has_the_redis_port_c366() {
    let mut cluster = Cluster::prepare("redis-outage-absent-port", 3, crate::harness::Setup::with_flags(WAIT));
    (0..2).for_each(|node| cluster.start_node(node));
    start_node(&mut cluster, 2);
    cluster.wait_for_leader();
    Resp::connect(cluster.ports.redis(2)).check("SET token 1 EX 1800", "+OK");
    (0..2).for_each(|node| _ = record(&cluster, node));
    cluster.kill_all();
    for node in 0..2 {
        age(&cluster, node, 1);
        cluster.start_node(node);
    }
    assert_eq!(cluster.cli(&["--timeout=60s", "get", "token"]).status.code(), Some(3));
}

#[test]
fn a_redis_port_that_was_removed_before_the_upgrade_ends_no_ttl_c366() {
    let mut cluster = Cluster::prepare("redis-outage-removed-port", 1, crate::harness::Setup::with_flags(WAIT));
    cluster = cluster.begin_at_base_level();
    start_node(&mut cluster, 0);
    cluster.succeed("put written 1");
    let stale = record(&cluster, 0);
    cluster.stop(0, TIMEOUT);
    // The log has had another offset since.
    let stale = ClockRecord { logged_offset: stale.logged_offset - HOUR_MS, ..stale };
    clock_record::write(&Disk::real(), &cluster.data(0), stale).expect("it is written");
    cluster.start_node(0);
    for line in ["put lock 1 --ttl 1h", "upgrade finish", "snapshot take"] {
        cluster.succeed(line);
    }
    for _ in 0..2 {
        cluster.stop(0, TIMEOUT);
        age(&cluster, 0, 2);
        cluster.start_node(0);
        cluster.succeed("update written 2");
        cluster.succeed("get lock");
    }
}
