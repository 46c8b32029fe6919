//! Benchmarks of key expiry and lease keep-alives. Runs alternate between raftkv and etcd. Each run starts a fresh
//! cluster, and no other store runs at the same time.

mod background;
pub(crate) mod expiry;
pub(crate) mod leases;
mod setup;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use generator::load::{Load, Run};
use serde_json::{Value, json};

use crate::args::parse_duration;
use crate::report::{Figure, Figures, Output, Series, Table, legend};
use crate::rounds::Rounds;
use crate::stores::{Cluster, Peer, scratch};

/// Flags that `raftkv bench expiry` and `raftkv bench sessions` share.
#[derive(clap::Args, Clone, Debug)]
struct SharedArgs {
    /// Stores to measure, separated by commas: raftkv, etcd
    #[arg(long, value_delimiter = ',', default_value = "raftkv,etcd", value_parser = Peer::parse_replicated, value_name = "PEER,...")]
    peers: Vec<Peer>,
    /// Puts per second on other keys, whose latency is measured
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=1_000_000), value_name = "N")]
    rate: u32,
    /// How long each steady load is measured
    #[arg(long, default_value_t = 2.0, value_parser = parse_duration, value_name = "SECONDS")]
    duration: f64,
    /// Number of runs of each store
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000), value_name = "N")]
    repeats: u32,
    /// Directory for the servers' files; must be empty or created by a benchmark. Emptied first and removed afterwards
    #[arg(long, default_value = "raftkv-bench-lasting", value_name = "DIR")]
    dir: PathBuf,
}

/// The results of one phase of a run. All runs have the same phases.
struct Phase {
    /// The JSON field name.
    name: &'static str,
    heading: String,
    figures: Figures,
}

/// The number of keys that the background puts overwrite.
const PUT_KEYS: u64 = 1_000;

impl SharedArgs {
    /// Runs all rounds, and reports a table for each phase.
    fn run(&self, title: &str, round: &mut dyn FnMut(Peer) -> io::Result<Vec<Phase>>) -> io::Result<Output> {
        let versions = Peer::versions(&self.peers)?;
        let rounds = Rounds { title, sides: Peer::names(&self.peers), count: self.repeats };
        let runs = rounds.run(&mut |side| round(self.peers[side]))?;
        scratch::remove(&self.dir)?;
        let peer = |(name, version)| json!({ "peer": name, "version": version });
        let mut peers: Vec<Value> = rounds.sides.iter().zip(&versions).map(peer).collect();
        let mut text = format!("{title}; {} puts per second\n", self.rate);
        for (place, Phase { name, heading, .. }) in runs[0][0].iter().enumerate() {
            let mut all = Vec::new();
            for (side, runs) in runs.iter().enumerate() {
                let figures = runs.iter().map(|phases| phases[place].figures.clone()).collect();
                let series = Series::new(rounds.sides[side], figures);
                peers[side][name] = series.json(Figure::json);
                all.push(series);
            }
            text += &format!("{heading}\n{}", Table::by_figure(&all).text());
        }
        text += &legend(&versions, self.repeats);
        Ok(Output::new(text, json!({ "ok": true, "peers": peers })).with_machine())
    }

    /// Starts a fresh cluster and writes the keys for the background puts.
    fn start(&self, peer: Peer, timeout: Duration) -> io::Result<Cluster> {
        let cluster = peer.store()?.start_alone(&self.dir, timeout)?;
        Load { keys: PUT_KEYS, ..Load::updates() }.fill(&cluster.target()?)?;
        Ok(cluster)
    }

    /// Sleeps for the duration of a steady load.
    fn wait(&self) -> io::Result<()> {
        std::thread::sleep(Duration::from_secs_f64(self.duration));
        Ok(())
    }
}

impl Phase {
    /// Creates a phase with these figures, followed by those of the background puts.
    fn new(name: &'static str, heading: &str, mut figures: Figures, puts: &Run) -> Phase {
        let latencies = puts.measured.latencies();
        figures.add("put_p50_ms", "put p50, ms", 1, latencies.ms(50.0));
        figures.add("put_p99_ms", "put p99, ms", 1, latencies.ms(99.0));
        figures.add("puts", "puts answered", 0, puts.measured.completed() as f64);
        figures.add("puts_failed", "puts failed", 0, puts.measured.failures() as f64);
        Phase { name, heading: heading.to_owned(), figures }
    }

    fn of_puts_alone(puts: &Run) -> Phase {
        Phase::new("alone", "puts alone", Figures::default(), puts)
    }
}
