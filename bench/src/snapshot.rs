//! `raftkv bench snapshot`: measures the effect of snapshots on write latency. An open loop runs at a fraction of the measured peak,
//! in pairs of runs with and without snapshots. The order within a pair alternates, so that drift in the machine's speed favours neither run.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::args::{parse_duration, parse_rate};
use crate::load::{self, Load};
use crate::report::Report;
use crate::servers::Servers;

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
    /// Directory for the servers' files; must be empty or created by a benchmark. Emptied first
    #[arg(long, default_value = "raftkv-bench-snapshot", value_name = "DIR")]
    dir: PathBuf,
}

struct Run {
    p999_us: f64,
    snapshots: u32,
}

/// Fills a cluster, measures its peak throughput, and then measures the pairs of runs.
pub fn run(args: &Args, in_json: bool) -> io::Result<()> {
    // Prevent automatic snapshots.
    let servers = Servers::start(&args.dir, args.nodes, &["--snapshot-log-bytes", "64GiB"])?;
    let duration = Duration::from_secs_f64(args.duration);
    let filled = Load { keys: args.keys, value_bytes: args.value_bytes.into(), ..Load::updates() };
    load::preload(&filled, &servers.endpoints(), Duration::from_secs(60))?;
    let closed = Load { connections: 8, depth: 16, duration: duration / 2, ..filled };
    let peak = load::run_filled(&closed, &servers.endpoints(), Duration::from_secs(30))?.per_second();
    let open = Load { connections: 2, rate: Some(peak * args.load / 100.0), duration, ..closed };
    let mut pairs = Vec::new();
    for pair in 0..args.pairs {
        let order = if pair % 2 == 0 { [false, true] } else { [true, false] };
        let mut runs = order.map(|with| (with, measure(&servers, &open, with)));
        runs.sort_by_key(|(with, _)| *with);
        let [(_, without), (_, with)] = runs;
        pairs.push((without?, with?));
    }
    print(args, peak, &pairs, in_json);
    Ok(())
}

/// Measures one open loop. If `with_snapshots` is set, the leader takes snapshots back to back.
fn measure(servers: &Servers, load: &Load, with_snapshots: bool) -> io::Result<Run> {
    let end = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let taker = with_snapshots.then(|| scope.spawn(|| take_until(servers, &end)));
        let report: io::Result<Report> = load::run_filled(load, &servers.endpoints(), Duration::from_secs(30));
        end.store(true, Ordering::Relaxed);
        let snapshots = match taker {
            Some(taker) => crate::join(taker)?,
            None => 0,
        };
        Ok(Run { p999_us: report?.percentile_us(99.9), snapshots })
    })
}

/// Takes snapshots on the leader back to back until `end` is set, and returns their number (at least one).
pub(crate) fn take_until(servers: &Servers, end: &AtomicBool) -> io::Result<u32> {
    let mut taken = 0;
    while taken == 0 || !end.load(Ordering::Relaxed) {
        servers.take_snapshot()?;
        taken += 1;
    }
    Ok(taken)
}

fn print(args: &Args, peak: f64, pairs: &[(Run, Run)], in_json: bool) {
    let mut ratios: Vec<f64> = pairs.iter().map(|(without, with)| with.p999_us / without.p999_us.max(1.0)).collect();
    ratios.sort_by(f64::total_cmp);
    let median = ratios[ratios.len() / 2];
    if in_json {
        let pairs: Vec<serde_json::Value> = pairs
            .iter()
            .map(|(without, with)| {
                serde_json::json!({
                    "without_p999_us": without.p999_us, "with_p999_us": with.p999_us, "snapshots": with.snapshots,
                })
            })
            .collect();
        let report = serde_json::json!({
            "ok": true, "keys": args.keys, "peak_per_second": peak, "load_percent": args.load,
            "pairs": pairs, "median_ratio": median,
        });
        println!("{report}");
        return;
    }
    println!(
        "put at {} % of {peak:.0} /s during snapshots of {} keys, {} nodes: p99.9",
        args.load, args.keys, args.nodes
    );
    for (without, with) in pairs {
        println!(
            "  without {:>9.0} us   with {:>9.0} us   ratio {:.2}   ({} snapshots)",
            without.p999_us,
            with.p999_us,
            with.p999_us / without.p999_us.max(1.0),
            with.snapshots
        );
    }
    println!("  median ratio {median:.2}");
}
