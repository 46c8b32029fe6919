//! Self-contained HTML reports with inline charts and light and dark themes.

pub(crate) mod bars;
mod lines;
mod scale;

use std::io;
use std::path::Path;

use generator::latencies::Latencies;
use generator::machine::stages::Stages;

use super::Figure;
use crate::machine;
use bars::{Bar, Group};
pub(crate) use lines::{Line, Lines, side_by_side, svg_document};
pub(crate) use scale::{Scale, grouped, short, time};

/// An HTML report being built.
pub(crate) struct Page {
    title: String,
    pub(crate) body: String,
}

impl Page {
    /// Creates a page with only its title and the machine description.
    pub(crate) fn new(title: &str) -> Page {
        let title = escaped(title);
        let machine = escaped(&machine::description_with_limits()).replace('\n', "<br>");
        Page { body: format!("<h1>{title}</h1>\n<p class=\"machine\">{machine}</p>\n"), title }
    }

    pub(crate) fn section(&mut self, heading: &str, html: &str) {
        self.body += &format!("<section><h2>{}</h2>{html}</section>\n", escaped(heading));
    }

    pub(crate) fn write(&self, path: &Path) -> io::Result<()> {
        let title = &self.title;
        let page = format!(
            "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>{title}</title>\n\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n<style>{STYLE}</style></head>\n\
             <body><main>\n{}</main></body></html>\n",
            self.body
        );
        write(path, &page)
    }
}

pub(crate) fn write(path: &Path, text: &str) -> io::Result<()> {
    std::fs::write(path, text).map_err(|error| not_written(path, &error))
}

/// Checks that `path` is writable, so that a bad path fails before the measurement starts.
pub(crate) fn check_writable(path: &Path) -> io::Result<()> {
    let existed = path.exists();
    std::fs::OpenOptions::new().append(true).create(true).open(path).map_err(|error| not_written(path, &error))?;
    if existed {
        return Ok(());
    }
    std::fs::remove_file(path)
}

fn not_written(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{} cannot be written: {error}", path.display()))
}

/// Renders latency against percentile, and beside it the stages of a request in `leader`, if any were measured.
pub(crate) fn latency_charts(title: &str, lines: Vec<Line>, leader: &str, stages: &Stages) -> String {
    const MEANING: &str = "Mean time that a batch of requests spends in each stage. Stages overlap: \
        quorum includes the log's stages and replicate; replicate includes the peer's stages.";
    let x = ("% of requests that were faster", Scale::Percentile);
    let mut charts = Lines { title: format!("{title}; lower is better"), x, y: ("latency", Scale::Time), lines }.svg();
    let mut bars = Vec::new();
    for stage in stages.each() {
        bars.push(Bar { name: stage.name.to_owned(), colour: 2, figure: Figure::of(&[stage.mean_us], 0) });
    }
    if !bars.is_empty() {
        let caption = format!("<strong>Stages of a request in {}</strong>. {MEANING}", escaped(leader));
        let bars = bars::html(&[Group { name: String::new(), bars }], time);
        charts += &format!("<figure style=\"--names:90px\"><figcaption>{caption}</figcaption>{bars}</figure>\n");
    }
    format!("<div class=\"sides\">{charts}</div>")
}

/// Returns the line of these latencies for [`latency_charts`].
pub(crate) fn latency_line(name: &str, colour: usize, latencies: &Latencies) -> Line {
    Line { name: name.to_owned(), colour, points: scale::PERCENTILES.map(|at| (at, latencies.us(at))).into() }
}

pub(crate) fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

const STYLE: &str = include_str!("style.css");
