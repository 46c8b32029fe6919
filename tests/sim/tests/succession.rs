//! Runs the simulator with a preferred leader and a lasting trouble.

use raftkv_sim::profile::Profile;
use raftkv_sim::runs::{Plan, run_all};
use raftkv_sim::succession::Trouble;
use testkit::amount;

#[test]
fn no_trouble_makes_the_leadership_flap_or_leaves_it_with_the_wrong_node() {
    let seeds = Some(Trouble::ALL.len() as u64 * amount(1, 20));
    let totals = run_all(Plan { first: 0, seeds, end: None, increments: None, jobs: 2, profile: Profile::priorities });
    assert!(totals.failures.is_empty(), "the first: {}", totals.failures[0]);
}

/// In these seeds, two followers have connected before the cluster formed, and never send each other a message.
#[test]
fn a_preferred_node_gets_the_role_in_a_cluster_that_has_just_formed() {
    for seed in [1_799_114_401_015_654_142, 1_799_150_506_917_110_900] {
        raftkv_sim::runs::run(Profile::with_trouble(seed, Trouble::Nothing)).expect("the preferred node leads");
    }
}

#[test]
#[cfg(planted_bugs)]
fn sabotage_without_its_guards_the_leadership_moves_too_often() {
    use base::sabotage::Bug;

    for (bug, trouble) in [
        (Bug::YieldWaitStays, Trouble::Flaps),
        (Bug::YieldWaitStays, Trouble::LeaderUnreachable),
        (Bug::YieldWaitStays, Trouble::CutFollowsLeader),
        (Bug::YieldWaitStays, Trouble::CutAndSlowDiskFollowLeader),
        (Bug::PriorityIgnoresReach, Trouble::ReachesOnlyLeader),
        (Bug::SlownessIgnored, Trouble::SlowDisk),
        (Bug::NeededVoterBarred, Trouble::CutLinkAndSlowThird),
        (Bug::SlowLeaderIgnoresLinks, Trouble::CutLinkAndSlowThird),
        (Bug::SilenceIsCutLink, Trouble::Hung),
        (Bug::ThawedMinorityLeads, Trouble::ThawedCopy),
    ] {
        let profiles = (0..20).map(|seed| Profile::with_trouble(seed, trouble));
        raftkv_sim::hunt::find(bug, "succession", profiles).unwrap_or_else(|line| panic!("{trouble:?}: {line}"));
    }
}
