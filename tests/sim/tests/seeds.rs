//! Runs the simulator on fixed seeds and on scenarios that were minimised from failures.

#[cfg(debug_assertions)]
use base::time::Span;
use raftkv_sim::profile::{self, Profile};
use raftkv_sim::runs::{self, Plan, run_all, run_scheduled};
use raftkv_sim::scenario::Scenario;
use testkit::amount;

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

#[test]
fn seeds() {
    let first = number("RAFTKV_SEED");
    let count = number("RAFTKV_SEEDS").unwrap_or(if first.is_some() { 1 } else { amount(8, 72) });
    let first = first.unwrap_or(0);
    let totals =
        run_all(Plan { first, seeds: Some(count), end: None, increments: None, jobs: 2, profile: Profile::short });
    println!("{totals}");
    assert!(totals.gaps().is_empty(), "{:?}", totals.gaps());
    let failures = totals.failures;
    assert!(failures.is_empty(), "{} of {count} seeds failed; the first: {}", failures.len(), failures[0]);
}

#[test]
fn no_answer_is_wrong_beyond_the_tolerated_faults() {
    let count = number("RAFTKV_SEEDS").unwrap_or(amount(3, 24));
    let first = number("RAFTKV_SEED").unwrap_or(0);
    let profile = Profile::short_beyond;
    let totals = run_all(Plan { first, seeds: Some(count), end: None, increments: None, jobs: 2, profile });
    println!("{totals}");
    let failures = totals.failures;
    assert!(failures.is_empty(), "{} of {count} seeds failed; the first: {}", failures.len(), failures[0]);
}

#[test]
#[cfg(debug_assertions)]
fn large_requests_keep_every_guarantee_c260() {
    let first = number("RAFTKV_SEED").unwrap_or(0);
    let seeds = first..first + number("RAFTKV_SEEDS").unwrap_or(amount(4, 16));
    let has_large_write = |seed: &u64| {
        let summary = runs::run(Profile::large(*seed)).unwrap_or_else(|failure| panic!("{failure:.2000}"));
        summary.marks.contains_key("simulation: large request answered")
    };
    assert!(seeds.filter(has_large_write).count() > 0, "no run has executed a large request");
}

#[test]
#[cfg(debug_assertions)]
fn outages_are_counted_and_a_wrong_clock_expires_no_key_early_c366() {
    let counts_outage = |seed: &u64| {
        let summary = runs::run(Profile::outages(*seed)).unwrap_or_else(|failure| panic!("{failure:.2000}"));
        summary.marks.contains_key("simulation: outage counted")
    };
    assert!((0..amount(3, 16)).filter(counts_outage).count() > 0, "no run has counted an outage");
}

#[test]
#[cfg(debug_assertions)]
fn clients_that_reach_only_followers_write_exactly_once_c391() {
    let forwards = |seed: &u64| {
        let summary = runs::run(Profile::forwards(*seed)).unwrap_or_else(|failure| panic!("{failure:.2000}"));
        summary.marks.contains_key("relay: attempt answered")
    };
    assert!((0..amount(3, 50)).filter(forwards).count() > 0, "no run has forwarded a native write");
}

#[test]
fn a_frozen_leader_costs_no_lease_c44() {
    for seed in 0..amount(2, 100) {
        runs::run(Profile::frozen_leaders(seed)).expect("each keep-alive is answered");
    }
}

#[test]
#[cfg(debug_assertions)]
fn a_short_copy_does_not_outvote_an_intact_member_c280() {
    let has_short_copy = |seed: &u64| {
        let summary = runs::run(Profile::file_copies(*seed)).unwrap_or_else(|failure| panic!("{failure:.2000}"));
        summary.marks.contains_key("simulation: a copy lacks committed entries")
    };
    // The seeds before 6 draw long runs.
    assert!((6..amount(9, 46)).filter(has_short_copy).count() > 0, "no run has put a short copy back");
}

