//! Voters in a model whose time is the log's index. Each reviews its schedule after batches of its own.

use base::random::SplitMix64;
use protocol::Incarnation;
use protocol::format::Member;

use super::super::schedule::Threshold;
use super::*;

const ENTRY_BYTES: u64 = 100_000;

struct Node {
    slot: Option<Slot>,
    phase: OwnPhase,
    replay: Replay,
    /// The load cost at the last snapshot.
    load_cost: u64,
    writes_until: u64,
    /// The indexes of its snapshots.
    taken: Vec<u64>,
}

struct Cluster {
    nodes: Vec<Node>,
    /// The entries of a period. A snapshot takes 24 % of them.
    period: u64,
    load_cost: u64,
    index: u64,
    /// The disk needs a snapshot after this many entries.
    for_space: u64,
    random: SplitMix64,
}

fn voters(count: u32) -> Configuration {
    let member = |id| Member {
        id: NodeId(id),
        incarnation: Incarnation(1),
        client_address: String::new(),
        peer_address: String::new(),
    };
    Configuration { voters: (0..count).map(member).collect(), ..Configuration::default() }
}

impl Cluster {
    fn new(count: u32, period: u64) -> Cluster {
        let node = |id| Node {
            slot: Slot::of(NodeId(id), &voters(count)),
            phase: OwnPhase::default(),
            replay: Replay::default(),
            load_cost: 0,
            writes_until: 0,
            taken: Vec::new(),
        };
        let nodes = (0..count).map(node).collect();
        Cluster { nodes, period, load_cost: 0, index: 0, for_space: u64::MAX, random: SplitMix64::new(period) }
    }

    /// Applies entries, each of which adds `growth` to the state. Returns the share in which a majority was writing.
    fn run(&mut self, entries: u64, growth: u64) -> f64 {
        let mut together = 0;
        for _ in 0..entries {
            self.index += 1;
            self.load_cost += growth;
            for node in 0..self.nodes.len() {
                let entry = Replay::of_entry(ENTRY_BYTES as usize, 0);
                self.nodes[node].replay += entry;
                self.nodes[node].phase.note_applied(Index(self.index), entry);
                if self.random.below(2 + node as u64) == 0 {
                    self.review(node, false);
                }
            }
            let writing = self.nodes.iter().filter(|node| self.index < node.writes_until).count();
            together += u64::from(writing > self.nodes.len() / 2);
        }
        together as f64 / entries as f64
    }

    fn laps(&mut self, laps: u64) -> f64 {
        self.run(laps * self.period, 0)
    }

    fn review(&mut self, node: usize, is_requested: bool) {
        let node = &mut self.nodes[node];
        let period = Period { log_bytes: self.period * ENTRY_BYTES, load_cost: self.load_cost };
        node.phase.advance(Index(self.index), period);
        if self.index < node.writes_until {
            return;
        }
        let growth = self.load_cost - node.load_cost;
        let progress =
            Threshold { log_bytes: period.log_bytes, load_cost: self.load_cost, growth }.progress(node.replay);
        let is_for_space = node.replay.entries >= self.for_space;
        if node.phase.is_shift_due(node.slot, progress) || progress >= 1.0 || is_for_space || is_requested {
            node.phase.note_begun(is_for_space);
            node.replay = Replay::default();
            node.load_cost = self.load_cost;
            node.writes_until = self.index + self.period.min(self.for_space) * 24 / 100;
            node.taken.push(self.index);
        }
    }

    /// Restarts a node from its newest snapshot.
    fn restart(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        let newest = *node.taken.last().expect("it has a snapshot");
        node.phase = OwnPhase::new(Index(newest), false);
        node.phase.uncounted = node.replay;
    }

    fn without_slots(mut self) -> Cluster {
        self.nodes.iter_mut().for_each(|node| node.slot = None);
        self
    }
}

#[test]
fn learners_and_sole_voters_have_no_slot_c275() {
    assert!(Slot::of(NodeId(0), &voters(1)).is_none() && Slot::of(NodeId(3), &voters(3)).is_none());
}

#[test]
fn a_majority_hardly_ever_writes_at_once_and_the_period_stays_c275() {
    assert!(Cluster::new(3, 700).without_slots().laps(10) > 0.1, "the model shows what the phases prevent");
    for count in [2, 3, 4, 5, 7] {
        for period in [660, 700, 800, 1_000, 1_200] {
            let mut cluster = Cluster::new(count, period);
            let together = cluster.laps(300);
            assert!(together < 0.01, "{count} voters, a period of {period}: {together}");
            assert!(cluster.nodes.iter().all(|node| (295..310).contains(&node.taken.len())));
        }
    }
}

#[test]
fn voters_shift_once_the_state_has_stopped_growing_c275() {
    let mut cluster = Cluster::new(3, 1_000);
    cluster.run(1_000, ENTRY_BYTES);
    assert!(cluster.nodes.iter().all(|node| node.taken.is_empty()), "a fill gets no snapshot that it would not have");
    cluster.laps(3);
    assert_eq!(cluster.laps(20), 0.0);
}

#[test]
fn restarts_keep_the_phases_c275() {
    let mut cluster = Cluster::new(3, 1_000);
    cluster.laps(2);
    for node in [1, 2, 0, 1] {
        cluster.restart(node);
        assert_eq!(cluster.run(12_345, 0), 0.0);
    }
}

/// An earlier version has left the snapshots of all nodes at the same index.
#[test]
fn voters_that_do_not_know_the_clock_shift_at_the_next_anchor_c275() {
    let mut cluster = Cluster::new(3, 1_000).without_slots();
    cluster.laps(5);
    for node in 0..3 {
        cluster.run(700, 0);
        cluster.restart(node);
        cluster.nodes[node].slot = Slot::of(NodeId(node as u32), &voters(3));
    }
    assert!(cluster.laps(61) > 0.05);
    assert_eq!(cluster.laps(50), 0.0);
}

#[test]
fn a_voter_returns_to_its_slot_after_a_request_c275() {
    for after in (0..1_000).step_by(50) {
        let mut cluster = Cluster::new(3, 1_000);
        cluster.run(15_000 + after, 0);
        (0..3).for_each(|node| cluster.review(node, true));
        cluster.laps(3);
        assert_eq!(cluster.laps(20), 0.0, "{after}");
    }
}

/// Counterexample: a backup comes just before each snapshot would be due, and the node returns to its slot in between.
#[test]
fn frequent_requests_cost_at_most_a_tenth_more_snapshots_c275() {
    for interval in [400, 950, 1_300, 1_950, 3_700] {
        let taken = |mut cluster: Cluster| {
            for _ in 0..100 {
                cluster.run(interval, 0);
                cluster.nodes[1].writes_until = 0;
                cluster.review(1, true);
            }
            cluster.nodes[1].taken.len()
        };
        let shifted = taken(Cluster::new(3, 1_000));
        let unshifted = taken(Cluster::new(3, 1_000).without_slots());
        assert!(10 * shifted <= 11 * (unshifted + 1), "every {interval} entries: {shifted} for {unshifted}");
    }
}

#[test]
fn voters_shift_only_once_while_the_disk_sets_the_period_c41b() {
    let mut cluster = Cluster { for_space: 900, ..Cluster::new(3, 1_000) };
    cluster.laps(3);
    cluster.laps(40);
    for node in &cluster.nodes {
        assert_eq!(node.taken.windows(2).filter(|pair| pair[0] > 3_000 && pair[1] - pair[0] < 900).count(), 0);
    }
}
