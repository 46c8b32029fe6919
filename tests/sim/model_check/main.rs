//! A model checker that runs three or four real `Raft` nodes through *every* order of events within given bounds.
//!
//! The events are message deliveries, completions of a node's oldest append, crashes, timeouts, heartbeats, lost connections and
//! proposals. Any message that was ever sent may be delivered, so loss, duplication and reordering are unbounded. In a crash, any prefix
//! of the pending appends is written, and the node restarts from its durable state. After each event the checker verifies one leader per
//! term, log matching, leader completeness, and that every committed entry is durable on a majority and never changes. [`changes`] adds
//! membership changes, [`pairs`] two voters with a witness, and [`reads`] linearizable reads.
//!
//! These reductions shrink the state space without losing any behaviour:
//!
//! * A node's next state depends only on its current state and its input ([`known`]).
//! * A state is skipped if another state differs from it only by having more messages in flight ([`explore`]).
//! * States are merged if they differ only in irrelevant fields, in times and numbers that compare equally, or in the names of nodes
//!   that were symmetric at the start ([`digest`]).
//! * An append that changes nothing on disk completes together with the append before it ([`node`]).
//! * A message that can no longer affect its receiver is dropped ([`known::Known::may_be_affected`]).
//!
//! The tests below set the bounds. They are narrow by default and wide with `RAFTKV_MODEL=deep`. A search that cannot finish fails.

mod changes;
mod claims;
mod digest;
mod explore;
mod known;
mod letters;
mod lost_writes;
mod members;
mod node;
mod pairs;
mod reads;
mod shorten;
mod starts;
mod world;

use base::time::Span;

use digest::{NOTICE, Names, OWN_NAMES};
use explore::{Explored, Violation, explore};
use members::Topology;
use world::{ANY, Bounds, Budget, Model, World};

/// Maximum number of states in one search. That many states take about 5 GB of memory.
const STATES_MAX: usize = 15_000_000;

/// All renamings of three nodes.
const ALL_NAMES: [Names; 6] = [OWN_NAMES, [0, 2, 1, 3], [1, 0, 2, 3], [1, 2, 0, 3], [2, 0, 1, 3], [2, 1, 0, 3]];

/// A function that builds an initial state.
type Start = fn(&mut Model) -> World;

/// Searches all states that are reachable from `start` within `bounds`.
fn search(start: Start, bounds: Bounds, commit_notice: Span) -> Result<Explored, Violation> {
    // Find the nodes that are symmetric at the start. Any event at one of them is also possible at the others.
    let mut model = Model::new(bounds, commit_notice, &ALL_NAMES);
    let world = start(&mut model);
    let digests: Vec<_> = model.digests(&world).collect();
    let alike = ALL_NAMES.iter().zip(&digests).filter(|(_, digest)| **digest == digests[0]);
    // A configuration entry contains node ids, which affect the chain hash. Nodes cannot be renamed in searches with such entries.
    let changes = model.known.topology != Topology::Three || bounds.left.changes > 0;
    let names: Vec<Names> = alike.map(|(names, _)| *names).take(if changes { 1 } else { ALL_NAMES.len() }).collect();
    let mut model = Model::new(bounds, commit_notice, &names);
    let world = start(&mut model);
    explore(&mut model, &world, STATES_MAX)
}

/// Searches within the narrow bounds, and with `RAFTKV_MODEL=deep` also within the wide bounds. Returns the last search's statistics.
fn holds(name: &str, start: Start, narrow: Bounds, wide: &[Bounds]) -> Explored {
    let deep = std::env::var("RAFTKV_MODEL").is_ok_and(|depth| depth == "deep");
    let mut seen = Explored::default();
    let notices = [("at once", Span::ZERO), ("later", NOTICE)];
    let notices = &notices[..testkit::amount(1 + usize::from(deep), 2)];
    for bounds in std::iter::once(&narrow).chain(wide.iter().filter(|_| deep)) {
        for &(told, commit_notice) in notices {
            let found = search(start, *bounds, commit_notice);
            seen = found.unwrap_or_else(|violation| panic!("{name}, {bounds}: {violation}"));
            println!("{name}: {bounds}, commits told {told}: {seen}");
            assert!(seen.complete, "{name}, {bounds}: more than {STATES_MAX} states");
        }
    }
    seen
}

/// A cluster that has just been formed.
fn formed(model: &mut Model) -> World {
    model.formed(Topology::Three)
}

/// Node 0 leads term 1, and its first entry is in flight.
fn led(model: &mut Model) -> World {
    let mut world = model.formed(Topology::Three);
    starts::elect(model, &mut world, 0, &[0, 1, 2]);
    world
}

/// The leader's first entry is committed on nodes 0 and 1. Node 2 has not received it.
fn committed(model: &mut Model) -> World {
    let mut world = led(model);
    starts::replicate(model, &mut world, &[0, 1]);
    world
}

/// Figure 8 of the Raft paper. Node 0 leads term 3 and has an entry of term 1 that node 2 lacks. Node 1 has an entry of term 2 at the
/// same index.
fn figure_8(model: &mut Model) -> World {
    let mut world = led(model);
    starts::elect(model, &mut world, 1, &[1, 2]);
    starts::elect(model, &mut world, 0, &[0, 2]);
    world
}

/// A budget that allows only message deliveries and write completions.
const QUIET: Budget = Budget { timeouts: 0, heartbeats: 0, crashes: 0, reconnects: 0, changes: 0, reads: 0 };

