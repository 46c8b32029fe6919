//! The search for planted bugs (`sabotage.rs`), which shows that the simulator can detect bugs.
//!
//! A bug counts as *found* if it makes a fresh seed violate an invariant in each of several disjoint seed ranges. The same seeds must
//! pass without the bug. All runs use the default profile: no bug has a tailored seed list, profile or scenario.
#![allow(clippy::disallowed_methods, reason = "the report is a file")]

use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use engine::sabotage::{self, Bug};

use crate::profile::Profile;
use crate::runs::run;

/// Distance between the first seeds of two ranges, large enough that ranges never overlap.
const RANGE_SEEDS: u64 = 1 << 24;
const BEGIN: &str = "<!-- hunt: begin -->\n";
const END: &str = "<!-- hunt: end -->\n";
const HEAD: &str =
    "| bug | what it breaks | found | seeds: median, worst | seconds: median, worst | caught by | replay | src |\n\
                    |---|---|---|---|---|---|---|---|\n";

const BY_DEPLOYMENTS: &str = "no node runs under etcd's flags; `sabotage_of_deployments_is_found`";

/// The bugs that the simulator does not find, each with the reason and the test that does find it.
const ELSEWHERE: &[(Bug, &str)] = &[
(Bug::AuditNeedsItsClient, "nothing reads the text log; `an_action_is_audited_even_if_its_client_has_gone_c64`"),
(Bug::ForeignSessionUsed, "clients keep to their sessions; `a_session_belongs_to_its_user_c59`"),
(Bug::StartForgetsUsers, "no tenant administers; `*_c59`"),
(Bug::LastAdministratorGoes, "administrators stay; `adding_users_changes_nothing_and_an_administrator_always_remains_c60`"),
(Bug::RangeCheckedAtItsStart, "tenants keep to their range; `a_request_needs_its_permission_for_everything_that_it_names_c61`"),
(Bug::AnyPasswordRecognised, "nobody has a password; `only_the_current_password_is_recognised_without_hashing_c62`"),
    (Bug::RestoreKeepsBounds, "no cluster is restored; `a_restored_cluster_begins_its_history_at_its_first_revision_c80`"),
    (Bug::OldKeysBeforeHistory, "the store must be empty again when history is turned on; `sabotage_of_history_and_ranges_is_noticed`"),
    (Bug::TimesByOldOffset, "no check reads times; `sabotage_of_the_leaders_clock_is_noticed`"),
    (Bug::TimeGoesBack, "no check reads times or authors; `sabotage_of_times_and_authors_is_noticed`"),
    (Bug::AuthorOfRunKept, "no check reads times or authors; `sabotage_of_times_and_authors_is_noticed`"),
    (Bug::StampsNotTrimmed, "no check reads times or authors; `sabotage_of_times_and_authors_is_noticed`"),
    (Bug::AuthorsShownToAll, "no check reads times or authors; `sabotage_of_times_and_authors_is_noticed`"),
    (Bug::SetBackIgnored, "no check reads times or authors; `sabotage_of_times_and_authors_is_noticed`"),
    (Bug::SnapshotWithoutStamps, "only a run at the newest level has times; `sabotage_of_the_past_in_snapshots_is_noticed`"),
    (Bug::RewindKeepsOrphans, "no cluster is restored; `sabotage_of_the_past_in_snapshots_is_noticed`"),
    (Bug::RangeIgnoresSteps, "no transaction reads a range after a write; `sabotage_of_history_and_ranges_is_noticed`"),
    (Bug::NamedLeaseResetsKey, "no client opens named leases; `sabotage_of_history_and_ranges_is_noticed`"),
    (Bug::KeepAliveWaits, "any fault may cost a lease in the default profile; `a_frozen_leader_costs_no_lease_c44`"),
    (Bug::RestoreRepeats, "no cluster is restored; `nodes_of_one_backup_form_its_cluster_c42`"),
    (Bug::OverdueKeyRead, "reads are compared with the log, which still has the key; `a_read_waits_for_one_entry_that_removes_its_overdue_keys_c50`"),
    (Bug::OneCopyMeta, "one file must rot before the next store; `src/engine/wal/tests/meta_rules.rs`"),
    (
        Bug::TornBodyAccepted,
        "a body longer than a sector, torn and not cut before; `torn_tail_each_subset_of_sectors_t95`",
    ),
    (Bug::SaltReused, "an old record must begin exactly at the log's end; `the_crashes_find_the_planted_bugs_of_recycling_c2`"),
    (Bug::SpareNameNotSynced, "the power must fail between a rename and the next directory sync; `the_crashes_find_the_planted_bugs_of_recycling_c2`"),
    (Bug::TwoChangesAtOnce, "both changes must outlive their leaders; `one_change_at_a_time_c29`"),
    (Bug::ChangeBeforeOwnCommit, "a change of an earlier leader must come back; `a_new_leader_changes_nothing_before_it_has_committed_in_its_term_c29`"),
    (Bug::StrangersCount, "a replaced disk must answer while its successor has the vote; `a_leader_is_followed_even_if_unknown_but_only_replies_of_members_count_c30`"),
    (
        Bug::StrayTakesPlace,
        "two disks of one node must run at once; `a_stray_disk_does_not_take_the_place_of_a_members`",
    ),
    (
        Bug::DamagedFormsCluster,
        "all founders must lose their data; `nodes_that_have_lost_their_data_form_no_cluster_c34`",
    ),
    (
        Bug::RemovedEarly,
        "a member must call between its removal and the commit; `an_uncommitted_removal_is_not_reported_to_the_node_c35`",
    ),
    (Bug::OldVersionIgnored, "all nodes have one version; `the_first_change_waits_for_all_versions_c36`"),
    (
        Bug::SecondClusterServes,
        "a first node must lose its disk and form a second cluster; `a_node_that_another_cluster_expects_serves_no_clients_c40`",
    ),
    (Bug::DamageIsCut, "the log must rot where nothing was replaced; `damage_below_the_watermark_is_refused_t95`"),
    (
        Bug::CompactedToNewest,
        "the newest of two snapshots must rot and be read again; `a_rotten_newest_snapshot_costs_nothing_c05`",
    ),
    (
        Bug::ConflictSurvivesInstall,
        "a deposed leader's tail must reach beyond a snapshot of the others; `snapshot_to_a_lagging_or_conflicting_follower_t82`",
    ),
    (
        Bug::HoleSkipped,
        "behind a torn end there is no whole Batch: one group is written at a time, and replay compares a Batch with what it follows",
    ),
    (
        Bug::ConflictSurvivesStart,
        "the power must go between an installed snapshot and the log's restart behind it; \
         `a_log_that_conflicts_or_ends_earlier_is_dropped_and_one_that_begins_later_is_refused_c5`",
    ),
    (Bug::LogTimeWithoutMajority, "the checks take log time from the entries; `log_time_advances_only_while_a_majority_makes_progress_c51`"),
    (Bug::PromiseAllowsDowngrade, "all nodes have one version; `versions_that_keep_no_promises_refuse_a_directory_with_a_lease_span_c14`"),
    (Bug::OldVersionPromises, "all nodes have one version; `the_echo_of_an_older_version_is_no_promise_c14`"),
    (Bug::LeaseByEarlyClock, "a turn takes no time; `*_c18`"),
    (Bug::LeaseByUnechoedRound, "an election must follow a late echo at once; `a_lease_counts_from_the_beginning_of_the_echoed_round_and_leaves_a_margin_c14`"),
    (Bug::LeaseWithoutMargin, "an election must take less than the clocks differ; `a_lease_counts_from_the_beginning_of_the_echoed_round_and_leaves_a_margin_c14`"),
    (Bug::LeaseByLearners, "a leader must be cut off with its learners; `only_promises_of_the_voters_in_force_count_c14`"),
    (Bug::ReadByOldRound, "one read per lost leader is wrong; `rounds_of_an_earlier_term_do_not_confirm_t69`"),
    (
        Bug::ReplyByIndexOnly,
        "replaced and committed in one step; `another_terms_entry_at_the_index_means_not_executed_c23`",
    ),
    (
        Bug::SecondFormatTaken,
        "a second Format only exists where another rule was broken before; \
         `an_identity_needs_a_current_connection_and_must_name_this_disk_c17`",
    ),
    (Bug::FirstByteMeansTls, "the simulator has no TLS; `*_c54`"),
    (Bug::DecryptedIsForgotten, "the simulator has no TLS; `*_c55`"),
    (Bug::HandshakeUnbounded, "the simulator has no TLS; `*_c56`"),
    (Bug::AnyCertificateIsNode, "the simulator has no TLS; `*_c57`"),
    (Bug::FormerAuthorityDropped, "the simulator has no TLS; `*_c58`"),
    (Bug::ProbesNeedCertificate, "the simulator has no TLS; `*_c63`"),
    (Bug::IdReused, BY_DEPLOYMENTS),
    (Bug::RankTakenForId, BY_DEPLOYMENTS),
    (Bug::LearnerGetsVote, BY_DEPLOYMENTS),
    (Bug::FlagsOutrankDirectory, BY_DEPLOYMENTS),
    (Bug::MemberListNotKept, BY_DEPLOYMENTS),
    (Bug::SoleFounderFormsAtOnce, BY_DEPLOYMENTS),
    (Bug::FindingForgotten, BY_DEPLOYMENTS),
    (Bug::StaleDirectoryStays, BY_DEPLOYMENTS),
    (Bug::ForcedAgain, BY_DEPLOYMENTS),
    (Bug::ForcedClusterYields, BY_DEPLOYMENTS),
    (Bug::IncarnationIgnored, "a disk must be replaced; `a_replaced_disk_is_refused_until_a_membership_change`"),
];

