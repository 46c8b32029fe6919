//! Results in a form that all benchmarks share, and their presentation.
//!
//! A run yields [`Figures`]. The runs of one store form a [`Series`], which summarises each figure as a [`Figure`] and
//! is divided by another series round by round. A [`Table`] shows series as text or in an [`html`] page.

mod figures;
pub(crate) mod html;
mod table;

use std::path::Path;

use serde_json::Value;

use crate::machine::{self, limits};
#[cfg(test)]
pub(crate) use figures::tests::series;
pub(crate) use figures::{Figure, Figures, Series};
pub(crate) use table::Table;

/// The report of a benchmark in all its forms.
pub(crate) struct Output {
    pub(crate) text: String,
    pub(crate) json: Value,
    pub(crate) page: Option<html::Page>,
}

/// The most columns of a table or of wrapped text.
pub(crate) const WIDTH: usize = 80;

impl Output {
    pub(crate) fn new(text: String, json: Value) -> Output {
        Output { text, json, page: None }
    }

    /// Appends the machine's description and limits to both the text and the JSON.
    pub(crate) fn with_machine(mut self) -> Output {
        self.text.extend(machine::description_with_limits().lines().map(|line| wrap("", line)));
        self.json["machine"] = machine::description(Path::new(".")).into();
        self.json["limits"] = limits::as_json();
        self
    }

    /// Appends only the machine's limits, for a cluster that may run elsewhere.
    pub(crate) fn with_limits(mut self) -> Output {
        self.text.extend(limits::summary().map(|summary| wrap("  ", &summary.to_string())));
        self.json["limits"] = limits::as_json();
        self
    }

    pub(crate) fn with_page(self, page: html::Page) -> Output {
        Output { page: Some(page), ..self }
    }
}

/// Names the stores of a comparison and its number of rounds.
pub(crate) fn legend(versions: &[String], rounds: u32) -> String {
    wrap("", &format!("{}; medians of {rounds} rounds", versions.join("; ")))
}

/// Breaks `text` into lines between its words. The first begins with `mark`, and the others are indented as far.
pub(crate) fn wrap(mark: &str, text: &str) -> String {
    let indent = " ".repeat(mark.len());
    let words = textwrap::Options::new(WIDTH).break_words(false).word_splitter(textwrap::WordSplitter::NoHyphenation);
    textwrap::fill(text, words.initial_indent(mark).subsequent_indent(&indent)) + "\n"
}
