//! Results of the edge cases, and their text and JSON output.

use serde_json::{Value, json};

use crate::report::{Figures, Output, Series, Table, wrap};
use crate::results::{FAILED, MAX, P50, P99, P999, PER_SECOND, RESIDENT, Report, SERVER_CPU};

#[derive(Default)]
pub(super) struct Found {
    pub(super) edge: String,
    pub(super) loads: Vec<Report>,
    /// Measurements that do not belong to a single load.
    pub(super) facts: Figures,
    /// The loads that were skipped on this machine, with the reasons.
    pub(super) left_out: Vec<String>,
}

pub(super) fn output(all: &[Found]) -> Output {
    let mut text = String::new();
    let mut edges = Vec::new();
    for Found { edge, loads, facts, left_out } in all {
        let series: Vec<Series> = loads.iter().map(|report| report.series(&report.load.shape())).collect();
        let table = Table::by_series(&series, &[PER_SECOND, P50, P99, P999, MAX, SERVER_CPU, RESIDENT, FAILED]);
        text += &format!("{edge}\n{}", table.without_ranges().text());
        for report in loads {
            for (why, count) in &report.merged().failed {
                text += &wrap("  ", &format!("{}: {count} failed: {why}", report.load.shape()));
            }
        }
        text += &Table::by_figure(&[Series::new("", vec![facts.clone()])]).text();
        text.extend(left_out.iter().map(|why| wrap("  left out: ", why)));
        let loads: Value = loads.iter().map(Report::json).collect();
        edges.push(json!({ "edge": edge, "loads": loads, "facts": facts.json(), "left_out": left_out }));
    }
    text += "three nodes; CPU of all servers per operation, RSS of the largest at the end\n";
    let is_ok = all.iter().flat_map(|found| &found.loads).all(|report| report.failures() == 0);
    Output::new(text, json!({ "ok": is_ok, "edges": edges })).with_machine()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use generator::load::Load;

    use super::*;
    use crate::results::tests::example_run;

    #[test]
    fn every_measurement_appears_in_text_and_json() {
        let mut run = example_run(100, Duration::from_micros(50));
        run.measured.fail("overload".to_owned(), 1);
        let mut found = Found { edge: "hot-keys".to_owned(), ..Found::default() };
        found.loads.push(Report { load: Load::updates(), runs: vec![run] });
        found.facts.add("bytes_per_key", "B per key", 1, 155.5);
        found.left_out.push("5000 connections".to_owned());
        let Output { text, json, .. } = output(&[found]);
        let row = text.lines().find(|line| line.contains("update 1x1")).expect("a row");
        let cells: Vec<&str> = row.split_whitespace().collect();
        assert_eq!(cells, ["update", "1x1", "100", "50", "50", "50", "50", "10.0", "5", "1"], "{text}");
        for words in ["hot-keys\n", "1 failed: overload", "B per key  155.5", "left out: 5000 connections"] {
            assert!(text.contains(words), "{text}");
        }
        assert_eq!((&json["ok"], &json["edges"][0]["edge"]), (&false.into(), &"hot-keys".into()), "{json}");
        assert_eq!(json["edges"][0]["facts"]["bytes_per_key"], 155.5);
        assert_eq!(json["edges"][0]["loads"][0]["completed"], 100);
    }
}
