//! Orderly stops while the bucket is away (C-390).

use engine::replica::Holder;
use support::bucket::Mode;

use super::Pair;
use super::recovery::save;
use super::reports::wait_for_problem;
use crate::harness::load::Load;
use crate::harness::{LONG, assert_refused, wait_until};
use crate::snapshots;

fn wait_for_vote(pair: &Pair, node: usize) {
    wait_until(LONG, "the node has its vote back", || {
        pair.status_of(node).is_some_and(|status| status["role"] == "follower")
    });
    pair.wait_caught_up();
}

#[test]
fn either_member_restarts_without_the_bucket_and_no_write_is_lost_c390() {
    let mut pair = Pair::start("pair-stops");
    pair.store.set_mode(Mode::Hangs);
    let load = Load::paced(&pair, "key", 4);
    let leader = pair.wait_for_leader();
    for leaver in [1 - leader, leader] {
        pair.stop(leaver, LONG);
        load.wait_for_more(50, LONG);
        pair.start_node(leaver);
        wait_for_vote(&pair, leaver);
    }
    load.finish().check(&pair);
}

#[test]
fn a_claim_at_the_leaver_says_that_it_may_lack_writes_c390() {
    let mut pair = Pair::start("pair-stop-claim");
    let stayer = pair.wait_for_leader();
    pair.store.set_mode(Mode::Denies);
    pair.stop(1 - stayer, LONG);
    pair.kill(stayer);
    pair.start_node(1 - stayer);
    wait_for_problem(&pair, "may lack writes");
    assert_refused(&pair.claim(1 - stayer), 4, "NOT_OF_PAIR");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_leaver_returns_by_snapshot_and_the_bucket_learns_of_the_time_alone_c387_c390() {
    let mut pair = Pair::without_witness("pair-stop-snapshot", 2, &snapshots::BY_HAND).with_witness();
    let stayer = pair.wait_for_leader();
    let leaver = 1 - stayer;
    pair.store.set_mode(Mode::Denies);
    pair.stop(leaver, LONG);
    pair.succeed("put alone 1");
    pair.store.set_mode(Mode::Works);
    let is_announced = || pair.store.objects().keys().any(|name| name.ends_with("/alone-1"));
    wait_until(LONG, "the bucket shows the time alone", is_announced);
    assert_ne!(Holder::of(&pair.store.objects()[&pair.tickets()[0]]), Holder::NOBODY);

    snapshots::cut_off(&pair, &[stayer]);
    pair.start_node(leaver);
    pair.wait_until_armed();
    assert_eq!(snapshots::counter(&pair, leaver, "snapshots_installed"), 1);
    pair.kill(stayer);
    assert_eq!(pair.succeed("get alone").trim(), "1");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_recovery_from_the_leaver_stops_the_next_start_of_the_other_c388_c390() {
    let mut pair = Pair::start("pair-stop-recovery");
    let stayer = pair.wait_for_leader();
    pair.store.set_mode(Mode::Denies);
    pair.stop(1 - stayer, LONG);
    pair.succeed("put alone 1");
    pair.kill(stayer);
    pair.store.set_mode(Mode::Works);
    let plan = pair.ok(&["recover", "plan", &pair.data(1 - stayer).display().to_string()]);
    assert!(plan.contains("acknowledged alone"), "{plan}");
    let saved = save(&pair, 1 - stayer, "leaver.snap", &[]);
    assert!(saved.contains("closed the witness") && saved.contains("warning: the other member could go on"), "{saved}");
    pair.start_node(stayer);
    assert_refused(&pair.cli(&["put", "beside", "1", "--timeout=3s"]), 5, "not applied");
}
