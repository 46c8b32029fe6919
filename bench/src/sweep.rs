//! `raftkv bench sweep`: measures latency against load. A closed loop finds the peak throughput, and open loops then run at rising
//! fractions of the peak until the servers no longer keep up.

use std::io;
use std::path::Path;

use clap::ValueEnum;
use serde_json::{json, Value};

use crate::args::ShapeArgs;
use crate::dialect::Raftkv;
use crate::limits::summary;
use crate::load::{self, measure, Load, Target};
use crate::report::{Report, Run};
use crate::workload::{Kind, Mix};
use crate::Environment;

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

pub(crate) struct SweepResult {
    pub(crate) peak: Report,
    /// One report per rate, in rising order.
    pub(crate) steps: Vec<Report>,
}

/// The servers sustain a rate if their throughput is at least this fraction of that rate.
const KEEPS_UP: f64 = 0.95;

impl SweepResult {
    /// Returns the highest rate that the servers sustained, if any.
    fn sustained(&self) -> Option<f64> {
        self.steps.iter().filter(|step| keeps_up(step)).filter_map(|step| step.load.rate).reduce(f64::max)
    }
}

fn keeps_up(step: &Report) -> bool {
    step.failures() == 0 && step.per_second() >= KEEPS_UP * step.load.rate.unwrap_or(0.0)
}

pub(crate) fn run(args: &Args, target: &Target, environment: &Environment) -> io::Result<SweepResult> {
    let timeout = environment.timeout;
    let (name, mix) = match args.what {
        Operation::Put => ("put", Mix::only(Kind::Create)),
        Operation::Update => ("update", Mix::only(Kind::Update)),
        Operation::Get => ("get", Mix::only(Kind::Read)),
    };
    let load = Load { connections: args.connections, depth: args.depth, ..args.shape.load(name, mix) };
    let peak = load::run(&load, target, timeout)?;
    crate::answered(&peak)?;
    let rates = args.parts.iter().map(|part| peak.per_second() * part / 100.0);
    let steps = climb(rates, |rate| measure::<Raftkv>(&Load { rate: Some(rate), ..load.clone() }, target, timeout))?;
    let swept = SweepResult { peak, steps };
    crate::print_report(environment.json, || as_json(&swept), || as_text(&swept) + &summary::foot(Path::new(".")));
    Ok(swept)
}

/// Measures each rate in turn, and stops when the servers fail to sustain a rate twice in a row. A single failure may be caused by
/// one disk stall.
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

fn as_text(swept: &SweepResult) -> String {
    let mut text = format!("{}\n  peak {} /s\n", swept.peak.load, swept.peak.figure(Run::per_second).short(0));
    text += &format!(
        "  {:>10} {:>10} {:>10} {:>10} {:>10} {:>10} {:>10} {:>10}\n",
        "target /s", "actual /s", "p50 us", "p99 us", "p99.9 us", "max us", "CPU us/op", "failed"
    );
    for step in &swept.steps {
        text += &format!(
            "  {:>10.0} {:>10.0} {:>10.0} {:>10.0} {:>10.0} {:>10.0} {:>10} {:>10}\n",
            step.load.rate.unwrap_or(0.0),
            step.per_second(),
            step.percentile_us(50.0),
            step.percentile_us(99.0),
            step.percentile_us(99.9),
            step.percentile_us(100.0),
            step.figure_if_known(Run::server_cpu_us).map_or("-".to_owned(), |figure| format!("{:.1}", figure.median)),
            step.failures(),
        );
    }
    match swept.sustained() {
        Some(rate) => {
            text + &format!(
                "  sustained {rate:.0} /s: at least {:.0} % of the target rate was reached\n",
                KEEPS_UP * 100.0
            )
        }
        None => text + "  no rate was sustained\n",
    }
}

fn as_json(swept: &SweepResult) -> Value {
    json!({
        "ok": swept.steps.iter().take(swept.steps.len().saturating_sub(1)).all(|step| step.failures() == 0),
        "limits": summary::as_json(Path::new(".")),
        "peak": swept.peak.as_json(),
        "steps": swept.steps.iter().map(Report::as_json).collect::<Vec<_>>(),
        "sustained_per_second": swept.sustained(),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::measured::Measured;
    use crate::process::Usage;

    /// Sweeps the rates 100, 200 and 300 per second. `script` gives the (succeeded, failed) counts of each one-second run. Returns the
    /// number of successes at each rate.
    fn sweep(script: &[(u64, u64)]) -> Vec<u64> {
        let mut script = script.iter();
        let steps = climb([100.0, 200.0, 300.0].into_iter(), |rate| {
            let (done, failed) = *script.next().expect("no more runs than the script has");
            let mut measured = Measured::default();
            (0..done).for_each(|_| measured.succeeded(Kind::Update, Duration::from_millis(1), false));
            measured.failed_times("overload".to_owned(), failed);
            let run = Run { elapsed: Duration::from_secs(1), measured, used: Usage::default() };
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