#[test]
#[cfg(debug_assertions)]
fn a_renewal_that_overtakes_a_long_entry_has_the_result_of_its_own_c310() {
    let is_answered_early = |seed: &u64| {
        let summary = runs::run(Profile::long_entries(*seed)).unwrap_or_else(|failure| panic!("{failure:.2000}"));
        summary.marks.contains_key("replica: a renewal is answered during a long entry")
    };
    assert!((6..amount(9, 46)).filter(is_answered_early).count() > 0, "no renewal has met a long entry");
}

/// Read leases rely on a bound on clock error, but reads confirmed by a heartbeat round do not. When the clocks exceed the bound, the
/// checks detect the stale read.
#[test]
fn clocks_beyond_the_margin_make_a_read_stale_c14() {
    let fails = |profile: Profile| runs::run(profile.clone()).err().map(|line| (profile, line));
    // The search begins at a seed that is known to have a stale read.
    let (profile, line) = (11..200).map(Profile::bad_clocks).find_map(fails).expect("a seed finds one");
    println!("{line}");
    assert!(line.contains("invariant=\"real-time order"), "{line}");
    let within = Profile { clock_stall: profile::STALL_WITHIN_MARGIN, drift_ppm: 50_000, ..profile.clone() };
    runs::run(within).expect("the margin covers these clocks");
    runs::run(Profile { read_leases: false, ..profile }).expect("rounds need no clocks");
}

#[test]
#[cfg(debug_assertions)]
fn a_node_without_memory_for_two_states_restarts_and_catches_up_c05() {
    // Pauses and partitions leave a follower behind a small log, and slow transfers are likely to meet a shortage.
    let mut profile = Profile { nodes: 3, scarce_memory: true, bulk_step: Span::millis(30), ..Profile::short(213) };
    (profile.changes, profile.wipes, profile.full_disks) = (false, false, false);
    (profile.power_cuts, profile.all_at_once) = (false, false);
    let restarts = |seed: &u64| {
        let summary = runs::run(Profile { seed: *seed, ..profile.clone() }).expect("nothing is wrong");
        summary.marks.contains_key("simulation: restarted to load a snapshot")
    };
    println!("seed {} has one", (0..60).find(restarts).expect("a seed has such a restart"));
}

/// Each counter equals the sum of its increments, although requests are duplicated, misrouted, abandoned and queried.
#[test]
fn every_increment_counts_once() {
    let plan = Plan {
        first: 0,
        seeds: None,
        end: None,
        increments: Some(amount(1_000, 4_000)),
        jobs: 2,
        profile: Profile::short_counting,
    };
    let totals = run_all(plan);
    println!("{totals}");
    assert!(totals.failures.is_empty(), "the first: {}", totals.failures[0]);
}

#[test]
fn a_recorded_schedule_makes_the_same_run() {
    for seed in 0..amount(1, 5) {
        let profile = Profile::short(seed);
        let (drawn, schedule) = run_scheduled(profile.clone(), None);
        let text = Scenario { profile, schedule, bug: None }.to_string();
        let scenario = Scenario::parse(&text).expect("it is what was written");
        assert_eq!(scenario.to_string(), text);
        let (again, replayed) = run_scheduled(scenario.profile, Some(scenario.schedule.clone()));
        let (drawn, again) = (drawn.expect("the seed passes"), again.expect("and so does its replay"));
        assert_eq!(replayed, scenario.schedule, "seed {seed}");
        let counts = |summary: &runs::Summary| (summary.committed, summary.executed, summary.read, summary.unknown);
        assert_eq!(counts(&drawn), counts(&again), "seed {seed}");
    }
}

/// Returns the minimised failures of past and planted bugs, with their paths.
fn scenarios() -> Vec<(String, Scenario)> {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    let mut scenarios = Vec::new();
    for item in std::fs::read_dir(folder).expect("there are scenarios") {
        let path = item.expect("the folder can be listed").path().display().to_string();
        let text = std::fs::read_to_string(&path).expect("it can be read");
        let scenario = Scenario::parse(&text).unwrap_or_else(|line| panic!("{path}: {line}"));
        scenarios.push((path, scenario));
    }
    assert!(!scenarios.is_empty());
    scenarios
}

