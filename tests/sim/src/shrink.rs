//! Minimises a failing run. It makes the profile milder one parameter at a time, and removes as many faults as possible while the same
//! invariant still fails (Zeller and Hildebrandt's ddmin, 2002).

use crate::profile::Profile;
use crate::runs::{Summary, run_scheduled};
use crate::scenario::{Scenario, numbers, set};
use crate::schedule::ScheduledFault;

/// The mild values to try for each profile parameter.
const MILD: &[(&str, u64)] = &[
    ("clients", 1),
    ("clients", 2),
    ("keys", 1),
    ("nodes", 3),
    ("loss", 0),
    ("duplicates", 0),
    ("stragglers", 0),
    ("reorder", 0),
    ("slow_sync", 0),
    ("drift_ppm", 0),
    ("clock_stall", 0),
    ("read_leases", 0),
    ("delay", 100_000),
    ("sync", 50_000),
    ("ballast", 0),
    ("late_renewals", 0),
    ("value_bytes", 10),
    ("inflight_messages", 64),
    ("append_bytes", 100_000),
    ("tail_bytes", 1_000_000),
    ("uncommitted_bytes", 1_000_000),
    ("credits", 64),
];

/// Number of seeds after the failing seed that are tried with fewer nodes.
const NEIGHBOURS: u64 = 20;

/// The result of shrinking a failing run.
#[derive(Debug)]
pub struct Shrunk {
    pub scenario: Scenario,
    /// The failure line of the minimised run.
    pub line: String,
    pub runs: usize,
}

/// Shrinks a failing run, using at most `runs_max` runs. Returns `None` if the profile does not fail.
pub fn shrink(profile: Profile, bug: Option<String>, runs_max: usize) -> Option<Shrunk> {
    let (result, schedule) = run_scheduled(profile.clone(), None);
    let line = result.err()?;
    let mut shrinking = Shrinking { invariant: invariant(&line).to_owned(), line, runs: 1, runs_max };
    let mut scenario = Scenario { profile, schedule, bug };
    // A different run may violate the same invariant for another reason, so try other seeds only for a planted bug.
    if scenario.bug.is_some() {
        shrinking.smaller_cluster(&mut scenario);
    }
    shrinking.fewer_faults(&mut scenario);
    shrinking.milder(&mut scenario);
    shrinking.fewer_faults(&mut scenario);
    Some(Shrunk { scenario, line: shrinking.line, runs: shrinking.runs })
}

/// Extracts the invariant's name from a failure line.
pub fn invariant(line: &str) -> &str {
    line.split_once("invariant=\"").and_then(|(_, rest)| rest.split_once('"')).map_or(line, |(name, _)| name)
}

struct Shrinking {
    invariant: String,
    line: String,
    runs: usize,
    runs_max: usize,
}

impl Shrinking {
    /// Whether the scenario still breaks the same invariant.
    fn still_fails(&mut self, profile: &Profile, schedule: &[ScheduledFault]) -> bool {
        if self.runs >= self.runs_max {
            return false;
        }
        self.runs += 1;
        let result: Result<Summary, String> = run_scheduled(profile.clone(), Some(schedule.to_vec())).0;
        match result {
            Err(line) if invariant(&line) == self.invariant => {
                self.line = line;
                true
            }
            _ => false,
        }
    }

    /// Draws new faults for a smaller cluster, using this seed or one of the next. The other shrinking steps often cannot remove a node,
    /// because a fault that crashes all nodes makes the schedule refer to every node.
    fn smaller_cluster(&mut self, scenario: &mut Scenario) {
        let is = &scenario.profile;
        let smaller = [3, 5].into_iter().filter(|nodes| *nodes < is.nodes);
        let tries = smaller.flat_map(|nodes| (is.seed..=is.seed + NEIGHBOURS).map(move |seed| (nodes, seed)));
        for (nodes, seed) in tries.collect::<Vec<_>>() {
            if self.runs >= self.runs_max {
                return;
            }
            self.runs += 1;
            let profile =
                Profile { nodes, seed, founders: scenario.profile.founders.min(nodes), ..scenario.profile.clone() };
            match run_scheduled(profile.clone(), None) {
                (Err(line), schedule) if invariant(&line) == self.invariant => {
                    (scenario.profile, scenario.schedule, self.line) = (profile, schedule, line);
                    return;
                }
                _ => {}
            }
        }
    }

    /// Removes successively smaller chunks of the schedule.
    fn fewer_faults(&mut self, scenario: &mut Scenario) {
        let mut parts = 2;
        while !scenario.schedule.is_empty() {
            let size = scenario.schedule.len().div_ceil(parts);
            let without = |from: usize| {
                let (before, rest) = scenario.schedule.split_at(from);
                [before, &rest[size.min(rest.len())..]].concat()
            };
            let starts = (0..scenario.schedule.len()).step_by(size);
            let smaller: Vec<Vec<ScheduledFault>> = starts.map(without).collect();
            match smaller.into_iter().find(|schedule| self.still_fails(&scenario.profile, schedule)) {
                Some(schedule) => {
                    scenario.schedule = schedule;
                    parts = (parts - 1).max(2);
                }
                None if size > 1 => parts = (parts * 2).min(scenario.schedule.len()),
                None if self.without_a_pair(scenario) => {}
                None => return,
            }
        }
    }

    /// Tries to remove two faults that only matter together, such as a partition and its healing.
    fn without_a_pair(&mut self, scenario: &mut Scenario) -> bool {
        let count = scenario.schedule.len();
        let pairs = (0..count).flat_map(|first| (first + 1..count).map(move |second| (first, second)));
        for (first, second) in pairs {
            let mut schedule = scenario.schedule.clone();
            schedule.remove(second);
            schedule.remove(first);
            if self.still_fails(&scenario.profile, &schedule) {
                scenario.schedule = schedule;
                return true;
            }
        }
        false
    }

    fn milder(&mut self, scenario: &mut Scenario) {
        for (name, number) in MILD {
            let is = numbers(&scenario.profile).iter().find(|(own, _)| own == name).map(|(_, is)| *is);
            let mut profile = scenario.profile.clone();
            // The cluster must keep every node that the schedule names.
            let is_kept = |fault: &ScheduledFault| u64::from(fault.highest_node()) < *number;
            let fits = *name != "nodes" || is.is_some_and(|is| is > *number) && scenario.schedule.iter().all(is_kept);
            if fits
                && is != Some(*number)
                && set(&mut profile, name, *number)
                && self.still_fails(&profile, &scenario.schedule)
            {
                scenario.profile = profile;
            }
        }
    }
}