#[test]
fn a_first_election() {
    let narrow = Bounds { term: 1, index: 1, writes: 3, left: Budget { timeouts: ANY, crashes: ANY, ..QUIET } };
    let second_term = Bounds { term: 2, index: 2, writes: 2, left: Budget { timeouts: 2, ..QUIET } };
    let crash = Bounds { index: 1, left: Budget { timeouts: 2, crashes: 1, ..QUIET }, ..second_term };
    let explored = holds("formed", formed, narrow, &[second_term, crash]);
    assert!(explored.leaders > 0 && explored.commits > 0, "{explored}");
}

#[test]
fn replication_to_nodes_that_crash() {
    let narrow = Bounds { term: 1, index: 2, writes: 2, left: Budget { crashes: ANY, ..QUIET } };
    let heartbeat = Bounds { left: Budget { heartbeats: 1, ..QUIET }, ..narrow };
    let longer = Bounds { index: 3, left: QUIET, ..narrow };
    let lost = Bounds { left: Budget { reconnects: 2, ..QUIET }, ..narrow };
    let longer_crash = Bounds { left: Budget { crashes: 1, ..QUIET }, ..longer };
    let heartbeat_crash = Bounds { left: Budget { crashes: 1, heartbeats: 1, ..QUIET }, ..narrow };
    let explored = holds("led", led, narrow, &[heartbeat, longer, lost, heartbeat_crash, longer_crash]);
    assert!(explored.commits > 0, "something is committed");
}

#[test]
fn a_change_of_leader_after_a_committed_entry() {
    let narrow = Bounds { term: 2, index: 2, writes: 2, left: Budget { timeouts: 1, crashes: 1, ..QUIET } };
    let wide = Bounds { left: Budget { timeouts: 2, crashes: 1, ..QUIET }, ..narrow };
    let explored = holds("committed", committed, narrow, &[wide]);
    assert!(explored.leaders > 0, "somebody else is elected: {explored}");
}

#[test]
fn old_terms_are_not_committed_by_counting() {
    let narrow = Bounds { term: 4, index: 2, writes: 2, left: Budget { timeouts: 1, ..QUIET } };
    let wide = Bounds { left: Budget { timeouts: 2, ..QUIET }, ..narrow };
    let explored = holds("figure 8", figure_8, narrow, &[wide]);
    assert!(explored.leaders > 0, "{explored}");
}

#[test]
fn the_initial_state_is_as_intended() {
    let bounds = Bounds { term: 4, index: 2, writes: 2, left: Budget::default() };
    let mut model = Model::new(bounds, Span::ZERO, &[OWN_NAMES]);
    let [first, again, other] = [figure_8, figure_8, committed].map(|start: Start| start(&mut model));
    assert_eq!(first, again, "the same events make the same state");
    assert_ne!(first, other);
    assert_eq!((model.commits(&first), model.leaders(&first)), (0, 3));
    assert_eq!((model.commits(&other), model.leaders(&other)), (1, 1), "the first entry");
}

/// Checks that the model checker finds planted bugs.
#[cfg(planted_bugs)]
mod sabotage {
    use base::sabotage::Bug;

    use super::*;

    pub fn counterexample(bug: Bug, start: Start, bounds: Bounds, expected: &str) {
        match bug.armed(|| search(start, bounds, Span::ZERO)) {
            Ok(explored) => panic!("{}: nothing found: {explored}", bug.name()),
            Err(violation) => {
                println!("{}: {violation}", bug.name());
                assert!(violation.to_string().contains(expected), "{violation}");
                bug.record_found();
            }
        }
    }

    #[test]
    fn sabotage_old_terms_counted_are_found() {
        let bounds = Bounds { term: 4, index: 2, writes: 2, left: Budget { timeouts: 2, ..QUIET } };
        counterexample(Bug::OldTermByCounting, figure_8, bounds, "without the committed entry");
    }

    #[test]
    fn sabotage_early_answers_are_found() {
        let bounds = Bounds { term: 1, index: 2, writes: 2, left: QUIET };
        counterexample(Bug::AnswerEarly, led, bounds, "durable on");
    }

    #[test]
    fn sabotage_votes_that_are_forgotten_are_found() {
        let bounds = Bounds { term: 1, index: 1, writes: 3, left: Budget { timeouts: ANY, crashes: ANY, ..QUIET } };
        counterexample(Bug::VoteNotPersisted, formed, bounds, "both lead term 1");
    }

    #[test]
    fn sabotage_acknowledgements_of_what_was_not_verified_are_found() {
        let bounds = Bounds { term: 4, index: 2, writes: 2, left: Budget { timeouts: 2, ..QUIET } };
        counterexample(Bug::MatchAboveMatched, figure_8, bounds, "durable on 1 nodes");
        counterexample(Bug::CommitUnclamped, figure_8, bounds, "committed twice");
    }

    #[test]
    fn sabotage_leaders_that_count_what_is_not_durable_are_found() {
        let bounds = Bounds { term: 1, index: 2, writes: 2, left: QUIET };
        counterexample(Bug::LeaderCountsUnsynced, led, bounds, "durable on 1 nodes");
        counterexample(Bug::AckBeforeSync, led, bounds, "durable on 1 nodes");
    }

    #[test]
    fn sabotage_votes_for_shorter_logs_are_found() {
        let bounds = Bounds { term: 2, index: 2, writes: 2, left: Budget { timeouts: 1, crashes: 1, ..QUIET } };
        counterexample(Bug::VoteForShorterLog, committed, bounds, "without the committed entry");
    }
}
