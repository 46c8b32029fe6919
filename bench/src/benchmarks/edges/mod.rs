//! `raftkv bench edges`: measures three nodes under extreme loads. Each edge case starts its own cluster with default
//! settings, so that its memory use is not affected by the other cases.

mod follower;
mod found;
mod keys;
mod loads;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use generator::load::workload::Mix;
use generator::load::{Concurrency, Load, Target};
use generator::machine::process::{peak_resident, raise_file_limit};

use crate::args::{name_of, parse_duration, parse_seconds};
use crate::report::Output;
use crate::results::Report;
use crate::stores::{Cluster, Peer, scratch};
use found::Found;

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

/// The cluster of one edge case.
struct Bench<'a> {
    args: &'a Args,
    cluster: Cluster,
    /// The target and the leader after the start. A stopped node would delay any later search for the leader.
    target: Target,
    leader: usize,
}

pub(crate) fn run(args: &Args, timeout: Duration) -> io::Result<Output> {
    // The servers inherit the limit.
    let files = raise_file_limit();
    let edges = if args.only.is_empty() { Edge::value_variants() } else { &args.only };
    let mut all = Vec::new();
    for edge in edges {
        let mut found = Found { edge: name_of(edge), ..Found::default() };
        measure(*edge, args, timeout, files, &mut found).map_err(|error| {
            let logs = args.dir.display();
            io::Error::new(error.kind(), format!("{}: {error} (see the server logs in {logs})", found.edge))
        })?;
        all.push(found);
    }
    scratch::remove(&args.dir)?;
    Ok(found::output(&all))
}

fn measure(edge: Edge, args: &Args, timeout: Duration, files: u64, found: &mut Found) -> io::Result<()> {
    let store = Peer::Raftkv.store()?;
    let store = if edge == Edge::Snapshot { store.without_automatic_snapshots() } else { store };
    let cluster = store.start(&args.dir, timeout)?;
    let mut bench = Bench { args, target: cluster.target()?, leader: cluster.leader()?, cluster };
    match edge {
        Edge::SlowFollower => follower::run(&bench, found),
        Edge::Snapshot => loads::beside_snapshots(&bench, found),
        Edge::ManyKeys => keys::run(&mut bench, found),
        _ => loads::run(&bench, edge, files, found),
    }
}

impl Bench<'_> {
    /// Builds a load with the configured duration, warm-up and number of runs.
    fn load(&self, name: &str, mix: Mix, (connections, depth): (u32, u32)) -> Load {
        Load {
            connections,
            depth,
            duration: Duration::from_secs_f64(self.args.duration),
            warm_up: Duration::from_secs_f64(self.args.warm_up),
            repeats: self.args.repeats,
            ..Load::of(name, mix)
        }
    }

    /// Measures a load whose keys exist already. Fails if a node has exited, because the results might not show that.
    fn measure(&self, load: &Load) -> io::Result<Report> {
        eprintln!("{}", load.shape());
        let report = Report::measure(load, &self.target)?;
        self.cluster.check_alive()?;
        Ok(report)
    }

    fn follower(&self) -> usize {
        (self.leader + 1) % self.target.endpoints.addresses.len()
    }

    fn record_peak_memory(&self, found: &mut Found) {
        let peak = peak_resident(self.cluster.pid(self.leader));
        found.facts.add_bytes("leader_resident_peak_bytes", "leader's peak RSS, MB", peak as f64);
    }
}