/// The bugs to search for and the limits of the search.
pub struct Hunt {
    pub bugs: Vec<Bug>,
    pub first_seed: u64,
    pub ranges: usize,
    /// Maximum number of seeds tried in one range.
    pub seeds: u64,
    pub jobs: u64,
    pub profile: fn(u64) -> Profile,
    /// The report file to update. Bugs that already have a row for the current sources are skipped.
    pub report: Option<PathBuf>,
}

/// The result of searching one seed range.
enum Catch {
    /// A seed violated `invariant`. The search tried `seeds` seeds and used the CPU time `took`. All these seeds pass without the bug.
    Found {
        seed: u64,
        invariant: String,
        seeds: u64,
        took: Duration,
    },
    NotFound {
        seeds: u64,
    },
    /// A seed fails without the bug, too.
    Unclean(String),
}

struct Task {
    bug: Bug,
    first: u64,
}

struct Hunted {
    bug: Bug,
    catches: Vec<Catch>,
}

impl Hunt {
    /// Searches for all bugs. Returns true if every bug was found in every range.
    pub fn run(mut self) -> bool {
        let sources = sources();
        if let Some(report) = &self.report {
            let text = std::fs::read_to_string(report).expect("the report can be read");
            self.bugs.retain(|bug| {
                !text.lines().any(|line| is_row(line, *bug) && line.ends_with(&format!("| {sources} |")))
            });
        }
        let ranges = self.bugs.iter().flat_map(|bug| std::iter::repeat_n(*bug, self.ranges));
        let tasks = ranges.zip(0..).map(|(bug, place)| Task { bug, first: self.first_seed + place * RANGE_SEEDS });
        let tasks = Mutex::new(tasks);
        let done: Mutex<Vec<Hunted>> = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            for _ in 0..self.jobs {
                scope.spawn(|| loop {
                    let Some(task) = tasks.lock().expect("no thread panics").next() else { return };
                    let catch = self.range(&task);
                    self.note(&mut done.lock().expect("no thread panics"), task.bug, catch, &sources);
                });
            }
        });
        let done = done.into_inner().expect("no thread panics");
        done.iter().all(|hunted| hunted.catches.iter().all(|catch| matches!(catch, Catch::Found { .. })))
    }

    fn range(&self, task: &Task) -> Catch {
        let began = processor_time();
        let mut seeds = 0;
        let failure = loop {
            if seeds == self.seeds {
                return Catch::NotFound { seeds };
            }
            let seed = task.first + seeds;
            seeds += 1;
            if let Err(line) = with(task.bug, || run((self.profile)(seed))) {
                break (seed, line);
            }
        };
        let took = processor_time() - began;
        let clean = (task.first..task.first + seeds).try_for_each(|seed| run((self.profile)(seed)).map(drop));
        match clean {
            Ok(()) => Catch::Found { seed: failure.0, invariant: invariant(&failure.1), seeds, took },
            Err(line) => Catch::Unclean(line),
        }
    }

    /// Records the result of one range. After a bug's last range, prints its row and writes the row to the report.
    fn note(&self, done: &mut Vec<Hunted>, bug: Bug, catch: Catch, sources: &str) {
        let place = done.iter().position(|hunted| hunted.bug == bug).unwrap_or(done.len());
        if place == done.len() {
            done.push(Hunted { bug, catches: Vec::new() });
        }
        let hunted = &mut done[place];
        hunted.catches.push(catch);
        if hunted.catches.len() < self.ranges {
            return;
        }
        let row = hunted.row(sources);
        print!("{row}");
        if let Some(report) = &self.report {
            let text = std::fs::read_to_string(report).expect("the report can be read");
            std::fs::write(report, with_row(&text, bug, &row)).expect("the report can be written");
        }
    }
}

