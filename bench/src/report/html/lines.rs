//! Line charts in SVG.

use std::fmt::Write as _;

use super::escaped;
use super::scale::{Axis, Scale, short, time};

pub(crate) struct Lines {
    pub(crate) title: String,
    /// The label and scale of the x axis.
    pub(crate) x: (&'static str, Scale),
    pub(crate) y: (&'static str, Scale),
    pub(crate) lines: Vec<Line>,
}

/// A data series.
pub(crate) struct Line {
    pub(crate) name: String,
    /// An index into the style sheet's colours.
    pub(crate) colour: usize,
    pub(crate) points: Vec<(f64, f64)>,
}

/// The chart's width, chosen so that its text is readable on a phone screen.
const WIDTH: f64 = 440.0;
const HEIGHT: f64 = 290.0;
const LEFT: f64 = 76.0;
const RIGHT: f64 = 72.0;
const TOP: f64 = 14.0;
const BOTTOM: f64 = 46.0;
/// The number of colours in the style sheet.
pub(crate) const COLOURS: usize = 8;

/// The light theme's colours, for a picture without the style sheet. Not every viewer knows CSS variables.
const FIXED_COLOURS: [&str; COLOURS] =
    ["#d9480f", "#868e96", "#1971c2", "#2f9e44", "#9c36b5", "#e8590c", "#0c8599", "#f08c00"];
/// The height of a line of text above or below the charts of a picture.
const TEXT_LINE: f64 = 20.0;

/// Renders charts of the same scales for a page. They share their axes, so that equal heights mean equal values.
pub(crate) fn side_by_side(charts: &[Lines]) -> String {
    let figures: String = charts.iter().map(|chart| chart.figure(charts)).collect();
    format!("<div class=\"sides\">{figures}</div>")
}

/// Like [`side_by_side`], as a file of its own, with `notes` below the charts.
pub(crate) fn svg_document(title: &str, charts: &[Lines], notes: &[String]) -> String {
    let width = WIDTH * charts.len() as f64;
    let top = 1.5 * TEXT_LINE;
    let height = top + HEIGHT + TEXT_LINE * (notes.len() + 1) as f64;
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" width=\"{width}\" role=\"img\" \
         font-family=\"sans-serif\" font-size=\"12\" fill=\"#333\">\n<title>{}</title>\n\
         <style>.grid{{stroke:#e4e2dd}}.axis{{stroke:#5c6573}}</style>\n\
         <rect width=\"{width}\" height=\"{height}\" fill=\"#fff\"/>\n",
        escaped(title)
    );
    for (number, chart) in charts.iter().enumerate() {
        let _ = writeln!(
            out,
            "<g transform=\"translate({} {top})\"><text x=\"{LEFT}\" y=\"-6\" font-weight=\"bold\">{}</text>\n{}</g>",
            WIDTH * number as f64,
            escaped(&chart.title),
            chart.drawing(charts, |colour| FIXED_COLOURS[colour].to_owned())
        );
    }
    for (number, note) in notes.iter().enumerate() {
        let y = top + HEIGHT + TEXT_LINE * (number + 1) as f64;
        let _ = writeln!(out, "<text x=\"8\" y=\"{y}\" font-size=\"11\">{}</text>", escaped(note));
    }
    out + "</svg>\n"
}

/// Turns a number below [`COLOURS`] into a colour in CSS.
type Palette = fn(usize) -> String;

impl Lines {
    pub(crate) fn svg(&self) -> String {
        self.figure(std::slice::from_ref(self))
    }

    fn figure(&self, all: &[Lines]) -> String {
        let title = escaped(&self.title);
        format!(
            "<figure><figcaption>{title}</figcaption><svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\" \
             aria-label=\"{title}\">\n{}</svg></figure>\n",
            self.drawing(all, |colour| format!("var(--c{colour})"))
        )
    }

    /// Draws this chart on axes that cover the points of `all`.
    fn drawing(&self, all: &[Lines], palette: Palette) -> String {
        let points = || all.iter().flat_map(|chart| &chart.lines).flat_map(|line| &line.points);
        let x = Axis::around(self.x.1, points().map(|point| point.0));
        let y = Axis::around(self.y.1, points().map(|point| point.1));
        let at_x = |figure: f64| LEFT + x.place(figure) * (WIDTH - LEFT - RIGHT);
        let at_y = |figure: f64| HEIGHT - BOTTOM - y.place(figure) * (HEIGHT - TOP - BOTTOM);
        let mut out = String::new();
        self.put_axes(&mut out, (&x, &y), at_x, at_y);
        let mut labels: Vec<(f64, usize)> = Vec::new();
        for (number, line) in self.lines.iter().enumerate() {
            put_line(&mut out, line, &palette(line.colour % COLOURS), self.y.1, at_x, at_y);
            labels.extend(line.points.last().map(|last| (at_y(last.1), number)));
        }
        self.put_labels(&mut out, labels, palette);
        out
    }

