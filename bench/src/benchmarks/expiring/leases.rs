//! `raftkv bench sessions`: measures the cost of keep-alives for many leases, at their normal rate and at peak rate.

use std::io;
use std::time::{Duration, Instant};

use super::background::Background;
use super::{Phase, SharedArgs, setup};
use crate::args::parse_duration;
use crate::report::{Figures, Output};
use crate::results::{SERVER_CPU, figures_of};
use crate::stores::Peer;

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Args {
    /// Number of leases to keep alive
    #[arg(
        long = "sessions",
        visible_alias = "leases",
        default_value_t = 10_000,
        value_parser = clap::value_parser!(u64).range(1..=16_000),
        value_name = "N"
    )]
    leases: u64,
    /// Interval between the keep-alives of a lease; clients use a third of its time to live
    #[arg(long, default_value_t = 3.0, value_parser = parse_duration, value_name = "SECONDS")]
    every: f64,
    #[command(flatten)]
    shared: SharedArgs,
}

pub(crate) const EXAMPLES: &str = "\
Examples:
  raftkv bench sessions              10,000 leases, on raftkv and on etcd
  raftkv bench sessions --every 1    one keep-alive per lease per second
  raftkv bench sessions --peers raftkv --sessions 1000 -o json";

/// A TTL long enough that no lease expires during the phases without keep-alives: granting the leases, and measuring
/// puts alone.
const TTL: Duration = Duration::from_secs(24 * 3600);

pub(crate) fn run(args: &Args, timeout: Duration) -> io::Result<Output> {
    args.shared.run(&format!("{} leases", args.leases), &mut |peer| round(args, peer, timeout))
}

fn round(args: &Args, peer: Peer, timeout: Duration) -> io::Result<Vec<Phase>> {
    let cluster = args.shared.start(peer, timeout)?;
    let leases = setup::grant_leases(&cluster, args.leases, TTL)?;
    cluster.catch_up()?;
    let steady = |load: &Background<'_>| load.during(Instant::now(), || args.shared.wait()).map(|(run, ())| run);
    let puts = Background::puts(&cluster, args.shared.rate);
    let mut phases = vec![Phase::of_puts_alone(&steady(&puts)?)];
    let paced = format!("each lease is kept alive every {} s", args.every);
    for (name, heading, rate) in [
        ("paced", paced.as_str(), Some(args.leases as f64 / args.every)),
        ("peak", "as many keep-alives in flight as there are leases", None),
    ] {
        let keep_alives = Background::keep_alives(&cluster, &leases, rate);
        // Run without puts first, so that all CPU time and log entries are due to the keep-alives.
        let before = cluster.catch_up()?;
        let kept = steady(&keep_alives)?;
        let entries = cluster.catch_up()?.saturating_sub(before) as f64;
        let (beside_puts, meanwhile) = keep_alives.during(Instant::now(), || steady(&puts))?;
        let failed = kept.measured.failures() + beside_puts.measured.failures();
        let mut figures = Figures::default();
        figures.add("per_second", "keep-alives answered/s", 0, kept.per_second());
        figures.add("p99_ms", "keep-alive p99, ms", 1, kept.measured.latencies().ms(99.0));
        figures.add("failed", "keep-alives failed", 0, failed as f64);
        figures.add(SERVER_CPU, "server CPU, us/keep-alive", 1, figures_of(&kept).value(SERVER_CPU));
        figures.add("entries_per_second", "log entries/s", 0, entries / kept.elapsed.as_secs_f64());
        phases.push(Phase::new(name, heading, figures, &meanwhile));
    }
    Ok(phases)
}
