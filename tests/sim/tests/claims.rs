//! The number of tolerated failures that a steady report claims is true.

use raftkv_sim::claims::{Case, Fault, run};
use testkit::amount;

fn with_hung_disk(seed: u64, nodes: u32, is_idle: bool) -> Case {
    Case { seed, nodes, is_idle, faults: vec![Fault::HungDisk] }
}

#[test]
fn writes_go_on_after_as_many_failures_as_status_tolerates_c175() {
    for is_idle in [false, true] {
        assert_eq!(run(&with_hung_disk(0, 5, is_idle)), Ok(1));
    }
    let failures: Vec<String> = (0..amount(16, 60)).filter_map(|seed| run(&Case::draw(seed)).err()).collect();
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
#[cfg(planted_bugs)]
fn sabotage_a_claim_that_counts_on_a_hung_disk_is_refuted_c175() {
    let bug = base::sabotage::Bug::StallUnnoticed;
    for is_idle in [false, true] {
        let failure = bug.armed(|| (0..10).find_map(|seed| run(&with_hung_disk(seed, 3, is_idle)).err()));
        let failure = failure.expect("a seed stops a healthy voter");
        println!("{failure}");
        assert!(failure.contains("1 failures are said to be tolerated, but writes end"));
    }
    bug.record_found();
}
