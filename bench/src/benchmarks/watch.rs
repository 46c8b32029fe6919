//! `raftkv bench watch`: measures the changes delivered to watchers per second and the effect on writes, alternating
//! between raftkv and etcd.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use generator::load::{Concurrency, Load};
use serde_json::{Value, json};

use crate::args::{parse_duration, parse_rate};
use crate::report::{Figure, Figures, Output, Series, Table, legend};
use crate::rounds::Rounds;
use crate::stores::{Cluster, Peer, scratch};

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Args {
    /// Stores to measure, separated by commas: raftkv, etcd
    #[arg(long, value_delimiter = ',', default_value = "raftkv,etcd", value_parser = Peer::parse_replicated, value_name = "PEER,...")]
    peers: Vec<Peer>,
    /// Watcher counts to measure; each watcher watches all keys
    #[arg(long, value_delimiter = ',', default_value = "0,1,100,10000", value_parser = clap::value_parser!(u32).range(0..=16_000), value_name = "N,...")]
    watchers: Vec<u32>,
    /// Connections that update keys, and requests in flight on each
    #[arg(long, default_value = "16x1", value_name = "CxD")]
    load: Concurrency,
    /// Updates per second, sent without waiting for replies (open loop)
    #[arg(long, value_parser = parse_rate, value_name = "N")]
    rate: Option<f64>,
    /// How long each run is measured
    #[arg(long, default_value_t = 3.0, value_parser = parse_duration, value_name = "SECONDS")]
    duration: f64,
    /// Number of runs of each store
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000), value_name = "N")]
    repeats: u32,
    /// Directory for the servers' files; must be empty or created by a benchmark. Emptied first and removed afterwards
    #[arg(long, default_value = "raftkv-bench-watch", value_name = "DIR")]
    dir: PathBuf,
}

pub(crate) const EXAMPLES: &str = "\
Examples:
  raftkv bench watch                 0, 1, 100 and 10,000 watchers of all keys
  raftkv bench watch --rate 100      the same 100 writes a second for each peer
  raftkv bench watch --peers raftkv --watchers 0,1000";

const DELIVERED: &str = "told_per_second";
const COLUMNS: [&str; 5] = [DELIVERED, "in_time_percent", "written_per_second", "p99_ms", "failed"];

pub(crate) fn run(args: &Args, timeout: Duration) -> io::Result<Output> {
    let versions = Peer::versions(&args.peers)?;
    scratch::claim(&args.dir)?;
    let duration = Duration::from_secs_f64(args.duration);
    let load = Load { duration, rate: args.rate, warm_up: Duration::ZERO, ..Load::updates().with(args.load) };
    let mut clusters = Vec::new();
    for (side, peer) in args.peers.iter().enumerate() {
        let cluster = peer.store()?.start(&peer.directory(&args.dir, side), timeout)?;
        load.fill(&cluster.target()?)?;
        clusters.push(cluster);
    }
    let mut text = match args.rate {
        Some(rate) => format!("{rate} updates per second"),
        None => format!("{} x {} updates in flight", load.connections, load.depth),
    };
    text += "; each watcher receives every change\n";
    let mut measured = Vec::new();
    for watchers in &args.watchers {
        let title = format!("{watchers} watchers");
        let rounds = Rounds { title: &title, sides: Peer::names(&args.peers), count: args.repeats };
        let series = rounds.series(&mut |side| measure(&clusters[side], *watchers, &load, timeout))?;
        text += &format!("{title}\n{}", Table::by_series(&series, &COLUMNS).without_ranges().text());
        let mut ratios = Vec::new();
        for other in series[1..].iter().filter(|_| *watchers > 0) {
            let ratio = series[0].over(other).figure(DELIVERED);
            text += &format!("  delivered by {} / {}: {ratio}\n", series[0].name, other.name);
            ratios.push(json!({ "of": series[0].name, "over": other.name, "told": ratio.json() }));
        }
        let peers: Value = series.iter().zip(&versions).map(peer_json).collect();
        measured.push(json!({ "watchers": watchers, "peers": peers, "ratios": ratios }));
    }
    drop(clusters);
    scratch::remove(&args.dir)?;
    text += &legend(&versions, args.repeats);
    Ok(Output::new(text, json!({ "ok": true, "measured": measured })).with_machine())
}

/// Measures one run: starts the watchers, writes keys, and waits up to `timeout` for the remaining changes.
fn measure(cluster: &Cluster, count: u32, load: &Load, timeout: Duration) -> io::Result<Figures> {
    cluster.during_watches(count, b"", |watchers| {
        let target = cluster.target()?;
        let since = Instant::now();
        let run = load.measure_once(&target)?;
        let in_time = watchers.changes() as f64;
        let mut figures = Figures::default();
        figures.add(DELIVERED, "delivered/s", 0, in_time / since.elapsed().as_secs_f64());
        let due = run.measured.completed() * u64::from(count);
        watchers.wait_for(due, timeout);
        figures.add("in_time_percent", "in time %", 0, if due == 0 { 100.0 } else { 100.0 * in_time / due as f64 });
        figures.add("written_per_second", "written/s", 0, run.per_second());
        figures.add("p99_ms", "p99 ms", 1, run.measured.latencies().ms(99.0));
        figures.add_total("told", "delivered", watchers.changes());
        figures.add_total("written", "written", run.measured.completed());
        figures.add_total("failed", "failed", run.measured.failures());
        Ok(figures)
    })
}

fn peer_json((series, version): (&Series, &String)) -> Value {
    let mut object = series.json(Figure::json);
    for total in ["told", "written", "failed"] {
        object[total] = (series.median(total) as u64).into();
    }
    object["peer"] = series.name.as_str().into();
    object["version"] = version.as_str().into();
    object
}
