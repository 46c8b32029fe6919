//! Wall-clock benchmarks of the operations on the hot path.
//!
//! ```text
//! cargo bench --package raftkv-instructions              all cases; add `-- NAME` to select by part of a name
//! ```
//!
//! Each sample sets up a case, runs it for the larger of its two iteration counts, and tears it down. Only the run is timed. The printed
//! throughput is in iterations per second.

use divan::counter::ItemsCount;
use raftkv_instructions::{CASES, Case};

fn main() {
    divan::main();
}

/// A case that displays as its name.
struct Named(Case);

impl std::fmt::Display for Named {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0.name)
    }
}

#[divan::bench(args = CASES.map(Named), sample_count = 30, sample_size = 1)]
fn part(bencher: divan::Bencher<'_, '_>, Named(case): &Named) {
    let times = case.times[1];
    bencher.counter(ItemsCount::new(times)).with_inputs(case.ready).bench_local_refs(|run| run(times));
}
