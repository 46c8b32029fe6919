//! The tables, the JSON and the charts of a sweep. Beside each latency, they show how much the machine was to blame.

use std::path::Path;

use generator::machine::stolen;
use serde_json::{Value, json};

use super::{Curve, KEEPS_UP, keeps_up};
use crate::machine;
use crate::report::html::{Line, Lines, Page, Scale, escaped, side_by_side, svg_document};
use crate::report::{Figure, Output, Series, Table, wrap};
use crate::results::{FAILED, LATENESS, MAX, P50, P99, P999, PER_SECOND, Report, SERVER_CPU, STOLEN};

const LATENCY_MEANS: &str = "Latency counts from when a request was due.";
const LATENESS_MEANS: &str = "late p99: the generator's own delay in sending, which is part of it.";

/// `versions` describes the stores after the first.
pub(super) fn output(peak: &Report, curves: &[Curve], versions: &[String]) -> Output {
    let (own, others) = curves.split_first().expect("raftkv is always measured");
    let heading = wrap("", &format!("raftkv: {}", peak.load));
    let mut text = format!("{heading}  peak {} /s\n{}", peak.series("").figure(PER_SECOND), own.text());
    let mut html = format!("<p>{} {}</p>", escaped(LATENCY_MEANS), escaped(LATENESS_MEANS));
    html += &(side_by_side(&charts(peak, curves)) + &own.html());
    let mut json = own.json();
    // The last step is expected to fail.
    json["ok"] = own.steps.iter().rev().skip(1).all(|step| step.failures() == 0).into();
    json["peak"] = peak.json();
    for (curve, version) in others.iter().zip(versions) {
        text += &(wrap("", version) + &curve.text());
        html += &format!("<h3>{}</h3>{}", escaped(version), curve.html());
    }
    json["against"] = others.iter().map(Curve::json).collect();
    let mut page = Page::new("raftkv under rising load");
    page.section(&format!("{}: latency against load", peak.load.name), &html);
    Output::new(text, json).with_limits().with_page(page)
}

/// The charts as a picture, which names the machine and its steal time.
pub(super) fn plot(peak: &Report, curves: &[Curve]) -> String {
    let steal: Vec<f64> = curves.iter().flat_map(Curve::steal_times).collect();
    let steal = Figure::of(&steal, 1);
    let mut notes = vec![LATENCY_MEANS.to_owned(), LATENESS_MEANS.to_owned(), machine::description(Path::new("."))];
    notes.extend(steal.is_known().then(|| format!("Steal time of the runs, median [min-max]: {steal} %")));
    svg_document("Latency against load", &charts(peak, curves), &notes)
}

fn charts(peak: &Report, curves: &[Curve]) -> Vec<Lines> {
    curves.iter().map(|curve| curve.chart(&peak.load.name)).collect()
}

fn series(step: &Report) -> Series {
    step.series(&format!("target {:.0} /s", step.load.rate.unwrap_or(0.0)))
}

impl Curve {
    fn sustained(&self) -> impl Iterator<Item = &Report> {
        self.steps.iter().filter(|step| keeps_up(step))
    }

    fn sustained_rate(&self) -> Option<f64> {
        self.sustained().filter_map(|step| step.load.rate).reduce(f64::max)
    }

    fn steal_times(&self) -> Vec<f64> {
        self.steps.iter().flat_map(|step| series(step).values(STOLEN)).collect()
    }

    fn table(&self) -> Table {
        let series: Vec<Series> = self.steps.iter().map(series).collect();
        let columns = [PER_SECOND, P50, P99, P999, MAX, LATENESS, STOLEN, SERVER_CPU, FAILED];
        Table::by_series(&series, &columns).without_ranges()
    }

