//! The rows of the manual's table of failures.

use support::bucket::Mode;

use super::{LOCATION, Pair, key_of};
use crate::harness::load::Load;
use crate::harness::{LONG, assert_refused, succeeded, wait_until};

#[test]
fn either_member_is_killed_stopped_or_hung_and_no_write_is_lost_c381() {
    let mut pair = Pair::start("pair-failures");
    let load = Load::paced(&pair, "key", 4);
    for (signal, hits_leader) in [(libc::SIGKILL, true), (libc::SIGTERM, false), (libc::SIGSTOP, true)] {
        let leader = pair.wait_for_leader();
        let victim = if hits_leader { leader } else { 1 - leader };
        let tickets = pair.tickets().len();
        pair.signal(victim, signal);
        wait_until(LONG, "a claim", || pair.tickets().len() > tickets);
        load.wait_for_more(50, LONG);
        if signal == libc::SIGSTOP {
            pair.signal(victim, libc::SIGCONT);
        } else {
            pair.wait_exit(victim, LONG);
            pair.start_node(victim);
        }
        pair.wait_until_armed();
    }
    load.finish().check(&pair);
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_store_that_allows_one_write_a_second_for_each_name_is_a_witness() {
    let mut pair = Pair::without_witness("pair-limited-store", 2, &[]);
    pair.store.set_mode(Mode::LimitsWrites(429));
    pair = pair.with_witness();
    let of_races = Vec::from_iter(pair.store.objects().into_keys().filter(|name| name.contains("-race-")));
    assert!(of_races.is_empty(), "{of_races:?}");
    let leader = pair.wait_for_leader();
    pair.kill(leader);
    pair.succeed("put alone 1");
    assert_eq!(pair.tickets().len(), 1);
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_store_that_hangs_delays_no_write_no_start_and_no_stop() {
    let mut pair = Pair::start("pair-hung-store");
    pair.store.set_mode(Mode::Hangs);
    pair.succeed("put before 1");
    pair.stop(0, LONG);
    pair.stop(1, LONG);
    pair.start_all();
    pair.wait_for_leader();
    pair.succeed("put after 2");
    assert_eq!(pair.succeed("get before").trim(), "1");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_member_claims_once_its_key_works_again() {
    let mut pair = Pair::start("pair-new-key");
    pair.store.set_mode_for_key(&key_of(0), Mode::Denies);
    pair.kill(1);
    pair.wait_for_log(0, LONG, "this node cannot use the witness");
    assert_eq!(pair.tickets(), [""; 0]);
    pair.give_key(0, "test-renewed");
    pair.succeed("put alone 1");
    assert!(!pair.log(0).contains("secret-of"));
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn after_a_power_failure_one_member_goes_on_only_by_a_claim_c383() {
    let mut pair = Pair::start("pair-claim");
    pair.succeed("put before 1");
    assert!(succeeded(&pair.claim(0)).contains("nothing to claim"));
    // Neither may claim in the moment between the two kills.
    pair.store.set_mode(Mode::Denies);
    pair.kill_all();
    pair.store.set_mode(Mode::Works);
    pair.start_node(1);
    assert_refused(&pair.cli(&["put", "unclaimed", "1", "--timeout=3s"]), 5, "not applied");
    assert!(succeeded(&pair.claim(1)).contains("node 1 leads alone"));
    pair.succeed("put alone 2");

    // The other member lacks that write, and cannot be talked into leading.
    pair.kill(1);
    pair.start_node(0);
    wait_until(LONG, "node 0 answers", || pair.status_of(0).is_some_and(|status| status["role"] != "down"));
    assert_refused(&pair.claim(0), 4, "CLAIM_LOST");

    pair.start_node(1);
    pair.wait_until_armed();
    pair.assert_same_state();
    assert_eq!(
        [pair.succeed("get before"), pair.succeed("get alone")].map(|value| value.trim().to_owned()),
        ["1", "2"]
    );
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_sole_voter_starts_by_the_witness_or_else_by_a_claim_c388() {
    let mut pair = Pair::start("pair-sole-start");
    pair.kill(1);
    pair.succeed("put alone 1");
    pair.restart(0);
    pair.wait_for_leader();
    pair.succeed("put restarted 2");

    pair.store.set_mode(Mode::Down);
    pair.restart(0);
    assert_refused(&pair.cli(&["put", "unproven", "3", "--timeout=3s"]), 5, "not applied");
    assert!(succeeded(&pair.claim(0)).contains("node 0 leads alone"));
    pair.succeed("put claimed 4");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_lost_disk_is_replaced_after_the_other_member_has_gone_on_alone() {
    let mut pair = Pair::start("pair-lost-disk");
    pair.succeed("put before 1");
    pair.kill(0);
    std::fs::remove_dir_all(pair.data(0)).expect("the directory exists");
    pair.start_node(0);
    pair.succeed("put alone 2");
    pair.retry(LONG, &["member", "replace", "0"]);
    pair.wait_until_armed();
    pair.kill(1);
    assert_eq!(pair.succeed("get alone").trim(), "2");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn an_emptied_bucket_lets_nobody_win_until_the_witness_is_set_again_c380() {
    let mut pair = Pair::start("pair-emptied");
    pair.store.empty();
    succeeded(&pair.set(LOCATION));
    pair.wait_until_armed();

    pair.store.empty();
    pair.kill(1);
    wait_until(LONG, "node 0 knows no leader", || pair.status_of(0).is_some_and(|status| status["leader"].is_null()));
    assert_refused(&pair.claim(0), 4, "CLAIM_LOST");
    pair.start_node(1);
    // The leader finds the marker missing, and moves to a new id by itself.
    pair.wait_until_armed();
    pair.kill(0);
    pair.succeed("put alone 1");
}
