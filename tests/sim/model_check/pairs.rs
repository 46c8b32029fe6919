//! Model checking of two voters with a witness (C-381 to C-390).
//!
//! Either member may claim at any time, and its result may arrive at any later time or never. An operator may vouch for
//! any data directory that is no copy. The claim itself, and an emptied bucket, are in [`claims`](super::claims).

use super::members::{Change, Topology};
use super::node::Step;
use super::world::{Bounds, Budget, Event, Model, World};
use super::{QUIET, holds, starts};

const BOTH: &[usize] = &[0, 1];
/// Bounds with no commands and with instant disk writes.
const PROMPT: Bounds = Bounds { term: 2, index: 0, writes: 0, left: QUIET };

fn unarmed_in(model: &mut Model, topology: Topology) -> World {
    let mut world = model.formed(topology);
    starts::elect(model, &mut world, 0, BOTH);
    starts::replicate(model, &mut world, BOTH);
    (0..topology.disks()).for_each(|id| starts::step(model, &mut world, id, Step::EndWait));
    world
}

fn commit(model: &mut Model, world: &mut World, leader: usize, change: Change) {
    starts::change(model, world, leader, change);
    let all = Vec::from_iter(0..model.known.topology.disks());
    starts::replicate(model, world, &all);
}

/// Node 0 leads two voters that have no witness yet.
fn unarmed(model: &mut Model) -> World {
    unarmed_in(model, Topology::Pair)
}

/// Node 0 leads, and epoch 1 is armed on both nodes.
pub fn armed(model: &mut Model) -> World {
    let mut world = unarmed(model);
    commit(model, &mut world, 0, Change::Arm);
    world
}

/// Like [`armed`], with node 2 as a learner.
fn with_learner(model: &mut Model) -> World {
    let mut world = unarmed_in(model, Topology::PairAndOne);
    commit(model, &mut world, 0, Change::Arm);
    commit(model, &mut world, 0, Change::Admit(2));
    world
}

/// Node 1 has gone on alone in term 2, and node 0 has caught up as a learner.
fn alone(model: &mut Model) -> World {
    let mut world = armed(model);
    starts::take(model, &mut world, Event::Claim { node: 1 });
    starts::step(model, &mut world, 1, Step::Hold(1));
    starts::replicate(model, &mut world, &[1]);
    starts::replicate(model, &mut world, BOTH);
    world
}

/// Node 0 leads, and both nodes have stored the end of epoch 1.
fn disarmed(model: &mut Model) -> World {
    let mut world = armed(model);
    commit(model, &mut world, 0, Change::Disarm);
    world
}

/// Node 0 runs on a copy from a time as a pair, which lacks a committed entry.
fn copy_of_member(model: &mut Model) -> World {
    let mut world = armed(model);
    let copy = starts::restarted(model, &world, 0);
    starts::step(model, &mut world, 0, Step::Propose);
    starts::replicate(model, &mut world, BOTH);
    model.put_back(&mut world, 0, copy);
    world
}

/// Node 1 runs on a copy from its time alone, although the pair has made these changes since.
fn copy_from_before(model: &mut Model, changes: &[Change]) -> World {
    let mut world = alone(model);
    let copy = starts::restarted(model, &world, 1);
    changes.iter().for_each(|change| commit(model, &mut world, 1, *change));
    model.put_back(&mut world, 1, copy);
    world
}

/// Node 1 runs on a copy from its time alone. The pair has been armed in epoch 2 since, which has its notice.
fn copy_of_sole_voter(model: &mut Model) -> World {
    copy_from_before(model, &[Change::Promote(0)])
}

/// Like [`copy_of_sole_voter`], but epoch 2 has been disarmed, so it never gets a ticket.
fn copy_before_ended_epoch(model: &mut Model) -> World {
    copy_from_before(model, &[Change::Promote(0), Change::Disarm])
}

/// Like [`copy_of_sole_voter`], but the notice has not landed.
fn copy_without_notice(model: &mut Model) -> World {
    let mut world = copy_of_sole_voter(model);
    model.lose_notices(&mut world);
    world
}

/// Like [`copy_without_notice`], but node 0 has won the ticket of epoch 2.
fn copy_before_ticket(model: &mut Model) -> World {
    let mut world = copy_without_notice(model);
    starts::take(model, &mut world, Event::Claim { node: 0 });
    world
}

