//! Edge cases that only run loads, with or without snapshots.

use std::io;

use generator::load::Load;
use generator::load::distribution::Spread;
use generator::load::workload::{Kind, Mix};

use super::found::Found;
use super::{Bench, Edge};

/// File descriptors reserved for uses other than client connections: the log, peer connections and a margin.
const OTHER_FILES: u64 = 200;
/// The most keys in the store while snapshots are taken.
const SNAPSHOT_KEYS_MAX: u64 = 1_000_000;

/// Measures all loads of an edge case for which `files` open files suffice.
pub(super) fn run(bench: &Bench<'_>, edge: Edge, files: u64, found: &mut Found) -> io::Result<()> {
    for load in loads(bench, edge) {
        if u64::from(load.connections) + OTHER_FILES > files {
            found.left_out.push(format!("{}: {files} files may be open here (`ulimit -Hn`)", load.shape()));
            continue;
        }
        if load.mix.needs_keys() {
            load.fill(&bench.target)?;
        }
        found.loads.push(bench.measure(&load)?);
    }
    Ok(())
}

/// Measures the same load without snapshots and with continuous snapshots.
pub(super) fn beside_snapshots(bench: &Bench<'_>, found: &mut Found) -> io::Result<()> {
    let keys = bench.args.keys.min(SNAPSHOT_KEYS_MAX);
    let load = |name: &str| Load { keys, ..bench.load(name, Mix::only(Kind::Update), (64, 4)) };
    load("").fill(&bench.target)?;
    found.loads.push(bench.measure(&load("update, no snapshot"))?);
    let (taken, report) = bench.cluster.during_snapshots(|| bench.measure(&load("update, snapshots")))?;
    found.loads.push(report);
    found.facts.add("snapshots", "snapshots, of which the last ended after the load", 0, taken.into());
    bench.record_peak_memory(found);
    Ok(())
}

fn loads(bench: &Bench<'_>, edge: Edge) -> Vec<Load> {
    let (put, update, get) = (Mix::only(Kind::Create), Mix::only(Kind::Update), Mix::only(Kind::Read));
    let both = |width: (u32, u32)| [bench.load("put", put, width), bench.load("get", get, width)];
    match edge {
        Edge::Connections => bench.args.connections.iter().flat_map(|count| both((*count, 1))).collect(),
        Edge::Pipelines => bench.args.pipelines.iter().flat_map(|to| both((to.connections, to.depth))).collect(),
        Edge::Values => {
            let of = |(size, bytes, width, keys): (&str, u32, (u32, u32), u64)| {
                let sized = |load: Load| Load { value_bytes: bytes.into(), keys, ..load };
                [
                    sized(bench.load(&format!("update, {size}"), update, width)),
                    sized(bench.load(&format!("get, {size}"), get, width)),
                ]
            };
            SIZES.into_iter().flat_map(of).collect()
        }
        Edge::HotKeys => {
            let mixed = |name, spread| Load { spread, ..bench.load(name, Mix::reads(0.5), (64, 16)) };
            vec![
                Load { keys: 1, ..bench.load("update, one key", update, (64, 16)) },
                Load { keys: 1, ..bench.load("get, one key", get, (64, 16)) },
                mixed("mix, 90 % to 1 % of keys", Spread::Hot),
                mixed("mix, Zipf", Spread::Zipfian),
            ]
        }
        _ => both((1, 1)).into(),
    }
}

/// The loads of the value-size case, as (name, value size, (connections, depth), keys). Each load has at most a few
/// megabytes in flight and stores at most tens of megabytes.
const SIZES: [(&str, u32, (u32, u32), u64); 5] = [
    ("16 B", 16, (64, 4), 10_000),
    ("1 KiB", 1 << 10, (64, 4), 10_000),
    ("16 KiB", 16 << 10, (64, 2), 4_000),
    ("128 KiB", 128 << 10, (16, 1), 500),
    ("1 MiB", 1 << 20, (4, 1), 64),
];
