//! Model checking with membership changes (C-28 to C-30, C-32, C-35).

use base::time::Span;

use super::digest::OWN_NAMES;
use super::members::{Change, Topology};
use super::world::{Bounds, Budget, Model, World};
use super::{QUIET, holds, starts};

/// Node 0 leads, and its first entry is committed on the `reachable` nodes. The other nodes do not have it.
fn led(model: &mut Model, topology: Topology, reachable: &[usize]) -> World {
    let mut world = model.formed(topology);
    starts::elect(model, &mut world, 0, reachable);
    starts::replicate(model, &mut world, reachable);
    world
}

/// Three voters. Nodes 0 and 1 have the whole log, and a heartbeat to node 2 is in flight.
fn three(model: &mut Model) -> World {
    let mut world = led(model, Topology::Three, &[0, 1]);
    starts::send_heartbeat(model, &mut world, 0);
    world
}

/// Like [`three`], with a fourth node that is not a member yet.
fn three_and_one(model: &mut Model) -> World {
    let mut world = led(model, Topology::ThreeAndOne, &[0, 1]);
    starts::send_heartbeat(model, &mut world, 0);
    world
}

/// Node 3 is a learner, and all nodes have the whole log. No follower has received a message from the leader recently.
pub fn learner(model: &mut Model) -> World {
    let mut world = led(model, Topology::ThreeAndOne, &[0, 1, 2]);
    starts::change(model, &mut world, 0, Change::Admit(3));
    starts::replicate(model, &mut world, &[0, 1, 2, 3]);
    starts::silence(model, &mut world, &[1, 2, 3]);
    world
}

/// The first half of Raft's 2015 membership bug. Node 0 has appended an entry that removes node 3 from the four voters, and no other
/// node has that entry. Node 2 leads the next term.
fn half_removed(model: &mut Model) -> World {
    let mut world = led(model, Topology::Four, &[0, 1, 2, 3]);
    starts::change(model, &mut world, 0, Change::Remove(3));
    starts::step_down(model, &mut world, 0);
    starts::elect(model, &mut world, 2, &[0, 1, 2, 3]);
    world
}

/// Node 2 has lost its disk. Its new disk (disk 3) is an up-to-date learner, and its old disk has come back.
pub fn replaced(model: &mut Model) -> World {
    let mut world = led(model, Topology::Replaced, &[0, 1]);
    starts::change(model, &mut world, 0, Change::Admit(3));
    starts::replicate(model, &mut world, &[0, 1, 3]);
    starts::silence(model, &mut world, &[1, 3]);
    world
}

/// Like [`replaced`], but the new disk is a voter and there is no leader.
fn replaced_and_leaderless(model: &mut Model) -> World {
    let mut world = replaced(model);
    starts::change(model, &mut world, 0, Change::Promote(3));
    starts::replicate(model, &mut world, &[0, 1, 3]);
    starts::silence(model, &mut world, &[1, 3]);
    starts::step_down(model, &mut world, 0);
    world
}

/// Bounds with no commands and with instant disk writes.
const PROMPT: Bounds = Bounds { term: 2, index: 0, writes: 0, left: QUIET };

#[test]
fn the_initial_states_are_as_intended() {
    let ends = [three, three_and_one, learner, half_removed, replaced, replaced_and_leaderless].map(|start| {
        let mut model = Model::new(Bounds { term: 3, ..PROMPT }, Span::ZERO, &[OWN_NAMES]);
        let world = start(&mut model);
        let leads = |node: &u32| model.known.node(*node).leads;
        (model.commits(&world), model.leaders(&world), world.nodes.iter().filter(|node| leads(node)).count())
    });
    // Committed entries, terms that were led, leaders.
    assert_eq!(ends, [(1, 1, 1), (1, 1, 1), (2, 1, 1), (1, 2, 1), (2, 1, 1), (3, 1, 0)]);
}

#[test]
fn voters_are_removed() {
    let left = Budget { timeouts: 1, crashes: 1, changes: 2, ..QUIET };
    let narrow = Bounds { writes: 2, left, ..PROMPT };
    let commands = Bounds { index: 2, ..narrow };
    let third_term = Bounds { term: 3, left: Budget { timeouts: 2, ..left }, ..PROMPT };
    let explored = holds("three voters", three, narrow, &[commands, third_term]);
    assert!(explored.leaders > 0 && explored.commits > 0, "{explored}");
}

