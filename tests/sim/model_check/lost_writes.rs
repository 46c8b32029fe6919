//! Shows that the invariants can fail. In each start, a node loses what it has stored, which Raft does not tolerate.

use base::time::Span;

use super::node::Step;
use super::world::{Bounds, Budget, Event, Model, World};
use super::{QUIET, Start, formed, led, search, starts};

const ALL: &[usize] = &[0, 1, 2];

fn assert_violated(start: Start, bounds: Bounds, expected: &str) {
    let violation = search(start, bounds, Span::ZERO).expect_err("an invariant fails").to_string();
    assert!(violation.contains(expected), "{violation}");
}

#[test]
fn lost_votes_give_a_term_two_leaders() {
    let start = |model: &mut Model| {
        let before = formed(model);
        let mut world = led(model);
        world.nodes[1..].copy_from_slice(&before.nodes[1..]);
        World { network: before.network, ..world }
    };
    let bounds = Bounds { term: 1, index: 0, writes: 0, left: Budget { timeouts: 2, ..QUIET } };
    assert_violated(start, bounds, "both lead term 1");
}

#[test]
fn a_lost_entry_elects_a_leader_without_it() {
    let start = |model: &mut Model| {
        let mut world = led(model);
        let before = world.nodes[1];
        starts::replicate(model, &mut world, &[0, 1]);
        world.nodes[1] = before;
        world
    };
    let bounds = Bounds { term: 2, index: 0, writes: 0, left: Budget { timeouts: 2, ..QUIET } };
    assert_violated(start, bounds, "without the committed entry");
}

#[test]
fn the_acknowledgement_of_a_lost_entry_commits_it_on_a_minority() {
    let start = |model: &mut Model| {
        let mut world = led(model);
        let before = world.nodes[1];
        let append = world.network.iter().find(|letter| model.known.letter(*letter).to == 1);
        starts::take(model, &mut world, Event::Deliver(append.expect("the first entry is in flight")));
        starts::step(model, &mut world, 1, Step::Persist);
        world.nodes[1] = before;
        world
    };
    assert_violated(start, Bounds { term: 1, index: 0, writes: 2, left: QUIET }, "durable on 1 nodes");
}

#[test]
fn a_lost_term_confirms_the_stale_read_of_a_deposed_leader() {
    let start = |model: &mut Model| {
        let mut world = led(model);
        starts::replicate(model, &mut world, ALL);
        let before = world.nodes[2];
        starts::elect(model, &mut world, 1, &[1, 2]);
        starts::replicate(model, &mut world, &[1, 2]);
        world.nodes[2] = before;
        world
    };
    assert_violated(start, Bounds { term: 2, index: 0, writes: 0, left: Budget { reads: 1, ..QUIET } }, "stale read");
}
