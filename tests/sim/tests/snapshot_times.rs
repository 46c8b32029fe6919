//! The voters of a simulated cluster take turns with their snapshots (C-275).

use base::time::Span;
use raftkv_sim::profile::Profile;
use raftkv_sim::snapshot_times::{Taken, record, time_with};
use testkit::amount;

/// The bytes of entries that make a snapshot due. The state is much smaller, so it does not lengthen the period.
const PERIOD_BYTES: u64 = 200_000;
/// The entries that may be applied while a snapshot that is due waits for the node's own log.
const DELAY_BYTES: u64 = 12_000;

/// Only the timing follows the seed. Other drawn settings could make a snapshot take more than a quarter of the period.
fn steady_writes(seed: u64, nodes: u32) -> Profile {
    Profile {
        seed,
        slow_nodes: 0,
        turmoil: Span::secs(600),
        clients: 4,
        keys: 60,
        think: Span::micros(1_250),
        value_bytes: 1_000,
        increments: false,
        snapshot_log_bytes: PERIOD_BYTES,
        segment_bytes: 64 * 1024,
        uncommitted_bytes: 30_000,
        ..Profile::before_slowness(0, nodes)
    }
}

#[test]
fn a_majority_takes_snapshots_for_under_one_percent_of_the_time_and_none_is_late_c275() {
    for (seed, nodes) in (0..amount(1, 6)).zip([3, 5].into_iter().cycle()) {
        // The run includes an anchor, at which all voters shift.
        let taken = record(steady_writes(seed, nodes), 120);
        let elapsed = taken[taken.len() - 1].written.end.since(taken[0].written.start);
        let share = |time: Span| time.0 as f64 / elapsed.0 as f64;
        let together = share(time_with(nodes as usize / 2 + 1, &taken));
        for node in 0..nodes as usize {
            let own: Vec<Taken> = taken.iter().filter(|taken| taken.node == node).cloned().collect();
            let writing = share(time_with(1, &own));
            let longest = own.iter().map(|taken| taken.log_bytes).fold(0, u64::max);
            let periods = own.iter().map(|taken| taken.log_bytes).sum::<u64>() as f64 / PERIOD_BYTES as f64;
            let found = format!(
                "seed {seed}, node {node} of {nodes}: {} snapshots in {periods:.1} periods, up to {longest} bytes apart; \
                 it writes for {writing:.3} of the time, and a majority for {together:.4}",
                own.len()
            );
            println!("{found}");
            assert!((0.15..0.25).contains(&writing), "a snapshot must take nearly a quarter of the period: {found}");
            assert!(together < 0.01, "{found}");
            // The size of the state is steady, so the number of snapshots stands for their bytes.
            assert!(own.len() as f64 <= 1.1 * periods, "{found}");
            assert!(longest <= PERIOD_BYTES + DELAY_BYTES, "{found}");
        }
    }
}
