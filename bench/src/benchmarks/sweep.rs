//! `raftkv bench sweep`: measures latency against load. A closed loop finds the peak throughput, and open loops then
//! run at rising fractions of the peak until the servers no longer keep up.

use std::io;

use clap::ValueEnum;
use generator::load::workload::{Kind, Mix};
use generator::load::{Concurrency, Load, Target};
use serde_json::{json, Value};

use crate::args::ShapeArgs;
use crate::report::html::{Line, Lines, Page, Scale};
use crate::report::{wrap, Output, Series, Table};
use crate::results::{Report, FAILED, MAX, P50, P99, P999, PER_SECOND, SERVER_CPU};

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Args {
    /// Kind of request
    #[arg(value_enum, default_value = "put", value_name = "LOAD")]
    what: Operation,
    /// Number of connections
    #[arg(short, long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=16384), value_name = "N")]
    connections: u32,
    /// Requests in flight per connection while the peak is measured
    #[arg(short, long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=65536), value_name = "N")]
    depth: u32,
    /// Rates to measure, as percentages of the peak
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "5,10,20,30,40,50,60,70,80,90,100,115,130,150",
        value_parser = crate::args::parse_rate,
        value_name = "PERCENT,..."
    )]
    parts: Vec<f64>,
    #[command(flatten)]
    shape: ShapeArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Operation {
    /// Create new keys
    Put,
    /// Overwrite existing keys
    Update,
    /// Linearizable reads
    Get,
}

/// The servers sustain a rate if their throughput is at least this fraction of that rate.
const KEEPS_UP: f64 = 0.95;

fn keeps_up(step: &Report) -> bool {
    step.failures() == 0 && step.per_second() >= KEEPS_UP * step.load.rate.unwrap_or(0.0)
}

pub(crate) fn run(args: &Args, target: &Target) -> io::Result<Output> {
    let (name, mix) = match args.what {
        Operation::Put => ("put", Mix::only(Kind::Create)),
        Operation::Update => ("update", Mix::only(Kind::Update)),
        Operation::Get => ("get", Mix::only(Kind::Read)),
    };
    let load = args.shape.load(name, mix).with(Concurrency::new(args.connections, args.depth));
    let peak = Report::fill_and_measure(&load, target)?;
    peak.check_answered()?;
    let rates = args.parts.iter().map(|part| peak.per_second() * part / 100.0);
    let steps = climb(rates, |rate| Report::measure(&Load { rate: Some(rate), ..load.clone() }, target))?;
    Ok(output(&peak, &steps))
}

/// Measures each rate in turn, and stops when the servers fail to sustain a rate twice in a row. A single failure may
/// be caused by one disk stall.
fn climb(
    rates: impl Iterator<Item = f64>,
    mut measure: impl FnMut(f64) -> io::Result<Report>,
) -> io::Result<Vec<Report>> {
    let mut steps = Vec::new();
    for rate in rates {
        let mut step = measure(rate)?;
        if !keeps_up(&step) {
            eprintln!("target {rate:.0} /s, actual {:.0} /s: measuring again", step.per_second());
            step = measure(rate)?;
        }
        let is_last = !keeps_up(&step);
        steps.push(step);
        if is_last {
            break;
        }
    }
    Ok(steps)
}

fn output(peak: &Report, steps: &[Report]) -> Output {
    let series = |step: &Report| step.series(&format!("target {:.0} /s", step.load.rate.unwrap_or(0.0)));
    let series: Vec<Series> = steps.iter().map(series).collect();
    let table = Table::by_series(&series, &[PER_SECOND, P50, P99, P999, MAX, SERVER_CPU, FAILED]).without_ranges();
    let sustained = steps.iter().filter(|step| keeps_up(step)).filter_map(|step| step.load.rate).reduce(f64::max);
    let conclusion = match sustained {
        Some(rate) => {
            format!("sustained {rate:.0} /s: at least {:.0} % of the target rate was reached", KEEPS_UP * 100.0)
        }
        None => "no rate was sustained".to_owned(),
    };
    let heading = wrap("", &peak.load.to_string());
    let text = format!("{heading}  peak {} /s\n{}  {conclusion}\n", peak.series("").figure(PER_SECOND), table.text());
    let json = json!({
        // The last step is expected to fail.
        "ok": steps.iter().rev().skip(1).all(|step| step.failures() == 0),
        "peak": peak.json(),
        "steps": steps.iter().map(Report::json).collect::<Value>(),
        "sustained_per_second": sustained,
    });
    let mut page = Page::new("raftkv under rising load");
    page.section(&format!("{}: latency against load", peak.load.name), &(chart(&series).svg() + &table.html()));
    Output::new(text, json).with_limits().with_page(page)
}

fn chart(steps: &[Series]) -> Lines {
    const TITLE: &str = "Latency at rising rates, from each request's scheduled time; lower is better. p99: 99 % of \
        the requests were faster";
    let line = |(colour, name): (usize, &str)| {
        let points = steps.iter().map(|step| (step.median(PER_SECOND), step.median(name))).collect();
        Line { name: name.to_owned(), colour, points }
    };
    Lines {
        title: TITLE.to_owned(),
        x: ("requests per second", Scale::Linear),
        y: ("latency", Scale::Time),
        lines: [P50, "p90", P99, P999].into_iter().enumerate().map(line).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::results::tests::example_run;

    /// Sweeps the rates 100, 200 and 300 per second. `script` gives the (succeeded, failed) counts of each one-second
    /// run. Returns the number of successes at each rate.
    fn sweep(script: &[(u64, u64)]) -> Vec<u64> {
        let mut script = script.iter();
        let steps = climb([100.0, 200.0, 300.0].into_iter(), |rate| {
            let (done, failed) = *script.next().expect("no more runs than the script has");
            let mut run = example_run(done, Duration::from_millis(1));
            run.measured.fail("overload".to_owned(), failed);
            Ok(Report { load: Load { rate: Some(rate), ..Load::updates() }, runs: vec![run] })
        });
        assert_eq!(script.next(), None, "the sweep ended early");
        steps.expect("no run fails").iter().map(Report::completed).collect()
    }

    #[test]
    fn one_stall_does_not_end_a_sweep() {
        assert_eq!(sweep(&[(88, 0), (100, 0), (199, 1), (200, 0), (290, 0)]), [100, 200, 290]);
    }

    #[test]
    fn a_rate_that_is_missed_twice_ends_a_sweep() {
        assert_eq!(sweep(&[(95, 0), (150, 0), (189, 0)]), [95, 189]);
        assert_eq!(sweep(&[(99, 1), (98, 2)]), [98]);
    }
}
