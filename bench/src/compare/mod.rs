//! `raftkv bench compare`: this store beside others, started here, driven by the same generator with the same load, taking turns
//! within one run. What is compared are ratios, pair by pair, because the same test drifts between runs.
//!
//! A turn has one run of each peer. A run is one peer alone: started on an empty directory, filled with the stated keys, loaded,
//! ended. Keys, history and unwritten pages of earlier loads, and servers that wait, would slow some peers down more than others.

mod patience;
mod shown;

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use self::patience::Patience;
use crate::args::{parse_seconds, Shape, ShapeArgs, Width};
use crate::figure::Figure;
use crate::load::Load;
use crate::peers::Peer;
use crate::report::{Report, Run};
use crate::{scratch, stolen};

/// Flags of the comparison.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Args {
    /// With whom, separated by commas; `raftkv` is always measured
    #[arg(long, value_delimiter = ',', default_value = "skeleton,etcd,redis", value_name = "PEER,...")]
    against: Vec<Peer>,
    /// Loads: update (existing keys), put (new keys), get or mix, with connections, and requests in flight on each where that
    /// is more than one, such as update:64x16 [default: update, put and get, each with 1, 64, 256 and 64x16]
    #[arg(long, value_delimiter = ',', value_name = "LOAD,...")]
    loads: Vec<Shape>,
    /// Connections and requests in flight with which etcd is loaded where a load has more than one in flight, such as
    /// 100x10: what it does best may be something else
    #[arg(long, value_name = "CxD")]
    etcd: Option<Width>,
    #[command(flatten)]
    shape: ShapeArgs,
    /// Directory of the servers' files; one that is empty, or that a benchmark made; emptied before, and removed
    /// afterwards
    #[arg(long, default_value = "raftkv-bench-compare", value_name = "DIR")]
    dir: PathBuf,
    /// On a virtual machine: measure a turn again if the host took more than 5 % of the processors (steal time), until
    /// so many seconds have gone into discarded runs
    #[arg(long, default_value_t = 0.0, value_parser = parse_seconds, value_name = "SECONDS")]
    patience: f64,
    /// Judge the ratios by the project's own goals
    #[arg(long, hide = true)]
    goals: bool,
}

/// Loads that are measured unless others are asked for: each with each width.
const LOADS: [&str; 3] = ["update", "put", "get"];
const WIDTHS: [&str; 4] = ["1", "64", "256", "64x16"];

impl Args {
    fn loads(&self) -> Vec<Shape> {
        if !self.loads.is_empty() {
            return self.loads.clone();
        }
        let with_each_width = |load| WIDTHS.iter().map(move |width| format!("{load}:{width}"));
        let loads = LOADS.iter().flat_map(with_each_width);
        loads.map(|load| load.parse().expect("a load as people type it")).collect()
    }
}

/// What one load made of all peers.
pub(crate) struct Compared {
    pub(crate) load: Load,
    /// This store comes first.
    pub(crate) sides: Vec<Side>,
    /// Those that cannot be asked for what the load asks for.
    pub(crate) left_out: Vec<Peer>,
}

impl Compared {
    /// What has to be said if the host disturbed runs that count.
    pub(crate) fn warning(&self) -> Option<String> {
        stolen::warning(self.sides.iter().flat_map(|side| &side.report.runs))
    }

    /// What has to be said if turns were discarded.
    pub(crate) fn repeated(&self) -> Option<String> {
        let causes = self.sides.iter().filter(|side| side.repeats_caused > 0);
        let causes: Vec<String> = causes.map(|side| format!("{} {}", side.peer.name(), side.repeats_caused)).collect();
        (!causes.is_empty()).then(|| format!("turns repeated for steal time: {}", causes.join(", ")))
    }
}

/// One peer under one load.
pub(crate) struct Side {
    pub(crate) peer: Peer,
    /// What it is, with its version.
    pub(crate) version: String,
    pub(crate) report: Report,
    /// Keys in the store when it began to be loaded, in every turn; none: it keeps no keys.
    pub(crate) stored_keys: Option<u64>,
    /// Turns that were measured again because the host disturbed this peer's run.
    pub(crate) repeats_caused: u32,
}

