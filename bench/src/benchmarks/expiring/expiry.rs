//! `raftkv bench expiry`: makes many keys expire in the same second. Measures the delay until the last key is removed,
//! and the latency of puts during that delay.

use std::io;
use std::time::{Duration, Instant};

use generator::expiring::EXPIRING;
use generator::load::watchers::Watchers;

use super::background::Background;
use super::setup::write_expiring;
use super::{PUT_KEYS, Phase, SharedArgs};
use crate::report::{Figures, Output};
use crate::stores::Peer;

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Args {
    /// Number of keys that expire
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000), value_name = "N")]
    keys: u64,
    /// Keys per lease in etcd; in raftkv each key has its own deadline
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..), value_name = "N")]
    keys_per_lease: u64,
    /// Time from the first write to the deadline; doubled if the keys take longer to write
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(2..=3600), value_name = "SECONDS")]
    ttl: u64,
    #[command(flatten)]
    shared: SharedArgs,
}

pub(crate) const EXAMPLES: &str = "\
Examples:
  raftkv bench expiry                100,000 keys, on raftkv and on etcd
  raftkv bench expiry --peers raftkv --keys 1000000
  raftkv bench expiry --keys 10000 --keys-per-lease 1
                                     one lease per key on etcd";

/// The minimum time between the last write of a key and the deadline.
const REST: Duration = Duration::from_secs(1);
/// The TTL is not doubled beyond this limit.
const TTL_MAX: Duration = Duration::from_secs(3600);
/// How long to wait for the next removal once the deadline has passed.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn run(args: &Args, timeout: Duration) -> io::Result<Output> {
    let mut ttl = Duration::from_secs(args.ttl);
    args.shared.run(&format!("{} keys expire", args.keys), &mut |peer| {
        while ttl <= TTL_MAX {
            if let Some(phases) = round(args, peer, ttl, timeout)? {
                return Ok(phases);
            }
            ttl *= 2;
            eprintln!("the keys were not written in time; retrying with --ttl {}", ttl.as_secs());
        }
        Err(io::Error::other("the keys cannot be written before they expire: try fewer --keys"))
    })
}

/// Measures one round on one store. Returns `None` if `ttl` was too short to write the keys.
fn round(args: &Args, peer: Peer, ttl: Duration, timeout: Duration) -> io::Result<Option<Vec<Phase>>> {
    let cluster = args.shared.start(peer, timeout)?;
    let puts = Background::puts(&cluster, args.shared.rate);
    let (alone, ()) = puts.during(Instant::now(), || args.shared.wait())?;
    let first_deadline = Instant::now() + ttl;
    let is_late = || Instant::now() + REST > first_deadline;
    let last_deadline = match write_expiring(&cluster, args.keys, args.keys_per_lease, first_deadline) {
        _ if is_late() => return Ok(None),
        written => written?,
    };
    cluster.during_watches(1, EXPIRING, |watcher| {
        if is_late() {
            return Ok(None);
        }
        let (meanwhile, gone) = puts.during(first_deadline, || until_gone(watcher, args.keys, first_deadline))?;
        let late = (gone - last_deadline).as_secs_f64() - (last_deadline - gone).as_secs_f64();
        // The store must agree with the removals that the watcher received.
        cluster.check_keys(PUT_KEYS)?;
        let mut figures = Figures::default();
        figures.add("last_gone_ms", "last key gone after, ms", 0, late * 1e3);
        figures.add("removed", "keys removed", 0, watcher.changes() as f64);
        let expiring = Phase::new("expiring", "from the deadline until the last key is gone", figures, &meanwhile);
        Ok(Some(vec![Phase::of_puts_alone(&alone), expiring]))
    })
}

/// Waits until the watcher has received the last removal, and returns that time.
fn until_gone(watcher: &Watchers, keys: u64, deadline: Instant) -> io::Result<Instant> {
    loop {
        let gone = watcher.changes();
        if gone >= keys {
            return Ok(Instant::now());
        }
        if !watcher.wait_for(gone + 1, deadline - Instant::now() + REMOVAL_TIMEOUT) {
            return Err(io::Error::other(format!("only {gone} of {keys} keys have expired")));
        }
    }
}
