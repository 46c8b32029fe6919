//! `raftkv bench sweep`: measures latency against load. A closed loop finds the peak throughput, and open loops then
//! run at rising fractions of the peak until the servers no longer keep up. Other stores can take turns at the
//! same rates, which shows how much of the latency is the machine's.

mod output;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use generator::load::workload::{Kind, Mix};
use generator::load::{Concurrency, Load, Target};

use crate::args::ShapeArgs;
use crate::report::{Output, html};
use crate::results::Report;
use crate::rounds::Rounds;
use crate::stores::{Cluster, Peer, scratch};

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Args {
    /// Kind of request
    #[arg(value_enum, default_value = "put", value_name = "LOAD")]
    what: Operation,
    /// Number of connections
    #[arg(short, long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=16384), value_name = "N")]
    connections: u32,
    /// Requests in flight per connection while the peak is measured
    #[arg(short, long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=65536), value_name = "N")]
    depth: u32,
    /// Rates to measure, as percentages of the peak
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "5,10,20,30,40,50,60,70,80,90,100,115,130,150",
        value_parser = crate::args::parse_rate,
        value_name = "PERCENT,..."
    )]
    parts: Vec<f64>,
    #[command(flatten)]
    shape: ShapeArgs,
    /// Also start these stores on this machine and measure them at the same rates: baseline (writes only), etcd, redis
    #[arg(long, value_delimiter = ',', value_parser = parse_other, value_name = "PEER,...")]
    against: Vec<Peer>,
    /// Directory for the files of those stores; must be empty or created by a benchmark. Removed afterwards
    #[arg(long, default_value = "raftkv-bench-sweep", value_name = "DIR")]
    dir: PathBuf,
    /// Also write the charts of latency against load as one picture (SVG)
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Operation {
    /// Create new keys
    Put,
    /// Overwrite existing keys
    #[value(alias = "set")]
    Update,
    /// Linearizable reads
    Get,
}

/// The servers sustain a rate if their throughput is at least this fraction of that rate.
const KEEPS_UP: f64 = 0.95;

fn keeps_up(step: &Report) -> bool {
    step.failures() == 0 && step.per_second() >= KEEPS_UP * step.load.rate.unwrap_or(0.0)
}

/// The steps of one store, at rising rates. Only the last can have missed its rate.
struct Curve {
    peer: Peer,
    steps: Vec<Report>,
}

fn parse_other(text: &str) -> Result<Peer, String> {
    let peer = Peer::from_str(text, false).ok().filter(|peer| *peer != Peer::Raftkv);
    peer.ok_or_else(|| "use baseline, etcd or redis".to_owned())
}

pub(crate) fn run(args: &Args, target: &Target) -> io::Result<Output> {
    let (name, mix) = match args.what {
        Operation::Put => ("put", Mix::only(Kind::Create)),
        Operation::Update => ("update", Mix::only(Kind::Update)),
        Operation::Get => ("get", Mix::only(Kind::Read)),
    };
    let load = args.shape.load(name, mix).with(Concurrency::new(args.connections, args.depth));
    args.plot.as_deref().map(html::check_writable).transpose()?;
    if let Some(peer) = args.against.iter().find(|peer| !load.suits(peer.protocol())) {
        let why = format!("{} does not support this load; try --against redis, or smaller values", peer.name());
        return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
    }
    let versions = Peer::versions(&args.against)?;
    let (peak, curves) = if args.against.is_empty() {
        measure(args, &load, target)?
    } else {
        scratch::claim(&args.dir)?;
        let measured = measure(args, &load, target);
        // After a failure, the directory has the stores' logs.
        if measured.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::Interrupted) {
            scratch::remove(&args.dir)?;
        }
        measured?
    };
    if let Some(path) = &args.plot {
        html::write(path, &output::plot(&peak, &curves))?;
    }
    Ok(output::output(&peak, &curves, &versions))
}

