//! The many-keys case: measures fill time, memory per key, read and update performance, and restart times.

use std::io;
use std::time::Instant;

use generator::load::Load;
use generator::load::workload::{Kind, Mix};
use generator::machine::process::resident;

use super::Bench;
use super::found::Found;
use crate::results::Report;

/// The key and value sizes for which memory use is reported.
const KEY_BYTES: u32 = 16;
const VALUE_BYTES: u32 = 64;
/// The goal for memory overhead per key, in bytes. The goal assumes millions of keys, which make the process's other
/// memory negligible.
const OVERHEAD_MAX: u32 = 120;
/// Connections and pipeline depth for the fill. The pipeline is deep because only throughput matters.
const FILL: (u32, u32) = (16, 256);

/// Fills a cluster, measures several loads, and then times restarts.
pub(super) fn run(bench: &mut Bench<'_>, found: &mut Found) -> io::Result<()> {
    let keys = bench.args.keys;
    let sized = |name: &str, kind: Kind, width: (u32, u32)| Load {
        keys,
        value_bytes: VALUE_BYTES.into(),
        ..bench.load(name, Mix::only(kind), width)
    };
    let empty = resident(bench.cluster.pid(bench.leader));
    let fill = sized("all keys, once each", Kind::Update, FILL);
    eprintln!("{}", fill.shape());
    let run = fill.fill_once(&bench.target)?;
    found.facts.add("fill_seconds", &format!("writing {keys} keys, s"), 1, run.elapsed.as_secs_f64());
    found.loads.push(Report { load: Load { duration: run.elapsed, ..fill }, runs: vec![run] });
    let per_key = resident(bench.cluster.pid(bench.leader)).saturating_sub(empty) as f64 / keys as f64;
    let label = format!("leader's RSS per key of {KEY_BYTES} B with a value of {VALUE_BYTES} B, B");
    found.facts.add("resident_bytes_per_key", &label, 1, per_key);
    let goal = if bench.args.goals { format!(" (goal: at most {OVERHEAD_MAX})") } else { String::new() };
    let overhead = per_key - f64::from(KEY_BYTES + VALUE_BYTES);
    found.facts.add("overhead_bytes_per_key", &format!("  overhead in that{goal}"), 1, overhead);
    for load in [
        sized("get", Kind::Read, (64, 16)),
        sized("get", Kind::Read, (1, 1)),
        sized("update", Kind::Update, (64, 16)),
        sized("update", Kind::Update, (1, 1)),
        sized("put", Kind::Create, (64, 16)),
    ] {
        found.loads.push(bench.measure(&load)?);
    }
    bench.record_peak_memory(found);
    restart(bench, found)
}

/// Times the restart of a killed follower, and then of all three nodes.
fn restart(bench: &mut Bench<'_>, found: &mut Found) -> io::Result<()> {
    let follower = bench.follower();
    let cluster = &mut bench.cluster;
    let committed = cluster.position(bench.leader)?.committed;
    cluster.kill(follower);
    let since = Instant::now();
    cluster.start(follower)?;
    let one = cluster.until_applied(follower, committed, since)?.as_secs_f64();
    found.facts.add("follower_restart_seconds", "restart of a killed follower until it has caught up, s", 1, one);
    cluster.kill_all();
    let all = cluster.start_until_first_write()?.as_secs_f64();
    found.facts.add("restart_seconds", "restart of three killed nodes until the first write, s", 1, all);
    Ok(())
}
