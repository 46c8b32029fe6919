//! The project's performance goals: bounds on the median ratio of raftkv to another store, for selected loads. The
//! goals are meant for developers, so reports show them only with `--goals`.

use serde_json::json;

use super::Comparison;
use crate::report::Output;
use crate::results::{P50, PER_SECOND, SERVER_CPU};
use crate::stores::Peer;

/// The load, the other store, the figure and the bound, which is a minimum for throughput and otherwise a maximum.
const GOALS: [(&str, Peer, &str, f64); 17] = [
    ("put 1x1", Peer::Baseline, P50, 1.4),
    ("put 1x1", Peer::Etcd, P50, 1.0 / 2.3),
    ("put 64x1", Peer::Baseline, PER_SECOND, 0.75),
    ("put 64x1", Peer::Etcd, PER_SECOND, 8.0),
    ("put 64x1", Peer::Etcd, SERVER_CPU, 1.0 / 12.0),
    ("put 64x1", Peer::Redis, PER_SECOND, 0.8),
    ("put 256x1", Peer::Baseline, PER_SECOND, 0.8),
    ("put 256x1", Peer::Etcd, PER_SECOND, 6.0),
    ("put 256x1", Peer::Etcd, SERVER_CPU, 1.0 / 8.0),
    ("put 64x16", Peer::Baseline, PER_SECOND, 0.6),
    ("put 64x16", Peer::Etcd, PER_SECOND, 20.0),
    ("put 64x16", Peer::Redis, PER_SECOND, 1.0),
    ("get 1x1", Peer::Etcd, P50, 1.0 / 3.0),
    ("get 64x1", Peer::Etcd, PER_SECOND, 6.0),
    ("get 64x1", Peer::Redis, PER_SECOND, 0.7),
    ("get 256x1", Peer::Etcd, PER_SECOND, 5.0),
    ("get 64x16", Peer::Redis, PER_SECOND, 0.7),
];

/// Checks the goals whose load and store were measured.
pub(super) fn check(compared: &[Comparison]) -> Output {
    let mut text = String::new();
    let mut goals = Vec::new();
    for (load, against, figure, bound) in GOALS {
        let Some(comparison) = compared.iter().find(|comparison| comparison.load.shape() == load) else { continue };
        let Some(ratios) = comparison.ratios(against) else { continue };
        // A run without successes must not count as low latency.
        let lacks_latency = figure == P50 && comparison.sides[0].series.values(P50).contains(&0.0);
        let ratio = if lacks_latency { f64::NAN } else { ratios.median(figure) };
        let (of, side, is_met) = match figure {
            PER_SECOND => ("throughput", "at least", ratio >= bound),
            P50 => ("p50", "at most", ratio <= bound),
            _ => ("CPU", "at most", ratio <= bound),
        };
        let status = if is_met { "met" } else { "missed" };
        text += &format!("  {load:<12} {:<16} {of:<10} {ratio:>8.3}  {side:<8} {bound:<6.3} {status}\n", ratios.name);
        goals.push(json!({
            "load": load,
            "against": against.json_name(),
            "of": of,
            "ratio": ratio,
            side.replace(' ', "_"): bound,
            "met": is_met,
        }));
    }
    if !goals.is_empty() {
        text.insert_str(0, "goals, medians of the per-round ratios\n");
    }
    Output::new(text, goals.into())
}

#[cfg(test)]
mod tests {
    use super::super::tests::comparison;
    use super::*;

    #[test]
    fn goals_are_met_from_above_or_below() {
        let Output { text, json, .. } = check(&[comparison("put:64", &[(Peer::Raftkv, 900), (Peer::Etcd, 100)])]);
        let met = |of: &str| json.as_array()?.iter().find(|goal| goal["of"] == of)?["met"].as_bool();
        // Nine times the throughput at a ninth of the CPU time; the bounds are 8 and 1/12.
        assert_eq!((met("throughput"), met("CPU"), met("p50")), (Some(true), Some(false), None), "{json}");
        assert!(text.contains("at least 8.000  met") && text.contains("at most  0.083  missed"), "{text}");
        assert!(check(&[]).text.is_empty());
        let unanswered = check(&[comparison("put:1", &[(Peer::Raftkv, 0), (Peer::Etcd, 100)])]);
        assert_eq!(unanswered.json[0]["met"], false);
    }
}
