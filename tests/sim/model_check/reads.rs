//! Linearizable reads at leaders and followers (C-18), while the leader is replaced. A request may arrive at any later time.

use super::changes::{learner, replaced};
use super::members::Topology;
use super::node::Step;
use super::pairs::armed;
use super::world::{Bounds, Budget, Model, World};
use super::{QUIET, holds, starts};

const ONE_READ: Bounds = Bounds { term: 2, index: 0, writes: 0, left: Budget { reads: 1, ..QUIET } };
const ELECTION: Bounds = Bounds { left: Budget { timeouts: 1, ..ONE_READ.left }, ..ONE_READ };

/// Three voters have the whole log. Node 0 leads, and the others have not heard from it recently.
fn three(model: &mut Model) -> World {
    let mut world = model.formed(Topology::Three);
    starts::elect(model, &mut world, 0, &[0, 1, 2]);
    starts::replicate(model, &mut world, &[0, 1, 2]);
    starts::silence(model, &mut world, &[1, 2]);
    world
}

/// Like [`three`], with node 1's request for a read index in flight.
fn requested(model: &mut Model) -> World {
    let mut world = three(model);
    let left = std::mem::replace(&mut world.left, Budget { reads: 2, ..QUIET });
    starts::step(model, &mut world, 1, Step::Read(1));
    world.left = left;
    world
}

#[test]
fn no_read_is_stale_while_the_leader_changes_c18() {
    let with_write = Bounds { index: 2, ..ELECTION };
    assert!(holds("a read", three, ELECTION, &[with_write]).leaders > 0);
    assert!(holds("a read after a delayed request", requested, ELECTION, &[with_write]).leaders > 0);
}

#[test]
fn no_read_is_stale_while_the_members_change_c18() {
    let change = |bounds: Bounds| Bounds { left: Budget { changes: 1, ..bounds.left }, ..bounds };
    holds("a read and a removal", three, change(ONE_READ), &[change(ELECTION)]);
    holds("a read with a learner", learner, ELECTION, &[change(ONE_READ)]);
    holds("a read with a lost disk", replaced, ONE_READ, &[ELECTION]);
}

#[test]
fn no_read_is_stale_while_a_member_of_a_pair_goes_on_alone_c18() {
    let crash = Bounds { left: Budget { crashes: 1, ..ONE_READ.left }, writes: 1, ..ONE_READ };
    assert!(holds("a read in a pair", armed, ONE_READ, &[crash]).leaders > 0);
}

#[test]
#[cfg(planted_bugs)]
fn sabotage_requests_that_confirm_too_much_are_found() {
    use base::sabotage::Bug;

    super::sabotage::counterexample(Bug::AnyRequestIsEcho, learner, ELECTION, "stale read");
    super::sabotage::counterexample(Bug::RequestEchoesRound, requested, ELECTION, "stale read");
}
