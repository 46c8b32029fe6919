//! Runs the simulator with two voters and a witness.

use raftkv_sim::profile::Profile;
use raftkv_sim::runs::{run_all, Plan};
use testkit::amount;

#[test]
fn a_pair_loses_nothing_and_survives_any_single_failure_c380() {
    let seeds = Some(amount(9, 200));
    let totals = run_all(Plan { first: 0, seeds, end: None, increments: None, jobs: 2, profile: Profile::pair });
    assert!(totals.failures.is_empty(), "the first: {}", totals.failures[0]);
}

/// The model checker finds the other bugs of a pair. Each search begins at a seed that has found its bug before.
#[test]
#[cfg(debug_assertions)]
fn sabotage_of_a_pair_is_found() {
    use base::sabotage::Bug;

    for (bug, invariant, first) in [
        (Bug::AloneAsAfterTransfer, "C-381", 0),
        (Bug::AloneInSameTerm, "one leader per term", 0),
        (Bug::CopyClaims, "a leader holds all that is committed", 49),
        (Bug::ArmsWhileArmed, "one leader per term", 18),
        (Bug::CopyLeadsAlone, "a leader holds all that is committed", 20),
    ] {
        raftkv_sim::hunt::find(bug, invariant, (first..1_000).map(Profile::pair))
            .unwrap_or_else(|line| panic!("{line}"));
    }
}
