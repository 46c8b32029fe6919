//! The many-keys case: measures fill time, memory per key, read and update performance, and restart times.

use std::io;
use std::time::{Duration, Instant};

use super::follower::{commit_index, until_applied};
use super::found::EdgeResult;
use super::{Bench, Cluster};
use crate::dialect::Raftkv;
use crate::load::{fill_once, resolve, Load};
use crate::probe::first_write;
use crate::process::{peak_resident, resident};
use crate::report::Report;
use crate::workload::{Kind, Mix};

/// The key and value sizes for which memory use is reported.
const KEY_BYTES: u32 = 16;
const VALUE_BYTES: u32 = 64;
/// The goal for memory overhead per key, in bytes. The goal assumes millions of keys, which make the process's other memory negligible.
const OVERHEAD_MAX: u32 = 120;
/// Connections and pipeline depth for the fill. The pipeline is deep because only throughput matters.
const FILL: (u32, u32) = (16, 256);
/// The time limit for three restarted nodes to load their state.
const RESTART_TIMEOUT: Duration = Duration::from_secs(600);

/// Fills a cluster, measures several loads, and then times restarts.
pub(super) fn run(bench: &Bench<'_>, found: &mut EdgeResult) -> io::Result<()> {
    let mut cluster = bench.start(&[])?;
    let keys = bench.args.keys;
    let sized = |name: &str, kind: Kind, width: (u32, u32)| Load {
        keys,
        value_bytes: VALUE_BYTES.into(),
        ..bench.load(name, Mix::only(kind), width)
    };
    let empty = resident(cluster.servers.pid(cluster.leader)).unwrap_or(0);
    let fill = sized("all keys, once each", Kind::Update, FILL);
    eprintln!("{}", fill.shape());
    let run = fill_once::<Raftkv>(&fill, &cluster.target, bench.timeout)?;
    let took = run.elapsed.as_secs_f64();
    found.rows.push(Report { load: Load { duration: run.elapsed, ..fill }, runs: vec![run] });
    found.record("fill_seconds", took, format!("{keys} keys were written in {took:.1} s"));
    record_memory(found, &cluster, empty, bench);
    for load in [
        sized("get", Kind::Read, (64, 16)),
        sized("get", Kind::Read, (1, 1)),
        sized("update", Kind::Update, (64, 16)),
        sized("update", Kind::Update, (1, 1)),
        sized("put", Kind::Create, (64, 16)),
    ] {
        found.rows.push(bench.measure_filled(&load, &cluster)?);
    }
    let peak = peak_resident(cluster.servers.pid(cluster.leader)).unwrap_or(0) as f64;
    found.record(
        "leader_resident_peak_bytes",
        peak,
        format!("leader's RSS {:.0} MB at peak, over all loads", peak / 1e6),
    );
    restart(&mut cluster, found)
}

/// Records the growth of the leader's RSS per key.
fn record_memory(found: &mut EdgeResult, cluster: &Cluster, empty: u64, bench: &Bench<'_>) {
    let full = resident(cluster.servers.pid(cluster.leader)).unwrap_or(0);
    let per_key = full.saturating_sub(empty) as f64 / bench.args.keys as f64;
    let overhead = per_key - f64::from(KEY_BYTES + VALUE_BYTES);
    let goal = if bench.args.goals { format!(" (goal: at most {OVERHEAD_MAX})") } else { String::new() };
    let text = format!(
        "leader's RSS {:.0} MB empty, {:.0} MB filled: {per_key:.1} B per key of {KEY_BYTES} B with a value of \
         {VALUE_BYTES} B, {overhead:.1} B of it overhead{goal}",
        empty as f64 / 1e6,
        full as f64 / 1e6,
    );
    found.record("resident_bytes_per_key", per_key, text);
    found.record("overhead_bytes_per_key", overhead, String::new());
}

/// Times the restart of a killed follower, and then of all three nodes.
fn restart(cluster: &mut Cluster, found: &mut EdgeResult) -> io::Result<()> {
    let servers = &mut cluster.servers;
    let follower = (cluster.leader + 1) % 3;
    let committed = commit_index(servers, cluster.leader)?;
    servers.kill(follower)?;
    let since = Instant::now();
    servers.start_node(follower)?;
    let one = until_applied(servers, follower, committed, since)?.as_secs_f64();
    found.record("follower_restart_seconds", one, format!("a killed follower caught up {one:.1} s after its restart"));
    (0..3).try_for_each(|node| servers.kill(node))?;
    let since = Instant::now();
    (0..3).try_for_each(|node| servers.start_node(node))?;
    let addresses: Vec<_> = servers.endpoints().iter().map(|endpoint| resolve(endpoint)).collect::<io::Result<_>>()?;
    let all = first_write::<Raftkv>(&addresses, since, RESTART_TIMEOUT)?.as_secs_f64();
    found.record("restart_seconds", all, format!("three killed nodes accepted a write {all:.1} s after their restart"));
    Ok(())
}
