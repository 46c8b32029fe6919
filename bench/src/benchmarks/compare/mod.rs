//! `raftkv bench compare`: compares raftkv with other stores. The stores run locally, in turn, under the same load from
//! the same generator. The machine's speed drifts over time, so each ratio compares two runs of the same round.
//!
//! A round has one run of each store. For each run, the store starts on an empty directory, is filled with keys, is
//! measured and is stopped. This isolation keeps the comparison fair: idle servers and leftovers of earlier loads
//! (keys, history, dirty pages) would slow some stores more than others.

mod goals;
mod output;
mod page;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use generator::load::workload::Kind;
use generator::load::{Concurrency, Load, Run};
use generator::machine::stolen::{self, DISTURBED_PERCENT};

use crate::args::{Shape, ShapeArgs, parse_seconds};
use crate::report::{Output, Series};
use crate::results::{Report, STOLEN};
use crate::rounds::Rounds;
use crate::stores::{Peer, scratch};

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Args {
    /// Stores to compare with, separated by commas; `raftkv` is always measured
    #[arg(long, value_delimiter = ',', default_value = "baseline,etcd,redis", value_name = "PEER,...")]
    against: Vec<Peer>,
    /// Loads: update (existing keys), put (new keys), get or mix, followed by the connections and optionally the
    /// requests in flight on each, such as update:64x16 [default: update, put and get, each with 1, 64, 256 and 64x16]
    #[arg(long, value_delimiter = ',', value_name = "LOAD,...")]
    loads: Vec<Shape>,
    /// Connections and requests in flight for etcd in pipelined loads, such as 100x10; etcd may perform best with other
    /// values
    #[arg(long, value_name = "CxD")]
    etcd: Option<Concurrency>,
    /// Measure raftkv through its etcd port, with the same gRPC client as etcd
    #[arg(long)]
    grpc: bool,
    /// With --grpc: send the requests to a follower instead of the leader
    #[arg(long, requires = "grpc")]
    follower: bool,
    #[command(flatten)]
    shape: ShapeArgs,
    /// Directory for the servers' files; must be empty or created by a benchmark. Emptied first and removed afterwards
    #[arg(long, default_value = "raftkv-bench-compare", value_name = "DIR")]
    dir: PathBuf,
    /// On a virtual machine: repeat a round if steal time exceeds 5 %, spending up to this many seconds on discarded
    /// runs
    #[arg(long, default_value_t = 0.0, value_parser = parse_seconds, value_name = "SECONDS")]
    retry_budget: f64,
    /// Check the ratios against the project's performance goals
    #[arg(long, hide = true)]
    goals: bool,
}

/// The default loads. Each runs with every entry of `WIDTHS`.
const LOADS: [&str; 3] = ["update", "put", "get"];
const WIDTHS: [&str; 4] = ["1", "64", "256", "64x16"];

impl Args {
    fn asks_follower(&self, peer: Peer) -> bool {
        self.follower && matches!(peer, Peer::RaftkvGrpc | Peer::Etcd)
    }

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
struct Comparison {
    load: Load,
    /// One entry per store; raftkv is first.
    sides: Vec<Side>,
    /// The stores that do not support this load.
    left_out: Vec<Peer>,
}

/// The results of one store under one load.
struct Side {
    peer: Peer,
    /// The store's description, including its version.
    version: String,
    report: Report,
    series: Series,
    /// The number of rounds that were repeated because steal time disturbed this store's run. A store can raise steal
    /// time itself by waking many threads, so reports name it.
    repeats_caused: u32,
}

/// The time that may still be spent on discarded runs.
struct RetryBudget(Duration);

pub(crate) fn run(args: &Args, timeout: Duration) -> io::Result<Output> {
    let mut peers = vec![if args.grpc { Peer::RaftkvGrpc } else { Peer::Raftkv }];
    for peer in &args.against {
        if !Peer::names(&peers).contains(&peer.name()) {
            peers.push(*peer);
        }
    }
    let mut versions = Peer::versions(&peers)?;
    for (_, version) in peers.iter().zip(&mut versions).filter(|(peer, _)| args.asks_follower(**peer)) {
        version.push_str(", at a follower");
    }
    let mut budget = RetryBudget(Duration::from_secs_f64(args.retry_budget));
    let mut compared = Vec::new();
    for shape in args.loads() {
        let load = args.shape.load(shape.name, shape.mix).with(shape.width);
        let (able, left_out): (Vec<Peer>, _) = peers.iter().partition(|peer| load.suits(peer.protocol()));
        let load_of = |peer: Peer| match args.etcd {
            Some(width) if peer == Peer::Etcd && load.depth > 1 => load.clone().with(width),
            _ => load.clone(),
        };
        let mut repeats_caused = vec![0; able.len()];
        let rounds = Rounds { title: &load.shape(), sides: Peer::names(&able), count: load.repeats };
        let measure = &mut |side: usize| measure(able[side], &load_of(able[side]), args, timeout);
        let runs = rounds.run_discarding(measure, &mut |side, run, spent| {
            let discards = budget.discards(run.used.stolen_percent, spent);
            repeats_caused[side] += u32::from(discards);
            discards
        })?;
        let described = peers.iter().zip(&versions).filter(|(peer, _)| able.contains(peer));
        let mut sides = Vec::new();
        for ((peer, version), (runs, repeats_caused)) in described.zip(runs.into_iter().zip(repeats_caused)) {
            sides.push(Side { repeats_caused, ..Side::new(*peer, version, Report { load: load_of(*peer), runs }) });
        }
        compared.push(Comparison { load, sides, left_out });
    }
    scratch::remove(&args.dir)?;
    Ok(output::output(&compared, args.goals).with_page(page::page(&compared)))
}

/// Starts the store, fills it with exactly the load's keys, and measures one run.
fn measure(peer: Peer, load: &Load, args: &Args, timeout: Duration) -> io::Result<Run> {
    let cluster = peer.store()?.start_alone(&args.dir, timeout)?;
    if peer != Peer::Baseline {
        load.fill(&cluster.target()?)?;
        cluster.check_keys(load.keys)?;
    }
    let mut target = cluster.target()?;
    if args.asks_follower(peer) {
        target.endpoints.addresses.swap(0, 1);
    }
    load.measure_once(&target)
}

impl Comparison {
    fn series(&self) -> Vec<Series> {
        self.sides.iter().map(|side| side.series.clone()).collect()
    }

