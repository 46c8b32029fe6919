//! Records when the nodes write their snapshots, in a run without faults (C-275).

use std::ops::Range;

use base::time::{Span, Time};
use protocol::Index;

use crate::profile::Profile;
use crate::world::World;

/// A complete snapshot.
#[derive(Clone, Debug)]
pub struct Taken {
    pub node: usize,
    pub written: Range<Time>,
    /// The bytes of the entries since the node's previous snapshot.
    pub log_bytes: u64,
}

/// Runs the profile until one node has taken `count` snapshots. Returns those of all nodes, in the order of their ends.
pub fn record(profile: Profile, count: usize) -> Vec<Taken> {
    let mut world = World::new(profile, Some(Vec::new()));
    let mut taken: Vec<Taken> = Vec::new();
    let mut in_progress: Vec<Option<(Index, Time)>> = vec![None; world.nodes.len()];
    let mut newest = vec![0; world.nodes.len()];
    let mut most = 0;
    while most < count {
        assert!(world.elapsed() < world.profile.turmoil, "the run ends after {most} snapshots");
        let event = world.queue.next().expect("the nodes have timers");
        world.handle(event);
        let now = world.queue.now();
        for (node, snapshot) in in_progress.iter_mut().enumerate() {
            let taking = world.nodes[node].process.as_ref().and_then(|process| process.bulk.taking);
            if let Some((last, began)) = snapshot.take_if(|(last, _)| taking != Some(*last)) {
                let entries = std::mem::replace(&mut newest[node], last.0) + 1..=last.0;
                let log_bytes = entries.map(|index| world.oracle.committed(index).encoded_len() as u64).sum();
                taken.push(Taken { node, written: began..now, log_bytes });
                most = most.max(taken.iter().filter(|snapshot| snapshot.node == node).count());
            }
            *snapshot = snapshot.or(taking.map(|last| (last, now)));
        }
    }
    taken
}

/// The time in which at least `nodes` nodes were writing a snapshot.
pub fn time_with(nodes: usize, taken: &[Taken]) -> Span {
    let mut times: Vec<Time> = taken.iter().flat_map(|taken| [taken.written.start, taken.written.end]).collect();
    times.sort();
    let is_busy = |at: &Time| taken.iter().filter(|taken| taken.written.contains(at)).count() >= nodes;
    Span(times.windows(2).filter(|pair| is_busy(&pair[0])).map(|pair| pair[1].since(pair[0]).0).sum())
}
