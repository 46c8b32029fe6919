//! Runs the simulator with two voters and a witness.

use raftkv_sim::profile::Profile;
use raftkv_sim::runs::{Plan, run_all};
use testkit::amount;

#[test]
fn a_pair_loses_nothing_and_survives_any_single_failure_c380() {
    let seeds = Some(amount(9, 200));
    let totals = run_all(Plan { first: 0, seeds, end: None, increments: None, jobs: 2, profile: Profile::pair });
    assert!(totals.failures.is_empty(), "the first: {}", totals.failures[0]);
}

/// The leader's snapshot was from a time in which the restored node had been alone, and the next epoch had no notice.
#[test]
fn a_copy_that_catches_up_into_its_own_time_alone_does_not_lead_c388() {
    raftkv_sim::runs::run(Profile::pair(1_799_143_424_865_825_661)).unwrap_or_else(|line| panic!("{line}"));
}

/// A leader that stops keeps its role, and its process exits only after that failure has been judged.
#[test]
fn single_failures_do_not_overlap_c380() {
    raftkv_sim::runs::run(Profile::pair(1_799_054_872_267_283_504)).unwrap_or_else(|line| panic!("{line}"));
}

/// Each search begins at a seed that has found its bug before. Only the model checker finds `alone-in-any-epoch`,
/// because the replica leaves a claim when its epoch ends, and so never passes such a ticket to Raft. The same
/// holds for `deposed-reports-loss`, because a leader moves to a new id only while it has fresh reports of the other.
#[test]
#[cfg(planted_bugs)]
fn sabotage_of_a_pair_is_found() {
    use base::sabotage::Bug;

    const TWO_LEADERS: &str = "one leader per term";
    const LOST_ENTRY: &str = "a leader holds all that is committed";
    for (bug, invariant, first) in [
        (Bug::ClaimWithoutRefusal, TWO_LEADERS, 190),
        (Bug::MarkerUnread, LOST_ENTRY, 21),
        (Bug::MarkerReadFirst, TWO_LEADERS, 30),
        (Bug::AloneInSameTerm, TWO_LEADERS, 2),
        (Bug::AloneAsAfterTransfer, "C-381", 0),
        (Bug::AloneDespitePromise, "C-14: only the newest leader has a lease", 48),
        (Bug::CopyClaims, LOST_ENTRY, 412),
        (Bug::KnownCopyTrusted, LOST_ENTRY, 7),
        (Bug::SettingVouches, "C-383: the setting wins only an open ticket", 7),
        (Bug::DemotionSentEarly, "C-384", 0),
        (Bug::ArmsWhileArmed, TWO_LEADERS, 99),
        (Bug::ArmedVotersChange, LOST_ENTRY, 461),
        (Bug::AnyDemotionFollows, "C-387", 0),
        (Bug::NoticeUnread, LOST_ENTRY, 153),
        (Bug::CopyLeadsAlone, LOST_ENTRY, 20),
        (Bug::AloneAnnouncedEarly, "C-389: a time alone stops only copies", 25),
        (Bug::OutdatedCampaigns, TWO_LEADERS, 24),
        (Bug::OutdatedVotes, TWO_LEADERS, 16),
        (Bug::ElectionBeforeRead, TWO_LEADERS, 56),
        (Bug::ClaimIgnoresAlone, "the committed prefix is the same everywhere", 32),
    ] {
        raftkv_sim::hunt::find(bug, invariant, (first..1_000).map(Profile::pair))
            .unwrap_or_else(|line| panic!("{line}"));
    }
}
