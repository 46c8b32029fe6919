//! `raftkv bench compare`: compares raftkv with other stores. The stores run locally, in turn, under the same load from the same generator.
//! The machine's speed drifts over time, so each ratio compares two runs of the same round.
//!
//! A round has one run of each store. For each run, the store starts on an empty directory, is filled with keys, is measured and is
//! stopped. This isolation keeps the comparison fair: idle servers and leftovers of earlier loads (keys, history, dirty pages) would slow
//! some stores more than others.

mod output;
mod retry_budget;

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use self::retry_budget::RetryBudget;
use crate::args::{parse_seconds, Concurrency, Shape, ShapeArgs};
use crate::figure::Figure;
use crate::load::Load;
use crate::peers::Peer;
use crate::report::{Report, Run};
use crate::{scratch, stolen};

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Args {
    /// Stores to compare with, separated by commas; `raftkv` is always measured
    #[arg(long, value_delimiter = ',', default_value = "baseline,etcd,redis", value_name = "PEER,...")]
    against: Vec<Peer>,
    /// Loads: update (existing keys), put (new keys), get or mix, followed by the connections and optionally the requests in flight
    /// on each, such as update:64x16 [default: update, put and get, each with 1, 64, 256 and 64x16]
    #[arg(long, value_delimiter = ',', value_name = "LOAD,...")]
    loads: Vec<Shape>,
    /// Connections and requests in flight for etcd in pipelined loads, such as 100x10; etcd may perform best with other values
    #[arg(long, value_name = "CxD")]
    etcd: Option<Concurrency>,
    /// Measure raftkv through its etcd port, with the same gRPC client as etcd
    #[arg(long)]
    grpc: bool,
    #[command(flatten)]
    shape: ShapeArgs,
    /// Directory for the servers' files; must be empty or created by a benchmark. Emptied first and removed afterwards
    #[arg(long, default_value = "raftkv-bench-compare", value_name = "DIR")]
    dir: PathBuf,
    /// On a virtual machine: repeat a round if steal time exceeds 5 %, spending up to this many seconds on discarded runs
    #[arg(
        long = "retry-budget",
        visible_alias = "patience",
        default_value_t = 0.0,
        value_parser = parse_seconds,
        value_name = "SECONDS"
    )]
    retry_budget: f64,
    /// Check the ratios against the project's performance goals
    #[arg(long, hide = true)]
    goals: bool,
}

/// The default loads. Each runs with every entry of `WIDTHS`.
const LOADS: [&str; 3] = ["update", "put", "get"];
const WIDTHS: [&str; 4] = ["1", "64", "256", "64x16"];

impl Args {
    fn loads(&self) -> Vec<Shape> {
        if !self.loads.is_empty() {
            return self.loads.clone();
        }
        let with_each_width = |load| WIDTHS.iter().map(move |width| format!("{load}:{width}"));
        let loads = LOADS.iter().flat_map(with_each_width);
        loads.map(|load| load.parse().expect("the default loads are valid")).collect()
    }
}

/// The results of all stores under one load.
pub(crate) struct Comparison {
    pub(crate) load: Load,
    /// One entry per store; raftkv is first.
    pub(crate) sides: Vec<Side>,
    /// The stores that do not support this load.
    pub(crate) left_out: Vec<Peer>,
}

impl Comparison {
    /// Returns a warning if steal time disturbed any of the reported runs.
    pub(crate) fn warning(&self) -> Option<String> {
        stolen::warning(self.sides.iter().flat_map(|side| &side.report.runs))
    }

    /// Returns a note if any rounds were discarded and repeated.
    pub(crate) fn repeated(&self) -> Option<String> {
        let causes = self.sides.iter().filter(|side| side.repeats_caused > 0);
        let causes: Vec<String> = causes.map(|side| format!("{} {}", side.peer.name(), side.repeats_caused)).collect();
        (!causes.is_empty()).then(|| format!("rounds repeated because of steal time: {}", causes.join(", ")))
    }
}

/// The results of one store under one load.
pub(crate) struct Side {
    pub(crate) peer: Peer,
    /// The store's description, including its version.
    pub(crate) version: String,
    pub(crate) report: Report,
    /// Keys in the store at the start of every run; `None` for the baseline, which stores no keys.
    pub(crate) stored_keys: Option<u64>,
    /// The number of rounds that were repeated because steal time disturbed this store's run.
    pub(crate) repeats_caused: u32,
}

pub(crate) fn run(args: &Args, in_json: bool, timeout: Duration) -> io::Result<Vec<Comparison>> {
    let compared = compare(args, timeout)?;
    crate::print_report(in_json, || output::as_json(&compared, args.goals), || output::as_text(&compared, args.goals));
    Ok(compared)
}