    /// The conclusion, and the warnings that a reader needs to judge the figures.
    fn notes(&self) -> Vec<String> {
        let conclusion = match self.sustained_rate() {
            Some(rate) if self.steps.iter().all(keeps_up) => {
                format!("sustained every rate that was tried, up to {rate:.0} /s")
            }
            Some(rate) => {
                format!("sustained {rate:.0} /s: at least {:.0} % of the target rate was reached", KEEPS_UP * 100.0)
            }
            None => "no rate was sustained".to_owned(),
        };
        let late = self.sustained().map(series).filter(|step| step.median(LATENESS) >= step.median(P99) / 2.0).count();
        let lateness = (late > 0).then(|| {
            format!(
                "at {late} of {} sustained rates, the generator itself was late by half the p99 or more: that p99 \
                 measures this machine rather than the servers",
                self.sustained().count()
            )
        });
        std::iter::once(conclusion).chain(lateness).chain(stolen::warning(&self.steal_times())).collect()
    }

    fn text(&self) -> String {
        self.table().text() + &self.notes().iter().map(|note| wrap("  ", note)).collect::<String>()
    }

    fn html(&self) -> String {
        self.table().html() + &self.notes().iter().map(|note| format!("<p>{}</p>", escaped(note))).collect::<String>()
    }

    fn json(&self) -> Value {
        json!({
            "peer": self.peer.json_name(),
            "steps": self.steps.iter().map(Report::json).collect::<Value>(),
            "sustained_per_second": self.sustained_rate(),
        })
    }

    /// A missed rate is left out, because its latency grows with the duration of the run.
    fn chart(&self, load: &str) -> Lines {
        let steps: Vec<Series> = self.sustained().map(series).collect();
        let line = |(figure, name, colour): (&str, &str, usize)| {
            let points = steps.iter().map(|step| (step.median(PER_SECOND), step.median(figure)));
            Line { name: name.to_owned(), colour, points: points.filter(|(_, us)| us.is_finite()).collect() }
        };
        let lines = [(LATENESS, "late p99", 1), (P50, P50, 2), ("p90", "p90", 3), (P99, P99, 0), (P999, P999, 4)];
        Lines {
            title: format!("{}: {load}", self.peer.name()),
            x: ("requests per second", Scale::Linear),
            y: ("latency", Scale::Time),
            lines: lines.map(line).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use generator::load::Load;

    use super::*;
    use crate::results::tests::example_run;
    use crate::stores::Peer;

    /// One step, whose requests took 2 ms.
    fn curve(late_us: u64, stolen_percent: f64) -> Curve {
        let mut run = example_run(100, Duration::from_millis(2));
        run.measured.lateness.record(late_us * 1_000);
        run.used.stolen_percent = Some(stolen_percent);
        let step = Report { load: Load { rate: Some(100.0), ..Load::updates() }, runs: vec![run] };
        Curve { peer: Peer::Raftkv, steps: vec![step] }
    }

    #[test]
    fn the_highest_rate_that_was_tried_is_not_shown_as_the_limit() {
        let mut curve = curve(77, 1.5);
        assert!(curve.text().contains("sustained every rate that was tried, up to 100 /s"), "{}", curve.text());
        let runs = vec![example_run(100, Duration::from_millis(2))];
        curve.steps.push(Report { load: Load { rate: Some(1e9), ..Load::updates() }, runs });
        assert!(curve.text().contains("sustained 100 /s: at least 95 %"), "{}", curve.text());
    }

    #[test]
    fn a_sweep_shows_steal_time_and_lateness_and_warns_if_they_explain_the_latency() {
        let calm = curve(77, 1.5).text();
        assert!(["late p99 us", " 77", "steal time %", " 1.5"].iter().all(|text| calm.contains(text)), "{calm}");
        assert!(!calm.contains("generator") && !calm.contains("host"), "{calm}");
        let disturbed = curve(1_500, 12.0).text();
        assert!(disturbed.contains("at 1 of 1 sustained rates, the generator"), "{disturbed}");
        assert!(disturbed.contains("steal time was up to 12 %"), "{disturbed}");
        assert!(disturbed.lines().all(|line| line.chars().count() <= 80), "{disturbed}");
    }
}