impl Hunted {
    /// Formats the bug's row of the report table.
    fn row(&self, sources: &str) -> String {
        let (mut seeds, mut took, mut by, mut replay, mut missed) = (Vec::new(), Vec::new(), Vec::new(), None, 0);
        for catch in &self.catches {
            match catch {
                Catch::Found { seed, invariant, seeds: needed, took: needed_time } => {
                    seeds.push(*needed);
                    took.push(needed_time.as_secs());
                    if !by.contains(invariant) {
                        by.push(invariant.clone());
                    }
                    replay = replay.or(Some(*seed));
                }
                Catch::NotFound { seeds } => missed += seeds,
                Catch::Unclean(line) => by.push(format!("FAILS WITHOUT THE BUG: {line}")),
            }
        }
        let found = seeds.len();
        if missed > 0 {
            let elsewhere = ELSEWHERE.iter().find(|(bug, _)| *bug == self.bug).map(|(_, why)| format!(": {why}"));
            by.push(format!("missed in {missed} seeds{}", elsewhere.unwrap_or_default()));
        }
        let (seeds, took) = (median_and_worst(seeds), median_and_worst(took));
        let replay = replay.map_or_else(|| "-".to_owned(), |seed| seed.to_string());
        format!(
            "| {} | {} | {found} of {} | {seeds} | {took} | {} | {replay} | {sources} |\n",
            self.bug.name(),
            self.bug.breaks(),
            self.catches.len(),
            by.join("; ")
        )
    }
}

