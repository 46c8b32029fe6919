//! `raftkv bench edges`: measures three nodes under extreme loads. Each edge case starts its own cluster with default settings, so
//! that its memory use is not affected by the other cases.

mod follower;
mod found;
mod keys;
mod loads;
mod snapshot;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;

use crate::args::{parse_duration, parse_seconds, Concurrency};
use crate::dialect::Raftkv;
use crate::load::{fill, leader_first, measure, raise_file_limit, resolve, Load, Target};
use crate::process::resident;
use crate::report::Report;
use crate::scratch;
use crate::servers::Servers;
use crate::workload::Mix;
use found::{as_json, as_text, EdgeResult};

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Args {
    /// Edge cases to run, separated by commas [default: all]
    #[arg(long, value_delimiter = ',', value_name = "EDGE,...")]
    only: Vec<Edge>,
    /// Number of keys for `many-keys`; the other cases use at most 1,000,000
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(1..), value_name = "N")]
    keys: u64,
    /// Connection counts for the `connections` case
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "2000,5000",
        value_parser = clap::value_parser!(u32).range(1..=16384),
        value_name = "N,..."
    )]
    connections: Vec<u32>,
    /// Connections and requests in flight on each, for the `pipelines` case
    #[arg(long, value_delimiter = ',', default_value = "1x1024,64x256,64x512", value_name = "CxD,...")]
    pipelines: Vec<Concurrency>,
    /// How long to measure each load, in seconds
    #[arg(long, default_value_t = 10.0, value_parser = parse_duration, value_name = "SECONDS")]
    duration: f64,
    /// How long to run each load before measuring, in seconds
    #[arg(long, default_value_t = 2.0, value_parser = parse_seconds, value_name = "SECONDS")]
    warm_up: f64,
    /// Number of runs of each load; the report shows medians
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000), value_name = "N")]
    repeats: u32,
    /// Directory for the servers' files; must be empty or created by a benchmark. Emptied first and removed afterwards
    #[arg(long, default_value = "raftkv-bench-edges", value_name = "DIR")]
    dir: PathBuf,
    /// Check the results against the project's performance goals
    #[arg(long, hide = true)]
    goals: bool,
}

/// An edge case: a condition under which a store may perform badly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Edge {
    /// Latency of one client with one request at a time
    OneClient,
    /// Thousands of connections
    Connections,
    /// Many requests in flight on each connection
    Pipelines,
    /// Values from 16 B to 1 MiB
    Values,
    /// All or most requests go to a few keys
    HotKeys,
    /// One of three nodes is throttled to 10 %, then stopped, and then catches up
    SlowFollower,
    /// Snapshots are taken continuously
    Snapshot,
    /// Ten million keys: memory per key, put and get, restarts
    ManyKeys,
}

/// The settings that all edge cases share.
struct Bench<'a> {
    args: &'a Args,
    timeout: Duration,
    /// This process's limit on open files.
    files: u64,
}

struct Cluster {
    servers: Servers,
    target: Target,
    /// The index of the node that was leader after startup.
    leader: usize,
}

/// Runs the edge cases in sequence and prints the report.
pub(crate) fn run(args: &Args, in_json: bool, timeout: Duration) -> io::Result<()> {
    // The servers inherit the limit.
    let bench = Bench { args, timeout, files: raise_file_limit() };
    let edges = if args.only.is_empty() { Edge::value_variants() } else { &args.only };
    let mut all = Vec::new();
    for edge in edges {
        let found = bench.measure_edge(*edge).map_err(|error| {
            io::Error::new(error.kind(), format!("{edge}: {error} (see the server logs in {})", args.dir.display()))
        })?;
        all.push(found);
    }
    scratch::remove(&args.dir)?;
    crate::print_report(in_json, || as_json(&all), || as_text(&all));
    Ok(())
}

impl Bench<'_> {
    fn measure_edge(&self, edge: Edge) -> io::Result<EdgeResult> {
        let mut found = EdgeResult::of(edge);
        match edge {
            Edge::OneClient | Edge::Connections | Edge::Pipelines | Edge::Values | Edge::HotKeys => {
                loads::run(self, &mut found)?;
            }
            Edge::SlowFollower => follower::run(self, &mut found)?,
            Edge::Snapshot => snapshot::run(self, &mut found)?,
            Edge::ManyKeys => keys::run(self, &mut found)?,
        }
        Ok(found)
    }

    /// Starts three nodes with `flags` in addition to the defaults.
    fn start(&self, flags: &[&str]) -> io::Result<Cluster> {
        let servers = Servers::start(&self.args.dir, 3, flags)?;
        let target = leader_first(&servers.endpoints(), self.timeout)?;
        let is_leader = |endpoint: &String| resolve(endpoint).is_ok_and(|address| address == target.addresses[0]);
        let leader = servers.endpoints().iter().position(is_leader);
        let leader = leader.ok_or_else(|| io::Error::other("the leader is not a node of this benchmark"))?;
        Ok(Cluster { servers, target, leader })
    }

    /// Builds a load with the configured duration, warm-up and number of runs.
    fn load(&self, name: &str, mix: Mix, width: (u32, u32)) -> Load {
        Load {
            connections: width.0,
            depth: width.1,
            duration: Duration::from_secs_f64(self.args.duration),
            warm_up: Duration::from_secs_f64(self.args.warm_up),
            repeats: self.args.repeats,
            ..Load::of(name, mix)
        }
    }

    /// Writes the key set if the load needs it, and then measures the load.
    fn measure(&self, load: &Load, cluster: &Cluster) -> io::Result<Report> {
        if load.mix.needs_keys() {
            fill::<Raftkv>(load, &cluster.target, self.timeout)?;
        }
        self.measure_filled(load, cluster)
    }

    /// Measures a load whose keys exist already. Fails if a node has exited, because the load's results might not show the exit.
    fn measure_filled(&self, load: &Load, cluster: &Cluster) -> io::Result<Report> {
        eprintln!("{}", load.shape());
        let report = measure::<Raftkv>(load, &cluster.target, self.timeout)?;
        match (0..3).find(|node| resident(cluster.servers.pid(*node)).is_none()) {
            Some(node) => Err(io::Error::other(format!("node {node} has exited"))),
            None => Ok(report),
        }
    }
}

impl std::fmt::Display for Edge {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let value = self.to_possible_value().expect("no edge is skipped");
        f.write_str(value.get_name())
    }
}
