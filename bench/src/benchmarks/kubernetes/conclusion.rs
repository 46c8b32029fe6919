//! The answer to "will it carry my cluster?".

use generator::kubernetes::load::Tally;
use generator::kubernetes::plan::{Pace, Plan, rate_of};

/// The answers, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Carries {
    Yes,
    Unknown,
    No,
}

#[derive(Clone, Debug)]
pub(super) struct Conclusion {
    pub(super) carries: Carries,
    /// Whether the generator, and not the store, may have caused the figures.
    pub(super) is_generator_limit: bool,
    pub(super) text: String,
}

/// The most for the 99th percentile of small writes. etcd warns of requests that take longer.
const LATENCY_MAX_MS: f64 = 100.0;
/// The most for the 99th percentile of all writes and of event delays. Kubernetes promises its clients writes within
/// this time.
const DELAY_MAX_MS: f64 = 1_000.0;
/// From this share of a core on, the generator's one thread is the limit.
const BUSY: f64 = 0.9;

impl Carries {
    pub(super) fn name(self) -> &'static str {
        match self {
            Carries::Yes => "yes",
            Carries::Unknown => "unknown",
            Carries::No => "no",
        }
    }
}

/// Judges a run in which the generator used the share `busy` of one core.
pub(super) fn judge(plan: &Plan, tally: &Tally, busy: f64) -> Conclusion {
    let is_busy = busy >= BUSY;
    let conclusion = |carries, text: String| Conclusion { carries, is_generator_limit: is_busy, text };
    // No slowness of the generator explains these.
    if tally.wrong > 0 {
        return conclusion(Carries::No, format!("No: {} events were repeated, out of order or wrong.", tally.wrong));
    }
    if tally.skipped > 0 && tally.cancelled == 0 {
        return conclusion(Carries::No, format!("No: the watches missed {} events.", tally.missed()));
    }
    let limited = |problem: &str, cause: String| Conclusion {
        carries: Carries::Unknown,
        is_generator_limit: true,
        text: format!("Unknown: {problem}, but the load generator was the limit: {cause}. Give it a core of its own."),
    };
    let lateness_ms = tally.lateness.ms(99.0);
    match problem(plan, tally) {
        Some((problem, _)) if is_busy => limited(&problem, format!("it was busy {:.0} % of the time", busy * 100.0)),
        Some((problem, excess_ms)) if lateness_ms >= excess_ms / 2.0 => {
            limited(&problem, format!("it sent writes {lateness_ms:.0} ms late (p99)"))
        }
        Some((problem, _)) => conclusion(Carries::No, format!("No: {problem}.")),
        None if tally.small_writes.is_empty() => {
            conclusion(Carries::Unknown, "Unknown: the run was too short for a single lease renewal.".to_owned())
        }
        None => conclusion(Carries::Yes, success(plan, tally, is_busy)),
    }
}

/// Returns the gravest problem, and the milliseconds by which less lateness of the generator would have to cure it.
fn problem(plan: &Plan, tally: &Tally) -> Option<(String, f64)> {
    let failed: u64 = tally.failures.values().sum();
    if tally.missed() > 0 {
        return Some((format!("the watches missed {} events", tally.missed()), f64::INFINITY));
    }
    if failed > 0 {
        return Some((format!("{failed} requests failed"), f64::INFINITY));
    }
    let achieved = achieved(plan, tally);
    if matches!(plan.pace, Pace::FlatOut(_)) {
        let needed = rate_of(plan.nodes);
        let text = format!("{} nodes need {needed:.0} writes/s, and {achieved:.0} were reached", plan.nodes);
        return (achieved < needed).then_some((text, f64::INFINITY));
    }
    if tally.unsent > 0 {
        return Some((format!("only {achieved:.0} writes/s were reached"), f64::INFINITY));
    }
    let limits = [
        ("small writes", &tally.small_writes, LATENCY_MAX_MS),
        ("writes", &tally.writes, DELAY_MAX_MS),
        ("events", &tally.delays, DELAY_MAX_MS),
    ];
    limits.into_iter().find_map(|(what, latencies, max)| {
        let p99 = latencies.ms(99.0);
        (p99 > max).then(|| (format!("{what} took {p99:.0} ms (p99), which is more than {max:.0} ms"), p99 - max))
    })
}