#[test]
fn every_scenario_passes() {
    for (path, scenario) in scenarios() {
        let (result, _) = run_scheduled(scenario.profile, Some(scenario.schedule));
        result.unwrap_or_else(|line| panic!("{path}: {line}"));
    }
}

#[cfg(planted_bugs)]
mod sabotage {
    use base::sabotage::Bug;
    use raftkv_sim::hunt;
    use raftkv_sim::shrink::{invariant, shrink};

    use super::*;

    /// Asserts that `bug` makes one of the profiles violate the `expected` invariant, and that this profile passes
    /// without the bug. Returns the profile.
    fn assert_found(bug: Bug, expected: &str, profiles: impl Iterator<Item = Profile>) -> Profile {
        let profile = hunt::find(bug, expected, profiles).unwrap_or_else(|line| panic!("{line}"));
        println!("seed {} finds {bug:?}", profile.seed);
        profile
    }

    fn assert_found_by_scenario(name: &str, scenario: &Scenario) {
        let bug = Bug::named(name).expect("a table has the bug");
        let expected = bug.hunt().expect("the bug's table names an invariant").invariant;
        let replay = || run_scheduled(scenario.profile.clone(), Some(scenario.schedule.clone())).0;
        let line = bug.armed(replay).expect_err("the scenario finds its bug");
        assert!(invariant(&line).starts_with(expected), "{name}: {line}");
        bug.record_found();
    }

    #[test]
    fn sabotage_is_found_by_its_scenario() {
        for (_, scenario) in scenarios() {
            if let Some(name) = &scenario.bug {
                assert_found_by_scenario(name, &scenario);
            }
        }
    }

    #[test]
    fn sabotage_of_the_count_of_outages_is_found_c366() {
        assert_found(Bug::OutageByOwnClock, "C-366", (0..100).map(Profile::outages));
    }

    #[test]
    fn sabotage_of_forwarded_attempts_is_found_c391() {
        assert_found(Bug::LostAttemptNotExecuted, "C-23", (0..100).map(Profile::forwards));
    }

    #[test]
    fn sabotage_of_redis_clients_is_found() {
        // Each search keeps the profile of one seed, with which about every second run finds its bug.
        let seeds = |first| (first..first + 60).map(move |seed| Profile { seed, ..Profile::short(first) });
        assert_found(Bug::ForwardedTwice, "C-69", seeds(85));
        assert_found(Bug::UnknownIsLoading, "C-23", seeds(61));
    }

    #[test]
    fn sabotage_of_keep_alives_is_found_c44() {
        assert_found(Bug::KeepAliveWaits, "C-44", (0..10).map(Profile::frozen_leaders));
    }

    #[test]
    fn sabotage_of_the_rules_for_copies_and_rollbacks_is_found() {
        let seeds = |add_faults: fn(&mut Profile)| {
            (0..60).map(move |seed| {
                let (fault_every, delay) = (Span::millis(300), Span::millis(1));
                let mut profile =
                    Profile { nodes: 3, founders: 3, early_harm: true, fault_every, delay, ..Profile::calm(seed) };
                (profile.partitions, profile.resets, profile.clock_jumps) = (false, false, false);
                add_faults(&mut profile);
                profile
            })
        };
        assert_found(Bug::FirstCallerIsOriginal, "C-77", seeds(|profile| profile.drills = true));
        assert_found(Bug::UnacceptedStartRecorded, "C-38", seeds(|profile| profile.kills = true));
        assert_found(Bug::RollbackIgnored, "C-78", seeds(|profile| profile.reverts = true));
        assert_found(Bug::FollowerEndsCopy, "C-38", seeds(|profile| (profile.kills, profile.old_disks) = (true, true)));
    }