#[test]
#[ignore = "it has a million events: .ci/search runs it"]
fn a_node_is_admitted_and_votes_and_others_are_removed() {
    let narrow = Bounds { left: Budget { changes: 3, ..QUIET }, ..PROMPT };
    let slow = Bounds { writes: 1, ..narrow };
    let timeout = Bounds { left: Budget { timeouts: 1, changes: 1, ..QUIET }, ..PROMPT };
    let explored = holds("three voters and a node", three_and_one, narrow, &[slow, timeout]);
    assert!(explored.commits > 0, "{explored}");
}

#[test]
fn a_learner_gets_its_vote_while_the_leader_changes() {
    let left = Budget { timeouts: 1, changes: 1, ..QUIET };
    let narrow = Bounds { left, ..PROMPT };
    let twice = Bounds { left: Budget { changes: 2, ..left }, ..PROMPT };
    let crash = Bounds { writes: 1, left: Budget { crashes: 1, ..left }, ..PROMPT };
    let explored = holds("a learner", learner, narrow, &[twice, crash]);
    assert!(explored.leaders > 0 && explored.commits > 0, "{explored}");
}

#[test]
#[ignore = "it has a million events: .ci/search runs it"]
fn two_leaders_remove_a_voter_each() {
    let left = Budget { timeouts: 1, changes: 1, ..QUIET };
    let narrow = Bounds { term: 3, left, ..PROMPT };
    let slow = Bounds { writes: 1, ..narrow };
    let crash = Bounds { left: Budget { crashes: 1, ..left }, ..narrow };
    let explored = holds("half removed", half_removed, narrow, &[slow, crash]);
    assert!(explored.leaders > 0 && explored.commits > 0, "{explored}");
}

#[test]
fn a_lost_disk_comes_back_before_the_new_one_votes() {
    let left = Budget { timeouts: 1, changes: 1, ..QUIET };
    let narrow = Bounds { left, ..PROMPT };
    let longer = Bounds { left: Budget { timeouts: 2, ..left }, ..PROMPT };
    let explored = holds("replaced", replaced, narrow, &[longer]);
    assert!(explored.leaders > 0 && explored.commits > 0, "{explored}");
}

#[test]
fn a_lost_disk_comes_back_after_the_new_one_votes() {
    let left = Budget { timeouts: 2, changes: 2, ..QUIET };
    let narrow = Bounds { left, ..PROMPT };
    let crash = Bounds { left: Budget { crashes: 1, ..left }, ..PROMPT };
    let explored = holds("replaced, no leader", replaced_and_leaderless, narrow, &[crash]);
    assert!(explored.leaders > 0 && explored.commits > 0, "{explored}");
}

/// Checks that the model checker finds a counterexample when any one rule is disabled.
#[cfg(planted_bugs)]
mod sabotage {
    use base::sabotage::Bug;

    use super::*;
    use crate::sabotage::counterexample;

    #[test]
    fn sabotage_two_changes_at_once_are_found() {
        let bounds = Bounds { left: Budget { timeouts: 1, changes: 2, ..QUIET }, ..PROMPT };
        counterexample(Bug::TwoChangesAtOnce, three, bounds, "without the committed entry");
    }

    #[test]
    fn sabotage_changes_before_an_own_commit_are_found() {
        let bounds = Bounds { term: 3, left: Budget { timeouts: 1, changes: 1, ..QUIET }, ..PROMPT };
        counterexample(Bug::ChangeBeforeOwnCommit, half_removed, bounds, "without the committed entry");
    }

    #[test]
    fn sabotage_answers_of_a_lost_disk_are_found() {
        let bounds = Bounds { left: Budget { timeouts: 2, ..QUIET }, ..PROMPT };
        counterexample(Bug::StrangersCount, replaced_and_leaderless, bounds, "both lead term 2");
    }

    #[test]
    fn sabotage_configurations_that_outlive_their_entries_are_found() {
        let bounds = Bounds { term: 3, left: Budget { timeouts: 1, changes: 1, ..QUIET }, ..PROMPT };
        counterexample(Bug::ConfigurationOutlivesEntry, half_removed, bounds, "members that its log does not name");
    }
}
