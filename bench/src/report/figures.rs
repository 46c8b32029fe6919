//! Named numbers of runs, and their medians and ratios. NaN stands for a number that is not known.

use std::fmt;

use serde_json::{Value, json};

/// The median, minimum and maximum of a repeated measurement, and how to show them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Figure {
    pub(crate) median: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
    /// The number of known samples.
    pub(crate) samples: usize,
    digits: usize,
    /// The amount that is shown as 1, such as a million for bytes that are shown as MB.
    unit: f64,
}

/// The results of one run.
#[derive(Clone, Default)]
pub(crate) struct Figures(Vec<Row>);

#[derive(Clone)]
struct Row {
    /// The name in JSON.
    name: String,
    label: String,
    figure: Figure,
    /// Whether the runs are added up, because a median would hide an error.
    is_total: bool,
}

/// The runs of one store, in the order of the rounds.
#[derive(Clone)]
pub(crate) struct Series {
    pub(crate) name: String,
    pub(crate) runs: Vec<Figures>,
}

impl Figure {
    /// Summarises the known samples, to be shown with `digits` decimal places.
    pub(crate) fn of(samples: &[f64], digits: usize) -> Figure {
        let mut known: Vec<f64> = samples.iter().copied().filter(|sample| sample.is_finite()).collect();
        known.sort_by(f64::total_cmp);
        let last = known.len().saturating_sub(1);
        let at = |place: usize| known.get(place).copied().unwrap_or(f64::NAN);
        let median = (at(last / 2) + at(known.len() / 2)) / 2.0;
        Figure { median, min: at(0), max: at(last), samples: known.len(), digits, unit: 1.0 }
    }

    pub(crate) fn is_known(&self) -> bool {
        self.samples > 0
    }

    pub(crate) fn shown_in(self, unit: f64, digits: usize) -> Figure {
        Figure { unit, digits, ..self }
    }

    /// Formats the median and, for several samples, the minimum and the maximum.
    pub(crate) fn texts(&self) -> (String, Option<[String; 2]>) {
        let text = |value: f64| format!("{:.digits$}", value / self.unit, digits = self.digits);
        let median = if self.is_known() { text(self.median) } else { "-".to_owned() };
        (median, (self.samples > 1).then(|| [text(self.min), text(self.max)]))
    }

    pub(crate) fn json(self) -> Value {
        json!({ "median": self.median, "min": self.min, "max": self.max })
    }
}

/// Formats as `12 [10-15]`.
impl fmt::Display for Figure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.texts() {
            (median, Some([min, max])) => write!(f, "{median} [{min}-{max}]"),
            (median, None) => f.write_str(&median),
        }
    }
}

impl Figures {
    pub(crate) fn add(&mut self, name: &str, label: &str, digits: usize, value: f64) {
        self.push(name, label, Figure::of(&[value], digits), false);
    }

    /// Adds a number of bytes, which tables show in MB.
    pub(crate) fn add_bytes(&mut self, name: &str, label: &str, bytes: f64) {
        self.push(name, label, Figure::of(&[bytes], 0).shown_in(1e6, 0), false);
    }

    /// Adds a count that a series adds up.
    pub(crate) fn add_total(&mut self, name: &str, label: &str, count: u64) {
        self.push(name, label, Figure::of(&[count as f64], 0), true);
    }

    pub(crate) fn value(&self, name: &str) -> f64 {
        self.row(name).map_or(f64::NAN, |row| row.figure.median)
    }

    pub(crate) fn json(&self) -> Value {
        self.0.iter().map(|row| (row.name.clone(), row.figure.median)).collect()
    }

    fn push(&mut self, name: &str, label: &str, figure: Figure, is_total: bool) {
        self.0.push(Row { name: name.to_owned(), label: label.to_owned(), figure, is_total });
    }

    fn row(&self, name: &str) -> Option<&Row> {
        self.0.iter().find(|row| row.name == name)
    }
}

