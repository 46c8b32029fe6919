//! Self-contained HTML reports with inline charts and light and dark themes.

mod bars;
mod comparison;
mod lines;
mod scale;
mod stages;

use std::fmt::Write as _;
use std::io;
use std::path::Path;

use crate::machine;
use crate::measured::{percentile_us, Measured};
use crate::report::{Report, Run};
use crate::sweep::SweepResult;
use lines::{Line, Lines};
use scale::Scale;

/// An HTML report being built.
pub(crate) struct Page {
    title: String,
    body: String,
}

impl Page {
    /// Creates a page with only its title and the machine description.
    pub(crate) fn new(title: &str, dir: &Path) -> Page {
        let body = format!(
            "<h1>{}</h1>\n<p class=\"machine\">{}</p>\n",
            escaped(title),
            escaped(&machine::description_with_limits(dir)).replace('\n', "<br>")
        );
        Page { title: title.to_owned(), body }
    }

    pub(crate) fn report(mut self, report: &Report) -> Page {
        let _ = writeln!(self.body, "<section><h2>{}</h2>", escaped(&report.load.to_string()));
        let line = |(number, run): (usize, &Run)| Line {
            name: if report.runs.len() == 1 { String::new() } else { format!("run {}", number + 1) },
            colour: number,
            points: percentile_points(&run.measured),
        };
        self.body += "<div class=\"sides\">";
        self.body += &percentile_plot("Latency", report.runs.iter().enumerate().map(line).collect());
        self.body += &stages::html("the leader", &report.stages().each());
        let _ = writeln!(self.body, "</div><pre>{}</pre></section>", escaped(&report.text()));
        self
    }

    /// Adds a sweep: latency against throughput.
    pub(crate) fn sweep(mut self, swept: &SweepResult) -> Page {
        let _ = writeln!(self.body, "<section><h2>{}: latency against load</h2>", escaped(&swept.peak.load.name));
        let line = |(colour, at): (usize, f64)| Line {
            name: crate::report::percentile_name(at),
            colour,
            points: swept.steps.iter().map(|step| (step.per_second(), step.percentile_us(at))).collect(),
        };
        self.body += &Lines {
            title: "Latency at rising rates, from each request's scheduled time; lower is better. p99: 99 % of the requests were faster"
                .into(),
            x: ("requests per second".into(), Scale::Linear),
            y: ("latency, µs".into(), Scale::Log),
            lines: [50.0, 90.0, 99.0, 99.9].into_iter().enumerate().map(line).collect(),
        }
        .svg();
        self.body += "<div class=\"scroll\"><table><tr><th>target /s</th><th>actual /s</th><th>p50 us</th><th>p99 us</th><th>p99.9 us</th><th>max us</th></tr>\n";
        for step in &swept.steps {
            let figures = [50.0, 99.0, 99.9, 100.0].map(|at| format!("<td>{:.0}</td>", step.percentile_us(at)));
            let (due, done) = (step.load.rate.unwrap_or(0.0), step.per_second());
            let _ = writeln!(self.body, "<tr><td>{due:.0}</td><td>{done:.0}</td>{}</tr>", figures.concat());
        }
        self.body += "</table></div></section>\n";
        self
    }

    pub(crate) fn write(self, path: &Path) -> io::Result<()> {
        let title = escaped(&self.title);
        let page = format!(
            "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>{title}</title>\n\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n<style>{STYLE}</style></head>\n\
             <body><main>\n{}</main></body></html>\n",
            self.body
        );
        std::fs::write(path, page).map_err(|error| not_written(path, &error))
    }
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

fn percentile_points(measured: &Measured) -> Vec<(f64, f64)> {
    let latencies = measured.latencies();
    scale::PERCENTILES.iter().map(|at| (*at, percentile_us(&latencies, *at))).collect()
}

fn percentile_plot(title: &str, lines: Vec<Line>) -> String {
    let (x, y) = (("% of requests that were faster".into(), Scale::Percentile), ("latency, µs".into(), Scale::Log));
    Lines { title: format!("{title}; lower is better"), x, y, lines }.svg()
}

pub(crate) fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

const STYLE: &str = include_str!("style.css");
