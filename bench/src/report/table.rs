//! Tables of figures, as text of at most [`WIDTH`] columns or as HTML.

use std::iter::once;

use super::html::{escaped, grouped};
use super::{Figure, Series, WIDTH};

pub(crate) struct Table {
    /// The headings of the columns of figures.
    heads: Vec<String>,
    rows: Vec<(String, Vec<Figure>)>,
}

impl Table {
    pub(crate) fn new(heads: &[&str]) -> Table {
        Table { heads: heads.iter().map(|head| (*head).to_owned()).collect(), rows: Vec::new() }
    }

    /// Creates a table with a row for each series, and a column for each of the named figures.
    pub(crate) fn by_series(all: &[Series], names: &[&str]) -> Table {
        let labels = Series::labels(all);
        let label = |name: &&str| labels.iter().find(|(known, _)| known == name).map_or("", |(_, label)| label);
        let mut table = Table::new(&names.iter().map(label).collect::<Vec<_>>());
        for series in all {
            table.push(&series.name, names.iter().map(|name| series.figure(name)).collect());
        }
        table
    }

    /// Creates a table with a row for each figure, and a column for each series.
    pub(crate) fn by_figure(all: &[Series]) -> Table {
        let mut table = Table::with_columns_for(all);
        for (name, label) in Series::labels(all) {
            table.push_figure(label, all, name);
        }
        table
    }

    pub(crate) fn with_columns_for(all: &[Series]) -> Table {
        Table { heads: all.iter().map(|series| series.name.clone()).collect(), rows: Vec::new() }
    }

    pub(crate) fn push(&mut self, label: &str, figures: Vec<Figure>) {
        assert_eq!(figures.len(), self.heads.len(), "a row has a figure for each column");
        self.rows.push((label.to_owned(), figures));
    }

    /// Adds a row with the same figure of each series.
    pub(crate) fn push_figure(&mut self, label: &str, all: &[Series], name: &str) {
        self.push(label, all.iter().map(|series| series.figure(name)).collect());
    }

    /// Shows only the medians.
    pub(crate) fn without_ranges(mut self) -> Table {
        for figure in self.rows.iter_mut().flat_map(|(_, figures)| figures) {
            figure.samples = figure.samples.min(1);
        }
        self
    }

    /// Formats the table. Columns that do not fit continue below, with the labels repeated.
    pub(crate) fn text(&self) -> String {
        let mut rows = vec![Vec::from_iter(once(String::new()).chain(self.heads.clone()))];
        for (label, figures) in &self.rows {
            rows.push(once(label.clone()).chain(figures.iter().map(Figure::to_string)).collect());
        }
        rows.retain(|row| row[1..].iter().any(|cell| !cell.is_empty()));
        terminal::table::folded(&rows, WIDTH)
    }

    /// Renders the table, with each range below its median. A wide table scrolls separately from the page.
    pub(crate) fn html(&self) -> String {
        let heads: String = self.heads.iter().map(|head| format!("<th>{}</th>", escaped(head))).collect();
        let mut out = format!("<div class=\"scroll\"><table><tr><th></th>{heads}</tr>\n");
        let cell = |figure: &Figure| match figure.texts() {
            (median, Some([min, max])) => {
                format!("<td>{}<small>{}–<wbr>{}</small></td>", grouped(&median), grouped(&min), grouped(&max))
            }
            (median, None) => format!("<td>{}</td>", grouped(&median)),
        };
        for (label, figures) in &self.rows {
            out += &format!("<tr><td>{}</td>{}</tr>\n", escaped(label), figures.iter().map(cell).collect::<String>());
        }
        out + "</table></div>\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::series;

    #[test]
    fn columns_that_do_not_fit_continue_below() {
        let all = ["a", "b", "c"].map(|name| series(name, "keep-alives answered/s", &[3e6, 1e6, 2e6]));
        let expected = "                                                  a                          b
  keep-alives answered/s  2000000 [1000000-3000000]  2000000 [1000000-3000000]
                                                  c
  keep-alives answered/s  2000000 [1000000-3000000]
";
        assert_eq!(Table::by_figure(&all).text(), expected);
        assert_eq!(Table::by_figure(&all).without_ranges().text().lines().count(), 2);
    }
}
