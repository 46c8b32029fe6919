//! Runs the simulated deployer on fixed seeds, with and without planted bugs.

use raftkv_sim::profile::{Action, Profile};
use raftkv_sim::runs;
use testkit::amount;

#[test]
fn a_deployer_gets_the_cluster_that_it_wants() {
    for seed in 0..amount(6, 100) {
        runs::run(Profile::deployment(seed)).unwrap_or_else(|line| panic!("{line}"));
    }
}

#[test]
fn members_keep_their_history_from_a_rolled_back_sole_voter_c38() {
    let favoured = Action::set_of(&[Action::Add, Action::Promote, Action::Remove, Action::Revert]);
    for seed in 0..amount(2, 100) {
        runs::run(Profile { favoured, ..Profile::deployment(seed) }).unwrap_or_else(|line| panic!("{line}"));
    }
}

#[test]
fn a_member_keeps_its_history_from_a_rolled_back_majority_c284() {
    let favoured = Action::set_of(&[Action::Add, Action::Fork]);
    for seed in 0..amount(2, 100) {
        runs::run(Profile { favoured, ..Profile::deployment(seed) }).unwrap_or_else(|line| panic!("{line}"));
    }
}

#[test]
fn copies_that_were_a_majority_keep_their_files_c136() {
    let favoured = Action::set_of(&[Action::Add, Action::Promote, Action::Outgrow]);
    // In the last seed, the real leader is elected with a copy's vote.
    for seed in (0..amount(2, 100)).chain([1_799_411_682_241_023_182]) {
        runs::run(Profile { favoured, ..Profile::deployment(seed) }).unwrap_or_else(|line| panic!("{line}"));
    }
}

/// In one run, a member call reaches a node that is short of memory, and the shortage is one that delays writes.
#[test]
#[cfg(debug_assertions)]
fn member_calls_meet_scarce_memory() {
    let has_both = |seed| {
        let profile = Profile { scarce_memory: true, ..Profile::deployment(seed) };
        let marks = runs::run(profile).unwrap_or_else(|line| panic!("{line}")).marks;
        let wanted = ["deployment: a member call met scarce memory", "replica: write waits for memory"];
        wanted.iter().all(|mark| marks.contains_key(mark))
    };
    assert!((0..400).any(has_both));
}

#[test]
#[cfg(planted_bugs)]
fn sabotage_of_deployments_is_found() {
    use base::sabotage::Bug;
    use raftkv_sim::profile::Action::*;
    // Each search begins at a seed that finds its bug. If a change moves that seed, the favoured actions keep it short.
    let searches: [(Bug, &str, &[Action], u64); 21] = [
        (Bug::IdReused, "C-130", &[Add, Remove], 0),
        (Bug::RankTakenForId, "C-130: a member is the node at its peer URL", &[StartStray], 11),
        (Bug::LearnerGetsVote, "C-131", &[Add, Damage], 1),
        (Bug::FlagsOutrankDirectory, "C-134: the data directory outranks the flags", &[LoseDisk], 21),
        (Bug::MemberListNotKept, "C-134: a node starts", &[Damage], 14),
        (Bug::SoleFounderFormsAtOnce, "C-135: a sole founder listens", &[LoseDisk], 2),
        (Bug::FindingForgotten, "C-135: a second cluster serves no more", &[LoseDisk], 18),
        (Bug::RestoredFoundersIgnored, "C-135: a sole founder leaves restored ones", &[Restore], 2),
        (Bug::GrownClusterYields, "C-137: the deployer's own cluster", &[Add, Rebuild], 68),
        (Bug::GrowthForgotten, "C-38: a member", &[Add, Promote, Remove, Revert], 206),
        (Bug::ForkedSnapshotTaken, "C-38: a member", &[Add, Promote, Remove, Revert], 118),
        (Bug::CommitForgotten, "C-38: a member", &[Add, Fork], 0),
        (Bug::RefusalForgotten, "C-38: a member", &[Add, Fork], 1),
        (Bug::CompactedTermsUnnamed, "C-38: a member", &[Add, Fork], 1),
        (Bug::StaleDirectoryStays, "C-136", &[RollBack], 0),
        (Bug::ServedCopyRenewed, "C-136: copies that can commit", &[Add, Promote, Outgrow], 0),
        (Bug::ForcedAgain, "C-137", &[Force], 0),
        (Bug::ForcedClusterYields, "C-137: the deployer's own cluster", &[Force], 0),
        (Bug::TokenIgnored, "C-137: the deployer's own cluster", &[Rebuild], 352),
        (Bug::FirstCallerIsJoined, "C-138", &[Add, Force], 39),
        (Bug::IncarnationIgnored, "the cluster becomes what the deployer wants", &[LoseDisk], 0),
    ];
    for (bug, invariant, actions, first_seed) in searches {
        let profile = |seed| Profile { favoured: Action::set_of(actions), ..Profile::deployment(seed) };
        let run = |seed| bug.armed(|| runs::run(profile(seed))).err();
        let line = (first_seed..first_seed + 400).filter_map(run).find(|line| line.contains(invariant));
        println!("{}", line.unwrap_or_else(|| panic!("no seed finds {bug:?}")));
        bug.record_found();
    }
}