fn median_and_worst(mut numbers: Vec<u64>) -> String {
    numbers.sort_unstable();
    match numbers.last() {
        Some(worst) => format!("{}, {worst}", numbers[numbers.len() / 2]),
        None => "-".to_owned(),
    }
}

/// Enables a planted bug in all threads.
pub fn arm_everywhere(bug: Bug) {
    sabotage::arm_everywhere(bug);
    in_client(bug).into_iter().for_each(client::sabotage::arm_everywhere);
}

/// Returns the matching bug in the client crate, which has its own list of bugs because it does not depend on the engine.
fn in_client(bug: Bug) -> Option<client::sabotage::Bug> {
    match bug {
        Bug::UncertainIsDefinite => Some(client::sabotage::Bug::UncertainIsDefinite),
        Bug::KeepAliveWaits => Some(client::sabotage::Bug::KeepAliveWaits),
        _ => None,
    }
}

/// Calls `run` with a planted bug enabled in this thread.
pub fn with<T>(bug: Bug, run: impl FnOnce() -> T) -> T {
    sabotage::arm(Some(bug));
    client::sabotage::arm(in_client(bug));
    let result = run();
    sabotage::arm(None);
    client::sabotage::arm(None);
    result
}

/// Extracts the invariant's name from a failure line, or the source location if an assertion failed.
fn invariant(line: &str) -> String {
    let named = line.split_once("invariant=\"").and_then(|(_, rest)| rest.split_once('"'));
    match named {
        Some(("no assertion fails", rest)) => {
            let place = rest.split_once("; replay").and_then(|(words, _)| words.rsplit_once(" at ")).map(|(_, at)| at);
            format!("assertion at {}", place.unwrap_or("an unknown place"))
        }
        Some((name, _)) => name.to_owned(),
        None => line.replace('|', "/"),
    }
}

fn is_row(line: &str, bug: Bug) -> bool {
    line.starts_with(&format!("| {} |", bug.name()))
}

/// Returns `text` with `row` inserted into its table, which is sorted by bug. Creates the table if it is missing.
fn with_row(text: &str, bug: Bug, row: &str) -> String {
    let (before, rest) = text.split_once(BEGIN).unwrap_or((text, ""));
    let (table, after) = rest.split_once(END).unwrap_or(("", ""));
    let mut new = String::from(before);
    let _ = write!(new, "{BEGIN}{HEAD}");
    for known in Bug::ALL {
        let old = table.lines().find(|line| is_row(line, *known)).map(|line| format!("{line}\n"));
        new.push_str(&if *known == bug { row.to_owned() } else { old.unwrap_or_default() });
    }
    new + END + after
}

/// Returns this thread's CPU time, so that the reported search times do not depend on other load on the machine.
fn processor_time() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux tells it");
    let nanos = text.split(' ').next().and_then(|nanos| nanos.parse().ok());
    Duration::from_nanos(nanos.expect("the first number is the time on a processor"))
}

/// Returns the git tree hash of `src/engine`, which identifies the sources that were searched.
fn sources() -> String {
    let output = std::process::Command::new("git").args(["rev-parse", "--short=7", "HEAD:src/engine"]).output();
    output.map_or_else(|_| "unknown".to_owned(), |output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