/// Node 1 has gone on alone, and runs on a copy from its time in the pair. Node 0 has restarted without hearing of
/// that. Only the `readers` get the witness's answer before they stop waiting.
fn reverted_survivor(model: &mut Model, readers: &[usize]) -> World {
    let mut world = armed(model);
    let copy = starts::restarted(model, &world, 1);
    world.nodes[0] = starts::restarted(model, &world, 0);
    starts::take(model, &mut world, Event::Claim { node: 1 });
    starts::step(model, &mut world, 1, Step::Hold(1));
    starts::replicate(model, &mut world, &[1]);
    model.put_back(&mut world, 1, copy);
    readers.iter().for_each(|id| model.answer_in_time(&mut world, *id));
    world
}

fn copy_reads(model: &mut Model) -> World {
    reverted_survivor(model, &[1])
}

fn other_reads(model: &mut Model) -> World {
    reverted_survivor(model, &[0])
}

/// The bounds for a reverted survivor, whose second election has a later term than its time alone.
const ELECTIONS: Bounds = Bounds { term: 3, left: Budget { timeouts: 2, ..QUIET }, ..PROMPT };

#[test]
fn a_reverted_survivor_stops_the_pair_if_either_member_reads_the_witness_c389() {
    let crash = Bounds { left: Budget { timeouts: 3, crashes: 1, ..QUIET }, ..ELECTIONS };
    holds("a reverted survivor that reads", copy_reads, ELECTIONS, &[crash]);
    holds("a reverted survivor whose partner reads", other_reads, ELECTIONS, &[crash]);
}

/// Two members that meet must serve without the bucket.
#[test]
fn a_reverted_survivor_is_not_covered_if_neither_member_reads_the_witness_c389() {
    let unread = |model: &mut Model| reverted_survivor(model, &[]);
    let violation = super::search(unread, ELECTIONS, base::time::Span::ZERO).expect_err("they elect a leader");
    assert!(violation.to_string().contains("EndWait"), "{violation}");
}

#[test]
fn either_member_goes_on_alone_c381() {
    let narrow = Bounds { index: 3, writes: 2, left: Budget { crashes: 1, ..QUIET }, ..PROMPT };
    let election = Bounds { term: 3, left: Budget { crashes: 1, timeouts: 1, ..QUIET }, ..narrow };
    let explored = holds("armed", armed, narrow, &[election]);
    assert!(explored.leaders > 0 && explored.commits > 0, "{explored}");
}

#[test]
fn a_pair_is_armed_while_a_member_crashes_c385() {
    let narrow = Bounds { writes: 1, left: Budget { changes: 1, crashes: 1, ..QUIET }, ..PROMPT };
    let election = Bounds { term: 3, left: Budget { timeouts: 1, ..narrow.left }, ..narrow };
    let explored = holds("unarmed", unarmed, narrow, &[election]);
    assert!(explored.leaders > 0 && explored.commits > 0, "{explored}");
}

#[test]
fn an_epoch_ends_by_a_claim_or_by_disarming_and_the_next_begins_c385() {
    let narrow = Bounds { term: 3, left: Budget { changes: 2, ..QUIET }, ..PROMPT };
    let slow = Bounds { writes: 1, ..narrow };
    let crash = Bounds { left: Budget { crashes: 1, ..narrow.left }, ..narrow };
    let explored = holds("two epochs", armed, narrow, &[slow, crash]);
    assert!(explored.leaders > 0 && explored.commits > 0, "{explored}");
}

/// The search of two epochs also disarms and demotes, beside claims.
#[test]
fn a_disarmed_pair_demotes_a_member_while_either_crashes_c390() {
    let narrow = Bounds { writes: 1, left: Budget { changes: 1, crashes: 1, ..QUIET }, ..PROMPT };
    let election = Bounds { term: 3, left: Budget { changes: 2, timeouts: 1, ..narrow.left }, ..narrow };
    let explored = holds("disarmed", disarmed, narrow, &[election]);
    assert!(explored.commits > 0, "{explored}");
}

#[test]
fn a_sole_voter_promotes_the_other_c384() {
    let narrow = Bounds { term: 3, writes: 1, left: Budget { changes: 1, crashes: 1, ..QUIET }, ..PROMPT };
    let election = Bounds { term: 4, writes: 2, left: Budget { timeouts: 1, ..narrow.left }, ..narrow };
    let explored = holds("alone", alone, narrow, &[election]);
    assert!(explored.leaders > 0 && explored.commits > 0, "{explored}");
}

#[test]
fn a_third_voter_joins_only_a_disarmed_pair_c386() {
    let narrow = Bounds { left: Budget { changes: 1, ..QUIET }, ..PROMPT };
    let twice = Bounds { left: Budget { changes: 2, ..QUIET }, ..PROMPT };
    let explored = holds("a pair and a learner", with_learner, narrow, &[twice]);
    assert!(explored.leaders > 0 && explored.commits > 0, "{explored}");
}

