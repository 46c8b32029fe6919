//! The report: a column per store with the medians of its runs, and the ratios of the first store to the others.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::conclusion::Conclusion;
use crate::report::{Figure, Figures, Output, Series, Table, wrap};

/// The result of one run, in a form that all cases share.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(super) figures: Figures,
    /// Failure counts by error message.
    pub(super) failures: BTreeMap<String, u64>,
    /// Sentences that the reader needs to judge the figures.
    pub(super) notes: Vec<String>,
    pub(super) conclusion: Option<Conclusion>,
}

/// The runs of one store.
pub(super) struct Side {
    pub(super) name: String,
    pub(super) description: String,
    pub(super) runs: Vec<Outcome>,
}

/// The most stores that a report compares.
pub(super) const SIDES_MAX: usize = 3;
/// The figures that count errors.
const ERRORS: [&str; 3] = ["failed", "events_missed", "events_wrong"];

impl Side {
    /// Returns the worst conclusion of all runs.
    fn conclusion(&self) -> Option<&Conclusion> {
        self.runs.iter().filter_map(|run| run.conclusion.as_ref()).max_by_key(|conclusion| conclusion.carries)
    }

    fn failures(&self) -> BTreeMap<&str, u64> {
        let mut failures = BTreeMap::new();
        for (why, count) in self.runs.iter().flat_map(|run| &run.failures) {
            *failures.entry(why.as_str()).or_default() += count;
        }
        failures
    }

    fn notes(&self) -> BTreeSet<&str> {
        self.runs.iter().flat_map(|run| &run.notes).map(String::as_str).collect()
    }
}

/// Builds the report. Its JSON adds the results to `settings`.
pub(super) fn output(title: &str, mut settings: Value, sides: &[Side]) -> Output {
    // The stores are named by letters, because a name may be a long path.
    let mut series = Vec::new();
    for (letter, side) in ('A'..).zip(sides) {
        let name = if sides.len() == 1 { String::new() } else { letter.to_string() };
        series.push(Series { name, runs: side.runs.iter().map(|run| run.figures.clone()).collect() });
    }
    let ratios: Vec<Series> = series[1..].iter().map(|other| series[0].over(other)).collect();
    let ratio = |(ratios, other): (&Series, &Side)| json!({ "of": sides[0].name, "over": other.name, "figures": ratios.json(Figure::json) });
    let has_errors = series.iter().any(|series| ERRORS.iter().any(|name| series.median(name) > 0.0));
    settings["ok"] = (!has_errors).into();
    settings["peers"] = sides.iter().zip(&series).map(side_json).collect();
    settings["ratios"] = ratios.iter().zip(&sides[1..]).map(ratio).collect();
    let mut text = wrap("", title);
    let mut remarks = String::new();
    for (side, series) in sides.iter().zip(&series) {
        let mark = if sides.len() == 1 { String::new() } else { format!("{}: ", series.name) };
        text += &wrap(&mark, &side.description);
        let failures = side.failures().into_iter().map(|(why, count)| format!("{count} failed: {why}"));
        let conclusion = side.conclusion().map(|conclusion| format!("Will it carry the cluster? {}", conclusion.text));
        let lines = failures.chain(side.notes().into_iter().map(str::to_owned)).chain(conclusion);
        remarks.extend(lines.map(|line| wrap(&mark, &line)));
    }
    text += &format!("\n{}\n{remarks}", Table::by_figure(&[series, ratios].concat()).without_ranges().text());
    if sides[0].runs.len() > 1 {
        text += &format!("medians of {} rounds; errors are added up\n", sides[0].runs.len());
    }
    Output::new(text, settings).with_machine()
}

fn side_json((side, series): (&Side, &Series)) -> Value {
    let conclusion = |Conclusion { carries, is_generator_limit, text }: &Conclusion| json!({ "carries": carries.name(), "generator_was_limit": is_generator_limit, "text": text });
    json!({
        "peer": side.name,
        "version": side.description,
        "figures": series.json(|figure| figure.median.into()),
        "runs": series.runs.iter().map(Figures::json).collect::<Value>(),
        "failures": side.failures(),
        "notes": side.notes(),
        "conclusion": side.conclusion().map(conclusion),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a store whose runs have these rates and missed events, and a thread of its own.
    fn side(name: &str, runs: [(f64, u64); 3]) -> Side {
        let run = |(rate, missed)| {
            let mut figures = Figures::default();
            figures.add("rate", "writes/s", 0, rate);
            figures.add(name, &format!("  thread {name}"), 1, 1.0);
            figures.add_total("events_missed", "missed events", missed);
            Outcome { figures, notes: vec!["a long note ".repeat(20)], ..Outcome::default() }
        };
        Side { name: name.to_owned(), description: name.to_owned(), runs: runs.map(run).into() }
    }

    #[test]
    fn ratios_are_taken_within_rounds_and_no_median_hides_an_error() {
        let ours = side("a", [(100.0, 0), (400.0, 0), (900.0, 0)]);
        let sides = [ours, side("b", [(50.0, 0), (800.0, 1), (300.0, 0)]), side("c", [(1e8, 0); 3])];
        let Output { text, json: report, .. } = output("title", json!({}), &sides);
        let words = |label: &str| {
            let line = text.lines().find_map(|line| line.trim_start().strip_prefix(label)).expect(label);
            line.split_whitespace().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(words("writes/s"), "400 300 100000000 2.00 0.000");
        assert_eq!(words("missed events"), "0 1 0 - -");
        assert_eq!(words("thread b"), "- 1.0 - - -");
        assert!(text.lines().all(|line| line.chars().count() <= crate::report::WIDTH), "{text}");
        assert_eq!((&report["ok"], &report["peers"][1]["figures"]["events_missed"]), (&false.into(), &1.0.into()));
    }
}
