//! `raftkv bench watch`: measures the changes delivered to watchers per second and the effect on writes, alternating between raftkv and etcd.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{json, Value};

use crate::args::{parse_duration, parse_rate, Concurrency};
use crate::figure::Figure;
use crate::limits::summary;
use crate::load::Load;
use crate::machine;
use crate::peers::{Peer, Running};
use crate::scratch;
use crate::watchers::Watchers;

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

#[derive(Clone, Copy, Debug)]
struct RunResult {
    delivered: f64,
    /// The percentage of all changes that had been delivered when the writes stopped.
    in_time_percent: f64,
    written: f64,
    p99_ms: f64,
    /// The number of successful writes.
    writes: u64,
    failed: u64,
    /// The number of changes delivered, including those that arrived after the writes stopped.
    changes: u64,
}

/// The runs of every store for one watcher count.
struct Measured {
    watchers: u32,
    peers: Vec<(Peer, Vec<RunResult>)>,
}

pub(crate) const EXAMPLES: &str = "\
Examples:
  raftkv bench watch                 0, 1, 100 and 10,000 watchers of all keys
  raftkv bench watch --rate 100      the same 100 writes a second for each peer
  raftkv bench watch --peers raftkv --watchers 0,1000";

/// Starts the stores, measures them, stops them and prints the report.
pub(crate) fn run(args: &Args, in_json: bool, timeout: Duration) -> io::Result<()> {
    let versions = args.peers.iter().map(|peer| peer.version()).collect::<io::Result<Vec<String>>>()?;
    scratch::claim(&args.dir)?;
    let running = args.peers.iter().map(|peer| peer.start(&args.dir)).collect::<io::Result<Vec<Running>>>()?;
    let load = Load {
        connections: args.load.connections,
        depth: args.load.depth,
        duration: Duration::from_secs_f64(args.duration),
        rate: args.rate,
        warm_up: Duration::ZERO,
        ..Load::updates()
    };
    running.iter().try_for_each(|running| running.fill(&load, timeout))?;
    let mut all = Vec::new();
    for watchers in &args.watchers {
        let mut peers: Vec<(Peer, Vec<RunResult>)> = args.peers.iter().map(|peer| (*peer, Vec::new())).collect();
        for round in 0..args.repeats as usize {
            for place in 0..peers.len() {
                let place = if round % 2 == 0 { place } else { peers.len() - 1 - place };
                eprintln!("{watchers} watchers: {}, {} of {}", peers[place].0.name(), round + 1, args.repeats);
                peers[place].1.push(measure(&running[place], *watchers, &load, timeout)?);
            }
        }
        all.push(Measured { watchers: *watchers, peers });
    }
    drop(running);
    scratch::remove(&args.dir)?;
    crate::print_report(in_json, || as_json(&all, &versions), || as_text(&all, &versions, args));
    Ok(())
}

/// Measures one run: starts the watchers, writes keys, and waits up to `timeout` for the remaining changes.
fn measure(running: &Running, count: u32, load: &Load, timeout: Duration) -> io::Result<RunResult> {
    Watchers::during(running, count, b"", |watchers| {
        let since = Instant::now();
        let run = running.measure(load, timeout)?;
        let (in_time, elapsed) = (watchers.changes() as f64, since.elapsed());
        let due = run.measured.completed() * u64::from(count);
        watchers.wait_for(due, timeout);
        Ok(RunResult {
            delivered: in_time / elapsed.as_secs_f64(),
            in_time_percent: if due == 0 { 100.0 } else { 100.0 * in_time / due as f64 },
            written: run.per_second(),
            p99_ms: run.measured.percentile_us(99.0) / 1e3,
            writes: run.measured.completed(),
            failed: run.measured.failures(),
            changes: watchers.changes(),
        })
    })
}

impl Measured {
    /// Summarises a metric over one store's runs.
    fn figure(rounds: &[RunResult], of: impl Fn(&RunResult) -> f64) -> Figure {
        Figure::of(rounds.iter().map(of))
    }

    /// Computes the first store's delivery rate divided by that of `other`, for each round. Returns `None` without watchers.
    fn ratio(&self, other: &[RunResult]) -> Option<Figure> {
        let ours = &self.peers[0].1;
        (self.watchers > 0)
            .then(|| Figure::of(ours.iter().zip(other).map(|(a, b)| a.delivered / b.delivered.max(1e-9))))
    }
}

fn as_text(all: &[Measured], versions: &[String], args: &Args) -> String {
    let Concurrency { connections, depth } = args.load;
    let load = args
        .rate
        .map_or(format!("{connections} x {depth} updates in flight"), |rate| format!("{rate} updates per second"));
    let mut text = format!("{load}; each watcher receives every change\n");
    text += &format!(
        "{:>9}  {:<8} {:>12} {:>10} {:>10} {:>10} {:>8}\n",
        "watchers", "", "delivered/s", "in time %", "written/s", "p99 ms", "failed"
    );
    for measured in all {
        for (peer, rounds) in &measured.peers {
            let median = |of: fn(&RunResult) -> f64| Measured::figure(rounds, of).median;
            text += &format!(
                "{:>9}  {:<8} {:>12.0} {:>10.0} {:>10.0} {:>10.1} {:>8}\n",
                measured.watchers,
                peer.name(),
                median(|round| round.delivered),
                median(|round| round.in_time_percent),
                median(|round| round.written),
                median(|round| round.p99_ms),
                rounds.iter().map(|round| round.failed).sum::<u64>()
            );
        }
        for (peer, rounds) in measured.peers.iter().skip(1) {
            if let Some(ratio) = measured.ratio(rounds) {
                let first = measured.peers[0].0.name();
                text += &format!("{:>9}  delivered by {first} / {}: {}\n", "", peer.name(), ratio.short(1));
            }
        }
    }
    text + &machine::foot(versions, args.repeats)
}

fn as_json(all: &[Measured], versions: &[String]) -> Value {
    let measured = all.iter().map(|measured| {
        let peers = measured.peers.iter().zip(versions).map(|((peer, rounds), version)| {
            json!({
                "peer": peer.name(),
                "version": version,
                "told_per_second": Measured::figure(rounds, |round| round.delivered).json(),
                "in_time_percent": Measured::figure(rounds, |round| round.in_time_percent).json(),
                "told": rounds.iter().map(|round| round.changes).sum::<u64>(),
                "written": rounds.iter().map(|round| round.writes).sum::<u64>(),
                "failed": rounds.iter().map(|round| round.failed).sum::<u64>(),
                "written_per_second": Measured::figure(rounds, |round| round.written).json(),
                "p99_ms": Measured::figure(rounds, |round| round.p99_ms).json(),
            })
        });
        let ratios = measured.peers.iter().skip(1).filter_map(|(peer, rounds)| {
            let ratio = measured.ratio(rounds)?.json();
            Some(json!({ "of": measured.peers[0].0.name(), "over": peer.name(), "told": ratio }))
        });
        let (peers, ratios) = (peers.collect::<Vec<_>>(), ratios.collect::<Vec<_>>());
        json!({ "watchers": measured.watchers, "peers": peers, "ratios": ratios })
    });
    let (machine, limits) = (machine::description(Path::new(".")), summary::as_json(Path::new(".")));
    json!({ "ok": true, "machine": machine, "limits": limits, "measured": measured.collect::<Vec<_>>() })
}
