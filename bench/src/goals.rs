//! The project's performance goals: bounds on the median ratio of raftkv to another store, for selected loads. The goals are meant
//! for developers, so reports show them only with `--goals`.

use serde_json::{json, Value};

use crate::compare::{ratio, Comparison};
use crate::peers::Peer;
use crate::report::Run;

/// The metric whose ratio a goal bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Metric {
    /// Successes per second. The bound is a minimum.
    Throughput,
    /// Median latency. The bound is a maximum.
    P50,
    /// CPU time of all servers per operation. The bound is a maximum.
    Cpu,
}

/// A bound on the ratio of raftkv to another store, for one load and metric.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Goal {
    /// The load's name, connections and pipeline depth.
    load: (&'static str, u32, u32),
    against: Peer,
    of: Metric,
    bound: f64,
}

const fn goal(load: (&'static str, u32, u32), against: Peer, of: Metric, bound: f64) -> Goal {
    Goal { load, against, of, bound }
}

const GOALS: [Goal; 17] = [
    goal(("put", 1, 1), Peer::Baseline, Metric::P50, 1.4),
    goal(("put", 1, 1), Peer::Etcd, Metric::P50, 1.0 / 2.3),
    goal(("put", 64, 1), Peer::Baseline, Metric::Throughput, 0.75),
    goal(("put", 64, 1), Peer::Etcd, Metric::Throughput, 8.0),
    goal(("put", 64, 1), Peer::Etcd, Metric::Cpu, 1.0 / 12.0),
    goal(("put", 64, 1), Peer::Redis, Metric::Throughput, 0.8),
    goal(("put", 256, 1), Peer::Baseline, Metric::Throughput, 0.8),
    goal(("put", 256, 1), Peer::Etcd, Metric::Throughput, 6.0),
    goal(("put", 256, 1), Peer::Etcd, Metric::Cpu, 1.0 / 8.0),
    goal(("put", 64, 16), Peer::Baseline, Metric::Throughput, 0.6),
    goal(("put", 64, 16), Peer::Etcd, Metric::Throughput, 20.0),
    goal(("put", 64, 16), Peer::Redis, Metric::Throughput, 1.0),
    goal(("get", 1, 1), Peer::Etcd, Metric::P50, 1.0 / 3.0),
    goal(("get", 64, 1), Peer::Etcd, Metric::Throughput, 6.0),
    goal(("get", 64, 1), Peer::Redis, Metric::Throughput, 0.7),
    goal(("get", 256, 1), Peer::Etcd, Metric::Throughput, 5.0),
    goal(("get", 64, 16), Peer::Redis, Metric::Throughput, 0.7),
];

/// A goal and the measured median of the per-round ratios.
struct Outcome {
    goal: Goal,
    median: f64,
}

impl Outcome {
    fn is_met(&self) -> bool {
        match self.goal.of {
            Metric::Throughput => self.median >= self.goal.bound,
            Metric::P50 | Metric::Cpu => self.median <= self.goal.bound,
        }
    }

    fn words(&self) -> [&'static str; 2] {
        match self.goal.of {
            Metric::Throughput => ["throughput", "at least"],
            Metric::P50 => ["p50", "at most"],
            Metric::Cpu => ["CPU", "at most"],
        }
    }
}

/// Evaluates the goals whose load and store were measured.
fn outcomes(compared: &[Comparison]) -> Vec<Outcome> {
    let of_goal = |goal: &Goal| {
        let is_it = |compared: &&Comparison| {
            let load = &compared.load;
            (load.name.as_str(), load.connections, load.depth) == goal.load
        };
        let sides = &compared.iter().find(is_it)?.sides;
        let (ours, theirs) = (sides.first()?, sides.iter().find(|side| side.peer == goal.against)?);
        let figure = |run: &Run| match goal.of {
            Metric::Throughput => run.per_second(),
            // A run without successes must not count as low latency.
            Metric::P50 if run.measured.completed() == 0 => f64::NAN,
            Metric::P50 => run.measured.percentile_us(50.0),
            Metric::Cpu => run.server_cpu_us().unwrap_or(f64::NAN),
        };
        Some(Outcome { goal: *goal, median: ratio(&ours.report, &theirs.report, figure).median })
    };
    GOALS.iter().filter_map(of_goal).collect()
}

/// Formats the outcomes as text, which is empty if no goal applies to the measured loads.
pub(crate) fn as_text(compared: &[Comparison]) -> String {
    let line = |outcome: &Outcome| {
        let Goal { load: (name, connections, depth), against, bound, .. } = outcome.goal;
        let ([of, side], status) = (outcome.words(), if outcome.is_met() { "met" } else { "missed" });
        let load = format!("{name} {connections}x{depth}");
        let median = outcome.median;
        format!("  {load:<12} raftkv / {:<9} {of:<10} {median:>8.3}  {side:<8} {bound:<6.3} {status}\n", against.name())
    };
    let lines: String = outcomes(compared).iter().map(line).collect();
    if lines.is_empty() {
        lines
    } else {
        format!("goals, medians of the per-round ratios\n{lines}")
    }
}

pub(crate) fn as_json(compared: &[Comparison]) -> Value {
    let object = |outcome: Outcome| {
        let Goal { load: (name, connections, depth), against, bound, .. } = outcome.goal;
        let [of, side] = outcome.words();
        json!({
            "load": format!("{name} {connections}x{depth}"),
            "against": against.json_name(),
            "of": of,
            "ratio": outcome.median,
            side.replace(' ', "_"): bound,
            "met": outcome.is_met(),
        })
    };
    outcomes(compared).into_iter().map(object).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::compare::Side;
    use crate::load::Load;
    use crate::measured::Measured;
    use crate::process::Usage;
    use crate::report::Report;
    use crate::workload::{Kind, Mix};

    /// Builds a report of `count` puts with the given latency and a total of 1 ms of CPU time.
    fn report(load: &Load, count: u32, latency: Duration) -> Report {
        let mut measured = Measured::default();
        (0..count).for_each(|_| measured.succeeded(Kind::Create, latency, false));
        let used = Usage { cpu: vec![Duration::from_millis(1)], ..Usage::default() };
        Report { load: load.clone(), runs: vec![Run { elapsed: Duration::from_secs(1), measured, used }] }
    }

    #[test]
    fn goals_are_met_from_above_or_below() {
        let load = Load { connections: 64, ..Load::of("put", Mix::only(Kind::Create)) };
        let side = |peer, count, latency| {
            let report = report(&load, count, Duration::from_millis(latency));
            Side { peer, version: String::new(), report, stored_keys: None, repeats_caused: 0 }
        };
        let sides = vec![side(Peer::Raftkv, 900, 1), side(Peer::Etcd, 100, 9)];
        let compared = [Comparison { sides, left_out: Vec::new(), load }];
        let json = as_json(&compared);
        let met = |of: &str| json.as_array()?.iter().find(|goal| goal["of"] == of)?["met"].as_bool();
        // Nine times the throughput at a ninth of the CPU time; the bounds are 8 and 1/12.
        assert_eq!((met("throughput"), met("CPU"), met("p50")), (Some(true), Some(false), None), "{json}");
        let text = as_text(&compared);
        assert!(text.contains("at least 8.000  met") && text.contains("at most  0.083  missed"), "{text}");
        assert!(as_text(&[]).is_empty());
    }
}