fn success(plan: &Plan, tally: &Tally, is_busy: bool) -> String {
    let nodes = plan.nodes;
    let mut text = match plan.pace {
        Pace::Rate(_) => format!("Yes: it carried the load of {nodes} nodes, and no event was missed."),
        Pace::FlatOut(_) => {
            let times = achieved(plan, tally) / rate_of(nodes);
            format!("Yes: it reached {times:.1} times the writes of {nodes} nodes. Flat out, latency is not judged.")
        }
    };
    if is_busy {
        text += " The load generator was the limit, so the store can do more.";
    }
    if plan.is_reduced() {
        text += " A real cluster of this size has more objects or writes than this run.";
    }
    text
}

/// The acknowledged writes per second.
pub(super) fn achieved(plan: &Plan, tally: &Tally) -> f64 {
    tally.acknowledged as f64 / plan.duration.as_secs_f64()
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;
    use crate::benchmarks::kubernetes::Args;

    const MS: u64 = 1_000_000;

    fn plan(nodes: u32) -> Plan {
        let line = ["kubernetes", "--nodes", &nodes.to_string()];
        let matches = Args::augment_args(clap::Command::new("kubernetes")).get_matches_from(line);
        Args::from_arg_matches(&matches).expect("the flags are valid").plan()
    }

    /// Judges a flawless minute of 5,000 nodes after `change`.
    fn judged(plan: &Plan, busy: f64, change: impl FnOnce(&mut Tally)) -> (Carries, bool, String) {
        let mut tally = Tally::new(0..1);
        tally.acknowledged = 61_020;
        tally.small_writes.record(5 * MS);
        change(&mut tally);
        let conclusion = judge(plan, &tally, busy);
        (conclusion.carries, conclusion.is_generator_limit, conclusion.text)
    }

    #[test]
    fn each_fault_of_the_store_is_a_no() {
        let plan = plan(5_000);
        assert_eq!(judged(&plan, 0.1, |_| {}).2, "Yes: it carried the load of 5000 nodes, and no event was missed.");
        let faults: [fn(&mut Tally); 8] = [
            |tally| tally.skipped = 1,
            |tally| tally.undelivered = 1,
            |tally| tally.wrong = 1,
            |tally| tally.unsent = 1,
            |tally| tally.failed("no leader".to_owned()),
            |tally| tally.small_writes.record(101 * MS),
            |tally| tally.writes.record(1_010 * MS),
            |tally| tally.delays.record(1_010 * MS),
        ];
        for fault in faults {
            let (carries, is_generator_limit, text) = judged(&plan, 0.1, fault);
            assert!(carries == Carries::No && !is_generator_limit && text.starts_with("No: "), "{text}");
        }
    }

    #[test]
    fn a_late_or_busy_generator_excuses_slowness_but_no_lost_event() {
        let plan = plan(5_000);
        let slow = |latency: u64, lateness: u64| {
            move |tally: &mut Tally| {
                tally.small_writes.record(latency * MS);
                tally.lateness.record(lateness * MS);
            }
        };
        assert!(matches!(judged(&plan, 0.1, slow(200, 90)), (Carries::Unknown, true, _)));
        assert!(matches!(judged(&plan, 0.1, slow(9_000, 90)), (Carries::No, false, _)));
        assert!(matches!(judged(&plan, 0.95, slow(9_000, 0)), (Carries::Unknown, true, _)));
        assert!(matches!(judged(&plan, 0.95, |tally| tally.skipped = 1), (Carries::No, ..)));
    }

    #[test]
    fn flat_out_only_the_rate_counts_and_a_reduced_load_is_named() {
        let flat_out = Plan { pace: Pace::FlatOut(512), pods: 100, ..plan(5_000) };
        let (carries, _, text) = judged(&flat_out, 0.1, |tally| tally.small_writes.record(900 * MS));
        assert!(carries == Carries::Yes && text.contains("more objects"), "{text}");
        assert_eq!(judged(&flat_out, 0.1, |tally| tally.acknowledged = 60_000).0, Carries::No);
    }
}