/// Measures and prints.
pub(crate) fn run(args: &Args, in_json: bool, timeout: Duration) -> io::Result<Vec<Compared>> {
    let compared = compare(args, timeout)?;
    if in_json {
        println!("{}", shown::as_json(&compared, args.goals));
    } else {
        print!("{}", shown::as_text(&compared, args.goals));
    }
    Ok(compared)
}

fn compare(args: &Args, timeout: Duration) -> io::Result<Vec<Compared>> {
    let mut peers = vec![Peer::Raftkv];
    for peer in &args.against {
        if !peers.contains(peer) {
            peers.push(*peer);
        }
    }
    // Before anything is started: one that is not installed ends this.
    let peers: Vec<(Peer, String)> =
        peers.into_iter().map(|peer| Ok((peer, peer.version()?))).collect::<io::Result<_>>()?;
    let (mut compared, mut patience) = (Vec::new(), Patience(Duration::from_secs_f64(args.patience)));
    for shape in args.loads() {
        let load =
            Load { connections: shape.connections, depth: shape.depth, ..args.shape.load(shape.name, shape.mix) };
        compared.push(take_turns(load, &peers, args, &mut patience, timeout)?);
    }
    scratch::remove(&args.dir)?;
    Ok(compared)
}

/// All peers that can be asked, one after the other, again and again; every other time the other way round.
fn take_turns(
    load: Load,
    peers: &[(Peer, String)],
    args: &Args,
    patience: &mut Patience,
    timeout: Duration,
) -> io::Result<Compared> {
    let (able, unable): (Vec<_>, Vec<_>) = peers.iter().cloned().partition(|(peer, _)| peer.takes(&load));
    let side = |(peer, version): (Peer, String)| Side {
        peer,
        version,
        report: Report { load: load_of(peer, &load, args.etcd), runs: Vec::new() },
        stored_keys: None,
        repeats_caused: 0,
    };
    let mut sides: Vec<Side> = able.into_iter().map(side).collect();
    for turn in 0..load.repeats as usize {
        let mut order: Vec<&mut Side> = sides.iter_mut().collect();
        if turn % 2 == 1 {
            order.reverse();
        }
        let kept = patience.turn(order.len(), |place| {
            eprintln!("{}: {}, {} of {}", load.shape(), order[place].peer.name(), turn + 1, load.repeats);
            let begun = Instant::now();
            Ok((order[place].run(&args.dir, timeout)?, begun.elapsed()))
        })?;
        for (side, kept) in order.into_iter().zip(kept) {
            side.report.runs.push(kept.run);
            side.repeats_caused += kept.repeats_caused;
        }
    }
    Ok(Compared { sides, left_out: unable.into_iter().map(|(peer, _)| peer).collect(), load })
}

impl Side {
    /// One run of the peer alone, on a store that holds the load's keys and no others.
    fn run(&mut self, dir: &Path, timeout: Duration) -> io::Result<Run> {
        scratch::claim(dir)?;
        scratch::settle(dir)?;
        let running = self.peer.start(dir)?;
        let load = &self.report.load;
        running.fill(load, timeout)?;
        self.stored_keys = running.stored_keys()?;
        if let Some(stored) = self.stored_keys.filter(|stored| *stored != load.keys) {
            let (peer, keys) = (self.peer.name(), load.keys);
            return Err(io::Error::other(format!("{peer} holds {stored} keys where {keys} were written")));
        }
        running.measure(load, timeout)
    }
}

/// What this peer is loaded with.
fn load_of(peer: Peer, load: &Load, etcd: Option<Width>) -> Load {
    match etcd {
        Some(Width { connections, depth }) if peer == Peer::Etcd && load.depth > 1 => {
            Load { connections, depth, ..load.clone() }
        }
        _ => load.clone(),
    }
}

/// A figure of ours over theirs, pair by pair.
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
