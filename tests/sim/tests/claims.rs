//! The number of tolerated failures that a steady report claims is true.

use raftkv_sim::claims::{self, Fault, Outcome};
use support::amount;

#[test]
fn writes_go_on_after_as_many_failures_as_status_tolerates_c175() {
    let mut outcomes = Vec::new();
    let mut failures = Vec::new();
    for seed in 0..amount(24, 60) {
        match claims::run(seed) {
            Ok(outcome) => outcomes.push(outcome),
            Err(failure) => failures.push(failure),
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
    let has_hung_disk = |outcome: &&Outcome| outcome.faults.iter().any(|(_, fault)| *fault == Fault::HungDisk);
    for is_idle in [false, true] {
        let mut relevant = outcomes.iter().filter(has_hung_disk).filter(|outcome| outcome.was_idle == is_idle);
        assert!(relevant.any(|outcome| outcome.tolerated > 0), "no claim was tested with a hung disk; idle: {is_idle}");
    }
}

#[test]
#[cfg(debug_assertions)]
fn a_claim_that_counts_on_a_hung_disk_is_refuted_c175() {
    use engine::sabotage::{arm, Bug};

    for (bug, is_idle) in [(Bug::StallUnnoticed, false), (Bug::StallUnnoticed, true)] {
        arm(Some(bug));
        let is_wanted =
            |failure: &String| failure.contains(&format!("idle: {is_idle}")) && failure.contains("writes end");
        let failure = (0..100).filter_map(|seed| claims::run(seed).err()).find(is_wanted);
        arm(None);
        println!("{}", failure.expect("a seed finds it"));
    }
}