    #[test]
    fn sabotage_of_the_votes_of_short_copies_is_found_c280() {
        // The seeds before 6 draw long runs.
        assert_found(Bug::ShortCopyVotes, "a leader holds all that is committed", (6..46).map(Profile::file_copies));
    }

    #[test]
    fn sabotage_of_early_renewals_is_found_c310() {
        // Each search begins at a seed that is known to find its bug in a short run.
        let rule = "C-44: who is told that a lease lasts";
        assert_found(Bug::RenewalOvertakesClose, rule, (14..74).map(Profile::long_entries));
        assert_found(Bug::RenewalOvertakesExpiry, rule, (38..98).map(Profile::long_entries));
    }

    #[test]
    fn sabotage_of_history_is_found() {
        let seeds = || (0..40).map(|seed| Profile { history: true, ..Profile::short(seed) });
        assert_found(Bug::SnapshotWithoutBase, "C-80", seeds());
        assert_found(Bug::StoreRevisionIsApplied, "C-80", seeds());
        assert_found(Bug::HistoryNotTrimmed, "C-82", seeds());
        assert_found(Bug::HistoryUnusedByWatches, "C-88", seeds());
    }

    #[test]
    fn sabotage_of_the_fallback_snapshot_is_found_c41b() {
        // Large writes outrun a slow worker, so most snapshots are read back, and rot has time to hit them first.
        // The search begins at a seed that is known to find the bug.
        let seeds = (16..76).map(|seed| {
            let mut profile =
                Profile { seed, nodes: 3, founders: 3, rot: true, early_harm: true, ..Profile::calm(172) };
            (profile.partitions, profile.resets, profile.clock_jumps) = (false, false, false);
            (profile.users, profile.history, profile.turmoil) = (false, false, Span::secs(3));
            (profile.fault_every, profile.bulk_step) = (Span::millis(150), Span::millis(100));
            (profile.value_bytes, profile.snapshot_log_bytes, profile.segment_bytes) = (1_000, 2_000, 16 * 1024);
            profile
        });
        assert_found(Bug::FallbackYieldsUnread, "C-41b: a fallback yields only to an intact snapshot", seeds);
    }

    #[test]
    fn sabotage_of_roles_is_found() {
        assert_found(
            Bug::RoleKeepsPermission,
            "C-59",
            (0..60).map(|seed| Profile { users: true, ..Profile::calm(seed) }),
        );
    }

    #[test]
    fn sabotage_of_etcd_clients_is_found() {
        let seeds = |first| {
            (first..500)
                .map(Profile::short)
                .filter(|profile| profile.etcd)
                .map(|profile| Profile { redis: false, ..profile })
        };
        assert_found(Bug::TaggedWriteResentEarly, "C-69", seeds(1));
        assert_found(Bug::WatchHeaderRunsAhead, "C-91", seeds(1));
        assert_found(Bug::PiecesShowPresent, "C-91", seeds(20));
    }

    #[test]
    fn sabotage_is_shrunk_to_a_few_faults() {
        let bug = Bug::ReadWithoutRound;
        let profile = assert_found(bug, "real-time order", (0..200).map(Profile::short));
        let (_, drawn) = bug.armed(|| run_scheduled(profile.clone(), None));
        let shrunk = bug.armed(|| shrink(profile, Some(bug.name().to_owned()), 300)).expect("it fails again");
        println!(
            "{} of {} faults left, {} runs: {}",
            shrunk.scenario.schedule.len(),
            drawn.len(),
            shrunk.runs,
            shrunk.line
        );
        println!("{}", shrunk.scenario);
        let scenario = Scenario::parse(&shrunk.scenario.to_string()).expect("it is what was written");
        assert_found_by_scenario(bug.name(), &scenario);
        assert!(scenario.schedule.len() <= 6, "{} faults are left of {}", scenario.schedule.len(), drawn.len());
        let (honest, _) = run_scheduled(scenario.profile, Some(scenario.schedule));
        honest.expect("without the bug nothing is wrong");
    }
}
