//! `witness set` and `witness remove`, and changes of a pair's members.

use std::time::Duration;

use support::bucket::Mode;

use super::{LOCATION, Pair, key_of};
use crate::harness::{LONG, assert_refused, succeeded, text, wait_until};

fn level(pair: &Pair) -> u64 {
    let address = pair.ports.client(pair.wait_for_leader());
    let report = pair.client(LONG).diagnostics(&address, "witness?do=look").expect("a report");
    report.parse::<serde_json::Value>().expect("it is JSON")["level"].as_u64().expect("a level")
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_wrong_bucket_key_endpoint_or_store_is_named_and_changes_nothing() {
    let pair = Pair::without_witness("pair-refusals", 2, &[]);
    let before = level(&pair);
    assert_refused(&pair.set("example/pair"), 2, "s3://BUCKET/PREFIX");
    assert_refused(&pair.set("s3://mistyped/pair"), 9, "NoSuchBucket");
    let closed = format!("http://127.0.0.1:{}", pair.ports.redis(0));
    assert_refused(&pair.cli(&["witness", "set", LOCATION, "--s3-endpoint", &closed]), 9, &closed);

    pair.give_key(1, "unknown");
    let refused = pair.set(LOCATION);
    assert_refused(&refused, 9, "node 1 cannot use s3://example/pair");
    assert_refused(&refused, 9, "InvalidAccessKeyId");
    assert!(!text(&refused.stderr).contains("secret-of"));
    std::fs::remove_file(pair.key_file(1)).expect("it exists");
    assert_refused(&pair.set(LOCATION), 9, "key-1");
    pair.give_key(1, &key_of(1));

    for mode in [Mode::IgnoresCondition, Mode::Careless, Mode::LacksList] {
        pair.store.set_mode(mode);
        assert_refused(&pair.set(LOCATION), 9, "WITNESS_UNUSABLE");
    }
    pair.store.set_mode(Mode::Works);
    let rehearsed = succeeded(&pair.set_with(LOCATION, &["--dry-run"]));
    assert!(rehearsed.contains("has passed the test from nodes 0, 1") && rehearsed.contains("would rise to 10"));
    assert_eq!(level(&pair), before);

    let set = succeeded(&pair.set(LOCATION));
    assert!(set.contains("has risen to 10 for good") && set.contains("1 further failure is tolerated"), "{set}");
    assert_eq!(level(&pair), 10);
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_test_of_the_store_keeps_another_out_and_outlasts_a_change_of_the_leader() {
    let pair = Pair::without_witness("pair-hand-over", 2, &[]);
    let follower = 1 - pair.wait_for_leader();
    pair.store.set_delay(Duration::from_millis(50));
    std::thread::scope(|scope| {
        let setting = scope.spawn(|| pair.set(LOCATION));
        wait_until(LONG, "the test has begun", || !pair.store.objects().is_empty());
        assert_refused(&pair.set("s3://example/other"), 5, "BUSY");
        pair.succeed(&format!("member lead {follower}"));
        pair.store.set_delay(Duration::ZERO);
        succeeded(&setting.join().expect("it does not panic"));
    });
    pair.wait_until_armed();
}

#[test]
fn a_held_level_keeps_the_witness_out() {
    let pair = Pair::without_witness("pair-held", 2, &["--cluster-level=hold"]);
    assert_refused(&pair.set(LOCATION), 4, "cluster-level");
    assert!(pair.store.objects().is_empty());
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_witness_is_replaced_and_removed_even_while_its_store_is_down() {
    let mut pair = Pair::start("pair-removal");
    let old = std::mem::replace(&mut pair.store, support::bucket::FakeStore::start(super::BUCKET));
    old.set_mode(Mode::Down);
    assert!(!succeeded(&pair.set(LOCATION)).contains("feature level"));
    pair.wait_until_armed();

    pair.store.set_mode(Mode::Down);
    assert!(pair.succeed("witness remove").contains("the loss of either node now stops the cluster"));
    assert_eq!(pair.succeed("witness remove").trim(), "the cluster has no witness");
    pair.store.set_mode(Mode::Works);
    pair.kill(1);
    wait_until(LONG, "the leader steps down", || pair.leader().is_none());
    assert_refused(&pair.claim(0), 4, "NO_WITNESS");
    assert_eq!(pair.tickets(), [""; 0]);
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn members_come_and_go_without_a_step_for_the_witness_c386() {
    let mut pair = Pair::without_witness("pair-members", 3, &[]).with_witness();
    pair.succeed("put before 1");
    pair.start_node(2);
    pair.retry(LONG, &["member", "add", "2"]);
    pair.succeed("member remove 0");
    pair.wait_until_armed();
    pair.succeed("member remove 1");
    pair.succeed("put alone 2");
    pair.restart(2);
    pair.wait_for_leader();
    assert_eq!(pair.succeed("get before").trim(), "1");
}

#[test]
fn only_an_administrator_changes_the_witness_and_that_is_audited_c141() {
    let mut pair = Pair::without_witness("pair-users", 2, &[]);
    let password = pair.dir.join("password");
    std::fs::write(&password, "a long password").expect("a file");
    let password = password.display();
    for user in ["root", "app"] {
        pair.succeed(&format!("user add {user} --new-password-file {password}"));
    }
    pair.ok(&["user", "grant", "root", "admin", ""]);
    let login = |user: &str| vec![format!("--user={user}"), format!("--password-file={password}")];
    pair.client_flags = login("root");
    pair.ok(&["user", "revoke", "default", "read,write", ""]);

    pair.client_flags = login("app");
    assert_refused(&pair.set(LOCATION), 7, "DENIED");
    for verb in ["remove", "claim"] {
        assert_refused(&pair.cli(&["witness", verb]), 7, "DENIED");
    }
    assert!(pair.store.objects().is_empty());

    pair.client_flags = login("root");
    succeeded(&pair.set(LOCATION));
    pair.succeed("witness remove");
    for action in ["witness test s3://example/pair", "witness set s3://example/pair", "witness remove"] {
        let is_audited = |line: &str| line.contains(action) && line.contains("root");
        wait_until(LONG, action, || (0..2).any(|node| pair.log(node).lines().any(is_audited)));
    }
}

#[test]
fn the_most_detailed_log_has_no_bytes_of_the_requests_to_the_witness() {
    let filter = "--log=info,ureq=trace,ureq_proto=trace,reqsign=trace";
    let pair = Pair::without_witness("pair-trace", 2, &[filter]).with_witness();
    pair.wait_for_log(0, LONG, "ureq::");
    let log = pair.log(0);
    assert!(!log.contains("ureq_proto::util") && !log.contains("secret-of") && !log.contains("Credential="));
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_pair_moves_back_to_etcd_and_claims_nothing_while_it_is_frozen_c314() {
    let mut pair = Pair::start("pair-move-back");
    pair.succeed("put before 1");
    let file = pair.dir.join("restore.db");
    pair.succeed(&format!("move back {} --yes", file.display()));
    assert!(std::fs::metadata(&file).is_ok_and(|file| file.len() > 0));

    let tickets = pair.tickets();
    pair.kill(1);
    wait_until(LONG, "node 0 knows no leader", || pair.status_of(0).is_some_and(|status| status["leader"].is_null()));
    assert_refused(&pair.claim(0), 4, "raftkv move cancel");
    pair.start_node(1);
    pair.wait_for_leader();
    assert_eq!(pair.tickets(), tickets);
    pair.retry(LONG, &["move", "cancel"]);

    pair.wait_until_armed();
    pair.kill(0);
    pair.succeed("put alone 2");
    let file = pair.dir.join("alone.db").display().to_string();
    assert_refused(&pair.cli(&["move", "back", &file, "--yes"]), 5, "node 0");
}
