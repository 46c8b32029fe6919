//! `raftkv bench restart`: measures the time from exec to the first linearizable read when a killed server restarts.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use generator::load::Load;
use serde_json::json;

use crate::report::{Figure, Output};
use crate::stores::{Peer, Store};

#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Number of keys in the store
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..), value_name = "N")]
    keys: u64,
    /// Value size
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(0..=1_048_576), value_name = "BYTES")]
    value_bytes: u32,
    /// Number of times the server is killed and restarted
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..), value_name = "N")]
    rounds: u32,
    /// Directory for the server's files; must be empty or created by a benchmark. Emptied first
    #[arg(long, default_value = "raftkv-bench-restart", value_name = "DIR")]
    dir: PathBuf,
}

/// The number of updates written after the snapshot, so that a restart also replays the log.
const UPDATES_AFTER_SNAPSHOT: u64 = 10_000;

/// Fills a server, takes a snapshot, and then times repeated restarts.
pub fn run(args: &Args) -> io::Result<Output> {
    let Args { keys, value_bytes, .. } = *args;
    let mut cluster = Store { nodes: 1, ..Peer::Raftkv.store()? }.start(&args.dir, Duration::from_secs(60))?;
    let load = Load { keys, value_bytes: value_bytes.into(), ..Load::updates() };
    load.fill(&cluster.target()?)?;
    let snapshot_bytes = cluster.take_snapshot()?;
    Load { keys: UPDATES_AFTER_SNAPSHOT.min(keys), ..load }.fill(&cluster.target()?)?;
    let mut times = Vec::new();
    for _ in 0..args.rounds {
        times.push(cluster.restart()?.as_secs_f64());
    }
    times.sort_by(f64::total_cmp);
    let figure = Figure::of(&times, 2);
    let mut text = format!("restart, {keys} keys with values of {value_bytes} B, snapshot of {snapshot_bytes} B\n");
    text += &format!("  from exec to the first linearizable answer: median {figure} s\n");
    let json = json!({
        "ok": true,
        "keys": keys,
        "value_bytes": value_bytes,
        "snapshot_bytes": snapshot_bytes,
        "seconds": times,
        "median_seconds": figure.median,
    });
    Ok(Output::new(text, json))
}