    /// Returns the ratios of raftkv to another store, if both have run this load.
    fn ratios(&self, against: Peer) -> Option<Series> {
        let (ours, others) = self.sides.split_first()?;
        Some(ours.series.over(&others.iter().find(|side| side.peer == against)?.series))
    }

    /// Returns a warning if steal time disturbed any of the reported runs.
    fn warning(&self) -> Option<String> {
        stolen::warning(&self.sides.iter().flat_map(|side| side.series.values(STOLEN)).collect::<Vec<_>>())
    }

    /// Returns the sentences that a reader needs to judge the figures.
    fn notes(&self) -> Vec<String> {
        let left_out = |peer: &Peer| match peer {
            Peer::Baseline if self.load.mix.asks(Kind::Read) => {
                "baseline is left out: it stores no keys to read".to_owned()
            }
            _ => format!("{} is left out: it does not support this load", peer.name()),
        };
        let causes = self.sides.iter().filter(|side| side.repeats_caused > 0);
        let causes: Vec<String> = causes.map(|side| format!("{} {}", side.peer.name(), side.repeats_caused)).collect();
        let repeated = format!("rounds repeated because of steal time: {}", causes.join(", "));
        self.left_out
            .iter()
            .map(left_out)
            .chain((!causes.is_empty()).then_some(repeated))
            .chain(self.warning())
            .collect()
    }
}

impl Side {
    fn new(peer: Peer, version: &str, report: Report) -> Side {
        Side { peer, version: version.to_owned(), series: report.series(peer.name()), report, repeats_caused: 0 }
    }

    /// The keys that the store had at the start of every run; `None` for the baseline, which stores no keys.
    fn stored_keys(&self) -> Option<u64> {
        (self.peer != Peer::Baseline).then_some(self.report.load.keys)
    }
}

impl RetryBudget {
    /// Decides whether to discard a round that has taken `spent`, after a run with this steal time.
    fn discards(&mut self, stolen_percent: Option<f64>, spent: Duration) -> bool {
        let percent = stolen_percent.unwrap_or(0.0);
        if percent <= DISTURBED_PERCENT || self.0.is_zero() {
            return false;
        }
        self.0 = self.0.saturating_sub(spent);
        eprintln!("steal time was {percent:.0} %: repeating this round; {} s of retry budget left", self.0.as_secs());
        true
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::results::tests::example_run;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    /// Compares two runs of each store, with this number of requests and with twice as many.
    pub(super) fn comparison(shape: &str, peers: &[(Peer, u64)]) -> Comparison {
        let shape: Shape = shape.parse().expect("a load");
        let load = Load { repeats: 2, ..Load::of(shape.name, shape.mix).with(shape.width) };
        let side = |(peer, count): &(Peer, u64)| {
            let runs = [*count, 2 * count].map(|count| example_run(count, Duration::from_micros(500))).into();
            Side::new(*peer, &format!("{} 1.0", peer.name()), Report { load: load.clone(), runs })
        };
        Comparison { sides: peers.iter().map(side).collect(), left_out: Vec::new(), load }
    }

    #[test]
    fn only_disturbed_runs_are_discarded_and_only_until_the_budget_is_spent() {
        let mut budget = RetryBudget(Duration::from_secs(3));
        let percents = [None, Some(5.0), Some(20.0), Some(0.0), Some(6.0), Some(30.0)];
        let discarded = percents.map(|percent| budget.discards(percent, Duration::from_secs(2)));
        assert_eq!(discarded, [false, false, true, false, true, false]);
    }

    #[test]
    fn existing_keys_come_first_unless_other_loads_are_asked_for() {
        let loads = |line: &[&str]| Line::parse_from([&["compare"], line].concat()).args.loads();
        let all = loads(&[]);
        assert_eq!((all.len(), all[0].name, all[4].name, all[8].name), (12, "update", "put", "get"));
        assert_eq!(all[3].width, Concurrency::new(64, 16));
        assert_eq!(loads(&["--loads", "mix:2,get"]).len(), 2);
    }
}