impl Series {
    pub(crate) fn new(name: &str, runs: Vec<Figures>) -> Series {
        Series { name: name.to_owned(), runs }
    }

    /// Returns a figure's value in each run.
    pub(crate) fn values(&self, name: &str) -> Vec<f64> {
        self.runs.iter().map(|run| run.value(name)).collect()
    }

    pub(crate) fn figure(&self, name: &str) -> Figure {
        let values = self.values(name);
        match self.runs.iter().find_map(|run| run.row(name)) {
            Some(row) if row.is_total => Figure::of(&[values.iter().sum()], 0),
            Some(row) => Figure::of(&values, 0).shown_in(row.figure.unit, row.figure.digits),
            None => Figure::of(&[], 0),
        }
    }

    pub(crate) fn median(&self, name: &str) -> f64 {
        self.figure(name).median
    }

    /// Divides this series by another. The machine's speed drifts, so only runs of the same round are divided. Totals
    /// have no ratio, nor has a round whose divisor is 0 or whose figures differ in sign.
    pub(crate) fn over(&self, other: &Series) -> Series {
        let divide = |(ours, theirs): (&Figures, &Figures)| {
            let mut ratios = Figures::default();
            for row in ours.0.iter().filter(|row| !row.is_total) {
                let ratio = row.figure.median / theirs.value(&row.name);
                let digits = if ratio < 0.1 { 3 } else { 2 };
                ratios.add(&row.name, &row.label, digits, if ratio >= 0.0 { ratio } else { f64::NAN });
            }
            ratios
        };
        Series::new(&format!("{}/{}", self.name, other.name), self.runs.iter().zip(&other.runs).map(divide).collect())
    }

    /// Returns an object with the known figures, each in the form that `value` gives it.
    pub(crate) fn json(&self, value: fn(Figure) -> Value) -> Value {
        let figures = Series::labels(std::slice::from_ref(self)).into_iter().map(|(name, _)| (name, self.figure(name)));
        figures.filter(|(_, figure)| figure.is_known()).map(|(name, figure)| (name, value(figure))).collect()
    }

    /// Returns the name and the label of every figure. One that only some runs have stays after its predecessor.
    pub(super) fn labels(all: &[Series]) -> Vec<(&str, &str)> {
        let mut merged: Vec<(&str, &str)> = Vec::new();
        for run in all.iter().flat_map(|series| &series.runs) {
            let mut next = 0;
            for row in &run.0 {
                let place = merged.iter().position(|(name, _)| *name == row.name);
                if place.is_none() {
                    merged.insert(next, (&row.name, &row.label));
                }
                next = place.unwrap_or(next) + 1;
            }
        }
        merged
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Creates a series of runs with one figure each.
    pub(crate) fn series(name: &str, figure: &str, values: &[f64]) -> Series {
        let run = |value: &f64| {
            let mut figures = Figures::default();
            figures.add(figure, figure, 0, *value);
            figures
        };
        Series::new(name, values.iter().map(run).collect())
    }

    #[test]
    fn the_median_of_an_even_number_lies_between_the_two_in_the_middle() {
        assert_eq!(Figure::of(&[4.0, 1.0, f64::NAN, 3.0, 2.0], 1).to_string(), "2.5 [1.0-4.0]");
        assert_eq!(Figure::of(&[7e6], 0).shown_in(1e6, 0).to_string(), "7");
        assert_eq!(Figure::of(&[], 0).to_string(), "-");
        assert_eq!(Figure::of(&[], 0).json(), json!({ "median": null, "min": null, "max": null }));
    }

    #[test]
    fn ratios_are_taken_within_rounds() {
        let ours = series("a", "rate", &[100.0, 400.0, 900.0, 5.0, -5.0]);
        let ratios = ours.over(&series("b", "rate", &[50.0, 800.0, 300.0, 0.0, 5.0]));
        assert_eq!((ratios.name.as_str(), ratios.figure("rate").to_string().as_str()), ("a/b", "2.00 [0.50-3.00]"));
    }
}
