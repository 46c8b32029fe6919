//! The nodes' checks of the witness, and what they report when the store refuses a write.

use std::time::Duration;

use support::bucket::Mode;

use super::reports::{lose_power, wait_for_problem, wait_until_well};
use super::{LOCATION, Pair};
use crate::harness::{LONG, assert_refused, text, wait_until};

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_full_store_is_a_problem_before_a_failover_needs_it() {
    let mut pair = Pair::start("pair-full");
    let follower = 1 - pair.wait_for_leader();
    pair.store.set_mode(Mode::Down);
    // A start spares the wait for the next check.
    pair.kill(follower);
    wait_for_problem(&pair, "needs the witness");
    pair.store.set_mode(Mode::Full);
    pair.start_node(follower);
    wait_for_problem(&pair, &format!("node {follower} cannot use the witness (507 XMinioStorageFull)"));
    pair.store.set_mode(Mode::Works);
    wait_until_well(&pair);
}

#[test]
fn a_store_that_refuses_the_write_of_the_check_is_not_set() {
    let pair = Pair::without_witness("pair-no-overwrite", 2, &[]);
    pair.store.set_mode(Mode::DemandsCondition);
    assert_refused(&pair.set(LOCATION), 9, "403 AccessDenied");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_refused_claim_shows_the_stores_answer_although_the_checks_pass() {
    let mut pair = Pair::start("pair-claim-refused");
    lose_power(&mut pair);
    pair.store.set_mode(Mode::DeniesWritesOf("/ticket-"));
    pair.start_node(1);
    wait_for_problem(&pair, "`raftkv witness claim`");
    let logged = pair.log(1).len();
    let claimed = text(&pair.claim(1).stderr);
    let answer = "node 1 cannot use the witness (403 AccessDenied)";
    assert!(Vec::from_iter(claimed.split_whitespace()).join(" ").contains(answer), "{claimed}");
    wait_for_problem(&pair, answer);
    let log = pair.log(1).split_off(logged);
    let warnings = Vec::from_iter(log.lines().filter(|line| line.contains("use the witness")));
    assert!(matches!(warnings[..], [one] if one.contains("/ticket-") && one.contains("403 AccessDenied")), "{log}");

    pair.store.set_mode(Mode::Works);
    wait_for_problem(&pair, "node 1 has been alone");
    pair.start_node(0);
    wait_until_well(&pair);
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_node_that_is_alone_checks_often_but_adds_no_versions() {
    let mut pair = Pair::without_witness("pair-versions", 2, &[]);
    pair.store.set_version_id("3sL4kqtJ");
    pair = pair.with_witness();
    pair.kill(1);
    wait_for_problem(&pair, "node 0 has been alone");
    // A check has three requests besides its write. Only one check can be due to the failover.
    let requests = pair.store.requests();
    wait_until(Duration::from_secs(40), "two further checks", || pair.store.requests() >= requests + 2 * 3);
    assert_eq!([0, 1].map(|node| pair.store.writes_of(&format!("/probe-node-{node}"))), [1, 1]);

    pair.store.set_mode(Mode::Down);
    pair.wait_for_log(0, LONG, "this node cannot use the witness");
    wait_for_problem(&pair, "node 0 cannot use the witness (connection closed)");
}