/// Measures the peak of `target`, and then all stores at the fractions of that peak.
fn measure(args: &Args, load: &Load, target: &Target) -> io::Result<(Report, Vec<Curve>)> {
    let start = |(side, peer): (usize, &Peer)| {
        start_filled(*peer, load, peer.directory(&args.dir, side), target.endpoints.timeout)
    };
    let others: Vec<Cluster> = args.against.iter().enumerate().map(start).collect::<io::Result<_>>()?;
    let peak = Report::fill_and_measure(load, target)?;
    peak.check_answered()?;
    let peers: Vec<Peer> = std::iter::once(Peer::Raftkv).chain(args.against.iter().copied()).collect();
    let rates = args.parts.iter().map(|part| peak.per_second() * part / 100.0);
    let curves = climb(&peers, rates, |rate, sides| {
        let load = Load { rate: Some(rate), ..load.clone() };
        if others.is_empty() {
            return Ok(vec![Report::measure(&load, target)?]);
        }
        let names = sides.iter().map(|side| peers[*side].name()).collect();
        let rounds = Rounds { title: &format!("target {rate:.0} /s"), sides: names, count: load.repeats };
        let measure_once = &mut |turn: usize| match sides[turn].checked_sub(1) {
            Some(other) => load.measure_once(&others[other].target()?),
            None => load.measure_once(target),
        };
        Ok(rounds.run(measure_once)?.into_iter().map(|runs| Report { load: load.clone(), runs }).collect())
    })?;
    Ok((peak, curves))
}

fn start_filled(peer: Peer, load: &Load, dir: PathBuf, timeout: Duration) -> io::Result<Cluster> {
    let cluster = peer.store()?.start(&dir, timeout)?;
    if peer != Peer::Baseline && load.mix.needs_keys() {
        load.fill(&cluster.target()?)?;
    }
    Ok(cluster)
}

/// Measures each rate in turn. A store leaves the sweep when it fails to sustain a rate twice in a row, because a
/// single failure may be caused by one disk stall. The sweep ends when raftkv, the first of `peers`, leaves.
///
/// `measure` gets a rate and places in `peers`, and returns a report for each of them.
fn climb(
    peers: &[Peer],
    rates: impl Iterator<Item = f64>,
    mut measure: impl FnMut(f64, &[usize]) -> io::Result<Vec<Report>>,
) -> io::Result<Vec<Curve>> {
    let mut curves: Vec<Curve> = peers.iter().map(|peer| Curve { peer: *peer, steps: Vec::new() }).collect();
    for rate in rates {
        let sides: Vec<usize> = (0..curves.len()).filter(|side| curves[*side].steps.iter().all(keeps_up)).collect();
        if !sides.contains(&0) {
            break;
        }
        for (side, mut step) in sides.iter().copied().zip(measure(rate, &sides)?) {
            if !keeps_up(&step) {
                let name = peers[side].name();
                eprintln!("{name}: target {rate:.0} /s, actual {:.0} /s: measuring again", step.per_second());
                step = measure(rate, &[side])?.remove(0);
            }
            curves[side].steps.push(step);
        }
    }
    Ok(curves)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::tests::example_run;

    /// Sweeps the rates 100, 200 and 300 per second. A store's script gives the (succeeded, failed) counts of each of
    /// its one-second runs. Returns the number of each store's successes at each rate.
    fn sweep(scripts: &[&[(u64, u64)]]) -> Vec<Vec<u64>> {
        let mut scripts: Vec<_> = scripts.iter().map(|script| script.iter()).collect();
        let peers = &[Peer::Raftkv, Peer::Baseline][..scripts.len()];
        let curves = climb(peers, [100.0, 200.0, 300.0].into_iter(), |rate, sides| {
            let step = |side: &usize| {
                let (done, failed) = *scripts[*side].next().expect("no more runs than the script has");
                let mut run = example_run(done, Duration::from_millis(1));
                run.measured.fail("overload".to_owned(), failed);
                Report { load: Load { rate: Some(rate), ..Load::updates() }, runs: vec![run] }
            };
            Ok(sides.iter().map(step).collect())
        });
        assert!(scripts.iter().all(|script| script.len() == 0), "the sweep ended early");
        curves.expect("no run fails").iter().map(|curve| curve.steps.iter().map(Report::completed).collect()).collect()
    }

    #[test]
    fn one_stall_does_not_end_a_sweep() {
        assert_eq!(sweep(&[&[(88, 0), (100, 0), (199, 1), (200, 0), (290, 0)]]), [[100, 200, 290]]);
    }

    #[test]
    fn a_rate_that_is_missed_twice_ends_a_sweep() {
        assert_eq!(sweep(&[&[(95, 0), (150, 0), (189, 0)]]), [[95, 189]]);
        assert_eq!(sweep(&[&[(99, 1), (98, 2)]]), [[98]]);
    }

    #[test]
    fn a_sweep_goes_on_without_another_store_but_not_without_raftkv() {
        let fast = [(100, 0), (200, 0), (300, 0)];
        let slow = [(100, 0), (150, 0), (160, 0)];
        assert_eq!(sweep(&[&fast, &slow]), [vec![100, 200, 300], vec![100, 160]]);
        assert_eq!(sweep(&[&slow, &fast[..2]]), [[100, 160], [100, 200]]);
    }
}
