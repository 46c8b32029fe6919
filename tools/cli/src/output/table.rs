//! Text tables with aligned columns.

use std::io::IsTerminal as _;

use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

pub(crate) const COLUMNS: usize = 80;
/// A column is never cut to fewer characters than this.
const WIDTH_MIN: usize = 9;

/// Renders rows under a heading. The columns listed in `right` are right-aligned.
pub(crate) fn render(heading: &[&str], right: &[usize], rows: &[Vec<String>]) -> String {
    let cells = |row: &[String], column: usize| row.get(column).map_or(0, |cell| cell.width());
    let width = |column: usize| {
        let widest = rows.iter().map(|row| cells(row, column)).max().unwrap_or(0);
        widest.max(heading[column].chars().count())
    };
    let widths: Vec<usize> = (0..heading.len()).map(width).collect();
    let line = |row: &[String]| {
        let cell = |column: usize| {
            let (text, padding) = (&row[column], " ".repeat(widths[column] - row[column].width()));
            if right.contains(&column) {
                format!("{padding}{text}")
            } else {
                format!("{text}{padding}")
            }
        };
        (0..heading.len()).map(cell).collect::<Vec<_>>().join("  ").trim_end().to_owned() + "\n"
    };
    let head: Vec<String> = heading.iter().map(|cell| (*cell).to_owned()).collect();
    std::iter::once(head).chain(rows.iter().cloned()).map(|row| line(&row)).collect()
}

/// Whether long text is shortened to fit. A pipe gets whole cells, because a program such as grep looks for whole keys.
pub(crate) fn is_shortened() -> bool {
    std::io::stdout().is_terminal()
}

/// Like [`render`], but without the last line end, and within 80 columns on a terminal.
pub(crate) fn fitted(heading: &[&str], right: &[usize], rows: Vec<Vec<String>>) -> String {
    let rows = if is_shortened() { shortened(heading, right, rows) } else { rows };
    render(heading, right, &rows).trim_end().to_owned()
}

/// The widest columns of text lose the middle of their longest cells, until the table fits into 80 columns.
fn shortened(heading: &[&str], right: &[usize], mut rows: Vec<Vec<String>>) -> Vec<Vec<String>> {
    let width = |column: usize| rows.iter().map(|row| row[column].width()).fold(heading[column].len(), usize::max);
    let mut widths: Vec<usize> = (0..heading.len()).map(width).collect();
    while widths.iter().map(|width| width + 2).sum::<usize>() > COLUMNS + 2 {
        let may_shrink =
            |column: &usize| !right.contains(column) && widths[*column] > heading[*column].len().max(WIDTH_MIN);
        let Some(widest) = (0..widths.len()).filter(may_shrink).max_by_key(|column| widths[*column]) else { break };
        widths[widest] -= 1;
    }
    rows.iter_mut().flat_map(|row| row.iter_mut().zip(&widths)).for_each(|(cell, width)| *cell = cut(cell, *width));
    rows
}

/// Shortens a text to `width` columns by replacing its middle with dots.
pub(crate) fn cut(text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_owned();
    }
    let half = |letters: &mut dyn Iterator<Item = char>| -> Vec<char> {
        let mut used = 0;
        let fits = |letter: &char| {
            used += letter.width().unwrap_or(0);
            used <= (width - 3) / 2
        };
        letters.take_while(fits).collect()
    };
    let (start, end) = (half(&mut text.chars()), half(&mut text.chars().rev()));
    start.into_iter().chain(['.'; 3]).chain(end.into_iter().rev()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fitted(heading: &[&str], right: &[usize], rows: Vec<Vec<String>>) -> String {
        render(heading, right, &shortened(heading, right, rows))
    }

    #[test]
    fn wide_characters_count_as_two_columns() {
        let table = fitted(
            &["key", "size"],
            &[1],
            vec![vec!["鍵".repeat(50), "1".to_owned()], vec!["k".to_owned(), "2".to_owned()]],
        );
        assert!(table.lines().all(|line| line.width() == 77), "{table}");
    }

    #[test]
    fn the_widest_text_is_cut_and_numbers_are_not() {
        let row = vec!["9".repeat(30), "short".to_owned(), format!("start{}end", "-".repeat(4_000))];
        let table = fitted(&["number", "name", "key"], &[0], vec![row]);
        let line = table.lines().nth(1).expect("a row");
        assert!(
            line.starts_with(&format!("{}  short  start-", "9".repeat(30)))
                && line.ends_with("-end")
                && line.len() == 80,
            "{line}"
        );
    }

    #[test]
    fn columns_line_up() {
        let rows = vec![vec!["0".to_owned(), "leader".to_owned()], vec!["10".to_owned(), "x".to_owned()]];
        assert_eq!(render(&["id", "role"], &[0], &rows), "id  role\n 0  leader\n10  x\n");
    }
}
