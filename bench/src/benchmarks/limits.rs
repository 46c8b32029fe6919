//! `raftkv bench limits`: measures the costs that every durable, replicated write has on this machine: a sync, a round
//! trip and a thread wake-up. Also measures the baseline, which has these costs and no others.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use generator::baseline::Sync;
use generator::load::workload::{Kind, Mix};
use generator::load::{Concurrency, Load};
use generator::machine::{Limit, disk, wake};
use serde_json::{Value, json};

use crate::args::name_of;
use crate::machine;
use crate::report::{Figure, Output, Series, Table, wrap};
use crate::results::{P50, P99, PER_SECOND, Report, SERVER_CPU};
use crate::stores::{Peer, Store};

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Args {
    /// Directory on the disk to measure; the benchmark's files are removed afterwards
    #[arg(long, default_value = ".", value_name = "DIR")]
    dir: PathBuf,
    /// Duration of each measurement, in seconds
    #[arg(long, default_value_t = 2.0, value_parser = crate::args::parse_duration, value_name = "SECONDS")]
    duration: f64,
    /// Number of runs of each load on the baseline
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100), value_name = "N")]
    repeats: u32,
    /// How the baseline makes writes durable
    #[arg(long, default_value = "fdatasync", value_name = "MODE")]
    sync: Sync,
    /// Loads for the baseline: connections, and requests in flight on each
    #[arg(long, value_delimiter = ',', default_value = "1x1,64x1,256x1,64x16", value_name = "CxD,...")]
    loads: Vec<Concurrency>,
}

pub(crate) fn run(args: &Args) -> io::Result<Output> {
    let dir = args.dir.join(format!("raftkv-bench-limits-{}", std::process::id()));
    std::fs::create_dir_all(&dir)?;
    let measured = measure_all(args, &dir);
    let removed = std::fs::remove_dir_all(&dir);
    let (limits, baseline) = measured?;
    removed?;
    Ok(output(args, &limits, &baseline))
}

fn measure_all(args: &Args, dir: &Path) -> io::Result<(Vec<Limit>, Vec<Report>)> {
    let duration = Duration::from_secs_f64(args.duration);
    let mut limits = disk::measure(dir, duration)?;
    limits.push(wake::round_trip(duration)?);
    limits.push(wake::wake(duration)?);
    let baseline = Store { flags: vec![format!("--sync={}", name_of(&args.sync))], ..Peer::Baseline.store()? };
    let cluster = baseline.start(&dir.join("baseline"), Duration::from_secs(10))?;
    let puts = Load::of("skeleton", Mix::only(Kind::Create));
    let load = Load { duration, warm_up: duration / 4, repeats: args.repeats, ..puts };
    let reports = args.loads.iter().map(|width| Report::measure(&load.clone().with(*width), &cluster.target()?));
    Ok((limits, reports.collect::<io::Result<_>>()?))
}

fn output(args: &Args, limits: &[Limit], baseline: &[Report]) -> Output {
    let machine = machine::description(&args.dir);
    let mut table = Table::new(&["p50 us", "p99 us", "p99.9 us"]);
    let mut notes = String::new();
    for Limit { name, latencies, note, .. } in limits {
        table.push(name, [50.0, 99.0, 99.9].map(|at| Figure::of(&[latencies.us(at)], 1)).into());
        notes.extend(note.as_ref().map(|note| wrap("  ", &format!("{name}: {note}"))));
    }
    let series = |report: &Report| report.series(&format!("{}x{}", report.load.connections, report.load.depth));
    let series: Vec<Series> = baseline.iter().map(series).collect();
    let mut text = format!("{}\n{}\n{notes}\n", wrap("", &machine), table.text());
    text += &format!("baseline: three processes that only move and sync bytes ({})\n", name_of(&args.sync));
    text += &Table::by_series(&series, &[PER_SECOND, P50, P99, SERVER_CPU]).text();
    let limit =
        |limit: &Limit| json!({ "name": limit.name, "latency_us": limit.latencies.json(), "numbers": limit.numbers });
    let json = json!({
        "ok": true,
        "machine": machine,
        "limits": limits.iter().map(limit).collect::<Value>(),
        "skeleton": baseline.iter().map(Report::json).collect::<Value>(),
    });
    Output::new(text, json)
}
