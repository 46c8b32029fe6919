//! `raftkv bench sessions`: measures the cost of keep-alives for many leases, at their normal rate and at peak rate.

use std::io;
use std::time::{Duration, Instant};

use super::background::Background;
use super::{Phase, Rounds};
use crate::args::parse_duration;
use crate::peers::Peer;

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
    rounds: Rounds,
}

pub(crate) const EXAMPLES: &str = "\
Examples:
  raftkv bench sessions              10,000 leases, on raftkv and on etcd
  raftkv bench sessions --every 1    one keep-alive per lease per second
  raftkv bench sessions --peers raftkv --sessions 1000 -o json";

/// A TTL long enough that no lease expires during the phases without keep-alives: granting the leases, and measuring puts alone.
const TTL: Duration = Duration::from_secs(24 * 3600);

pub(crate) fn run(args: &Args, in_json: bool, timeout: Duration) -> io::Result<()> {
    args.rounds.run(&format!("{} leases", args.leases), in_json, |peer| round(args, peer, timeout))
}

fn round(args: &Args, peer: Peer, timeout: Duration) -> io::Result<Vec<Phase>> {
    let running = args.rounds.start(peer, timeout)?;
    let leases = running.grant_leases(args.leases, TTL)?;
    running.wait_for_catch_up()?;
    let steady = |load: &Background<'_>| load.during(Instant::now(), || args.rounds.wait()).map(|(run, ())| run);
    let puts = Background::puts(&running, args.rounds.rate, timeout);
    let mut phases = vec![Phase::new("alone", "puts alone").puts(&steady(&puts)?)];
    let paced = Phase::new("paced", &format!("each lease is kept alive every {} s", args.every));
    let peak = Phase::new("peak", "as many keep-alives in flight as there are leases");
    for (phase, rate) in [(paced, Some(args.leases as f64 / args.every)), (peak, None)] {
        let keep_alives = Background::keep_alives(&running, &leases, rate, timeout);
        // Run without puts first, so that all CPU time and log entries are due to the keep-alives.
        let before = running.wait_for_catch_up()?;
        let kept = steady(&keep_alives)?;
        let entries = running.wait_for_catch_up()?.saturating_sub(before) as f64;
        let (beside_puts, meanwhile) = keep_alives.during(Instant::now(), || steady(&puts))?;
        let failed = kept.measured.failures() + beside_puts.measured.failures();
        let phase = phase
            .row("per_second", "keep-alives answered/s", 0, kept.per_second())
            .row("p99_ms", "keep-alive p99, ms", 1, kept.measured.percentile_us(99.0) / 1e3)
            .row("failed", "keep-alives failed", 0, failed as f64)
            .row("server_cpu_us_per_op", "server CPU, us/keep-alive", 1, kept.server_cpu_us().unwrap_or(f64::NAN))
            .row("entries_per_second", "log entries/s", 0, entries / kept.elapsed.as_secs_f64());
        phases.push(phase.puts(&meanwhile?));
    }
    Ok(phases)
}
