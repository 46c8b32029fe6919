//! Runs the simulator with lasting slowness, which checks the progress and the number of elections meanwhile.

use base::time::Span;
use raftkv_sim::profile::Profile;
use raftkv_sim::runs::{self, Plan, run_all};
use testkit::amount;

/// Runs a cluster in which all nodes are slow. The simulator's election timeout is half a second.
fn run(nodes: u32, slow_down: impl Fn(Profile) -> Profile) {
    for seed in 0..amount(1, 20) {
        let profile = slow_down(Profile::before_slowness(seed, nodes)).with_time_for_slowness();
        runs::run(profile).unwrap_or_else(|line| panic!("{line}"));
    }
}

#[test]
fn a_sole_member_with_slow_syncs_goes_on_leading_c13() {
    run(1, |profile| Profile { slow_disk: Span::millis(650), ..profile });
}

#[test]
fn a_leader_whose_peers_are_as_slow_goes_on_leading_c13() {
    run(3, |profile| Profile { slow_disk: Span::millis(650), ..profile });
}

#[test]
fn survivors_with_slow_syncs_elect_a_leader_c16() {
    run(3, |profile| Profile { slow_disk: Span::millis(320), leader_dies: true, ..profile });
}

#[test]
fn large_values_on_narrow_links_cause_no_election_c12() {
    run(3, |profile| Profile { link_rate: 16_000, ..profile });
}

/// The other two nodes commit more than one follower's link can carry.
fn outrun_link(seed: u64) -> Profile {
    Profile {
        link_rate: 16_000,
        value_bytes: 10_000,
        turmoil: Span::secs(45),
        slow_nodes: 1,
        spares_leader: true,
        think: Span::millis(100),
        append_bytes: 100_000,
        snapshot_log_bytes: 20_000_000,
        ..Profile::before_slowness(seed, 3)
    }
}

#[test]
fn rounds_do_not_wait_for_a_whole_window_c12() {
    for seed in 0..amount(1, 20) {
        runs::run(outrun_link(seed)).unwrap_or_else(|line| panic!("{line}"));
    }
}

#[test]
#[cfg(planted_bugs)]
fn sabotage_without_pacing_rounds_wait_for_a_whole_window_c12() {
    let profiles = (0..3).map(outrun_link);
    raftkv_sim::hunt::find(base::sabotage::Bug::NoPacing, "C-12", profiles).unwrap_or_else(|line| panic!("{line}"));
}

#[test]
fn writes_go_on_during_any_slowness_c16() {
    let plan =
        Plan { first: 0, seeds: Some(amount(3, 200)), end: None, increments: None, jobs: 2, profile: Profile::slow };
    let totals = run_all(plan);
    println!("{totals}");
    assert!(totals.failures.is_empty(), "the first: {}", totals.failures[0]);
}

#[test]
#[cfg(planted_bugs)]
fn sabotage_without_the_backoff_distant_nodes_never_keep_a_leader_c16() {
    use base::sabotage::Bug;

    let distant = |seed| Profile { link_delay: Span::millis(750), ..Profile::before_slowness(seed, 3) };
    let profiles = (0..5).map(distant).map(Profile::with_time_for_slowness);
    raftkv_sim::hunt::find(Bug::NoBackoff, "C-16", profiles).unwrap_or_else(|line| panic!("{line}"));
}
