//! `raftkv bench snapshot`: measures the effect of snapshots on write latency. An open loop runs at a given rate or
//! at a fraction of the measured peak, in pairs of runs with and without snapshots. The order within a pair alternates,
//! so that drift in the machine's speed favours neither run.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use generator::load::Load;
use serde_json::{Value, json};

use crate::args::{parse_duration, parse_rate};
use crate::report::{Output, Table, wrap};
use crate::results::{LATENESS, P99, P999, Report, figures_of};
use crate::rounds::Rounds;
use crate::stores::{Peer, Store};

#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9), value_name = "N")]
    nodes: u32,
    /// Number of keys in the store
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..), value_name = "N")]
    keys: u64,
    /// Value size
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(0..=1_048_576), value_name = "BYTES")]
    value_bytes: u32,
    /// Number of pairs of runs
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..), value_name = "N")]
    pairs: u32,
    /// Duration of each run, in seconds
    #[arg(long, default_value_t = 10.0, value_parser = parse_duration, value_name = "SECONDS")]
    duration: f64,
    /// Write rate, as a percentage of the peak
    #[arg(long, default_value_t = 30.0, value_parser = parse_rate, value_name = "PERCENT")]
    load: f64,
    /// Writes per second, instead of a percentage of the peak
    #[arg(long, value_parser = parse_rate, conflicts_with = "load", value_name = "N")]
    rate: Option<f64>,
    /// The raftkv program that the nodes run [default: this one]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Directory for the servers' files; must be empty or created by a benchmark. Emptied first
    #[arg(long, default_value = "raftkv-bench-snapshot", value_name = "DIR")]
    dir: PathBuf,
}

const SNAPSHOTS: &str = "snapshots";

/// Fills a cluster, measures its peak throughput unless a rate is given, and then measures the pairs of runs.
pub fn run(args: &Args) -> io::Result<Output> {
    let Args { nodes, keys, load: percent, .. } = *args;
    let own = Peer::Raftkv.store()?.without_automatic_snapshots();
    let store = Store { nodes: nodes as usize, program: args.program.clone().unwrap_or(own.program), ..own };
    let cluster = store.start(&args.dir, Duration::from_secs(60))?;
    let duration = Duration::from_secs_f64(args.duration);
    let filled = Load { keys, value_bytes: args.value_bytes.into(), ..Load::updates() };
    let closed = Load { connections: 8, depth: 16, duration: duration / 2, ..filled };
    closed.fill(&cluster.target()?)?;
    let (rate, peak) = match args.rate {
        Some(rate) => (rate, None),
        None => {
            let peak = Report::measure(&closed, &cluster.target()?)?.per_second();
            (peak * percent / 100.0, Some(peak))
        }
    };
    let open = Load { connections: 2, rate: Some(rate), duration, ..closed };
    let mut series =
        Rounds { title: SNAPSHOTS, sides: vec!["without", "with"], count: args.pairs }.series(&mut |side| {
            let measure = || open.measure_once(&cluster.target()?);
            let (snapshots, run) = if side == 0 { (0, measure()?) } else { cluster.during_snapshots(measure)? };
            let mut figures = figures_of(&run);
            figures.add_total(SNAPSHOTS, SNAPSHOTS, snapshots.into());
            Ok(figures)
        })?;
    series.push(series[1].over(&series[0]));
    let pair = |round: usize| {
        let with = &series[1].runs[round];
        json!({
            "without_p99_us": series[0].runs[round].value(P99),
            "with_p99_us": with.value(P99),
            "without_p999_us": series[0].runs[round].value(P999),
            "with_p999_us": with.value(P999),
            SNAPSHOTS: with.value(SNAPSHOTS) as u64,
        })
    };
    let json = json!({
        "ok": true,
        "keys": keys,
        "peak_per_second": peak,
        "load_percent": peak.map(|_| percent),
        "rate": rate,
        "pairs": (0..args.pairs as usize).map(pair).collect::<Value>(),
        "median_ratio": series[2].median(P999),
    });
    let load = peak.map_or(format!("{rate:.0} /s"), |peak| format!("{percent} % of {peak:.0} /s"));
    let title = format!("put at {load} during snapshots of {keys} keys, {nodes} nodes");
    Ok(Output::new(wrap("", &title) + &Table::by_series(&series, &[P99, P999, LATENESS, SNAPSHOTS]).text(), json))
}
