//! Grouped bar charts that also show the range of the runs. Each group has its own scale, so that a group of small
//! values stays readable next to a group of large values. The bars are HTML elements, so the groups wrap to the width
//! of the page.

use std::fmt::Write as _;

use super::escaped;
use super::lines::COLOURS;
use crate::report::Figure;

/// Horizontal bars that share a scale.
pub(crate) struct Group {
    /// The heading, which is omitted if empty.
    pub(crate) name: String,
    pub(crate) bars: Vec<Bar>,
}

pub(crate) struct Bar {
    pub(crate) name: String,
    /// An index into the style sheet's colours.
    pub(crate) colour: usize,
    pub(crate) figure: Figure,
}

/// Renders the groups side by side, wrapping at the page width. `label` formats a figure.
pub(crate) fn html(groups: &[Group], label: fn(f64) -> String) -> String {
    let groups: String = groups.iter().map(|one| group(one, label)).collect();
    format!("<div class=\"groups\">\n{groups}</div>\n")
}

fn group(Group { name, bars }: &Group, label: fn(f64) -> String) -> String {
    let highest = bars.iter().map(|bar| bar.figure.max).fold(1e-9, f64::max);
    let mut out = String::from("<div>");
    if !name.is_empty() {
        let _ = write!(out, "<h3>{}</h3>", escaped(name));
    }
    for Bar { name, colour, figure } in bars.iter().filter(|bar| bar.figure.is_known()) {
        let Figure { median, min, max, samples, .. } = *figure;
        let part = |figure: f64| figure / highest * 100.0;
        let range = match samples {
            1 => String::new(),
            _ => format!("<u style=\"left:{:.1}%;width:{:.1}%\"></u>", part(min), part(max) - part(min)),
        };
        let _ = write!(
            out,
            "\n<div class=\"bar\" title=\"{}: {} ({} to {})\"><span>{}</span><span class=\"track\">\
             <i style=\"width:{:.1}%;background:var(--c{})\"></i>{range}</span><b>{}</b></div>",
            escaped(name),
            label(median),
            label(min),
            label(max),
            escaped(name),
            part(median),
            colour % COLOURS,
            label(median)
        );
    }
    out + "</div>\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_bar_of_a_group_takes_its_width_and_ranges_are_lines() {
        let bar =
            |name: &str, colour, figures: &[f64]| Bar { name: name.to_owned(), colour, figure: Figure::of(figures, 0) };
        let groups = [
            Group { name: "a < b".into(), bars: vec![bar("us", 0, &[10.0, 20.0]), bar("them", 1, &[5.0])] },
            Group { name: String::new(), bars: vec![bar("them", 1, &[3.0])] },
        ];
        let html = html(&groups, crate::report::html::time);
        assert!(html.contains("<b>15 µs</b>"), "{html}");
        assert_eq!((html.matches("class=\"bar\"").count(), html.matches("--c1").count()), (3, 2));
        assert!(
            html.contains("width:75.0%") && html.contains("width:25.0%") && html.contains("width:100.0%"),
            "{html}"
        );
        assert_eq!((html.matches("<u ").count(), html.matches("<h3>a &lt; b</h3>").count()), (1, 1), "{html}");
        assert!(html.contains("left:50.0%;width:50.0%") && !html.contains("NaN"), "{html}");
    }
}