fn compare(args: &Args, timeout: Duration) -> io::Result<Vec<Comparison>> {
    let mut peers = vec![if args.grpc { Peer::RaftkvGrpc } else { Peer::Raftkv }];
    for peer in &args.against {
        if peers.iter().all(|known| known.name() != peer.name()) {
            peers.push(*peer);
        }
    }
    // Check first that all stores are installed, so that a missing one fails before anything is started.
    let peers: Vec<(Peer, String)> =
        peers.into_iter().map(|peer| Ok((peer, peer.version()?))).collect::<io::Result<_>>()?;
    let (mut compared, mut retry_budget) = (Vec::new(), RetryBudget(Duration::from_secs_f64(args.retry_budget)));
    for shape in args.loads() {
        let load =
            Load { connections: shape.connections, depth: shape.depth, ..args.shape.load(shape.name, shape.mix) };
        compared.push(run_rounds(load, &peers, args, &mut retry_budget, timeout)?);
    }
    scratch::remove(&args.dir)?;
    Ok(compared)
}

/// Runs all rounds of a load on the stores that support it. The order of the stores is reversed in every other round.
fn run_rounds(
    load: Load,
    peers: &[(Peer, String)],
    args: &Args,
    retry_budget: &mut RetryBudget,
    timeout: Duration,
) -> io::Result<Comparison> {
    let (able, unable): (Vec<_>, Vec<_>) = peers.iter().cloned().partition(|(peer, _)| peer.takes(&load));
    let side = |(peer, version): (Peer, String)| Side {
        peer,
        version,
        report: Report { load: load_of(peer, &load, args.etcd), runs: Vec::new() },
        stored_keys: None,
        repeats_caused: 0,
    };
    let mut sides: Vec<Side> = able.into_iter().map(side).collect();
    for round in 0..load.repeats as usize {
        let mut order: Vec<&mut Side> = sides.iter_mut().collect();
        if round % 2 == 1 {
            order.reverse();
        }
        let kept = retry_budget.round(order.len(), |place| {
            eprintln!("{}: {}, {} of {}", load.shape(), order[place].peer.name(), round + 1, load.repeats);
            let begun = Instant::now();
            Ok((order[place].run(&args.dir, timeout)?, begun.elapsed()))
        })?;
        for (side, kept) in order.into_iter().zip(kept) {
            side.report.runs.push(kept.run);
            side.repeats_caused += kept.repeats_caused;
        }
    }
    Ok(Comparison { sides, left_out: unable.into_iter().map(|(peer, _)| peer).collect(), load })
}

impl Side {
    /// Starts the store, fills it with exactly the load's keys, and measures one run.
    fn run(&mut self, dir: &Path, timeout: Duration) -> io::Result<Run> {
        let running = self.peer.start_alone(dir)?;
        let load = &self.report.load;
        running.fill(load, timeout)?;
        self.stored_keys = running.stored_keys()?;
        if let Some(stored) = self.stored_keys.filter(|stored| *stored != load.keys) {
            let (peer, keys) = (self.peer.name(), load.keys);
            return Err(io::Error::other(format!("{peer} holds {stored} keys, but {keys} were written")));
        }
        running.measure(load, timeout)
    }
}

/// Returns the load for `peer`, with the `--etcd` override applied.
fn load_of(peer: Peer, load: &Load, etcd: Option<Concurrency>) -> Load {
    match etcd {
        Some(Concurrency { connections, depth }) if peer == Peer::Etcd && load.depth > 1 => {
            Load { connections, depth, ..load.clone() }
        }
        _ => load.clone(),
    }
}

/// Computes the ratio of a metric, `ours` to `theirs`, for each pair of runs.
pub(crate) fn ratio(ours: &Report, theirs: &Report, figure: impl Fn(&Run) -> f64) -> Figure {
    Figure::of(ours.runs.iter().zip(&theirs.runs).map(|(ours, theirs)| figure(ours) / figure(theirs).max(1e-9)))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn existing_keys_come_first_unless_other_loads_are_asked_for() {
        let loads = |line: &[&str]| Line::parse_from([&["compare"], line].concat()).args.loads();
        let all = loads(&[]);
        assert_eq!((all.len(), all[0].name, all[4].name, all[8].name), (12, "update", "put", "get"));
        assert_eq!((all[3].connections, all[3].depth), (64, 16));
        assert_eq!(loads(&["--loads", "mix:2,get"]).len(), 2);
    }
}
