//! The result of one run, in a form that all cases share.

use std::collections::BTreeMap;

use super::conclusion::Conclusion;

#[derive(Default)]
pub(super) struct Figures {
    pub(super) rows: Vec<Row>,
    /// Failure counts by error message.
    pub(super) failures: BTreeMap<String, u64>,
    /// Sentences that the reader needs to judge the figures.
    pub(super) notes: Vec<String>,
    pub(super) conclusion: Option<Conclusion>,
}

pub(super) struct Row {
    /// The name in JSON.
    pub(super) name: String,
    pub(super) label: String,
    pub(super) digits: usize,
    pub(super) value: f64,
    /// Whether the row counts errors. Those of all runs are added up, because a median would hide them.
    pub(super) counts_errors: bool,
}

impl Figures {
    pub(super) fn add(&mut self, name: &str, label: &str, digits: usize, value: f64) {
        self.rows.push(Row { name: name.to_owned(), label: label.to_owned(), digits, value, counts_errors: false });
    }

    pub(super) fn add_errors(&mut self, name: &str, label: &str, count: u64) {
        let value = count as f64;
        self.rows.push(Row { name: name.to_owned(), label: label.to_owned(), digits: 0, value, counts_errors: true });
    }

    pub(super) fn value(&self, name: &str) -> Option<f64> {
        self.rows.iter().find(|row| row.name == name).map(|row| row.value)
    }

    pub(super) fn has_errors(&self) -> bool {
        self.rows.iter().any(|row| row.counts_errors && row.value > 0.0)
    }
}
