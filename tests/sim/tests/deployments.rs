//! Runs the simulated deployer on fixed seeds, with and without planted bugs.

use raftkv_sim::deployment;
use support::amount;

#[test]
fn a_deployer_gets_the_cluster_that_it_wants() {
    for seed in 0..amount(12, 100) {
        deployment::run(seed).unwrap_or_else(|line| panic!("{line}"));
    }
}

#[test]
#[cfg(debug_assertions)]
fn sabotage_of_deployments_is_found() {
    use engine::sabotage::Bug;
    for (bug, invariant) in [
        (Bug::IdReused, "C-130"),
        (Bug::RankTakenForId, "C-130: a member is the node at its peer URL"),
        (Bug::LearnerGetsVote, "C-131"),
        (Bug::FlagsOutrankDirectory, "C-134: the data directory outranks the flags"),
        (Bug::MemberListNotKept, "C-134: a node starts"),
        (Bug::SoleFounderFormsAtOnce, "C-135: a sole founder listens"),
        (Bug::FindingForgotten, "C-135: a second cluster serves no more"),
        (Bug::StaleDirectoryStays, "C-136"),
        (Bug::ForcedAgain, "C-137"),
        (Bug::ForcedClusterYields, "C-137: the deployer's own cluster"),
    ] {
        let run = |seed| raftkv_sim::hunt::with(bug, || deployment::run(seed)).err();
        let line = (0..200).filter_map(run).find(|line| line.contains(invariant));
        println!("{}", line.unwrap_or_else(|| panic!("no seed finds {bug:?}")));
    }
}
