//! `raftkv bench expiry`: makes many keys expire in the same second. Measures the delay until the last key is removed, and the
//! latency of puts during that delay.

use std::io;
use std::time::{Duration, Instant};

use super::background::Background;
use super::{Phase, Rounds, PUT_KEYS};
use crate::peers::setup::EXPIRING;
use crate::peers::{Peer, Running};
use crate::watchers::Watchers;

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
    rounds: Rounds,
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

pub(crate) fn run(args: &Args, in_json: bool, timeout: Duration) -> io::Result<()> {
    let mut ttl = Duration::from_secs(args.ttl);
    args.rounds.run(&format!("{} keys expire", args.keys), in_json, |peer| {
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
    let running = args.rounds.start(peer, timeout)?;
    let puts = Background::puts(&running, args.rounds.rate, timeout);
    let (alone, ()) = puts.during(Instant::now(), || args.rounds.wait())?;
    let first_deadline = Instant::now() + ttl;
    let is_late = || Instant::now() + REST > first_deadline;
    let last_deadline = match running.write_expiring(args.keys, args.keys_per_lease, first_deadline) {
        _ if is_late() => return Ok(None),
        written => written?,
    };
    Watchers::during(&running, 1, EXPIRING, |watcher| {
        if is_late() {
            return Ok(None);
        }
        let (meanwhile, gone) = puts.during(first_deadline, || until_gone(watcher, args.keys, first_deadline))?;
        let gone = gone?;
        let late = (gone - last_deadline).as_secs_f64() - (last_deadline - gone).as_secs_f64();
        check_gone(&running)?;
        let expiring = Phase::new("expiring", "from the deadline until the last key is gone")
            .row("last_gone_ms", "last key gone after, ms", 0, late * 1e3)
            .row("removed", "keys removed", 0, watcher.changes() as f64);
        Ok(Some(vec![Phase::new("alone", "puts alone").puts(&alone), expiring.puts(&meanwhile)]))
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

/// Checks that the store's key count agrees with the removals that the watcher received.
fn check_gone(running: &Running) -> io::Result<()> {
    match running.stored_keys()?.unwrap_or(0) {
        PUT_KEYS => Ok(()),
        keys => {
            Err(io::Error::other(format!("{} holds {keys} keys, but {PUT_KEYS} should be left", running.peer.name())))
        }
    }
}