    fn put_axes(&self, out: &mut String, (x, y): (&Axis, &Axis), at_x: impl Fn(f64) -> f64, at_y: impl Fn(f64) -> f64) {
        let (right, bottom) = (WIDTH - RIGHT, HEIGHT - BOTTOM);
        for (figure, text) in y.marks() {
            let at = at_y(figure);
            let _ = writeln!(
                out,
                "<line class=\"grid\" x1=\"{LEFT}\" x2=\"{right}\" y1=\"{at:.1}\" y2=\"{at:.1}\"/>\
                 <text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{text}</text>",
                LEFT - 8.0,
                at + 4.0
            );
        }
        for (figure, text) in x.marks() {
            let at = at_x(figure);
            let _ = writeln!(
                out,
                "<line class=\"grid\" x1=\"{at:.1}\" x2=\"{at:.1}\" y1=\"{TOP}\" y2=\"{bottom}\"/>\
                 <text x=\"{at:.1}\" y=\"{}\" text-anchor=\"middle\">{text}</text>",
                bottom + 18.0
            );
        }
        let (middle, below) = ((LEFT + right) / 2.0, HEIGHT - 6.0);
        let _ = writeln!(
            out,
            "<line class=\"axis\" x1=\"{LEFT}\" x2=\"{right}\" y1=\"{bottom}\" y2=\"{bottom}\"/>\
             <text x=\"{middle}\" y=\"{below}\" text-anchor=\"middle\">{}</text>\
             <text transform=\"translate(14 {:.0}) rotate(-90)\" text-anchor=\"middle\">{}</text>",
            escaped(self.x.0),
            (TOP + bottom) / 2.0,
            escaped(self.y.0)
        );
    }

    /// Draws each line's name at its end, spaced so that the names do not overlap.
    fn put_labels(&self, out: &mut String, mut labels: Vec<(f64, usize)>, palette: Palette) {
        const APART: f64 = 15.0;
        labels.sort_by(|one, other| one.0.total_cmp(&other.0));
        let mut lowest = f64::MIN;
        for (at, number) in labels {
            lowest = at.max(lowest + APART);
            let _ = writeln!(
                out,
                "<text x=\"{}\" y=\"{:.1}\" style=\"fill:{};font-weight:600\">{}</text>",
                WIDTH - RIGHT + 8.0,
                lowest + 4.0,
                palette(self.lines[number].colour % COLOURS),
                escaped(&self.lines[number].name)
            );
        }
    }
}

fn put_line(
    out: &mut String,
    line: &Line,
    colour: &str,
    y_scale: Scale,
    at_x: impl Fn(f64) -> f64,
    at_y: impl Fn(f64) -> f64,
) {
    let places: Vec<String> = line.points.iter().map(|(x, y)| format!("{:.1},{:.1}", at_x(*x), at_y(*y))).collect();
    let _ = writeln!(
        out,
        "<polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"2.2\" stroke-linejoin=\"round\"/>",
        places.join(" ")
    );
    for (x, y) in &line.points {
        let _ = writeln!(
            out,
            "<circle cx=\"{:.1}\" cy=\"{:.1}\" r=\"3\" fill=\"{colour}\"><title>{}: {} at {}</title></circle>",
            at_x(*x),
            at_y(*y),
            escaped(&line.name),
            if y_scale == Scale::Time { time(*y) } else { short(*y) },
            short(*x)
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_drawn_and_named() {
        let line = |name: &str, factor: f64| Line {
            name: name.to_owned(),
            colour: factor as usize,
            points: vec![(50.0, 10.0 * factor), (99.0, 300.0 * factor)],
        };
        let lines = Lines {
            title: "a < b".into(),
            x: ("x", Scale::Percentile),
            y: ("y", Scale::Time),
            lines: vec![line("one", 1.0), line("two", 3.0)],
        };
        let svg = lines.svg();
        assert_eq!((svg.matches("<polyline").count(), svg.matches("<circle").count()), (2, 4));
        assert!(svg.contains(">one<") && svg.contains(">two<") && svg.contains("a &lt; b"), "{svg}");
        assert!(!svg.contains("NaN") && !svg.contains("inf"), "{svg}");
    }

    #[test]
    fn the_charts_of_a_picture_share_their_axes_and_need_no_style_sheet() {
        let chart = |us: f64| Lines {
            title: format!("<{us}>"),
            x: ("x", Scale::Linear),
            y: ("y", Scale::Time),
            lines: vec![Line { name: "p99".to_owned(), colour: 0, points: vec![(100.0, us)] }],
        };
        let svg = svg_document("title", &[chart(50.0), chart(5_000.0)], &["a & b".to_owned()]);
        assert_eq!(
            [">10 µs<", ">10 ms<", "&lt;50&gt;", "a &amp; b"].map(|text| svg.matches(text).count()),
            [2, 2, 1, 1]
        );
        assert!(svg.starts_with("<svg xmlns=") && !svg.contains("var("), "{svg}");
    }
}
