//! The report: a column per store with the medians of its runs, and the ratios of the first store to the others.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::{json, Map, Value};

use super::conclusion::Conclusion;
use super::figures::{Figures, Row};
use crate::figure::Figure;
use crate::limits::summary;
use crate::machine;

/// The runs of one store.
pub(super) struct Side {
    pub(super) name: String,
    pub(super) description: String,
    pub(super) runs: Vec<Figures>,
}

/// The most stores for which the table fits into 80 columns.
pub(super) const SIDES_MAX: usize = 3;
const WIDTH: usize = 80;

impl Side {
    fn figure(&self, name: &str) -> Option<Figure> {
        let values: Vec<f64> = self.runs.iter().filter_map(|run| run.value(name)).collect();
        (!values.is_empty()).then(|| Figure::of(values.into_iter()))
    }

    /// Returns the median of a row, or the sum if it counts errors.
    fn value(&self, row: &Row) -> Option<f64> {
        match row.counts_errors {
            true => Some(self.runs.iter().filter_map(|run| run.value(&row.name)).sum()),
            false => self.figure(&row.name).map(|figure| figure.median),
        }
    }

    /// Divides this store's figure by the other's, round by round.
    fn ratio(&self, other: &Side, row: &Row) -> Option<Figure> {
        let ratio = |(ours, theirs): (&Figures, &Figures)| Some(ours.value(&row.name)? / theirs.value(&row.name)?);
        let ratios = self.runs.iter().zip(&other.runs).filter_map(ratio);
        let ratios: Vec<f64> =
            ratios.filter(|ratio| ratio.is_finite() && *ratio >= 0.0 && !row.counts_errors).collect();
        (!ratios.is_empty()).then(|| Figure::of(ratios.into_iter()))
    }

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

/// Merges the rows of all runs. A row that only some runs have, such as a thread's, stays after its predecessor.
fn rows(sides: &[Side]) -> Vec<&Row> {
    let mut merged: Vec<&Row> = Vec::new();
    for run in sides.iter().flat_map(|side| &side.runs) {
        let mut next = 0;
        for row in &run.rows {
            let place = merged.iter().position(|known| known.name == row.name);
            if place.is_none() {
                merged.insert(next, row);
            }
            next = place.unwrap_or(next) + 1;
        }
    }
    merged
}

pub(super) fn as_text(title: &str, sides: &[Side]) -> String {
    let letters = || ('A'..).take(sides.len());
    let mark = |letter: char| if sides.len() == 1 { String::new() } else { format!("{letter}: ") };
    let mut text = wrap("", title);
    for (letter, side) in letters().zip(sides) {
        text += &wrap(&mark(letter), &side.description);
    }
    text += "\n";
    if sides.len() > 1 {
        let stores: String = letters().map(|letter| format!("{letter:>11}")).collect();
        let ratios: String = letters().skip(1).map(|letter| format!("{:>8}", format!("A/{letter}"))).collect();
        text += &format!("{:30}{stores}{ratios}\n", "");
    }
    for row in rows(sides) {
        let cell =
            |value: Option<f64>, digits: usize| value.map_or("-".to_owned(), |value| format!("{value:.digits$}"));
        text += &format!("{:30.30}", row.label);
        text.extend(sides.iter().map(|side| format!("{:>11}", cell(side.value(row), row.digits))));
        let ratios = sides[1..].iter().map(|other| sides[0].ratio(other, row).map(|ratio| ratio.median));
        text.extend(ratios.map(|ratio| format!("{:>8}", cell(ratio, if ratio < Some(0.1) { 3 } else { 2 }))));
        text += "\n";
    }
    text += "\n";
    for (letter, side) in letters().zip(sides) {
        let failures = side.failures().into_iter().map(|(why, count)| format!("{count} failed: {why}"));
        let conclusion = side.conclusion().map(|conclusion| format!("Will it carry the cluster? {}", conclusion.text));
        let lines = failures.chain(side.notes().into_iter().map(str::to_owned)).chain(conclusion);
        text.extend(lines.map(|line| wrap(&mark(letter), &line)));
    }
    if sides[0].runs.len() > 1 {
        text += &format!("medians of {} rounds; errors are added up\n", sides[0].runs.len());
    }
    text.extend(machine::description_with_limits(Path::new(".")).lines().map(|line| wrap("", line)));
    text
}

/// Adds the results to `settings`.
pub(super) fn as_json(mut settings: Value, sides: &[Side]) -> Value {
    let rows = rows(sides);
    let by_name = |value: &dyn Fn(&Row) -> Option<Value>| -> Map<String, Value> {
        rows.iter().filter_map(|row| Some((row.name.clone(), value(row)?))).collect()
    };
    let side = |side: &Side| {
        let run = |run: &Figures| by_name(&|row| run.value(&row.name).map(Value::from));
        let conclusion = |conclusion: &Conclusion| json!({ "carries": conclusion.carries.name(), "generator_was_limit": conclusion.is_generator_limit, "text": conclusion.text });
        json!({
            "peer": side.name,
            "version": side.description,
            "figures": by_name(&|row| side.value(row).map(Value::from)),
            "runs": side.runs.iter().map(run).collect::<Vec<_>>(),
            "failures": side.failures(),
            "notes": side.notes(),
            "conclusion": side.conclusion().map(conclusion),
        })
    };
    let ratios = |other: &Side| {
        let figures = by_name(&|row| sides[0].ratio(other, row).map(Figure::json));
        json!({ "of": sides[0].name, "over": other.name, "figures": figures })
    };
    settings["ok"] = (!sides.iter().flat_map(|side| &side.runs).any(Figures::has_errors)).into();
    settings["peers"] = sides.iter().map(side).collect();
    settings["ratios"] = sides[1..].iter().map(ratios).collect();
    settings["machine"] = machine::description(Path::new(".")).into();
    settings["limits"] = summary::as_json(Path::new("."));
    settings
}

/// Breaks `text` into lines between its words. The first begins with `mark`, and the others are indented as far.
fn wrap(mark: &str, text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= WIDTH => line.extend([" ", word]),
            Some(_) => lines.push(format!("{:indent$}{word}", "", indent = mark.len())),
            None => lines.push(format!("{mark}{word}")),
        }
    }
    lines.join("\n") + "\n"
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
            figures.add_errors("missed", "missed events", missed);
            figures.notes.push("a long note ".repeat(20));
            figures
        };
        Side { name: name.to_owned(), description: name.to_owned(), runs: runs.map(run).into() }
    }

    #[test]
    fn ratios_are_taken_within_rounds_and_no_median_hides_an_error() {
        let ours = side("a", [(100.0, 0), (400.0, 0), (900.0, 0)]);
        let sides = [ours, side("b", [(50.0, 0), (800.0, 1), (300.0, 0)]), side("c", [(1e8, 0); 3])];
        let text = as_text("title", &sides);
        let words = |label: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(label)).expect(label);
            line.split_whitespace().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(words("writes/s"), "400 300 100000000 2.00 0.000");
        assert_eq!(words("missed events"), "0 1 0 - -");
        assert_eq!(words("  thread b"), "- 1.0 - - -");
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
        let report = as_json(json!({}), &sides);
        assert_eq!((&report["ok"], &report["peers"][1]["figures"]["missed"]), (&false.into(), &1.0.into()));
    }
}
