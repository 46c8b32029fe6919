//! Text tables with aligned columns.

use std::io::IsTerminal as _;

use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

pub const COLUMNS: usize = 80;
/// A column is never cut to fewer characters than this.
const WIDTH_MIN: usize = 9;
const GAP: &str = "  ";

/// Renders rows under a heading. The columns listed in `right` are right-aligned.
pub fn render(heading: &[&str], right: &[usize], rows: &[Vec<String>]) -> String {
    let mut all = vec![heading.iter().map(|cell| (*cell).to_owned()).collect()];
    all.extend_from_slice(rows);
    let columns = Vec::from_iter(0..heading.len());
    aligned(&all, &columns, right).iter().flat_map(|line| [line.trim_end(), "\n"]).collect()
}

/// Renders indented rows that consist of a label and figures. Columns that do not fit into `width` continue below, with
/// the labels repeated.
pub fn folded(rows: &[Vec<String>], width: usize) -> String {
    let figures = Vec::from_iter(1..rows.first().map_or(0, Vec::len));
    let space = |column: &usize| GAP.len() + column_width(rows, *column);
    let mut blocks: Vec<Vec<usize>> = Vec::new();
    for &column in &figures {
        match blocks.last_mut() {
            Some(block) if block.iter().map(space).sum::<usize>() + space(&column) <= width => block.push(column),
            _ => blocks.push(vec![0, column]),
        }
    }
    let lines = blocks.iter().flat_map(|columns| aligned(rows, columns, &figures));
    lines.map(|line| format!("{GAP}{line}\n")).collect()
}

/// Returns a line for each row, in which the cells of `columns` are padded to the width of their column.
fn aligned(rows: &[Vec<String>], columns: &[usize], right: &[usize]) -> Vec<String> {
    let mut lines = vec![Vec::new(); rows.len()];
    for &column in columns {
        let width = column_width(rows, column);
        for (cells, row) in lines.iter_mut().zip(rows) {
            let text = &row[column];
            let padding = " ".repeat(width - text.width());
            cells.push(if right.contains(&column) { format!("{padding}{text}") } else { format!("{text}{padding}") });
        }
    }
    lines.iter().map(|cells| cells.join(GAP)).collect()
}

fn column_width(rows: &[Vec<String>], column: usize) -> usize {
    rows.iter().map(|row| row[column].width()).max().unwrap_or(0)
}

/// Whether long text is shortened to fit. A pipe gets whole cells, because a program such as grep looks for whole keys.
pub fn is_shortened() -> bool {
    std::io::stdout().is_terminal()
}

/// Like [`render`], but without the last line end, and within 80 columns on a terminal.
pub fn fitted(heading: &[&str], right: &[usize], rows: Vec<Vec<String>>) -> String {
    let rows = if is_shortened() { shortened(heading, right, rows) } else { rows };
    render(heading, right, &rows).trim_end().to_owned()
}

/// The widest columns of text lose the middle of their longest cells, until the table fits into 80 columns.
fn shortened(heading: &[&str], right: &[usize], mut rows: Vec<Vec<String>>) -> Vec<Vec<String>> {
    let width = |column: usize| column_width(&rows, column).max(heading[column].len());
    let mut widths: Vec<usize> = (0..heading.len()).map(width).collect();
    while widths.iter().map(|width| width + GAP.len()).sum::<usize>() > COLUMNS + GAP.len() {
        let may_shrink =
            |column: &usize| !right.contains(column) && widths[*column] > heading[*column].len().max(WIDTH_MIN);
        let Some(widest) = (0..widths.len()).filter(may_shrink).max_by_key(|column| widths[*column]) else { break };
        widths[widest] -= 1;
    }
    rows.iter_mut().flat_map(|row| row.iter_mut().zip(&widths)).for_each(|(cell, width)| *cell = cut(cell, *width));
    rows
}

/// Shortens a text to `width` columns by replacing its middle with dots.
pub fn cut(text: &str, width: usize) -> String {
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