#[test]
fn a_copy_does_not_lead_without_committed_entries_c383_c388() {
    let narrow = Bounds { term: 3, left: Budget { timeouts: 1, ..QUIET }, ..PROMPT };
    let longer = Bounds { left: Budget { timeouts: 2, ..QUIET }, ..narrow };
    let crash = Bounds { left: Budget { crashes: 1, ..narrow.left }, ..narrow };
    holds("a copy of a member", copy_of_member, narrow, &[longer, crash]);
    holds("a copy of a sole voter", copy_of_sole_voter, narrow, &[longer, crash]);
    holds("a copy from before a ticket", copy_before_ticket, narrow, &[longer, crash]);
    holds("a copy from before an ended epoch", copy_before_ended_epoch, narrow, &[longer, crash]);
}

/// Without the notice, the witness knows nothing of the promotion, so it cannot tell this copy from the original.
#[test]
fn a_copy_of_a_sole_voter_is_not_covered_until_the_next_epoch_has_a_notice_c388() {
    let bounds = Bounds { term: 3, left: Budget { timeouts: 1, ..QUIET }, ..PROMPT };
    let violation = super::search(copy_without_notice, bounds, base::time::Span::ZERO).expect_err("the copy leads");
    println!("{violation}");
    assert!(violation.to_string().contains("node 1: Vouch"), "{violation}");
}

/// Checks that the model checker finds a counterexample when any one rule is disabled.
#[cfg(planted_bugs)]
mod sabotage {
    use base::sabotage::Bug;

    use super::*;
    use crate::sabotage::counterexample;

    /// One member is alone, and the other has the ticket of the next epoch, with which it would lead too.
    const STOPS_SOLE_VOTER: &str = "which is a rightful sole voter";

    const fn changes(changes: u8) -> Bounds {
        Bounds { left: Budget { changes, ..QUIET }, ..PROMPT }
    }

    #[test]
    fn sabotage_going_on_alone_in_the_wrong_epoch_or_term_is_found() {
        counterexample(Bug::AloneInAnyEpoch, armed, changes(2), "both lead term 2");
        counterexample(Bug::AloneInSameTerm, armed, PROMPT, "both lead term 1");
    }

    #[test]
    fn sabotage_changes_that_are_sent_before_they_are_durable_are_found() {
        let left = Budget { crashes: 1, ..QUIET };
        counterexample(Bug::DemotionSentEarly, armed, Bounds { writes: 1, left, ..PROMPT }, "nobody can be elected");
        let left = Budget { changes: 1, timeouts: 1, ..left };
        counterexample(Bug::GrowthSentEarly, alone, Bounds { term: 3, writes: 1, left, ..PROMPT }, STOPS_SOLE_VOTER);
    }

    #[test]
    fn sabotage_changes_of_an_armed_pair_are_found() {
        counterexample(Bug::ArmsWhileArmed, armed, changes(1), STOPS_SOLE_VOTER);
        counterexample(Bug::ArmedVotersChange, armed, changes(1), "committed twice");
    }

    #[test]
    fn sabotage_of_a_demotion_without_a_ticket_is_found() {
        counterexample(Bug::DemotesWhileArmed, armed, changes(1), "committed");
        counterexample(Bug::DemotesBeforeCommit, armed, changes(2), "committed");
        counterexample(Bug::AgreedDemotionRefuted, disarmed, changes(1), "would refuse a rightful snapshot");
    }

    #[test]
    fn sabotage_of_a_time_alone_is_found() {
        let crash = Bounds { writes: 1, left: Budget { crashes: 1, ..QUIET }, ..PROMPT };
        counterexample(Bug::AloneAnnouncedEarly, armed, crash, "nobody can be elected");
        counterexample(Bug::DeposedReportsLoss, armed, PROMPT, "reports the loss");
        counterexample(Bug::OutdatedCampaigns, copy_reads, ELECTIONS, "without the committed entry");
        counterexample(Bug::OutdatedVotes, copy_reads, ELECTIONS, "both lead term 2");
        counterexample(Bug::ElectionBeforeRead, copy_reads, ELECTIONS, "term 2");
    }

    #[test]
    fn sabotage_copies_that_are_trusted_are_found() {
        let bounds = Bounds { term: 3, left: Budget { timeouts: 1, ..QUIET }, ..PROMPT };
        counterexample(Bug::CopyClaims, copy_of_member, bounds, "without the committed entry");
        counterexample(Bug::CopyLeadsAlone, copy_of_sole_voter, bounds, "without the committed entry");
        counterexample(Bug::NoticeUnread, copy_of_sole_voter, bounds, "without the committed entry");
        counterexample(Bug::AnyDemotionFollows, alone, changes(1), "would take a snapshot from before");
    }
}
